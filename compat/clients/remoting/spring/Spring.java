import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.*;
import java.util.concurrent.*;
import org.apache.rocketmq.client.consumer.*;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.spring.annotation.*;
import org.apache.rocketmq.spring.autoconfigure.RocketMQAutoConfiguration;
import org.apache.rocketmq.spring.core.*;
import org.apache.rocketmq.spring.support.RocketMQHeaders;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.core.env.MapPropertySource;
import org.springframework.messaging.Message;
import org.springframework.messaging.support.MessageBuilder;

/** The program for Spring's starter. Each producer and consumer is an application context with its own properties. */
public final class Spring {
    private static final Map<String, RocketMQTemplate> TEMPLATES = new ConcurrentHashMap<>();
    private static final Map<String, AutoCloseable> RUNNING = new ConcurrentHashMap<>();

    abstract static class Tuned implements RocketMQPushConsumerLifecycleListener {
        Bridge.Settings settings;

        public void prepareStart(DefaultMQPushConsumer consumer) {
            Tuning.push(consumer, settings);
        }
    }

    abstract static class Listener extends Tuned implements RocketMQListener<MessageExt> {
        public void onMessage(MessageExt message) {
            var answer = Bridge.ask(settings, "consume", Bridge.Delivery.of(message));
            if (answer.equals("again")) throw new IllegalStateException(answer);
        }
    }

    @RocketMQMessageListener(topic = "${topic}", consumerGroup = "${group}", selectorExpression = "${filter}", tlsEnable = "${tls}")
    static class Concurrent extends Listener {}

    @RocketMQMessageListener(topic = "${topic}", consumerGroup = "${group}", delayLevelWhenNextConsume = 1)
    static class Impatient extends Listener {}

    @RocketMQMessageListener(topic = "${topic}", consumerGroup = "${group}", selectorExpression = "${filter}",
        selectorType = SelectorType.SQL92)
    static class Sql extends Listener {}

    @RocketMQMessageListener(topic = "${topic}", consumerGroup = "${group}", consumeMode = ConsumeMode.ORDERLY,
        suspendCurrentQueueTimeMillis = 100, tlsEnable = "${tls}")
    static class Ordered extends Listener {}

    @RocketMQMessageListener(topic = "${topic}", consumerGroup = "${group}", messageModel = MessageModel.BROADCASTING)
    static class Broadcast extends Listener {}

    @RocketMQMessageListener(topic = "${topic}", consumerGroup = "${group}")
    static class Replier extends Tuned implements RocketMQReplyListener<MessageExt, String> {
        public String onMessage(MessageExt message) {
            return Bridge.ask(settings, "consume", Bridge.Delivery.of(message));
        }
    }

    @RocketMQTransactionListener
    static class Transactions implements RocketMQLocalTransactionListener {
        Bridge.Settings settings;

        public RocketMQLocalTransactionState executeLocalTransaction(Message message, Object argument) {
            return ask("execute", message);
        }

        public RocketMQLocalTransactionState checkLocalTransaction(Message message) {
            return ask("check", message);
        }

        private RocketMQLocalTransactionState ask(String step, Message<?> message) {
            var answer = Bridge.ask(settings, step, Bridge.Delivery.of((byte[]) message.getPayload()));
            return RocketMQLocalTransactionState.valueOf(answer.toUpperCase(Locale.ROOT));
        }
    }

    /** The starter's client, 5.3.2, ends a synchronous request as soon as it is sent. So requests have this callback. */
    static class Reply extends CompletableFuture<String> implements RocketMQLocalRequestCallback<String> {
        public void onSuccess(String text) {
            complete(text);
        }

        public void onException(Throwable error) {
            completeExceptionally(error);
        }
    }

    /** Hands the settings to the beans before they start. */
    record Tuner(Bridge.Settings settings) implements BeanPostProcessor {
        public Object postProcessBeforeInitialization(Object bean, String name) {
            if (bean instanceof DefaultMQProducer producer) Tuning.producer(producer, settings);
            if (bean instanceof DefaultLitePullConsumer consumer) Tuning.pull(consumer, settings);
            if (bean instanceof Tuned listener) listener.settings = settings;
            if (bean instanceof Transactions listener) listener.settings = settings;
            return bean;
        }
    }

    public static void main(String[] args) throws IOException {
        Bridge.serve(order -> {
            switch (order.verb()) {
                case "start" -> RUNNING.put(order.name(), start(order.settings()));
                case "stop" -> RUNNING.remove(order.name()).close();
                default -> {
                    return send(TEMPLATES.get(order.name()), order);
                }
            }
            return "";
        });
    }

    private static Map<String, Object> properties(Bridge.Settings settings) {
        var filter = settings.sql().isEmpty() ? settings.tags() : settings.sql();
        var all = new HashMap<String, Object>(Map.of("rocketmq.name-server", settings.servers(), "topic", settings.topic(),
            "group", settings.group(), "filter", filter, "tls", settings.tls()));
        var prefix = switch (settings.kind()) {
            case "producer", "transactional" -> "rocketmq.producer.";
            case "pull" -> "rocketmq.pull-consumer.";
            default -> "rocketmq.consumer.";
        };
        if (!settings.user().isEmpty()) {
            all.putAll(Map.of(prefix + "access-key", settings.user(), prefix + "secret-key", settings.secret()));
        }
        if (!prefix.equals("rocketmq.consumer.")) {
            all.putAll(Map.of(prefix + "group", settings.group(), prefix + "tls-enable", settings.tls()));
        }
        if (settings.kind().equals("pull")) {
            all.putAll(Map.of(prefix + "topic", settings.topic(), prefix + "selector-expression", filter,
                prefix + "selector-type", settings.sql().isEmpty() ? "TAG" : "SQL92"));
        }
        return all;
    }

    private static AutoCloseable start(Bridge.Settings settings) {
        var context = new AnnotationConfigApplicationContext();
        context.getEnvironment().getPropertySources().addFirst(new MapPropertySource("scenario", properties(settings)));
        context.getBeanFactory().addBeanPostProcessor(new Tuner(settings));
        context.register(RocketMQAutoConfiguration.class);
        switch (settings.kind()) {
            case "transactional" -> context.register(Transactions.class);
            case "ordered" -> context.register(Ordered.class);
            case "replier" -> context.register(Replier.class);
            case "push" -> context.register(settings.broadcast() ? Broadcast.class : !settings.sql().isEmpty() ? Sql.class
                : settings.retryLevel() == 1 ? Impatient.class : Concurrent.class);
            default -> {}
        }
        context.refresh();
        if (settings.kind().equals("pull")) {
            var template = context.getBean(RocketMQTemplate.class);
            return new Poller(settings, () -> template.receive(MessageExt.class, 200), () -> {
                template.getConsumer().commit();
                context.close();
            });
        }
        context.getBeanProvider(RocketMQTemplate.class).ifAvailable(template -> {
            template.setMessageQueueSelector(Tuning.BY_NUMBER);
            TEMPLATES.put(settings.name(), template);
        });
        return context;
    }

    private static Message<byte[]> message(Bridge.Draft draft) {
        var message = MessageBuilder.withPayload(draft.bytes()).copyHeaders(draft.properties());
        if (!draft.keys().isEmpty()) message.setHeader(RocketMQHeaders.KEYS, String.join(" ", draft.keys()));
        return message.build();
    }

    private static String destination(Bridge.Draft draft) {
        return draft.tag().isEmpty() ? draft.topic() : draft.topic() + ":" + draft.tag();
    }

    private static List<Bridge.Receipt> send(RocketMQTemplate template, Bridge.Order order) {
        if (order.mode().equals("batch")) {
            var messages = order.messages().stream().map(Spring::message).toList();
            return List.of(Bridge.Receipt.of(template.syncSend(destination(order.messages().get(0)), messages)));
        }
        var receipts = new ArrayList<Bridge.Receipt>();
        var pending = new ArrayList<Bridge.Pending>();
        var queue = Integer.toString(order.queue());
        for (var draft : order.messages()) {
            var to = destination(draft);
            var message = message(draft);
            switch (order.mode()) {
                case "sync" -> receipts.add(Bridge.Receipt.of(
                    draft.dueMs() > 0 ? template.syncSendDeliverTimeMills(to, message, draft.dueMs())
                        : order.queue() < 0 ? template.syncSend(to, message, Tuning.TIMEOUT_MS, draft.level())
                        : template.syncSendOrderly(to, message, queue)));
                case "async" -> {
                    var result = new Bridge.Pending();
                    pending.add(result);
                    template.asyncSend(to, message, result);
                }
                case "oneway" -> template.sendOneWayOrderly(to, message, queue);
                case "transaction" -> receipts.add(Bridge.Receipt.of(template.sendMessageInTransaction(to, message, null)));
                default -> {
                    var reply = new Reply();
                    template.sendAndReceive(to, message, reply);
                    var text = reply.orTimeout(Tuning.TIMEOUT_MS, TimeUnit.MILLISECONDS).join();
                    receipts.add(Bridge.Receipt.ofReply(text.getBytes(StandardCharsets.UTF_8)));
                }
            }
        }
        receipts.addAll(Bridge.Pending.receipts(pending));
        return receipts;
    }
}
