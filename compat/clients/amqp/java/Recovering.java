import com.rabbitmq.client.*;
import java.io.IOException;
import java.util.*;
import java.util.concurrent.ConcurrentSkipListMap;

/** Publishes and consumes with the automatic recovery of RabbitMQ's Java client; see failover.py. */
public class Recovering {
    static final int BATCH = 20;

    static Connection connect(List<Address> addresses) throws Exception {
        var factory = new ConnectionFactory();
        factory.setNetworkRecoveryInterval(200);
        // A list would be shuffled. In this order, the two connections begin on different nodes.
        return factory.newConnection((AddressResolver) new ListAddressResolver(addresses) {
            @Override
            public List<Address> maybeShuffle(List<Address> input) {
                return input;
            }
        });
    }

    public static void main(String[] arguments) throws Exception {
        Plain.exitOnFailure();
        String name = arguments[0];
        var addresses = Arrays.stream(arguments).skip(1).map(port -> new Address("127.0.0.1", Integer.parseInt(port))).toList();
        var reversed = new ArrayList<>(addresses);
        Collections.reverse(reversed);
        try (Connection one = connect(addresses); Connection two = connect(reversed)) {
            Channel writer = one.createChannel(), reader = two.createChannel();
            // The recovery repeats these declarations.
            reader.exchangeDeclare(name, BuiltinExchangeType.FANOUT, true);
            reader.queueDeclare(name, true, false, false, null);
            reader.queueBind(name, name, "");
            reader.basicQos(50);
            reader.basicConsume(name, false, (tag, delivery) -> {
                System.out.println("got " + new String(delivery.getBody()));
                try {
                    reader.basicAck(delivery.getEnvelope().getDeliveryTag(), false);
                } catch (IOException | ShutdownSignalException error) {
                    System.err.println(error);
                }
            }, tag -> System.err.println("the consumer is cancelled"));
            writer.confirmSelect();
            // Sequence numbers begin again on a recovered channel.
            var open = new ConcurrentSkipListMap<Long, Integer>();
            writer.addShutdownListener(cause -> open.clear());
            writer.addConfirmListener((tag, multiple) -> {
                var confirmed = open.subMap(multiple ? 0 : tag, true, tag, true);
                confirmed.values().forEach(number -> System.out.println("confirmed " + number));
                confirmed.clear();
            }, (tag, multiple) -> open.subMap(multiple ? 0 : tag, true, tag, true).clear());
            for (int number = 1; System.in.available() == 0; Thread.sleep(20)) {
                try {
                    for (int count = 0; count < BATCH; count++, number++) {
                        open.put(writer.getNextPublishSeqNo(), number);
                        writer.basicPublish(name, "", MessageProperties.PERSISTENT_BASIC, ("" + number).getBytes());
                    }
                    writer.waitForConfirms();
                } catch (IOException | ShutdownSignalException | IllegalStateException error) {
                    System.err.println(error);
                    open.clear();
                    Thread.sleep(100);
                }
            }
            System.out.println("stopped 0");
            System.in.readAllBytes();
        }
    }
}
