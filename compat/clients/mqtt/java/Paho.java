import java.util.Scanner;
import org.eclipse.paho.client.mqttv3.IMqttDeliveryToken;
import org.eclipse.paho.client.mqttv3.MqttAsyncClient;
import org.eclipse.paho.client.mqttv3.MqttCallbackExtended;
import org.eclipse.paho.client.mqttv3.MqttConnectOptions;
import org.eclipse.paho.client.mqttv3.MqttException;
import org.eclipse.paho.client.mqttv3.MqttMessage;
import org.eclipse.paho.client.mqttv3.persist.MemoryPersistence;

/** The application of apps.py with Paho for Java. */
public class Paho implements MqttCallbackExtended {
    public void connectComplete(boolean isAgain, String url) {
        System.out.println("ready");
    }

    public void connectionLost(Throwable cause) {
        cause.printStackTrace();
    }

    public void messageArrived(String name, MqttMessage it) {
        System.out.println("got " + name + " " + it + " " + it.getQos() + " " + (it.isRetained() ? 1 : 0));
    }

    public void deliveryComplete(IMqttDeliveryToken token) {}

    public static void main(String[] arguments) throws MqttException {
        var client = new MqttAsyncClient(arguments[0], arguments[2], new MemoryPersistence());
        var options = new MqttConnectOptions();
        options.setCleanSession(false);
        options.setAutomaticReconnect(true);
        options.setMaxReconnectDelay(1000);
        options.setMaxInflight(100);
        client.setCallback(new Paho());
        client.connect(options).waitForCompletion();
        for (var lines = new Scanner(System.in); lines.hasNextLine(); System.out.println("done")) {
            var words = lines.nextLine().split(" ");
            int qos = Integer.parseInt(words[2]);
            if (words[0].equals("sub")) {
                client.subscribe(words[1], qos).waitForCompletion();
            } else {
                client.publish(words[1], words[4].getBytes(), qos, words[3].equals("1")).waitForCompletion();
            }
        }
    }
}
