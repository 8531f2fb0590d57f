package recipes;

import static recipes.Recipes.FIXED;

import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** Any error rejects the booking, even if it has its seat. The fix rejects only if the flight is full. */
@RestController
class CommitTakenForFailure {
    private final JdbcTemplate db;
    private final TransactionTemplate transactions;

    CommitTakenForFailure(JdbcTemplate db, TransactionTemplate transactions) {
        this.db = db;
        this.transactions = transactions;
    }

    @PostMapping("/fly/{booking}")
    public void book(@PathVariable String booking) {
        try {
            transactions.executeWithoutResult(status -> {
                if (db.update("INSERT IGNORE INTO booking VALUES (?, 'seated')", booking) == 1) {
                    db.update("UPDATE flight SET free = free - 1");
                }
            });
        } catch (RuntimeException error) {
            if (FIXED && !(error instanceof DataIntegrityViolationException)) {
                throw error;
            }
            db.update("REPLACE INTO booking VALUES (?, 'rejected')", booking);
        }
    }
}
