import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.protocol.Errors;

/** Finds the protocol's name of an error in an exception, and waits for futures. */
final class Failures {
    static final long CALL_SECONDS_MAX = 55;

    private Failures() {}

    /** The exception inside its wrappers. */
    static Throwable cause(Throwable error) {
        Throwable found = error;
        while ((found instanceof ExecutionException || found instanceof CompletionException)
                && found.getCause() != null) {
            found = found.getCause();
        }
        // A send to an unknown topic times out; the reason is in the cause.
        if (found instanceof TimeoutException && found.getCause() != null) {
            found = found.getCause();
        }
        return found;
    }

    /** The protocol's name, or the name of the exception. */
    static String code(Throwable error) {
        Throwable found = cause(error);
        Errors known = Errors.forException(found);
        return known == Errors.UNKNOWN_SERVER_ERROR ? found.getClass().getSimpleName() : known.name();
    }

    /** Waits for a future; returns its value or throws its exception. */
    static <T> T await(KafkaFuture<T> future) throws Exception {
        try {
            return future.get(CALL_SECONDS_MAX, TimeUnit.SECONDS);
        } catch (ExecutionException error) {
            Throwable found = cause(error);
            throw found instanceof Exception ? (Exception) found : error;
        }
    }
}
