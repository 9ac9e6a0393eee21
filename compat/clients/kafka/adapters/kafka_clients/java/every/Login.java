import java.io.FileReader;
import java.io.IOException;
import java.io.Reader;
import java.io.UncheckedIOException;
import java.util.Properties;

/** How the client logs in; compat/clients/kafka/adapters/login.py describes the variable. */
final class Login {
    private Login() {}

    /** The settings that every client begins with. */
    static Properties settings() {
        Properties settings = new Properties();
        String file = System.getenv("COMPAT_JAVA");
        if (file != null) {
            try (Reader reader = new FileReader(file)) {
                settings.load(reader);
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }
        // Only the bridge for version 2 has this class.
        if (settings.containsKey("sasl.mechanism") && Login.class.getResource("ScramCredentials.class") != null) {
            settings.put("sasl.client.callback.handler.class", "ScramCredentials");
        }
        return settings;
    }
}
