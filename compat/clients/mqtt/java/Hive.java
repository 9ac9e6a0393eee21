import com.hivemq.client.mqtt.MqttClient;
import com.hivemq.client.mqtt.MqttGlobalPublishFilter;
import com.hivemq.client.mqtt.datatypes.MqttQos;
import java.net.URI;
import java.util.Scanner;
import java.util.concurrent.TimeUnit;

/** The application of apps.py with HiveMQ's client. */
public class Hive {
    public static void main(String[] arguments) {
        var url = URI.create(arguments[0]);
        var client = MqttClient.builder().useMqttVersion5().identifier(arguments[2])
                .serverHost(url.getHost()).serverPort(url.getPort())
                .automaticReconnect().maxDelay(1, TimeUnit.SECONDS).applyAutomaticReconnect()
                .addConnectedListener(context -> System.out.println("ready"))
                .addDisconnectedListener(context -> context.getCause().printStackTrace())
                .buildAsync();
        client.publishes(MqttGlobalPublishFilter.ALL, it -> System.out.println("got " + it.getTopic() + " "
                + new String(it.getPayloadAsBytes()) + " " + it.getQos().getCode() + " " + (it.isRetain() ? 1 : 0)));
        client.connectWith().cleanStart(false).sessionExpiryInterval(3600).send().join();
        for (var lines = new Scanner(System.in); lines.hasNextLine(); System.out.println("done")) {
            var words = lines.nextLine().split(" ");
            var qos = MqttQos.fromCode(Integer.parseInt(words[2]));
            if (words[0].equals("sub")) {
                client.subscribeWith().topicFilter(words[1]).qos(qos).send().join();
            } else {
                client.publishWith().topic(words[1]).qos(qos).retain(words[3].equals("1")).payload(words[4].getBytes()).send().join();
            }
        }
    }
}
