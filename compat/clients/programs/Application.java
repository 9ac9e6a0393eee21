import java.io.FileReader;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.KeyValue;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.KTable;
import org.apache.kafka.streams.kstream.TimeWindows;

/** A word count, a windowed sum and a table join. The only argument is a properties file. */
public final class Application {
    public static void main(String[] arguments) throws Exception {
        StreamsBuilder builder = new StreamsBuilder();
        // The key of a line is its author.
        KStream<String, String> lines = builder.stream("lines");
        KTable<String, Long> counts =
            lines.flatMapValues(line -> List.of(line.split(" "))).groupBy((author, word) -> word).count();
        counts.toStream().mapValues(count -> count.toString()).to("counts");

        lines.groupByKey()
            .windowedBy(TimeWindows.ofSizeAndGrace(Duration.ofSeconds(5), Duration.ofHours(1)))
            .aggregate(() -> "0", (author, line, sum) -> Long.toString(Long.parseLong(sum) + line.length()))
            .toStream()
            .map((window, sum) -> KeyValue.pair(window.key() + "@" + window.window().start(), sum))
            .to("windows");

        KTable<String, String> labels = builder.table("labels");
        counts.join(labels, (count, label) -> label + ":" + count).toStream().to("joined");

        Properties settings = new Properties();
        try (FileReader file = new FileReader(arguments[0])) {
            settings.load(file);
        }
        KafkaStreams streams = new KafkaStreams(builder.build(), settings);
        // A thread that dies fails the check; nothing replaces it.
        streams.setStateListener((now, before) -> {
            if (now == KafkaStreams.State.ERROR) {
                Runtime.getRuntime().halt(1);
            }
        });
        streams.start();
    }
}
