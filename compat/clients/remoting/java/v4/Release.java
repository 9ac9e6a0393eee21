import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.message.Message;

/** What differs in the client 4.9. */
final class Release {
    /** Plain names the codec in a system property. The setter of this release changes the flag, but not the compressor. */
    static void compress(DefaultMQProducer producer, String codec) {}

    static void deliverAt(Message message, long timeMs) {
        message.putUserProperty("TIMER_DELIVER_MS", Long.toString(timeMs));
    }

    static String recallHandle(SendResult result) {
        return null;
    }

    static String recall(DefaultMQProducer producer, String topic, String handle) {
        throw new UnsupportedOperationException("the client 4.9 cannot recall");
    }
}
