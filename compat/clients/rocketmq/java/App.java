import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Map;
import java.util.Scanner;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.locks.LockSupport;
import org.apache.rocketmq.client.apis.*;
import org.apache.rocketmq.client.apis.consumer.*;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.*;

/** The application for the Java client, with its default TLS; apps.py describes it. */
public record App(ClientConfiguration config, Producer producer, String topic) {
    static final ClientServiceProvider MQ = ClientServiceProvider.loadService();
    static final Set<String> FAILED_ONCE = ConcurrentHashMap.newKeySet();

    public static void main(String[] args) throws ClientException {
        var config = ClientConfiguration.newBuilder().setEndpoints(args[0]).setRequestTimeout(Duration.ofSeconds(10))
            .setCredentialProvider(new StaticSessionCredentialsProvider(args[2], args[3])).build();
        var producer = MQ.newProducerBuilder().setClientConfiguration(config).setTopics(args[1]).setTransactionChecker(
            it -> body(it).startsWith("undone") ? TransactionResolution.ROLLBACK : TransactionResolution.COMMIT);
        var app = new App(config, producer.build(), args[1]);
        for (var input = new Scanner(System.in); input.hasNextLine();) {
            var words = (input.nextLine() + " -").split(" ");
            try {
                app.run(words[0], words[1], words[2]);
                System.out.println("done");
            } catch (Exception error) {
                System.out.println("failed " + error);
            }
        }
        System.exit(0);
    }

    void run(String verb, String name, String argument) throws ClientException {
        var topics = Map.of(argument, FilterExpression.SUB_ALL);
        var message = MQ.newMessageBuilder().setTopic(topic).setBody(name.getBytes()).setTag("t").setKeys("k")
            .addProperty("p", "v");
        MessageListener listener = it -> process(name, it) ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE;
        switch (verb) {
            case "push" -> MQ.newPushConsumerBuilder().setClientConfiguration(config).setConsumerGroup(name)
                .setSubscriptionExpressions(topics).setMessageListener(listener).build();
            case "follow" -> MQ.newLitePushConsumerBuilder().setClientConfiguration(config).setConsumerGroup(name)
                .bindTopic(topic).setMessageListener(listener).build().subscribeLite(argument);
            case "simple" -> {
                var consumer = MQ.newSimpleConsumerBuilder().setClientConfiguration(config).setConsumerGroup(name)
                    .setSubscriptionExpressions(topics).setAwaitDuration(Duration.ofSeconds(5)).build();
                new Thread(() -> receive(name, consumer)).start();
            }
            case "normal" -> producer.send(message.build());
            case "fifo" -> producer.send(message.setMessageGroup(argument).build());
            case "lite" -> producer.send(message.setLiteTopic(argument).build());
            case "priority" -> producer.send(message.setPriority(Integer.parseInt(argument)).build());
            case "delay", "recall" -> {
                var receipt = producer.send(message.setDeliveryTimestamp(Long.parseLong(argument)).build());
                if (verb.equals("recall")) producer.recallMessage(topic, receipt.getRecallHandle());
            }
            default -> {
                var transaction = producer.beginTransaction();
                producer.send(message.build(), transaction);
                if (verb.equals("commit")) transaction.commit();
                if (verb.equals("rollback")) transaction.rollback();
            }
        }
    }

    static void receive(String group, SimpleConsumer consumer) {
        while (true) {
            try {
                for (var message : consumer.receive(16, Duration.ofSeconds(15))) {
                    if (process(group, message)) consumer.ack(message);
                    else consumer.changeInvisibleDuration(message, Duration.ofSeconds(1));
                }
            } catch (Exception error) {
                System.err.println(error);
                LockSupport.parkNanos(200_000_000);
            }
        }
    }

    static boolean process(String group, MessageView message) {
        var body = body(message);
        System.out.println("got %s %s %d %d %s/%s/%s".formatted(group, body, message.getDeliveryAttempt(),
            System.currentTimeMillis(), message.getTag().orElse(""), String.join("", message.getKeys()),
            message.getProperties().get("p")));
        return !body.equals("poison") && !(body.equals("flaky") && FAILED_ONCE.add(group));
    }

    static String body(MessageView message) {
        return StandardCharsets.UTF_8.decode(message.getBody()).toString();
    }
}
