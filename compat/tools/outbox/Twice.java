import java.sql.DriverManager;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Gives each record of a topic to the manual's inbox twice: BOOTSTRAP TOPIC COUNT URL. */
class Twice {
    public static void main(String[] words) throws Exception {
        var settings = Map.<String, Object>of("bootstrap.servers", words[0], "auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
             var database = DriverManager.getConnection(words[3], "postgres", System.getenv("PGPASSWORD"))) {
            consumer.assign(List.of(new TopicPartition(words[1], 0)));
            for (int left = Integer.parseInt(words[2]); left > 0; ) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    for (int turn = 0; turn < 2; turn++)
                        Inbox.once(database, "java", Inbox.idOf(record), () -> database.createStatement().execute("INSERT INTO effects VALUES (1)"));
                    left--;
                }
            }
        }
    }
}
