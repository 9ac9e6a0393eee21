import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Takes PORT,PORT,… [NAME…], and prints the name, the description and the failure of each scenario, with tabs between. */
final class Main {
    private static final int SCENARIO_SECONDS_MAX = 40;
    private static final int CLOSE_SECONDS_MAX = 10;

    public static void main(String[] arguments) throws InterruptedException {
        List<String> wanted = List.of(arguments).subList(1, arguments.length);
        for (Class<?> group : List.of(Messages.class, Queues.class, Topics.class, Transactions.class)) {
            Method[] methods = group.getDeclaredMethods();
            Arrays.sort(methods, Comparator.comparing(Method::getName));
            for (Method method : methods) {
                Scenario scenario = method.getAnnotation(Scenario.class);
                String name = method.getName().replaceAll("([A-Z])", "_$1").toLowerCase();
                if (scenario != null && (wanted.isEmpty() || wanted.contains(name))) {
                    String failure = play(method, new Scene(name, arguments[0].split(",")));
                    System.out.println(name + "\t" + scenario.value() + "\t" + failure.replaceAll("\\s+", " "));
                }
            }
        }
        // A scenario that ran out of time may have left threads.
        System.exit(0);
    }

    private static String play(Method method, Scene scene) throws InterruptedException {
        String failure = failureOf(new FutureTask<>(() -> method.invoke(null, scene)), SCENARIO_SECONDS_MAX);
        String closing = failureOf(new FutureTask<>(scene::close), CLOSE_SECONDS_MAX);
        return failure.isEmpty() ? closing : failure;
    }

    private static String failureOf(FutureTask<?> task, int seconds) throws InterruptedException {
        Thread thread = new Thread(task);
        thread.start();
        try {
            task.get(seconds, TimeUnit.SECONDS);
            return "";
        } catch (TimeoutException timeout) {
            return "expected the end in " + seconds + " s, found it waiting" + place(thread.getStackTrace());
        } catch (ExecutionException failure) {
            Throwable cause = failure.getCause() instanceof InvocationTargetException call ? call.getCause() : failure.getCause();
            cause.printStackTrace();
            String text = cause instanceof AssertionError ? cause.getMessage() : "expected no exception, found " + cause;
            return text + place(cause.getStackTrace());
        }
    }

    /** The outermost line of a scenario, or of the closing of its scene. */
    private static String place(StackTraceElement[] stack) {
        return Arrays.stream(stack).filter(it -> !it.getClassName().contains(".") && !it.getClassName().startsWith("Main"))
            .map(it -> " (" + it.getFileName() + ":" + it.getLineNumber() + ")").reduce("", (inner, outer) -> outer);
    }
}
