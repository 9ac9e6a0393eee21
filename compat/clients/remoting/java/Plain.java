import java.io.*;
import java.nio.charset.StandardCharsets;
import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.acl.common.*;
import org.apache.rocketmq.client.consumer.*;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.client.utils.MessageUtil;
import org.apache.rocketmq.common.message.*;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.tools.command.MQAdminStartup;

/** The program for the Java client and mqadmin. */
public final class Plain {
    private static final Map<String, DefaultMQProducer> PRODUCERS = new ConcurrentHashMap<>();
    private static final Map<String, AutoCloseable> RUNNING = new ConcurrentHashMap<>();

    public static void main(String[] args) throws IOException {
        Bridge.serve(Plain::run);
    }

    private static Object run(Bridge.Order order) throws Exception {
        switch (order.verb()) {
            case "start" -> RUNNING.put(order.name(), start(order.settings()));
            case "stop" -> RUNNING.remove(order.name()).close();
            case "send" -> {
                return send(PRODUCERS.get(order.name()), order);
            }
            case "recall" -> {
                return Release.recall(PRODUCERS.get(order.name()), order.words().get(0), order.words().get(1));
            }
            default -> {
                return mqadmin(order.words());
            }
        }
        return "";
    }

    private static AutoCloseable start(Bridge.Settings settings) throws Exception {
        return switch (settings.kind()) {
            case "producer", "transactional" -> producer(settings)::shutdown;
            case "pull", "seek" -> pull(settings);
            default -> push(settings);
        };
    }

    private static RPCHook login(Bridge.Settings settings) {
        return settings.user().isEmpty() ? null : new AclClientRPCHook(new SessionCredentials(settings.user(), settings.secret()));
    }

    private static DefaultMQProducer producer(Bridge.Settings settings) throws Exception {
        DefaultMQProducer producer;
        synchronized (PRODUCERS) {
            System.setProperty("rocketmq.message.compressType", settings.codec().isEmpty() ? "ZLIB" : settings.codec());
            producer = settings.kind().equals("transactional") ? transactional(settings)
                : new DefaultMQProducer(settings.group(), login(settings));
        }
        producer.setNamesrvAddr(settings.servers());
        producer.setUseTLS(settings.tls());
        Tuning.producer(producer, settings);
        producer.start();
        PRODUCERS.put(settings.name(), producer);
        return producer;
    }

    private static DefaultMQProducer transactional(Bridge.Settings settings) {
        var producer = new TransactionMQProducer(settings.group(), login(settings));
        producer.setTransactionListener(new TransactionListener() {
            public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
                return state(Bridge.ask(settings, "execute", Bridge.Delivery.of(message.getBody())));
            }

            public LocalTransactionState checkLocalTransaction(MessageExt message) {
                return state(Bridge.ask(settings, "check", Bridge.Delivery.of(message)));
            }
        });
        return producer;
    }

    private static LocalTransactionState state(String answer) {
        return switch (answer) {
            case "commit" -> LocalTransactionState.COMMIT_MESSAGE;
            case "rollback" -> LocalTransactionState.ROLLBACK_MESSAGE;
            default -> LocalTransactionState.UNKNOW;
        };
    }

    private static Message message(Bridge.Draft draft) {
        var message = new Message(draft.topic(), draft.tag(), String.join(" ", draft.keys()), draft.bytes());
        draft.properties().forEach(message::putUserProperty);
        if (draft.level() > 0) message.setDelayTimeLevel(draft.level());
        if (draft.dueMs() > 0) Release.deliverAt(message, draft.dueMs());
        return message;
    }

    private static List<Bridge.Receipt> send(DefaultMQProducer producer, Bridge.Order order) throws Exception {
        var messages = order.messages().stream().map(Plain::message).toList();
        if (order.mode().equals("batch")) return List.of(Bridge.Receipt.of(producer.send(messages)));
        var receipts = new ArrayList<Bridge.Receipt>();
        var pending = new ArrayList<Bridge.Pending>();
        for (var message : messages) {
            switch (order.mode()) {
                case "sync" -> receipts.add(Bridge.Receipt.of(
                    order.queue() < 0 ? producer.send(message) : producer.send(message, Tuning.BY_NUMBER, order.queue())));
                case "async" -> {
                    var result = new Bridge.Pending();
                    pending.add(result);
                    producer.send(message, result);
                }
                case "oneway" -> producer.sendOneway(message, Tuning.BY_NUMBER, order.queue());
                case "transaction" -> receipts.add(Bridge.Receipt.of(producer.sendMessageInTransaction(message, null)));
                default -> receipts.add(Bridge.Receipt.ofReply(producer.request(message, Tuning.TIMEOUT_MS).getBody()));
            }
        }
        receipts.addAll(Bridge.Pending.receipts(pending));
        return receipts;
    }

    private static MessageSelector selector(Bridge.Settings settings) {
        return settings.sql().isEmpty() ? MessageSelector.byTag(settings.tags()) : MessageSelector.bySql(settings.sql());
    }

    private static AutoCloseable push(Bridge.Settings settings) throws Exception {
        var consumer = new DefaultMQPushConsumer(settings.group(), login(settings), new AllocateMessageQueueAveragely());
        consumer.setNamesrvAddr(settings.servers());
        consumer.setUseTLS(settings.tls());
        Tuning.push(consumer, settings);
        // The package of this enum differs between the releases.
        var models = consumer.getMessageModel().getDeclaringClass();
        if (settings.broadcast()) consumer.setMessageModel(Enum.valueOf(models, "BROADCASTING"));
        consumer.subscribe(settings.topic(), selector(settings));
        var replier = settings.kind().equals("replier") ? producer(settings) : null;
        if (settings.kind().equals("ordered")) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) ->
                Bridge.ask(settings, "consume", Bridge.Delivery.of(messages.get(0))).equals("again")
                    ? ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT : ConsumeOrderlyStatus.SUCCESS);
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                var answer = Bridge.ask(settings, "consume", Bridge.Delivery.of(messages.get(0)));
                if (replier != null) reply(replier, messages.get(0), answer);
                context.setDelayLevelWhenNextConsume(settings.retryLevel());
                return answer.equals("again")
                    ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
        }
        consumer.start();
        return () -> {
            consumer.shutdown();
            if (replier != null) replier.shutdown();
        };
    }

    private static void reply(DefaultMQProducer producer, Message request, String text) {
        try {
            producer.send(MessageUtil.createReplyMessage(request, text.getBytes(StandardCharsets.UTF_8)));
        } catch (Exception error) {
            error.printStackTrace(Bridge.LOG);
        }
    }

    private static DefaultLitePullConsumer puller(Bridge.Settings settings) {
        var consumer = new DefaultLitePullConsumer(settings.group(), login(settings));
        consumer.setNamesrvAddr(settings.servers());
        consumer.setUseTLS(settings.tls());
        Tuning.pull(consumer, settings);
        return consumer;
    }

    @SuppressWarnings("deprecation")
    private static AutoCloseable pull(Bridge.Settings settings) throws Exception {
        var consumer = puller(settings);
        if (settings.kind().equals("pull")) {
            consumer.subscribe(settings.topic(), selector(settings));
            consumer.start();
        } else {
            var scout = puller(settings);
            scout.start();
            var queues = scout.fetchMessageQueues(settings.topic());
            scout.shutdown();
            // A seek interrupts a pull. If that is just being sent, the client closes the connection, and the next seek fails.
            consumer.assign(queues);
            consumer.pause(queues);
            consumer.start();
            for (var queue : queues) consumer.seek(queue, consumer.offsetForTimestamp(queue, settings.startMs()));
            consumer.resume(queues);
        }
        return new Poller(settings, () -> consumer.poll(200), () -> {
            consumer.commitSync();
            consumer.shutdown();
        });
    }

    /** Runs the tool in this JVM, which saves seconds for each command. Returns all that it prints. */
    private static synchronized String mqadmin(List<String> words) throws IllegalAccessException {
        // The tool's list of commands would outlive a run, and some commands remember their name server.
        for (var field : MQAdminStartup.class.getDeclaredFields()) {
            field.setAccessible(true);
            if (field.get(null) instanceof List<?> commands) commands.clear();
        }
        var printed = new ByteArrayOutputStream();
        System.setOut(new PrintStream(printed, true, StandardCharsets.UTF_8));
        System.setErr(System.out);
        try {
            MQAdminStartup.main(words.toArray(String[]::new));
        } finally {
            System.setOut(Bridge.LOG);
            System.setErr(Bridge.LOG);
        }
        Bridge.LOG.printf("mqadmin %s%n%s%n", words, printed);
        return printed.toString(StandardCharsets.UTF_8);
    }
}
