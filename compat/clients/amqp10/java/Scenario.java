import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;

/** Marks a static method that takes a {@link Scene}. The value describes it on the page of results. */
@Retention(RetentionPolicy.RUNTIME)
@interface Scenario {
    String value();
}
