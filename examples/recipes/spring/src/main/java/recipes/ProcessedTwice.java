package recipes;

import static recipes.Recipes.FIXED;

import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** A payment that is delivered again is credited again. The fix stores its id in the same transaction. */
@RestController
class ProcessedTwice {
    private final JdbcTemplate db;

    ProcessedTwice(JdbcTemplate db) {
        this.db = db;
    }

    @PostMapping("/credit/{payment}")
    @Transactional
    public void credit(@PathVariable String payment) {
        if (!FIXED || db.update("INSERT IGNORE INTO payment VALUES (?)", payment) == 1) {
            db.update("UPDATE wallet SET balance = balance + 10");
        }
    }
}
