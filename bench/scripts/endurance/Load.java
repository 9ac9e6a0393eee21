import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicLongArray;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The loads of run.py, with Kafka's Java client. Each prints JSON lines.
 *
 * <p>A record of the steady load has its number in its partition, which must also be its offset. So a record that is lost,
 * doubled or moved shows at once, and the check needs no memory for each record.
 */
public final class Load {
    private static final int VALUE_BYTES = 200;
    private static final long SECOND = 1_000_000_000L;
    private static final long PATIENCE = 120 * SECOND;
    /** One record in so many is timed. It has no factor in common with the numbers of partitions. */
    private static final int TIMED_EACH = 7;
    /** A load that has fallen behind ends so much later than planned, with fewer records. */
    private static final long OVERTIME = 20 * SECOND;
    /** Above this rate, the producer collects records for 40 ms. */
    private static final long LIGHT_RATE = 10_000;

    private Load() {}

    /** Latencies in steps of 2 %. */
    static final class Latencies {
        private static final double STEP = Math.log(1.02);
        private final AtomicLongArray recent = new AtomicLongArray(1024);
        private final long[] all = new long[1024];

        void add(long nanos) {
            recent.incrementAndGet(Math.min(1023, (int) (Math.log(Math.max(1, nanos / 1000)) / STEP)));
        }

        /** The counts since the last call. */
        long[] take() {
            long[] taken = new long[all.length];
            for (int at = 0; at < all.length; at++) {
                taken[at] = recent.getAndSet(at, 0);
                all[at] += taken[at];
            }
            return taken;
        }

        void forget() {
            take();
            Arrays.fill(all, 0);
        }

        static double milliseconds(long[] counts, double quantile) {
            long left = (long) Math.ceil(Arrays.stream(counts).sum() * quantile);
            int at = 0;
            while ((left -= counts[at]) > 0) {
                at++;
            }
            return Math.exp((at + 1) * STEP) / 1000;
        }
    }

    /** The one member of a group. */
    static final class Reader extends Thread {
        final AtomicLongArray next;
        final AtomicLong repeated = new AtomicLong();
        private final KafkaConsumer<byte[], byte[]> consumer;
        private final Latencies latencies;

        Reader(String bootstrap, String topic, int partitions, String group, Latencies latencies) {
            this.latencies = latencies;
            next = new AtomicLongArray(partitions);
            consumer = consumer(bootstrap, Map.of("group.id", group, "auto.offset.reset", "earliest", "max.poll.records", "5000"));
            consumer.subscribe(List.of(topic));
            while (consumer.assignment().size() < partitions) {
                consumer.poll(Duration.ofMillis(100));
            }
            setDaemon(true);
        }

        @Override
        public void run() {
            while (true) {
                var records = consumer.poll(Duration.ofMillis(100));
                long now = System.nanoTime();
                for (var record : records) {
                    ByteBuffer value = ByteBuffer.wrap(record.value());
                    long number = value.getLong(), due = value.getLong(), expected = next.get(record.partition());
                    if (number != record.offset() || value.getInt() != record.partition() || number > expected) {
                        fail("record " + number + " is at offset " + record.offset() + " of partition "
                            + record.partition() + ", where the group expected " + expected);
                    } else if (number < expected) {
                        repeated.incrementAndGet();
                    } else {
                        next.lazySet(record.partition(), number + 1);
                        if (number % TIMED_EACH == 0) {
                            latencies.add(now - due);
                        }
                    }
                }
            }
        }

        long count() {
            long sum = 0;
            for (int partition = 0; partition < next.length(); partition++) {
                sum += next.get(partition);
            }
            return sum;
        }
    }

    static void fail(String why) {
        System.err.println("FAILED: " + why);
        Runtime.getRuntime().halt(1);
    }

    static void print(String format, Object... values) {
        System.out.println(String.format(Locale.ROOT, format.replace('\'', '"'), values));
    }

    static Properties settings(String bootstrap, Map<String, String> more) {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", bootstrap);
        settings.putAll(more);
        return settings;
    }

    static KafkaProducer<byte[], byte[]> producer(String bootstrap, Map<String, String> more) {
        return new KafkaProducer<>(settings(bootstrap, more), new ByteArraySerializer(), new ByteArraySerializer());
    }

    static KafkaConsumer<byte[], byte[]> consumer(String bootstrap, Map<String, String> more) {
        return new KafkaConsumer<>(settings(bootstrap, more), new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    /** The producer of the steady load. Latency counts from when a record was due. */
    static final class Writer {
        final AtomicLong acknowledged = new AtomicLong();
        final Latencies latencies = new Latencies();
        final KafkaProducer<byte[], byte[]> producer;
        private final String topic;
        private final int partitions;
        private long sent;

        Writer(String bootstrap, String topic, int partitions, String linger) {
            this.topic = topic;
            this.partitions = partitions;
            // With the default buffer, a load that is behind spends so much time on collecting garbage that it stays behind.
            producer = producer(bootstrap, Map.of("batch.size", "131072", "linger.ms", linger, "buffer.memory", "10000000"));
            producer.partitionsFor(topic);
        }

        /** Writes at a fixed rate, and waits for the acknowledgements. Returns the number of records. */
        long write(long began, long rate, long seconds) {
            long count = 0;
            for (long now = began; count < rate * seconds && now < began + seconds * SECOND + OVERTIME; count++) {
                long due = began + (long) ((double) count / rate * SECOND);
                if (now < due || count % 1024 == 0) {
                    while ((now = System.nanoTime()) < due) {
                        LockSupport.parkNanos(rate > LIGHT_RATE ? 2_000_000 : due - now);
                    }
                }
                send(due);
            }
            producer.flush();
            return count;
        }

        private void send(long due) {
            long number = sent / partitions;
            int partition = (int) (sent++ % partitions);
            byte[] value = ByteBuffer.allocate(VALUE_BYTES).putLong(number).putLong(due).putInt(partition).array();
            producer.send(new ProducerRecord<>(topic, partition, null, value), (stored, error) -> {
                if (error != null || stored.offset() != number) {
                    fail("record " + number + " of partition " + partition + " got " + (error == null ? stored : error));
                }
                // Only the producer's own thread calls back.
                acknowledged.lazySet(acknowledged.get() + 1);
                if (number % TIMED_EACH == 0) {
                    latencies.add(System.nanoTime() - due);
                }
            });
        }
    }

    /** Writes to a new topic at a fixed rate, while two groups read along. A warm-up at a third of the rate comes first. */
    static void steady(String bootstrap, String topic, int partitions, long rate, long warmSeconds, long seconds) {
        Latencies reads = new Latencies();
        List<Reader> readers = new ArrayList<>();
        for (String group : List.of("first", "second")) {
            readers.add(new Reader(bootstrap, topic, partitions, topic + "-" + group, reads));
        }
        readers.forEach(Thread::start);
        Writer writer = new Writer(bootstrap, topic, partitions, rate > LIGHT_RATE ? "40" : "0");
        Latencies acks = writer.latencies;
        long warm = writer.write(System.nanoTime(), rate / 3, warmSeconds);
        await(readers, warm);
        acks.forget();
        reads.forget();
        writer.acknowledged.set(0);
        long began = System.nanoTime();
        Thread reporter = new Thread(() -> report(began, writer.acknowledged, acks, reads));
        reporter.setDaemon(true);
        reporter.start();
        long total = writer.write(began, rate, seconds), closed = System.nanoTime();
        await(readers, warm + total);
        synchronized (acks) {
            acks.take();
            reads.take();
            print("{'records': %d, 'repeated': %d, 'seconds': %.1f, 'ack_p50_ms': %.2f, 'ack_p99_ms': %.2f,"
                + " 'ack_max_ms': %.2f, 'read_p99_ms': %.2f}", total,
                readers.stream().mapToLong(it -> it.repeated.get()).sum(), (closed - began) / 1e9,
                Latencies.milliseconds(acks.all, 0.5), Latencies.milliseconds(acks.all, 0.99),
                Latencies.milliseconds(acks.all, 1), Latencies.milliseconds(reads.all, 0.99));
            Runtime.getRuntime().halt(0);
        }
    }

    static void await(List<Reader> readers, long total) {
        long began = System.nanoTime();
        while (readers.stream().anyMatch(it -> it.count() != total)) {
            if (System.nanoTime() - began > PATIENCE) {
                fail("the groups have read " + readers.stream().map(Reader::count).toList() + " of " + total + " records");
            }
            LockSupport.parkNanos(10_000_000);
        }
    }

    static void report(long began, AtomicLong acknowledged, Latencies acks, Latencies reads) {
        for (long second = 1, before = 0; ; second++) {
            while (System.nanoTime() < began + second * SECOND) {
                LockSupport.parkNanos(began + second * SECOND - System.nanoTime());
            }
            synchronized (acks) {
                long[] acked = acks.take(), read = reads.take();
                long count = acknowledged.get() - before;
                before += count;
                print("{'second': %d, 'acknowledged': %d, 'ack_p99_ms': %.2f, 'read_p99_ms': %.2f}", second,
                    count, Latencies.milliseconds(acked, 0.99), Latencies.milliseconds(read, 0.99));
            }
        }
    }

    /** One producer without acknowledgements, and then one consumer, on a new topic with one partition. */
    static void paper(String bootstrap, String topic, int batch, long count) {
        // A batch has a header of 61 bytes, and a record of this size takes 9 more.
        String batchBytes = String.valueOf(61 + batch * (VALUE_BYTES + 9) + (batch > 1 ? 30 : 0));
        var producer = producer(bootstrap, Map.of("acks", "0", "batch.size", batchBytes, "linger.ms", "5"));
        var consumer = consumer(bootstrap, Map.of("max.partition.fetch.bytes", "200000", "max.poll.records", "1000"));
        var partition = List.of(new TopicPartition(topic, 0));
        producer.partitionsFor(topic);
        consumer.endOffsets(partition);
        byte[] value = new byte[VALUE_BYTES];
        long began = System.nanoTime();
        for (long sent = 0; sent < count; sent++) {
            producer.send(new ProducerRecord<>(topic, 0, null, value));
        }
        producer.flush();
        long flushed = System.nanoTime();
        for (long end = 0; end != count; end = consumer.endOffsets(partition).get(partition.get(0))) {
            if (System.nanoTime() - flushed > PATIENCE) {
                fail("the broker has " + end + " of " + count + " records");
            }
        }
        long stored = System.nanoTime();
        consumer.assign(partition);
        consumer.seek(partition.get(0), 0);
        for (long read = 0; read < count; ) {
            read += consumer.poll(Duration.ofSeconds(1)).count();
        }
        print("{'produced': %.0f, 'consumed': %.0f}", count * 1e9 / (stored - began), count * 1e9 / (System.nanoTime() - stored));
        Runtime.getRuntime().halt(0);
    }

    public static void main(String[] words) {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(thread.getName() + ": " + error));
        if (words[0].equals("steady")) {
            steady(words[1], words[2], Integer.parseInt(words[3]), Long.parseLong(words[4]), Long.parseLong(words[5]),
                Long.parseLong(words[6]));
        } else {
            paper(words[1], words[2], Integer.parseInt(words[3]), Long.parseLong(words[4]));
        }
    }
}
