import jakarta.jms.CompletionListener;
import jakarta.jms.Connection;
import jakarta.jms.Destination;
import jakarta.jms.InvalidClientIDException;
import jakarta.jms.InvalidDestinationException;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSException;
import jakarta.jms.JMSSecurityException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.QueueBrowser;
import jakarta.jms.Session;
import jakarta.jms.TemporaryQueue;
import java.util.ArrayList;
import java.util.Enumeration;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;

/** Scenarios for connections, queues and acknowledgements. */
final class Queues {
    private static void acknowledgedByItself(Scene scene, int mode) throws JMSException {
        scene.send(scene.queue, "a", "b", "c");
        try (Connection connection = scene.connect()) {
            Scene.got(connection.createSession(mode).createConsumer(scene.queue), "a", "b");
        }
        scene.left("c");
    }

    @Scenario("AUTO_ACKNOWLEDGE; prefetched messages return to the queue")
    static void autoAcknowledge(Scene scene) throws JMSException {
        acknowledgedByItself(scene, Session.AUTO_ACKNOWLEDGE);
    }

    @Scenario("DUPS_OK_ACKNOWLEDGE")
    static void dupsOkAcknowledge(Scene scene) throws JMSException {
        acknowledgedByItself(scene, Session.DUPS_OK_ACKNOWLEDGE);
    }

    @Scenario("CLIENT_ACKNOWLEDGE; what is not acknowledged comes again as redelivered")
    static void clientAcknowledge(Scene scene) throws JMSException {
        scene.send(scene.queue, "a", "b", "c");
        try (Connection connection = scene.connect()) {
            MessageConsumer consumer = connection.createSession(Session.CLIENT_ACKNOWLEDGE).createConsumer(scene.queue);
            Scene.got(consumer, "a", "b").acknowledge();
            Scene.delivered(consumer, "c", 1);
        }
        MessageConsumer consumer = scene.session().createConsumer(scene.queue);
        Scene.delivered(consumer, "c", 2);
        Scene.only(consumer);
    }

    @Scenario("Recover raises JMSXDeliveryCount and sets JMSRedelivered")
    static void recover(Scene scene) throws JMSException {
        scene.send(scene.queue, "a", "b");
        try (Connection connection = scene.connect()) {
            Session session = connection.createSession(Session.CLIENT_ACKNOWLEDGE);
            MessageConsumer consumer = session.createConsumer(scene.queue);
            for (int count = 1; count <= 3; count++) {
                session.recover();
                Scene.delivered(consumer, "a", count);
            }
            Scene.delivered(consumer, "b", 1).acknowledge();
        }
        scene.left();
    }

    private static void polling(Scene scene, Session session) throws JMSException, InterruptedException {
        MessageConsumer consumer = session.createConsumer(scene.queue);
        Scene.expect("receive with a timeout", consumer.receive(200), null);
        Scene.expect("receiveNoWait", consumer.receiveNoWait(), null);
        scene.send(scene.queue, "a", "b");
        Thread.sleep(Scene.SILENCE_MS);
        Scene.expect("receiveNoWait", Scene.text(consumer.receiveNoWait()), "a");
        Scene.only(consumer, "b");
    }

    @Scenario("Receive with a timeout and receiveNoWait, which drain the link")
    static void receiveTimeout(Scene scene) throws JMSException, InterruptedException {
        polling(scene, scene.session());
    }

    @Scenario("The same without prefetch")
    static void receiveWithoutPrefetch(Scene scene) throws JMSException, InterruptedException {
        polling(scene, scene.session(Scene.NO_PREFETCH));
    }

    @Scenario("A listener gets 2,500 asynchronous sends in order, which takes new credit on both links")
    static void listener(Scene scene) throws JMSException, InterruptedException {
        BlockingQueue<Message> heard = new LinkedBlockingQueue<>();
        BlockingQueue<String> completed = new LinkedBlockingQueue<>();
        scene.session().createConsumer(scene.queue).setMessageListener(heard::add);
        Session session = scene.session();
        MessageProducer producer = session.createProducer(scene.queue);
        List<String> texts = IntStream.range(0, 2500).mapToObj(Integer::toString).toList();
        for (String text : texts) {
            producer.send(session.createTextMessage(text), new CompletionListener() {
                @Override
                public void onCompletion(Message message) {
                    completed.add(text);
                }

                @Override
                public void onException(Message message, Exception exception) {
                    completed.add(exception.toString());
                }
            });
        }
        for (String text : texts) {
            Scene.expect("the next completion", completed.poll(Scene.PATIENCE_MS, TimeUnit.MILLISECONDS), text);
            Scene.expect("the next message", Scene.text(heard.poll(Scene.PATIENCE_MS, TimeUnit.MILLISECONDS)), text);
        }
    }

    @Scenario("Two consumers share a queue")
    static void competingConsumers(Scene scene) throws JMSException {
        String prefetch = "jms.prefetchPolicy.all=2";
        MessageConsumer first = scene.session(prefetch).createConsumer(scene.queue);
        MessageConsumer second = scene.session(prefetch).createConsumer(scene.queue);
        Scene.only(second);
        scene.shared(scene.queue, first, second);
    }

    @Scenario("An anonymous producer sends to a new queue and to a topic")
    static void anonymousProducer(Scene scene) throws JMSException {
        MessageConsumer subscriber = scene.session().createConsumer(scene.topic);
        Session session = scene.session();
        MessageProducer producer = session.createProducer(null);
        producer.send(scene.queue, session.createTextMessage("to the queue"));
        producer.send(scene.topic, session.createTextMessage("to the topic"));
        Scene.only(subscriber, "to the topic");
        scene.left("to the queue");
    }

    @Scenario("The simplified API: JMSContext")
    static void context(Scene scene) {
        try (JMSContext context = scene.factory().createContext()) {
            context.createProducer().send(scene.queue, "m");
            Scene.expect("the body", context.createConsumer(scene.queue).receiveBody(String.class, Scene.PATIENCE_MS), "m");
        }
    }

    @Scenario("A selector on a queue leaves the other messages for other consumers")
    static void selectorOnQueue(Scene scene) throws JMSException {
        scene.send(scene.queue, "a", "b1", "c", "b2");
        MessageConsumer consumer = scene.session().createConsumer(scene.queue, "text LIKE 'b%'");
        Scene.only(consumer, "b1", "b2");
        scene.send(scene.queue, "d", "b3");
        Scene.only(consumer, "b3");
        scene.left("a", "c", "d");
    }

    private static List<String> browsed(QueueBrowser browser) throws JMSException {
        List<String> texts = new ArrayList<>();
        for (Enumeration<?> messages = browser.getEnumeration(); messages.hasMoreElements();) {
            texts.add(Scene.text((Message) messages.nextElement()));
        }
        return texts;
    }

    @Scenario("A browser shows messages and leaves them, also with a selector")
    static void browser(Scene scene) throws JMSException {
        Session session = scene.session();
        Scene.expect("an empty queue", browsed(session.createBrowser(scene.queue)), List.of());
        scene.send(scene.queue, "a", "b", "c");
        Scene.expect("the queue", browsed(session.createBrowser(scene.queue)), List.of("a", "b", "c"));
        Scene.expect("the selection", browsed(session.createBrowser(scene.queue, "text <> 'b'")), List.of("a", "c"));
        MessageConsumer consumer = scene.session().createConsumer(scene.queue);
        Scene.delivered(consumer, "a", 1);
        Scene.only(consumer, "b", "c");
    }

    /** Sends a request, answers it from another connection, and expects the reply. */
    static void requestAndReply(Scene scene, Session session, Destination replies) throws JMSException {
        try (MessageConsumer consumer = session.createConsumer(replies); Session server = scene.session()) {
            Message request = session.createTextMessage("request");
            request.setJMSReplyTo(replies);
            session.createProducer(scene.queue).send(request);
            Message found = Scene.got(server.createConsumer(scene.queue), "request");
            Scene.expect("JMSReplyTo", found.getJMSReplyTo(), replies);
            Message reply = server.createTextMessage("reply");
            reply.setJMSCorrelationID(found.getJMSMessageID());
            server.createProducer(found.getJMSReplyTo()).send(reply);
            server.createProducer(null).send(found.getJMSReplyTo(), server.createTextMessage("anonymous"));
            Scene.expect("JMSCorrelationID", Scene.got(consumer, "reply").getJMSCorrelationID(), request.getJMSMessageID());
            Scene.only(consumer, "anonymous");
        }
    }

    @Scenario("Request and reply over a temporary queue")
    static void temporaryQueue(Scene scene) throws JMSException {
        Session session = scene.session();
        TemporaryQueue replies = session.createTemporaryQueue();
        requestAndReply(scene, session, replies);
        replies.delete();
    }

    @Scenario("A temporary queue outlives its session, and ends with its connection")
    static void temporaryQueueLifetime(Scene scene) throws JMSException, InterruptedException {
        TemporaryQueue temporary;
        try (Connection connection = scene.connect()) {
            try (Session session = connection.createSession()) {
                temporary = session.createTemporaryQueue();
            }
            scene.send(temporary, "m");
            try (Session session = connection.createSession()) {
                Scene.only(session.createConsumer(temporary), "m");
            }
            scene.send(temporary, "left over");
        }
        Thread.sleep(Scene.SILENCE_MS);
        // The client would refuse the temporary queue without asking the broker, so this uses its name.
        Session session = scene.session();
        try {
            Scene.only(session.createConsumer(session.createQueue(temporary.getQueueName())));
        } catch (InvalidDestinationException | JMSSecurityException refusal) {
            // A broker may refuse the name. Artemis creates an empty queue.
        }
    }

    @Scenario("A client id is refused while another connection has it")
    static void duplicateClientId(Scene scene) throws JMSException {
        try (Connection first = scene.identified()) {
            // The second attempt goes to a third node.
            Scene.refused("a second connection", InvalidClientIDException.class, scene::identified);
            Scene.refused("a third connection", InvalidClientIDException.class, scene::identified);
            Scene.send(first.createSession(), scene.queue, "m");
        }
        Scene.only(scene.identified().createSession().createConsumer(scene.queue), "m");
    }
}
