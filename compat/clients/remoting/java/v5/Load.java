import java.nio.ByteBuffer;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.*;
import java.util.function.Consumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.*;

/**
 * The client of bench.py: `Load NAME_SERVER`. It reads `sync|async|consume|delayed TOPIC COUNT DELAY_MS` from its input, and prints
 * `done SECONDS P99_MS FAILED` for each line. One JVM runs all steps, so it stays warm.
 */
public final class Load {
    private static final int THREADS = 64, IN_FLIGHT = 256, BODY_BYTES = 1024, PATIENCE_SECONDS = 900;
    private static final byte[] NOISE = new byte[BODY_BYTES];

    private final String servers;
    private final DefaultMQProducer producer;
    private final String topic;
    private final int count;
    // By the number of a message: how long its send took, or how late it came.
    private final long[] micros;
    private final AtomicInteger failed = new AtomicInteger();
    private long began = System.nanoTime(), ended;

    private Load(String servers, DefaultMQProducer producer, String topic, int count) {
        this.servers = servers;
        this.producer = producer;
        this.topic = topic;
        this.count = count;
        micros = new long[count];
    }

    public static void main(String[] args) throws Exception {
        new Random(1).nextBytes(NOISE);
        var producer = new DefaultMQProducer("load");
        producer.setNamesrvAddr(args[0]);
        producer.setSendMsgTimeout(30_000);
        // Load repeats a failed send itself, to count it.
        producer.setRetryTimesWhenSendFailed(0);
        producer.setRetryTimesWhenSendAsyncFailed(0);
        producer.start();
        try (var input = new Scanner(System.in)) {
            while (input.hasNext()) {
                var step = input.next();
                new Load(args[0], producer, input.next(), input.nextInt()).run(step, input.nextLong());
            }
        } catch (Exception error) {
            error.printStackTrace();
        }
        System.exit(1);
    }

    private void run(String step, long delayMs) throws Exception {
        switch (step) {
            case "sync" -> sendSync();
            case "async" -> sendAsync(0);
            case "consume" -> consume(() -> null, message -> {});
            default -> consume(() -> sendAsync(delayMs),
                message -> micros[number(message)] = (System.currentTimeMillis() - due(message)) * 1000);
        }
        var seconds = ((ended == 0 ? System.nanoTime() : ended) - began) / 1e9;
        Arrays.sort(micros);
        System.out.println("done " + seconds + " " + micros[(int) (count * 0.99)] / 1000.0 + " " + failed);
    }

    /** A body begins with the number of its message, and the time when that is due. */
    private Message message(int number, long delayMs) {
        var due = System.currentTimeMillis() + delayMs;
        var message = new Message(topic, ByteBuffer.wrap(NOISE.clone()).putInt(number).putLong(due).array());
        if (delayMs > 0) message.setDeliverTimeMs(due);
        return message;
    }

    private static int number(Message message) {
        return ByteBuffer.wrap(message.getBody()).getInt();
    }

    private static long due(Message message) {
        return ByteBuffer.wrap(message.getBody()).getLong(Integer.BYTES);
    }

    private void fail(Object cause) {
        var total = failed.incrementAndGet();
        if (total <= 10) System.err.println(cause);
        if (total > count) Runtime.getRuntime().halt(1);
    }

    private boolean isStored(SendResult result) {
        if (result.getSendStatus() != SendStatus.SEND_OK) fail(result);
        return result.getSendStatus() == SendStatus.SEND_OK;
    }

    private boolean trySend(int number) {
        try {
            return isStored(producer.send(message(number, 0)));
        } catch (Exception error) {
            fail(error);
            return false;
        }
    }

    private void sendSync() throws InterruptedException {
        var next = new AtomicInteger();
        Callable<Void> sender = () -> {
            for (int number; (number = next.getAndIncrement()) < count;) {
                var start = System.nanoTime();
                while (!trySend(number)) Thread.sleep(10);
                micros[number] = (System.nanoTime() - start) / 1000;
            }
            return null;
        };
        var threads = Executors.newFixedThreadPool(THREADS);
        threads.invokeAll(Collections.nCopies(THREADS, sender));
        threads.shutdown();
    }

    private Void sendAsync(long delayMs) throws InterruptedException {
        var window = new Semaphore(IN_FLIGHT);
        for (var number = 0; number < count; number++) {
            window.acquire();
            new Attempt(number, delayMs, window).send();
        }
        window.acquire(IN_FLIGHT);
        return null;
    }

    /** An asynchronous send, which is repeated until it succeeds. */
    private final class Attempt implements SendCallback {
        private final int number;
        private final long delayMs, start = System.nanoTime();
        private final Semaphore window;

        Attempt(int number, long delayMs, Semaphore window) {
            this.number = number;
            this.delayMs = delayMs;
            this.window = window;
        }

        void send() {
            try {
                producer.send(message(number, delayMs), this);
            } catch (Exception error) {
                onException(error);
            }
        }

        public void onSuccess(SendResult result) {
            if (!isStored(result)) {
                send();
                return;
            }
            if (delayMs == 0) micros[number] = (System.nanoTime() - start) / 1000;
            window.release();
        }

        public void onException(Throwable error) {
            fail(error);
            CompletableFuture.delayedExecutor(10, TimeUnit.MILLISECONDS).execute(this::send);
        }
    }

    /** Reads the topic in a new group until each number has come. The time counts from the first message. */
    private void consume(Callable<Void> meanwhile, Consumer<MessageExt> first) throws Exception {
        var seen = new AtomicIntegerArray(count);
        var left = new CountDownLatch(count);
        var firstAt = new AtomicLong();
        var consumer = new DefaultMQPushConsumer(topic);
        consumer.setNamesrvAddr(servers);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setConsumeThreadMin(4);
        consumer.setConsumeMessageBatchMaxSize(32);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            firstAt.compareAndSet(0, System.nanoTime());
            for (var message : messages) {
                if (seen.getAndSet(number(message), 1) == 0) {
                    first.accept(message);
                    left.countDown();
                }
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        meanwhile.call();
        if (!left.await(PATIENCE_SECONDS, TimeUnit.SECONDS)) throw new TimeoutException(left.getCount() + " are missing");
        began = firstAt.get();
        ended = System.nanoTime();
        consumer.shutdown();
    }
}
