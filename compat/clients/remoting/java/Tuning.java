import java.time.*;
import java.time.format.DateTimeFormatter;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.*;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;

/** The settings that the plain client and Spring's starter share. They apply before a client starts. */
final class Tuning {
    static final int TIMEOUT_MS = 10_000;
    static final MessageQueueSelector BY_NUMBER = (queues, message, number) -> queues.get(Integer.parseInt(number.toString()));

    /** Gives the client a connection of its own, and short intervals. */
    static void client(ClientConfig client, Bridge.Settings settings) {
        client.setInstanceName(settings.name());
        client.setMqClientApiTimeout(TIMEOUT_MS);
        client.setPollNameServerInterval(2000);
        client.setHeartbeatBrokerInterval(2000);
        client.setPersistConsumerOffsetInterval(1000);
    }

    static void producer(DefaultMQProducer producer, Bridge.Settings settings) {
        client(producer, settings);
        producer.setSendMsgTimeout(TIMEOUT_MS);
        if (!settings.codec().isEmpty()) Release.compress(producer, settings.codec());
    }

    static void push(DefaultMQPushConsumer consumer, Bridge.Settings settings) {
        client(consumer, settings);
        consumer.setConsumeThreadMin(4);
        consumer.setMaxReconsumeTimes(settings.retries());
        consumer.setSuspendCurrentQueueTimeMillis(100);
        consumer.setConsumeFromWhere(start(settings));
        var time = Instant.ofEpochMilli(settings.startMs()).atZone(ZoneId.systemDefault());
        consumer.setConsumeTimestamp(DateTimeFormatter.ofPattern("yyyyMMddHHmmss").format(time));
    }

    static void pull(DefaultLitePullConsumer consumer, Bridge.Settings settings) {
        client(consumer, settings);
        consumer.setConsumeFromWhere(start(settings));
        consumer.setAutoCommitIntervalMillis(1000);
    }

    private static ConsumeFromWhere start(Bridge.Settings settings) {
        return switch (settings.start()) {
            case "first" -> ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET;
            case "last" -> ConsumeFromWhere.CONSUME_FROM_LAST_OFFSET;
            default -> ConsumeFromWhere.CONSUME_FROM_TIMESTAMP;
        };
    }
}
