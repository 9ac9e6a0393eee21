import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.filter.FilterFactory;
import org.apache.rocketmq.filter.expression.EvaluationContext;
import org.apache.rocketmq.filter.expression.Expression;
import org.apache.rocketmq.filter.expression.MQFilterException;

/** Prints what Apache's rocketmq-filter makes of each filter: "refused", or for each message 1, 0, or E for an exception. */
public class Verdicts {
    record Message(Map<String, Object> keyValues) implements EvaluationContext {
        public Object get(String name) {
            return keyValues.get(name);
        }
    }

    /** Takes a file of messages, each NAME=VALUE with tabs between, and a file of filters. */
    public static void main(String[] files) throws Exception {
        List<Message> messages = new ArrayList<>();
        for (String line : Files.readAllLines(Path.of(files[0]))) {
            Map<String, Object> properties = new HashMap<>();
            for (String pair : line.split("\t")) {
                properties.put(pair.split("=", 2)[0], pair.split("=", 2)[1]);
            }
            messages.add(new Message(properties));
        }
        for (String filter : Files.readAllLines(Path.of(files[1]))) {
            try {
                Expression compiled = FilterFactory.INSTANCE.get("SQL92").compile(filter);
                messages.forEach(message -> System.out.print(verdict(compiled, message)));
                System.out.println();
            } catch (MQFilterException refusal) {
                System.out.println("refused");
            }
        }
    }

    static char verdict(Expression filter, Message message) {
        try {
            return Boolean.TRUE.equals(filter.evaluate(message)) ? '1' : '0';
        } catch (Exception failure) {
            return 'E';
        }
    }
}
