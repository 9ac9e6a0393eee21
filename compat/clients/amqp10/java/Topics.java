import jakarta.jms.Connection;
import jakarta.jms.InvalidDestinationException;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Session;
import jakarta.jms.TemporaryTopic;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** Scenarios for topics and their subscriptions. */
final class Topics {
    @Scenario("Each subscriber gets what is published after it has subscribed")
    static void topic(Scene scene) throws JMSException {
        scene.send(scene.topic, "before");
        MessageConsumer first = scene.session().createConsumer(scene.topic);
        MessageConsumer second = scene.session().createConsumer(scene.topic);
        scene.send(scene.topic, "a", "b");
        Scene.expect("JMSDestination", Scene.only(first, "a", "b").getJMSDestination(), scene.topic);
        Scene.only(second, "a", "b");
    }

    @Scenario("A subscriber with noLocal skips what its own connection publishes")
    static void noLocal(Scene scene) throws JMSException {
        Session session = scene.session();
        MessageConsumer consumer = session.createConsumer(scene.topic, null, true);
        Scene.send(session, scene.topic, "own");
        scene.send(scene.topic, "other");
        Scene.only(consumer, "other");
    }

    @Scenario("Selectors on a topic: comparisons, arithmetic, LIKE, IN, BETWEEN, NULL and headers")
    static void selectorOnTopic(Scene scene) throws JMSException {
        // Artemis matches neither JMSPriority nor JMSDeliveryMode for this client.
        List<String> matchingRed = List.of("color = 'red'", "weight > 2.5 AND urgent", "weight * 2 + 1 = 7",
            "color LIKE 'r_d%'", "color IN ('red', 'green')", "weight BETWEEN 2 AND 4", "urgent IS NOT NULL",
            "NOT (color = 'blue') OR missing = 1", "JMSType = 'red'", "JMSCorrelationID = 'red'");
        Session reading = scene.session();
        Map<String, MessageConsumer> consumers = new LinkedHashMap<>();
        for (String selector : matchingRed) {
            consumers.put(selector, reading.createConsumer(scene.topic, selector));
        }
        Session session = scene.session();
        for (String color : List.of("blue", "red")) {
            boolean isRed = color.equals("red");
            Message message = session.createTextMessage(color);
            message.setStringProperty("color", color);
            message.setIntProperty("weight", isRed ? 3 : 1);
            if (isRed) {
                message.setBooleanProperty("urgent", true);
            }
            message.setJMSType(color);
            message.setJMSCorrelationID(color);
            session.createProducer(scene.topic).send(message);
        }
        for (var entry : consumers.entrySet()) {
            Scene.expect(entry.getKey(), Scene.text(entry.getValue().receive(Scene.PATIENCE_MS)), "red");
            Scene.expect("more for " + entry.getKey(), Scene.text(entry.getValue().receiveNoWait()), null);
        }
    }

    @Scenario("A durable subscription keeps messages while its client is away")
    static void durable(Scene scene) throws JMSException {
        try (Connection connection = scene.identified()) {
            MessageConsumer consumer = connection.createSession().createDurableConsumer(scene.topic, "s");
            scene.send(scene.topic, "a");
            Scene.got(consumer, "a");
            consumer.close();
            scene.send(scene.topic, "b");
        }
        scene.send(scene.topic, "c");
        Scene.only(scene.session("jms.clientID=" + scene.name + "-other").createDurableConsumer(scene.topic, "s"));
        Scene.only(scene.identified().createSession().createDurableConsumer(scene.topic, "s"), "b", "c");
    }

    @Scenario("Unsubscribe deletes a durable subscription, and refuses an unknown one")
    static void unsubscribe(Scene scene) throws JMSException {
        try (Connection connection = scene.identified()) {
            connection.createSession().createDurableConsumer(scene.topic, "s");
        }
        scene.send(scene.topic, "dropped");
        Session session = scene.identified().createSession();
        session.unsubscribe("s");
        Scene.refused("a second unsubscribe", InvalidDestinationException.class, () -> session.unsubscribe("s"));
        MessageConsumer consumer = session.createDurableConsumer(scene.topic, "s");
        scene.send(scene.topic, "new");
        Scene.only(consumer, "new");
    }

    @Scenario("A durable subscription keeps its selector, and starts anew with another one")
    static void durableWithSelector(Scene scene) throws JMSException {
        Session session = scene.identified().createSession();
        session.createDurableConsumer(scene.topic, "s", "text = 'a'", false).close();
        scene.send(scene.topic, "b", "a");
        try (MessageConsumer consumer = session.createDurableConsumer(scene.topic, "s", "text = 'a'", false)) {
            Scene.only(consumer, "a");
        }
        scene.send(scene.topic, "a");
        MessageConsumer changed = session.createDurableConsumer(scene.topic, "s", "text <> 'b'", false);
        scene.send(scene.topic, "b", "c");
        Scene.only(changed, "c");
    }

    @Scenario("A shared subscription spreads messages, and ends with its last consumer")
    static void shared(Scene scene) throws JMSException {
        try (MessageConsumer first = sharing(scene).createSharedConsumer(scene.topic, scene.name);
             MessageConsumer second = sharing(scene).createSharedConsumer(scene.topic, scene.name)) {
            scene.shared(scene.topic, first, second);
        }
        scene.send(scene.topic, "dropped");
        Scene.only(scene.session().createSharedConsumer(scene.topic, scene.name));
    }

    @Scenario("A shared subscription with a client id and two consumers on one connection")
    static void sharedWithClientId(Scene scene) throws JMSException {
        Connection connection = scene.connect("jms.clientID=" + scene.name, "jms.prefetchPolicy.all=2");
        MessageConsumer first = connection.createSession().createSharedConsumer(scene.topic, "s");
        scene.shared(scene.topic, first, connection.createSession().createSharedConsumer(scene.topic, "s"));
    }

    @Scenario("A shared durable subscription spreads messages, and keeps them until unsubscribe")
    static void sharedDurable(Scene scene) throws JMSException {
        try (MessageConsumer first = sharing(scene).createSharedDurableConsumer(scene.topic, scene.name);
             MessageConsumer second = sharing(scene).createSharedDurableConsumer(scene.topic, scene.name)) {
            scene.shared(scene.topic, first, second);
        }
        scene.send(scene.topic, "kept");
        try (MessageConsumer consumer = scene.session().createSharedDurableConsumer(scene.topic, scene.name)) {
            Scene.only(consumer, "kept");
        }
        scene.send(scene.topic, "dropped");
        scene.session().unsubscribe(scene.name);
        Scene.only(scene.session().createSharedDurableConsumer(scene.topic, scene.name));
    }

    /** A session whose consumers cannot take all messages ahead of time. */
    private static Session sharing(Scene scene) throws JMSException {
        return scene.session("jms.prefetchPolicy.all=2");
    }

    @Scenario("Request and reply over a temporary topic")
    static void temporaryTopic(Scene scene) throws JMSException {
        Session session = scene.session();
        TemporaryTopic replies = session.createTemporaryTopic();
        Queues.requestAndReply(scene, session, replies);
        replies.delete();
    }
}
