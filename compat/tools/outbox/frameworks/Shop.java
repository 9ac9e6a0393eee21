import jakarta.persistence.Entity;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.Id;
import jakarta.persistence.Lob;
import jakarta.persistence.PersistenceConfiguration;
import jakarta.persistence.Table;
import java.util.UUID;

/** Lets Hibernate update the tables, and commits an event for each further argument. The first is the database's URL. */
public class Shop {
    @Entity(name = "Event")
    @Table(name = "outbox")
    public static class Event {
        @Id @GeneratedValue UUID id;
        String aggregatetype = "parcel";
        byte[] aggregateid = {0, -1};
        String type = "sent";
        @Lob String payload;
    }

    public static void main(String[] arguments) {
        var configuration = new PersistenceConfiguration("shop")
                .managedClass(Event.class)
                .property(PersistenceConfiguration.JDBC_URL, arguments[0])
                .property(PersistenceConfiguration.JDBC_PASSWORD, System.getenv("PGPASSWORD"))
                .property("hibernate.hbm2ddl.auto", "update")
                .property("hibernate.hbm2ddl.halt_on_error", "true");
        try (var factory = configuration.createEntityManagerFactory()) {
            for (int index = 1; index < arguments.length; index++) {
                var event = new Event();
                event.payload = arguments[index];
                factory.runInTransaction(entities -> entities.persist(event));
            }
        }
    }
}
