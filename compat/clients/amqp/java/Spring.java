import java.net.URI;
import java.util.concurrent.LinkedBlockingQueue;
import org.springframework.amqp.core.*;
import org.springframework.amqp.rabbit.connection.*;
import org.springframework.amqp.rabbit.core.*;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.amqp.rabbit.listener.adapter.MessageListenerAdapter;

/** The program for Spring AMQP; see apps.py. */
public class Spring {
    /** Answers requests. */
    public static class Server {
        public String handleMessage(String request) {
            return request + "!";
        }
    }

    static SimpleMessageListenerContainer listen(ConnectionFactory factory, String queue, MessageListener listener, boolean isTransacted) {
        var container = new SimpleMessageListenerContainer(factory);
        container.setQueueNames(queue);
        container.setMessageListener(listener);
        container.setChannelTransacted(isTransacted);
        container.afterPropertiesSet();
        container.start();
        return container;
    }

    public static void main(String[] arguments) throws Exception {
        Plain.exitOnFailure();
        String name = arguments[2];
        var one = new CachingConnectionFactory(URI.create(arguments[0]));
        var two = new CachingConnectionFactory(URI.create(arguments[1]));
        one.setPublisherConfirmType(CachingConnectionFactory.ConfirmType.CORRELATED);
        one.setPublisherReturns(true);
        var admin = new RabbitAdmin(two);
        var exchange = new TopicExchange(name);
        Queue queue = QueueBuilder.durable(name).build(), requests = new AnonymousQueue();
        Plain.expect("a missing queue", admin.getQueueInfo(name), null);
        admin.declareExchange(exchange);
        admin.declareQueue(queue);
        admin.declareQueue(requests);
        admin.declareBinding(BindingBuilder.bind(queue).to(exchange).with("a.*"));

        var template = new RabbitTemplate(one);
        template.setMandatory(true);
        template.setReplyTimeout(20_000);
        for (int index = 0; index <= 20; index++) {
            var correlation = new CorrelationData();
            template.convertAndSend(name, index < 20 ? "a.b" : "nowhere", "" + index, correlation);
            Plain.expect("the confirm", correlation.getFuture().get().ack(), true);
            Plain.expect("whether it has returned", correlation.getReturned() != null, index == 20);
        }
        var bodies = new LinkedBlockingQueue<String>();
        var reader = listen(two, name, message -> bodies.add(new String(message.getBody())), true);
        for (int index = 0; index < 20; index++) {
            Plain.expect("the body", bodies.take(), "" + index);
        }
        reader.stop();
        Plain.expect("what is left", template.receive(name), null);

        var server = listen(two, requests.getName(), new MessageListenerAdapter(new Server()), false);
        Plain.expect("the reply", template.convertSendAndReceive(requests.getName(), (Object) "hello"), "hello!");
        server.stop();
        template.stop();
        System.out.println("ok");
        System.exit(0);
    }
}
