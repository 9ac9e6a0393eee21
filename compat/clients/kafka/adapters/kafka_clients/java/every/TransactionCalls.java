import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.InvalidProducerEpochException;
import org.apache.kafka.common.errors.ProducerFencedException;

/** Transactions: all records or none, offsets with them, and one producer at a time. */
final class TransactionCalls {
    private static final Duration POLL = Duration.ofMillis(50);
    private static final int PARTITIONS = 3;

    private TransactionCalls() {}

    static void register(AdminTable table) {
        table.client("transactions", admin -> outcomes(admin, table, table.prefix + "txn"));
        table.client("offsets in a transaction", admin -> offsets(admin, table, table.prefix + "txn-offsets"));
        table.client("one transactional producer at a time", admin -> fencing(admin, table, table.prefix + "txn-fenced"));
    }

    /** A producer with the id of its topic, ready for its first transaction. */
    static KafkaProducer<byte[], byte[]> producer(AdminTable table, String id) {
        KafkaProducer<byte[], byte[]> producer =
            Writing.producer(table.bootstrap, "none", true, "transactional.id", id, "max.block.ms", "60000");
        producer.initTransactions();
        return producer;
    }

    /** Sends one record with this number to each partition. */
    static void send(KafkaProducer<byte[], byte[]> producer, String topic, int number) {
        for (int partition = 0; partition < PARTITIONS; partition++) {
            producer.send(new ProducerRecord<>(topic, partition, null, new byte[] {(byte) number}));
        }
        producer.flush();
    }

    /** The numbers that a reader of committed records finds in all partitions, in order. */
    static List<Integer> committed(AdminTable table, String topic) {
        List<Integer> numbers = new ArrayList<>();
        try (KafkaConsumer<byte[], byte[]> consumer =
                 Reading.consumer(table.bootstrap, "isolation.level", "read_committed")) {
            Set<TopicPartition> places = new HashSet<>();
            for (int partition = 0; partition < PARTITIONS; partition++) {
                places.add(new TopicPartition(topic, partition));
            }
            consumer.assign(places);
            while (places.stream().anyMatch(place ->
                    consumer.position(place) < consumer.endOffsets(Collections.singleton(place)).get(place))) {
                for (ConsumerRecord<byte[], byte[]> record : consumer.poll(POLL)) {
                    numbers.add((int) record.value()[0]);
                }
            }
        }
        Collections.sort(numbers);
        return numbers;
    }

    private static void outcomes(Admin admin, AdminTable table, String topic) throws Exception {
        TopicCalls.make(admin, topic, PARTITIONS);
        try (KafkaProducer<byte[], byte[]> producer = producer(table, topic)) {
            for (int number = 0; number < 4; number++) {
                producer.beginTransaction();
                send(producer, topic, number);
                if (number % 2 == 0) {
                    producer.commitTransaction();
                } else {
                    producer.abortTransaction();
                }
            }
            AdminTable.soon("committed", () -> committed(table, topic), Arrays.asList(0, 0, 0, 2, 2, 2));
        }
    }

    /** Reads, writes and commits what was read as one step. */
    private static void offsets(Admin admin, AdminTable table, String topic) throws Exception {
        TopicCalls.make(admin, topic, PARTITIONS);
        TopicPartition place = new TopicPartition(topic, 0);
        try (KafkaProducer<byte[], byte[]> producer = producer(table, topic);
             KafkaConsumer<byte[], byte[]> consumer = Reading.consumer(table.bootstrap, "group.id", topic,
                 "isolation.level", "read_committed", "enable.auto.commit", "false")) {
            producer.beginTransaction();
            send(producer, topic, 1);
            producer.commitTransaction();
            consumer.subscribe(Collections.singleton(topic));
            AdminTable.soon("records read", () -> {
                consumer.poll(POLL);
                return consumer.assignment().contains(place) ? consumer.position(place) : -1L;
            }, 2L);
            for (long offset : new long[] {1, 2}) {
                producer.beginTransaction();
                send(producer, topic, 2);
                producer.sendOffsetsToTransaction(
                    Collections.singletonMap(place, new OffsetAndMetadata(offset)), consumer.groupMetadata());
                if (offset == 1) {
                    producer.commitTransaction();
                } else {
                    producer.abortTransaction();
                }
                AdminTable.equal("committed offset",
                    consumer.committed(Collections.singleton(place)).get(place).offset(), 1L);
            }
        }
    }

    private static void fencing(Admin admin, AdminTable table, String topic) throws Exception {
        TopicCalls.make(admin, topic, PARTITIONS);
        try (KafkaProducer<byte[], byte[]> first = producer(table, topic)) {
            first.beginTransaction();
            send(first, topic, 1);
            try (KafkaProducer<byte[], byte[]> second = producer(table, topic)) {
                fenced(first);
                second.beginTransaction();
                send(second, topic, 2);
                second.commitTransaction();
            }
            AdminTable.soon("committed", () -> committed(table, topic), Arrays.asList(2, 2, 2));
        }
    }

    /** A call that ends the transaction of a transactional id. */
    interface Ending {
        KafkaFuture<?> end(String id);
    }

    /** An administrator ends an open transaction, and its producer can no longer commit. */
    static void endedByOthers(Admin admin, AdminTable table, String name, Ending ending) throws Exception {
        String id = table.prefix + name;
        TopicCalls.make(admin, id, PARTITIONS);
        try (KafkaProducer<byte[], byte[]> producer = producer(table, id)) {
            producer.beginTransaction();
            send(producer, id, 1);
            Failures.await(ending.end(id));
            fenced(producer);
        }
    }

    /** Fails unless the producer can no longer commit. */
    private static void fenced(KafkaProducer<byte[], byte[]> producer) {
        try {
            producer.commitTransaction();
        } catch (ProducerFencedException | InvalidProducerEpochException expected) {
            return;
        } catch (KafkaException error) {
            if (error.getCause() instanceof ProducerFencedException
                    || error.getCause() instanceof InvalidProducerEpochException) {
                return;
            }
            throw error;
        }
        throw new AssertionError("two producers have the same transactional id");
    }
}
