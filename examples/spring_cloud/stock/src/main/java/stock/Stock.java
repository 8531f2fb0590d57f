package stock;

import java.util.UUID;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.RestController;

/** Deducts again when Feign repeats a call. With FIXED=1, it records each call's key in the same transaction. */
@SpringBootApplication
@RestController
public class Stock {
    private static final boolean FIXED = "1".equals(System.getenv("FIXED"));

    private final JdbcTemplate db;

    Stock(JdbcTemplate db) {
        this.db = db;
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Stock.class, arguments);
    }

    @PostMapping("/deductions/{item}")
    @Transactional
    public void deduct(@PathVariable String item, @RequestHeader("Idempotency-Key") UUID key) {
        if (FIXED && db.update("INSERT INTO deductions VALUES (?) ON CONFLICT DO NOTHING", key) == 0) {
            return;
        }
        db.update("UPDATE stock SET amount = amount - 1 WHERE item = ?", item);
    }
}
