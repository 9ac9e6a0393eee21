import java.net.URI;
import org.springframework.amqp.core.*;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.core.*;

/** Sends two delayed messages with Spring AMQP. Prints each with its received delay, and whether it was early. */
public class Delayed {
    public static void main(String[] arguments) {
        var factory = new CachingConnectionFactory(URI.create(arguments[0]));
        try {
            var admin = new RabbitAdmin(factory);
            TopicExchange exchange = ExchangeBuilder.topicExchange("later").delayed().build();
            Queue queue = QueueBuilder.durable("due").build();
            admin.declareExchange(exchange);
            admin.declareQueue(queue);
            admin.declareBinding(BindingBuilder.bind(queue).to(exchange).with("a.*"));
            var template = new RabbitTemplate(factory);
            long began = System.currentTimeMillis();
            for (long delay : new long[] {3000, 1000}) {
                template.convertAndSend("later", "a.b", "after " + delay, message -> {
                    message.getMessageProperties().setDelayLong(delay);
                    return message;
                });
            }
            for (int count = 0; count < 2; count++) {
                Message message = template.receive("due", 20_000);
                long delay = message.getMessageProperties().getReceivedDelayLong();
                boolean isEarly = System.currentTimeMillis() - began < Math.abs(delay);
                System.out.println(new String(message.getBody()) + ": " + delay + (isEarly ? " early" : ""));
            }
        } finally {
            factory.destroy();
        }
    }
}
