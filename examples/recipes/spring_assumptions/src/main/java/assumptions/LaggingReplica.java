package assumptions;

import static assumptions.Assumptions.FIXED;
import static assumptions.Assumptions.require;

import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** An invoice takes its total from a replica, which may lack the latest change. The fix reads from the primary. */
@RestController
@Profile("replica")
class LaggingReplica {
    private final JdbcTemplate db;
    private final JdbcTemplate replica;

    LaggingReplica(JdbcTemplate db, @Value("${replica.url}") String url) {
        this.db = db;
        replica = new JdbcTemplate(new DriverManagerDataSource(url, "reader", "secret"));
    }

    @PostMapping("/discount/{order}")
    public String discount(@PathVariable int order) {
        require(db.update("UPDATE orders SET total = total - 10 WHERE id = ?", order) == 1);
        return "discounted";
    }

    @PostMapping("/bill/{order}")
    public String bill(@PathVariable int order) {
        int total = (FIXED ? db : replica).queryForObject("SELECT total FROM orders WHERE id = ?", int.class, order);
        db.update("INSERT INTO invoices VALUES (?, ?)", order, total);
        return "billed";
    }
}
