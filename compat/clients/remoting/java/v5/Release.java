import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.compression.CompressionType;
import org.apache.rocketmq.common.message.Message;

/** What differs in the clients 5.x. */
final class Release {
    static void compress(DefaultMQProducer producer, String codec) {
        producer.setCompressType(CompressionType.of(codec));
    }

    static void deliverAt(Message message, long timeMs) {
        message.setDeliverTimeMs(timeMs);
    }

    static String recallHandle(SendResult result) {
        return result.getRecallHandle();
    }

    static String recall(DefaultMQProducer producer, String topic, String handle) throws Exception {
        return producer.recallMessage(topic, handle);
    }
}
