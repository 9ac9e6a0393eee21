import com.rabbitmq.client.*;
import java.util.concurrent.LinkedBlockingQueue;

/** The program for RabbitMQ's Java client; see apps.py. */
public class Plain {
    static void expect(String what, Object found, Object wanted) {
        if (!java.util.Objects.equals(found, wanted)) {
            throw new IllegalStateException(what + ": expected " + wanted + ", found " + found);
        }
    }

    /** The clients' threads would keep a failed program alive. */
    static void exitOnFailure() {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
    }

    static Connection connect(String url) throws Exception {
        var factory = new ConnectionFactory();
        factory.setUri(url);
        return factory.newConnection();
    }

    public static void main(String[] arguments) throws Exception {
        exitOnFailure();
        String name = arguments[2];
        try (Connection one = connect(arguments[0]); Connection two = connect(arguments[1])) {
            Channel writer = one.createChannel(), reader = two.createChannel();
            writer.exchangeDeclare(name, BuiltinExchangeType.TOPIC, true);
            reader.queueDeclare(name, true, false, false, null);
            reader.queueBind(name, name, "a.*");
            writer.confirmSelect();
            for (int index = 0; index < 100; index++) {
                writer.basicPublish(name, "a.b", MessageProperties.PERSISTENT_TEXT_PLAIN, ("" + index).getBytes());
            }
            writer.waitForConfirmsOrDie();
            reader.basicQos(10);
            var deliveries = new LinkedBlockingQueue<Delivery>();
            reader.basicConsume(name, false, (tag, delivery) -> deliveries.add(delivery), tag -> {});
            for (int index = 0; index < 100; index++) {
                Delivery delivery = deliveries.take();
                expect("the body", new String(delivery.getBody()), "" + index);
                reader.basicAck(delivery.getEnvelope().getDeliveryTag(), false);
            }
            reader.close();
            expect("what is left", writer.basicGet(name, true), null);

            Channel server = two.createChannel();
            String queue = server.queueDeclare().getQueue();
            server.basicConsume(queue, true, (tag, request) -> {
                var properties = new AMQP.BasicProperties.Builder().correlationId(request.getProperties().getCorrelationId());
                server.basicPublish("", request.getProperties().getReplyTo(), properties.build(), (new String(request.getBody()) + "!").getBytes());
            }, tag -> {});
            var client = new RpcClient(new RpcClientParams().channel(writer).exchange("").routingKey(queue).timeout(20_000));
            expect("the reply", client.stringCall("hello"), "hello!");
        }
        System.out.println("ok");
    }
}
