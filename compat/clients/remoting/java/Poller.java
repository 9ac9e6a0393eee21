import java.util.List;
import java.util.function.Supplier;
import org.apache.rocketmq.common.message.MessageExt;

/** The loop of a lite pull consumer. */
final class Poller implements AutoCloseable {
    private final Thread thread;
    private volatile boolean isOver;

    Poller(Bridge.Settings settings, Supplier<List<MessageExt>> poll, Runnable finish) {
        thread = new Thread(() -> {
            while (!isOver) poll.get().forEach(it -> Bridge.ask(settings, "consume", Bridge.Delivery.of(it)));
            finish.run();
        });
        thread.start();
    }

    public void close() throws InterruptedException {
        isOver = true;
        thread.join();
    }
}
