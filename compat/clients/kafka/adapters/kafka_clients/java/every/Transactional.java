import com.fasterxml.jackson.databind.JsonNode;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.TopicPartition;

/** A producer with a transactional id, and a consumer if it has a group. */
final class Transactional {
    private final KafkaProducer<byte[], byte[]> producer;
    private KafkaConsumer<byte[], byte[]> consumer;

    private Transactional(String bootstrap, JsonNode call) {
        producer = Writing.producer(bootstrap, "none", true, "transactional.id", Bridge.text(call, "name"));
        producer.initTransactions();
        String group = Bridge.text(call, "group");
        if (group != null) {
            consumer = Reading.subscribed(bootstrap, group, Bridge.text(call, "topic"));
        }
    }

    static void register(Map<String, Bridge.Op> ops, String bootstrap) {
        Map<Integer, Transactional> open = new ConcurrentHashMap<>();
        AtomicInteger serial = new AtomicInteger();
        ops.put("txn_open", call -> {
            int number = serial.incrementAndGet();
            open.put(number, new Transactional(bootstrap, call));
            return number;
        });
        ops.put("txn_begin", call -> open.get(call.get("producer").asInt()).begin());
        ops.put("txn_send", call -> open.get(call.get("producer").asInt()).send(call));
        ops.put("txn_consume", call -> open.get(call.get("producer").asInt()).consume(call.get("count").asInt()));
        ops.put("txn_end", call -> open.get(call.get("producer").asInt()).end(call.get("commit").asBoolean()));
        ops.put("txn_close", call -> open.remove(call.get("producer").asInt()).close());
    }

    private Object begin() {
        producer.beginTransaction();
        return null;
    }

    private Object send(JsonNode call) throws Exception {
        Writing.write(producer, Bridge.text(call, "topic"), 0, call.get("records"));
        return null;
    }

    private Object consume(int count) throws Exception {
        Map<TopicPartition, OffsetAndMetadata> places = new HashMap<>();
        List<Object> records = Reading.take(consumer, count, places);
        producer.sendOffsetsToTransaction(places, consumer.groupMetadata());
        return records;
    }

    private Object end(boolean commit) {
        if (commit) {
            producer.commitTransaction();
        } else {
            producer.abortTransaction();
        }
        return null;
    }

    private Object close() {
        producer.close();
        if (consumer != null) {
            consumer.close();
        }
        return null;
    }
}
