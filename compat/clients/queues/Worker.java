// A share consumer on the Java client. workers.py describes what it does and prints.

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

public class Worker {
    public static void main(String[] arguments) throws Exception {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", arguments[0], "group.id", arguments[1], "share.acquire.mode", arguments[2],
            "share.acknowledgement.mode", "explicit", "max.poll.records", 20);
        var renewed = new HashSet<String>();
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(arguments[1]));
            while (System.in.available() == 0) {
                var finished = new ArrayList<String>();
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    String value = record.value();
                    short count = record.deliveryCount().orElseThrow();
                    if (value.startsWith("slow") && renewed.add(value)) {
                        consumer.acknowledge(record, AcknowledgeType.RENEW);
                        continue;
                    }
                    System.out.println("got " + value + " " + count + " " + System.currentTimeMillis());
                    if (value.startsWith("poison") || value.startsWith("flaky") && count == 1) {
                        consumer.acknowledge(record, AcknowledgeType.RELEASE);
                    } else {
                        consumer.acknowledge(record, value.startsWith("bad") ? AcknowledgeType.REJECT : AcknowledgeType.ACCEPT);
                        finished.add(value);
                    }
                }
                var outcomes = consumer.commitSync().values();
                if (!finished.isEmpty() && !outcomes.isEmpty() && outcomes.stream().allMatch(Optional::isEmpty)) {
                    System.out.println("confirmed " + String.join(" ", finished));
                }
            }
        }
    }
}
