import jakarta.jms.Connection;
import jakarta.jms.Destination;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.Topic;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.qpid.jms.JmsConnectionFactory;
import org.apache.qpid.jms.JmsQueue;
import org.apache.qpid.jms.JmsTopic;

/** The names and the connections of one scenario. Its connections go to the nodes in turn. */
final class Scene {
    static final long PATIENCE_MS = 10_000;
    static final long SILENCE_MS = 300;
    static final String NO_PREFETCH = "jms.prefetchPolicy.all=0";
    private static final AtomicInteger TURN = new AtomicInteger();

    /** A name that no other scenario uses. */
    final String name;
    final Queue queue;
    final Topic topic;
    private final String[] ports;
    private final List<Connection> connections = new CopyOnWriteArrayList<>();

    interface Call {
        void run() throws JMSException;
    }

    Scene(String title, String[] ports) {
        this.ports = ports;
        name = title + "-" + UUID.randomUUID().toString().substring(0, 8);
        queue = new JmsQueue(name + "-q");
        topic = new JmsTopic(name + "-t");
    }

    /** The options are those of Qpid JMS's URLs. */
    JmsConnectionFactory factory(String... options) {
        String port = ports[TURN.getAndIncrement() % ports.length];
        return new JmsConnectionFactory("guest", "guest", "amqp://127.0.0.1:" + port + "?" + String.join("&", options));
    }

    Connection connect(String... options) throws JMSException {
        Connection connection = factory(options).createConnection();
        connections.add(connection);
        connection.start();
        return connection;
    }

    /** A connection with the scene's name as its client id. */
    Connection identified() throws JMSException {
        return connect("jms.clientID=" + name);
    }

    /** A session on a new connection. */
    Session session(String... options) throws JMSException {
        return connect(options).createSession();
    }

    Session session(int mode) throws JMSException {
        return connect().createSession(mode);
    }

    /** Sends persistent messages from a new connection. Each has its text in the property `text` too. */
    void send(Destination destination, String... texts) throws JMSException {
        send(session(), destination, texts);
    }

    static void send(Session session, Destination destination, String... texts) throws JMSException {
        try (MessageProducer producer = session.createProducer(destination)) {
            for (String text : texts) {
                Message message = session.createTextMessage(text);
                message.setStringProperty("text", text);
                producer.send(message);
            }
        }
    }

    /** Takes all messages of the scene's queue from a new connection, and expects exactly these. */
    void left(String... texts) throws JMSException {
        try (Connection connection = connect()) {
            only(connection.createSession().createConsumer(queue), texts);
        }
    }

    static Message next(MessageConsumer consumer) throws JMSException {
        Message message = consumer.receive(PATIENCE_MS);
        if (message == null) {
            throw new AssertionError("expected a message, found none");
        }
        return message;
    }

    static String text(Message message) throws JMSException {
        return message == null ? null : message.getBody(String.class);
    }

    /** Expects these messages next, and returns the last one. */
    static Message got(MessageConsumer consumer, String... texts) throws JMSException {
        Message message = null;
        for (String text : texts) {
            message = consumer.receive(PATIENCE_MS);
            expect("the next message", text(message), text);
        }
        return message;
    }

    /** Expects these messages and no more, and returns the last one. */
    static Message only(MessageConsumer consumer, String... texts) throws JMSException {
        Message last = got(consumer, texts);
        expect("a further message", text(consumer.receive(SILENCE_MS)), null);
        return last;
    }

    /** Expects a message that is delivered for the `count`th time. */
    static Message delivered(MessageConsumer consumer, String text, int count) throws JMSException {
        Message message = got(consumer, text);
        expect("JMSXDeliveryCount of " + text, message.getIntProperty("JMSXDeliveryCount"), count);
        expect("JMSRedelivered of " + text, message.getJMSRedelivered(), count > 1);
        return message;
    }

    /** Sends ten messages, and expects each at one of two consumers, and some at both. */
    void shared(Destination destination, MessageConsumer first, MessageConsumer second) throws JMSException {
        String[] texts = "0123456789".split("");
        send(destination, texts);
        List<String> all = new ArrayList<>();
        for (MessageConsumer consumer : List.of(first, second)) {
            for (Message message = next(consumer); message != null; message = consumer.receive(SILENCE_MS)) {
                all.add(text(message));
            }
        }
        expect("the messages of both consumers", all.stream().sorted().toList(), List.of(texts));
    }

    static void expect(String what, Object found, Object wanted) {
        if (!Objects.deepEquals(found, wanted)) {
            throw new AssertionError(String.format("%s: expected %.200s, found %.200s", what, wanted, found));
        }
    }

    static void refused(String what, Class<? extends JMSException> wanted, Call call) {
        try {
            call.run();
        } catch (JMSException found) {
            expect(what, wanted.isInstance(found) ? wanted : found, wanted);
            return;
        }
        expect(what, "success", wanted);
    }

    Void close() throws JMSException {
        for (Connection connection : connections) {
            connection.close();
        }
        return null;
    }
}
