package failover;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;

/** The failover recipes in Spring Boot. Each has a profile, one bug, and with FIXED=1 its fix. */
@SpringBootApplication
public class Failover {
    static final boolean FIXED = "1".equals(System.getenv("FIXED"));

    public static void main(String[] arguments) {
        SpringApplication.run(Failover.class, arguments);
    }
}
