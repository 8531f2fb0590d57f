package recipes;

import static recipes.Recipes.FIXED;

import java.util.List;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** Two transfers lock their accounts in opposite orders. The fix begins with the lower id. */
@RestController
class Deadlock {
    private final JdbcTemplate db;

    Deadlock(JdbcTemplate db) {
        this.db = db;
    }

    @PostMapping("/transfer/{source}/{target}")
    @Transactional
    public void transfer(@PathVariable long source, @PathVariable long target) {
        for (long id : FIXED && target < source ? List.of(target, source) : List.of(source, target)) {
            db.update("UPDATE account SET balance = balance + ? WHERE id = ?", id == source ? -10 : 10, id);
        }
    }
}
