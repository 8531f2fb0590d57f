package recipes;

import static recipes.Recipes.FIXED;

import org.springframework.http.client.SimpleClientHttpRequestFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.RestClient;

/** The carrier is called after the commit, so a failure loses the call. The fix is an outbox. */
@RestController
class DualWrite {
    private static final RestClient CARRIER = RestClient.builder()
            .requestFactory(new SimpleClientHttpRequestFactory())
            .baseUrl(System.getenv("HTTP_URL"))
            .build();
    private final JdbcTemplate db;
    private final TransactionTemplate transactions;

    DualWrite(JdbcTemplate db, TransactionTemplate transactions) {
        this.db = db;
        this.transactions = transactions;
    }

    @PostMapping("/ship/{parcel}")
    public void ship(@PathVariable long parcel) {
        transactions.executeWithoutResult(status -> {
            if (db.update("INSERT IGNORE INTO parcel VALUES (?)", parcel) == 1 && FIXED) {
                db.update("INSERT INTO outbox VALUES (?)", parcel);
            }
        });
        if (!FIXED) {
            callCarrier(parcel);
        }
    }

    @Scheduled(fixedDelay = 300)
    public void relay() {
        for (long parcel : db.queryForList("SELECT id FROM outbox", Long.class)) {
            callCarrier(parcel);
            db.update("DELETE FROM outbox WHERE id = ?", parcel);
        }
    }

    private void callCarrier(long parcel) {
        CARRIER.post().uri("/parcels").header("Idempotency-Key", "parcel-" + parcel).retrieve().toBodilessEntity();
    }
}
