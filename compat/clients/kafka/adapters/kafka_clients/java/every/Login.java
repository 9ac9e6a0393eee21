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
        return settings;
    }
}
