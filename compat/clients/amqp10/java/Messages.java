import jakarta.jms.BytesMessage;
import jakarta.jms.DeliveryMode;
import jakarta.jms.Destination;
import jakarta.jms.JMSException;
import jakarta.jms.MapMessage;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.ObjectMessage;
import jakarta.jms.Session;
import jakarta.jms.StreamMessage;
import jakarta.jms.TextMessage;
import java.util.Collections;
import java.util.Enumeration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;

/** Scenarios for what a message holds, and for when it is due. */
final class Messages {
    private static final Map<String, Object> VALUES = Map.of("aBoolean", true, "aByte", (byte) -7, "aShort", (short) 300,
        "anInt", 70_000, "aLong", 1L << 40, "aFloat", 1.5f, "aDouble", -2.25, "aString", "Zürich ✓",
        "aLongString", "x".repeat(1000));

    private static <T> T passed(Scene scene, Session session, Message message, Class<T> type) throws JMSException {
        session.createProducer(scene.queue).send(message);
        try (Session reading = scene.session()) {
            Message found = Scene.next(reading.createConsumer(scene.queue));
            Scene.expect("the type", type.isInstance(found) ? type : found.getClass(), type);
            return type.cast(found);
        }
    }

    @Scenario("TextMessage: Unicode, empty and null")
    static void textMessage(Scene scene) throws JMSException {
        Session session = scene.session();
        for (String text : new String[] {"Zürich ✓", "", null}) {
            Scene.expect("the text", passed(scene, session, session.createTextMessage(text), TextMessage.class).getText(), text);
        }
    }

    private static void bytes(Scene scene, int size) throws JMSException {
        byte[] body = new byte[size];
        new Random(1).nextBytes(body);
        Session session = scene.session();
        BytesMessage message = session.createBytesMessage();
        message.writeBytes(body);
        BytesMessage found = passed(scene, session, message, BytesMessage.class);
        Scene.expect("the length", found.getBodyLength(), (long) size);
        Scene.expect("the body", found.getBody(byte[].class), size == 0 ? null : body);
    }

    @Scenario("BytesMessage, also empty")
    static void bytesMessage(Scene scene) throws JMSException {
        bytes(scene, 1000);
        bytes(scene, 0);
    }

    @Scenario("A message of 5 MB")
    static void largeMessage(Scene scene) throws JMSException {
        bytes(scene, 5_000_000);
    }

    @Scenario("MapMessage")
    static void mapMessage(Scene scene) throws JMSException {
        Session session = scene.session();
        MapMessage message = session.createMapMessage();
        for (var entry : VALUES.entrySet()) {
            message.setObject(entry.getKey(), entry.getValue());
        }
        Scene.expect("the map", passed(scene, session, message, MapMessage.class).getBody(Map.class), VALUES);
    }

    @Scenario("StreamMessage")
    static void streamMessage(Scene scene) throws JMSException {
        Session session = scene.session();
        StreamMessage message = session.createStreamMessage();
        List<Object> values = List.of(true, 'c', 7, 1L << 40, "text", new byte[] {0, 1});
        for (Object value : values) {
            message.writeObject(value);
        }
        StreamMessage found = passed(scene, session, message, StreamMessage.class);
        for (Object value : values) {
            Scene.expect("a value", found.readObject(), value);
        }
    }

    @Scenario("ObjectMessage")
    static void objectMessage(Scene scene) throws JMSException {
        Session session = scene.session();
        Message message = session.createObjectMessage(new HashMap<>(VALUES));
        Scene.expect("the object", passed(scene, session, message, ObjectMessage.class).getObject(), VALUES);
    }

    @Scenario("A message without a body, with properties of each type")
    static void properties(Scene scene) throws JMSException {
        Session session = scene.session();
        Message message = session.createMessage();
        Map<String, Object> wanted = new HashMap<>(VALUES);
        wanted.putAll(Map.of("JMSXGroupID", "group", "JMSXGroupSeq", 3));
        wanted.put("aNull", null);
        for (var entry : wanted.entrySet()) {
            message.setObjectProperty(entry.getKey(), entry.getValue());
        }
        Message found = passed(scene, session, message, Message.class);
        for (var entry : wanted.entrySet()) {
            Scene.expect(entry.getKey(), found.getObjectProperty(entry.getKey()), entry.getValue());
        }
        Scene.expect("whether aNull exists", found.propertyExists("aNull"), true);
        Scene.expect("the body", found.getBody(Object.class), null);
    }

    @Scenario("All headers, persistent and not")
    static void headers(Scene scene) throws JMSException {
        Session session = scene.session();
        MessageConsumer consumer = scene.session().createConsumer(scene.queue);
        for (int mode : new int[] {DeliveryMode.PERSISTENT, DeliveryMode.NON_PERSISTENT}) {
            Message sent = session.createTextMessage("m");
            sent.setJMSCorrelationID("correlation");
            sent.setJMSType("kind");
            sent.setJMSReplyTo(scene.topic);
            session.createProducer(scene.queue).send(sent, mode, 7, 600_000);
            Message found = Scene.delivered(consumer, "m", 1);
            Scene.expect("JMSMessageID", found.getJMSMessageID(), sent.getJMSMessageID());
            Scene.expect("JMSCorrelationID", found.getJMSCorrelationID(), "correlation");
            Scene.expect("JMSType", found.getJMSType(), "kind");
            Scene.expect("JMSReplyTo", found.getJMSReplyTo(), scene.topic);
            Scene.expect("JMSDestination", found.getJMSDestination(), scene.queue);
            Scene.expect("JMSDeliveryMode", found.getJMSDeliveryMode(), mode);
            Scene.expect("JMSPriority", found.getJMSPriority(), 7);
            Scene.expect("JMSTimestamp", found.getJMSTimestamp(), sent.getJMSTimestamp());
            Scene.expect("JMSExpiration", found.getJMSExpiration(), sent.getJMSExpiration());
            Scene.expect("JMSDeliveryTime", found.getJMSDeliveryTime(), sent.getJMSDeliveryTime());
            Enumeration<?> names = found.getPropertyNames();
            Scene.expect("the properties", Collections.list(names), List.of("JMSXDeliveryCount"));
        }
    }

    private static void delayed(Scene scene, Destination destination) throws JMSException {
        MessageConsumer consumer = scene.session().createConsumer(destination);
        Session session = scene.session();
        MessageProducer producer = session.createProducer(destination);
        Message late = session.createTextMessage("late");
        producer.setDeliveryDelay(2000);
        producer.send(late);
        producer.setDeliveryDelay(0);
        producer.send(session.createTextMessage("early"));
        Scene.got(consumer, "early");
        Scene.delivered(consumer, "late", 1);
        Scene.expect("milliseconds too early", Math.max(0, late.getJMSDeliveryTime() - System.currentTimeMillis()), 0L);
    }

    @Scenario("A delivery delay on a queue does not hold up later messages")
    static void delayOnQueue(Scene scene) throws JMSException {
        delayed(scene, scene.queue);
    }

    @Scenario("A delivery delay on a topic")
    static void delayOnTopic(Scene scene) throws JMSException {
        delayed(scene, scene.topic);
    }

    @Scenario("The broker drops a message after its time to live")
    static void timeToLive(Scene scene) throws JMSException, InterruptedException {
        Session session = scene.session();
        MessageProducer producer = session.createProducer(scene.queue);
        producer.send(session.createTextMessage("lasting"), DeliveryMode.PERSISTENT, 4, 600_000);
        producer.send(session.createTextMessage("expired"), DeliveryMode.PERSISTENT, 4, 200);
        producer.send(session.createTextMessage("unlimited"));
        Thread.sleep(700);
        Scene.only(scene.session("jms.localMessageExpiry=false").createConsumer(scene.queue), "lasting", "unlimited");
    }
}
