import jakarta.jms.Connection;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import java.io.IOException;
import java.util.Arrays;
import java.util.stream.Collectors;
import org.apache.qpid.jms.JmsConnectionFactory;

/**
 * Takes PORT,PORT,… and sends numbers to two queues until a byte arrives on its input. One queue has a listener all the time, and
 * the other is read at the end. It prints `sent N` when both sends have returned, and `live N` and `stored N` for what it receives.
 */
final class Failover {
    private static Connection connect(String ports) throws JMSException {
        String nodes = Arrays.stream(ports.split(",")).map(port -> "amqp://127.0.0.1:" + port).collect(Collectors.joining(","));
        String url = "failover:(" + nodes + ")?failover.maxReconnectDelay=500";
        Connection connection = new JmsConnectionFactory("guest", "guest", url).createConnection();
        connection.start();
        return connection;
    }

    private static void print(String word, Message message) {
        try {
            System.out.println(word + " " + Scene.text(message));
        } catch (JMSException exception) {
            throw new IllegalStateException(exception);
        }
    }

    public static void main(String[] arguments) throws JMSException, IOException, InterruptedException {
        Session listening = connect(arguments[0]).createSession();
        listening.createConsumer(listening.createQueue("live")).setMessageListener(message -> print("live", message));
        Session session = connect(arguments[0]).createSession();
        MessageProducer live = session.createProducer(session.createQueue("live"));
        MessageProducer stored = session.createProducer(session.createQueue("stored"));
        for (int number = 0; System.in.available() == 0; number++) {
            try {
                live.send(session.createTextMessage(Integer.toString(number)));
                stored.send(session.createTextMessage(Integer.toString(number)));
                System.out.println("sent " + number);
            } catch (JMSException refusal) {
                // A send may fail while a queue has no leader. Its message does not count as sent.
                System.err.println(refusal);
            }
            Thread.sleep(10);
        }
        System.out.println("stopped 0");
        MessageConsumer consumer = session.createConsumer(session.createQueue("stored"));
        while (true) {
            print("stored", consumer.receive());
        }
    }
}
