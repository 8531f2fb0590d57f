package assumptions;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.http.HttpStatus;
import org.springframework.web.server.ResponseStatusException;

/** The recipes for broken assumptions in Spring Boot. Each has a profile, one bug, and with FIXED=1 its fix. */
@SpringBootApplication
public class Assumptions {
    static final boolean FIXED = "1".equals(System.getenv("FIXED"));

    public static void main(String[] arguments) {
        SpringApplication.run(Assumptions.class, arguments);
    }

    static void require(boolean condition) {
        if (!condition) {
            throw new ResponseStatusException(HttpStatus.CONFLICT);
        }
    }
}
