import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.errors.UnknownTopicOrPartitionException;
import org.apache.kafka.common.errors.UnsupportedVersionException;

/**
 * Calls every method of Admin, compares the result with what is expected, and proves that no method is missing. It
 * also runs single calls of consumers and producers.
 *
 * Owns: running the entries, and recording which methods they call, through a proxy. Does not:
 * have the entries; those are in the Calls classes, one per directory, because the versions have different methods.
 * Invariant: every overload that no entry calls is a failure, except those that only add options.
 */
final class AdminTable {
    /** Long enough for a slow machine. A call that hangs ends with TimeoutException, which is a failure. */
    private static final int CALL_MS_MAX = 20_000;
    private static final long SOON_SECONDS_MAX = 20;
    /** The classes that hold entries; `versions.properties` says which directories a version has. */
    private static final List<String> HOLDERS =
        List.of("TopicCalls", "GroupCalls", "OtherCalls", "ClientCalls", "TransactionCalls", "CallsSince3", "CallsSince4", "CallsUntil3", "CallsOnly2");
    /** Not a call to the broker; the flows test it often enough. */
    private static final Set<String> NO_CALLS = Set.of("close");

    /** Makes a call and checks the result; throws if it is wrong. */
    interface Check {
        void run(Admin admin) throws Exception;
    }

    /** A call that must fail, at once or through its future. */
    interface Asking {
        KafkaFuture<?> ask(Admin admin) throws Exception;
    }

    private static final class Entry {
        final String row;
        final String method;
        final Check check;

        Entry(String row, String method, Check check) {
            this.row = row;
            this.method = method;
            this.check = check;
        }
    }

    /** The prefix of names in this run, and what the entries need besides Admin. */
    final String prefix;
    final String bootstrap;
    /** How many nodes the cluster has; each is a voter. */
    final int nodes;
    /** Whether the broker is a real Kafka, which serves every API. */
    final boolean complete;
    private final List<Entry> entries = new ArrayList<>();
    private final Set<String> called = new TreeSet<>();

    private AdminTable(String bootstrap, String prefix, int nodes, boolean complete) {
        this.bootstrap = bootstrap;
        this.prefix = prefix;
        this.nodes = nodes;
        this.complete = complete;
    }

    /** A method that the broker serves, with a check of its result. */
    void served(String method, Check check) {
        entries.add(new Entry("admin-served", method, check));
    }

    /** A call of a consumer or producer that the broker serves, with a check of its result. */
    void client(String what, Check check) {
        entries.add(new Entry("client-served", what, check));
    }

    /** A method that the broker does not serve; it must refuse it at once. */
    void unserved(String method, Asking asking) {
        unserved(method, UnsupportedVersionException.class, asking);
    }

    /** A method that the broker refuses at once with an error of its own. */
    void unserved(String method, Class<? extends Exception> refusal, Asking asking) {
        entries.add(new Entry("admin-unserved", method, refused(refusal, asking)));
    }

    private Check refused(Class<? extends Exception> refusal, Asking asking) {
        return admin -> {
            try {
                Failures.await(asking.ask(admin));
            } catch (Exception | AssertionError error) {
                if (complete || refusal.isInstance(error)) {
                    return;
                }
                throw error;
            }
            if (!complete) {
                throw new AssertionError("no " + refusal.getSimpleName());
            }
        };
    }

    /** Fails unless two plain values are equal. */
    static void equal(String what, Object got, Object want) {
        if (!(got == null ? want == null : got.equals(want))) {
            throw new AssertionError(what + ": " + got + " instead of " + want);
        }
    }

    /** A value that can be read again. */
    interface Look {
        Object get() throws Exception;
    }

    /** Waits until two values are equal: Kafka answers before all its parts know of a change. */
    static void soon(String what, Look look, Object want) throws Exception {
        long ends = System.nanoTime() + SOON_SECONDS_MAX * 1_000_000_000;
        while (true) {
            Object got;
            try {
                got = look.get();
            } catch (UnknownTopicOrPartitionException notYet) {
                got = notYet;
            }
            if (want.equals(got) || System.nanoTime() > ends) {
                equal(what, got, want);
                return;
            }
            Thread.sleep(20);
        }
    }

    /** Fails unless two values are equal: at once with one node, soon with several, which learn of a change in turn. */
    void settled(String what, Look look, Object want) throws Exception {
        if (nodes == 1) {
            equal(what, look.get(), want);
        } else {
            soon(what, look, want);
        }
    }

    /** Fails unless the condition is true. */
    static void holds(String what, boolean condition) {
        if (!condition) {
            throw new AssertionError(what);
        }
    }

    /** Fails unless the future fails in this way. */
    static void fails(String what, Class<? extends Exception> how, KafkaFuture<?> future) {
        try {
            Failures.await(future);
        } catch (Exception error) {
            equal(what, error.getClass().getSimpleName(), how.getSimpleName());
            return;
        }
        throw new AssertionError(what + ": no error instead of " + how.getSimpleName());
    }

    /** Does it again until it throws this; something else, or nothing soon, is a failure. */
    static void throwsSoon(String what, Class<? extends Exception> how, Look look) throws Exception {
        soon(what, () -> {
            try {
                look.get();
                return "nothing thrown";
            } catch (Exception error) {
                return error.getClass().getSimpleName();
            }
        }, how.getSimpleName());
    }

    /** The signature of a method without its options. */
    private static String form(Method method) {
        String arguments = Arrays.stream(method.getParameterTypes())
            .map(Class::getSimpleName)
            .filter(name -> !name.endsWith("Options"))
            .collect(Collectors.joining(", "));
        return method.getName() + "(" + arguments + ")";
    }

    private Admin watched(Admin admin) {
        return (Admin) Proxy.newProxyInstance(Admin.class.getClassLoader(), new Class<?>[] {Admin.class},
            (proxy, method, arguments) -> {
                called.add(form(method));
                try {
                    return method.invoke(admin, arguments);
                } catch (InvocationTargetException error) {
                    throw error.getCause();
                }
            });
    }

    private static Map<String, Object> outcome(String row, String method, String problem) {
        Map<String, Object> said = new LinkedHashMap<>();
        said.put("row", row);
        said.put("method", method);
        said.put("problem", problem);
        return said;
    }

    private List<Object> runEntries() {
        List<Object> outcomes = new ArrayList<>();
        try (Admin admin = Topics.admin(bootstrap, CALL_MS_MAX, "enable.metrics.push", "true")) {
            Admin watched = watched(admin);
            for (Entry entry : entries) {
                String problem = null;
                try {
                    entry.check.run(watched);
                } catch (Throwable error) {
                    error.printStackTrace();
                    problem = Failures.cause(error).toString();
                }
                if (problem == null && entry.row.startsWith("admin")
                    && called.stream().noneMatch(form -> form.startsWith(entry.method + "("))) {
                    problem = "the entry does not call it";
                }
                outcomes.add(outcome(entry.row, entry.method, problem));
            }
        }
        Set<String> forms = Arrays.stream(Admin.class.getMethods())
            .filter(method -> !Modifier.isStatic(method.getModifiers()) && !NO_CALLS.contains(method.getName()))
            .map(AdminTable::form)
            .collect(Collectors.toCollection(TreeSet::new));
        for (String form : forms) {
            outcomes.add(outcome("admin-all", form, called.contains(form) ? null : "no entry calls it"));
        }
        return outcomes;
    }

    /** Runs all entries of this version; returns the result of each. */
    static Object run(String bootstrap, String prefix, int nodes, boolean complete) throws Exception {
        AdminTable table = new AdminTable(bootstrap, prefix, nodes, complete);
        for (String holder : HOLDERS) {
            Class<?> found;
            try {
                found = Class.forName(holder);
            } catch (ClassNotFoundException another) {
                // It belongs to other versions. If this version has its methods, they are reported as missing below.
                continue;
            }
            found.getDeclaredMethod("register", AdminTable.class).invoke(null, table);
        }
        return table.runEntries();
    }
}
