package recipes;

import static recipes.Recipes.FIXED;

import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** Every instance runs the schedule, so two of them take one job. The fix locks the jobs that it finds. */
@RestController
class TwoSchedulers {
    private final JdbcTemplate db;

    TwoSchedulers(JdbcTemplate db) {
        this.db = db;
    }

    @PostMapping("/enqueue")
    public int enqueue() {
        return db.update("INSERT INTO job (done) VALUES (false)");
    }

    @Scheduled(fixedDelay = 300)
    @Transactional
    public void run() {
        String lock = FIXED ? " FOR UPDATE SKIP LOCKED" : "";
        for (long job : db.queryForList("SELECT id FROM job WHERE NOT done" + lock, Long.class)) {
            db.update("INSERT INTO report VALUES (?)", job);
            db.update("UPDATE job SET done = true WHERE id = ?", job);
        }
    }
}
