import com.google.gson.*;
import java.io.*;
import java.nio.charset.StandardCharsets;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.message.MessageExt;

/** The lines between the scenarios and a Java program. bridge.py describes them and the fields of these records. */
public final class Bridge {
    record Settings(String name, String kind, String servers, String group, String user, String secret, boolean tls, String codec,
                    String topic, String tags, String sql, boolean broadcast, String start, long startMs, int retries,
                    int retryLevel) {}

    record Draft(String topic, String body, String tag, List<String> keys, Map<String, String> properties, int level, long dueMs) {
        byte[] bytes() {
            return Base64.getDecoder().decode(body);
        }
    }

    record Order(long call, Long answer, String text, String verb, String name, Settings settings, String mode, int queue,
                 List<Draft> messages, List<String> words) {}

    record Receipt(String id, String offsetId, int queue, long offset, String handle, String reply) {
        static Receipt of(SendResult result) {
            if (result.getSendStatus() != SendStatus.SEND_OK) throw new IllegalStateException(result.toString());
            return new Receipt(result.getMsgId(), result.getOffsetMsgId(), result.getMessageQueue().getQueueId(),
                result.getQueueOffset(), Release.recallHandle(result), null);
        }

        static Receipt ofReply(byte[] body) {
            return new Receipt(null, null, 0, 0, null, new String(body, StandardCharsets.UTF_8));
        }
    }

    record Delivery(String body, String id, String topic, int queue, long offset, int retries, Map<String, String> properties) {
        static Delivery of(MessageExt message) {
            return new Delivery(Base64.getEncoder().encodeToString(message.getBody()), message.getMsgId(), message.getTopic(),
                message.getQueueId(), message.getQueueOffset(), message.getReconsumeTimes(), message.getProperties());
        }

        static Delivery of(byte[] body) {
            return new Delivery(Base64.getEncoder().encodeToString(body), null, null, 0, 0, 0, null);
        }
    }

    /** Waits for the result of an asynchronous send. */
    static final class Pending extends CompletableFuture<SendResult> implements SendCallback {
        public void onSuccess(SendResult result) {
            complete(result);
        }

        public void onException(Throwable error) {
            completeExceptionally(error);
        }

        static List<Receipt> receipts(List<Pending> all) {
            return all.stream().map(it -> Receipt.of(it.join())).toList();
        }
    }

    interface Program {
        Object run(Order order) throws Exception;
    }

    // While mqadmin runs, System.err is its output.
    static final PrintStream LOG = System.err;
    private static final Gson JSON = new GsonBuilder().setFieldNamingPolicy(FieldNamingPolicy.LOWER_CASE_WITH_UNDERSCORES).create();
    private static final PrintStream OUT = new PrintStream(new FileOutputStream(FileDescriptor.out), true, StandardCharsets.UTF_8);
    private static final Map<Long, CompletableFuture<String>> QUESTIONS = new ConcurrentHashMap<>();
    private static final AtomicLong NUMBERS = new AtomicLong();

    /** Asks the scenario what a listener should do. */
    static String ask(Settings client, String step, Delivery message) {
        var number = NUMBERS.incrementAndGet();
        var answer = new CompletableFuture<String>();
        QUESTIONS.put(number, answer);
        OUT.println(JSON.toJson(Map.of("question", number, "name", client.name(), "step", step, "message", message)));
        return answer.join();
    }

    /** Runs until the input ends. */
    static void serve(Program program) throws IOException {
        System.setOut(LOG);
        var threads = Executors.newCachedThreadPool();
        new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8)).lines().forEach(line -> {
            var order = JSON.fromJson(line, Order.class);
            if (order.answer() != null) QUESTIONS.remove(order.answer()).complete(order.text());
            else threads.execute(() -> OUT.println(JSON.toJson(outcome(program, order))));
        });
        Runtime.getRuntime().halt(0);
    }

    private static Map<String, Object> outcome(Program program, Order order) {
        try {
            return Map.of("call", order.call(), "result", program.run(order));
        } catch (Throwable error) {
            error.printStackTrace(LOG);
            var text = error.toString();
            for (var cause = error.getCause(); cause != null; cause = cause.getCause()) {
                if (!text.contains(cause.toString())) text = cause + ", which caused " + text;
            }
            return Map.of("call", order.call(), "error", text);
        }
    }
}
