package assumptions;

import static assumptions.Assumptions.FIXED;

import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** A webhook that comes late or again overwrites a newer state. The fix compares the sender's versions. */
@RestController
@Profile("webhook")
class OldWebhook {
    private final JdbcClient db;

    OldWebhook(JdbcClient db) {
        this.db = db;
    }

    @PostMapping("/webhook/{version}/{status}")
    public String receive(@PathVariable int version, @PathVariable String status) {
        String check = FIXED ? " WHERE version < :version" : "";
        db.sql("UPDATE subscriptions SET status = :status, version = :version" + check)
                .param("status", status).param("version", version).update();
        return "received";
    }
}
