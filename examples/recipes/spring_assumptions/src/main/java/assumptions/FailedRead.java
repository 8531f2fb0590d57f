package assumptions;

import static assumptions.Assumptions.FIXED;

import org.springframework.context.annotation.Profile;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** Any error of the read counts as "no row", so a known customer gets the discount. The fix lets the request fail. */
@RestController
@Profile("read")
class FailedRead {
    private final JdbcTemplate db;

    FailedRead(JdbcTemplate db) {
        this.db = db;
    }

    @PostMapping("/order/{customer}")
    public String order(@PathVariable String customer) {
        db.update("INSERT INTO orders VALUES (?, ?)", customer, isKnown(customer) ? 100 : 50);
        return "ordered";
    }

    private boolean isKnown(String customer) {
        String find = "SELECT name FROM customers WHERE name = ?";
        if (FIXED) {
            return !db.queryForList(find, String.class, customer).isEmpty();
        }
        try {
            return db.queryForObject(find, String.class, customer) != null;
        } catch (DataAccessException noRow) {
            return false;
        }
    }
}
