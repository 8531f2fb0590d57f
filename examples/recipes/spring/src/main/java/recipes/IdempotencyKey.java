package recipes;

import static recipes.Recipes.FIXED;
import static recipes.Recipes.require;

import java.time.Duration;
import org.springframework.dao.DataAccessException;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.http.HttpStatus;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.ResponseStatus;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.server.ResponseStatusException;

/** A retry charges again once its key's claim in Redis is gone. The fix stores the key in the charge's transaction. */
@RestController
class IdempotencyKey {
    private static final String RUNNING = "running";

    private final JdbcTemplate db;
    private final StringRedisTemplate redis;
    private final TransactionTemplate transactions;

    IdempotencyKey(JdbcTemplate db, StringRedisTemplate redis, TransactionTemplate transactions) {
        this.db = db;
        this.redis = redis;
        this.transactions = transactions;
    }

    @PostMapping("/charge/{amount}")
    public String pay(@RequestHeader("Idempotency-Key") String key, @PathVariable int amount) {
        return FIXED ? transactions.execute(status -> payOnce(key, amount)) : payWithClaim(key, amount);
    }

    private String payWithClaim(String key, int amount) {
        if (!redis.opsForValue().setIfAbsent(key, RUNNING, Duration.ofMinutes(1))) {
            String stored = redis.opsForValue().get(key);
            require(stored != null && !stored.equals(RUNNING));
            return stored;
        }
        String response;
        try {
            response = charge(amount);
        } catch (RuntimeException error) {
            redis.delete(key);
            throw error;
        }
        redis.opsForValue().set(key, response, Duration.ofDays(1));
        return response;
    }

    private String payOnce(String key, int amount) {
        if (db.update("INSERT IGNORE INTO request (id, amount) VALUES (?, ?)", key, amount) == 1) {
            db.update("UPDATE request SET response = ? WHERE id = ?", charge(amount), key);
        }
        var first = db.queryForMap("SELECT amount, response FROM request WHERE id = ? LOCK IN SHARE MODE", key);
        if (!first.get("amount").equals(amount)) {
            throw new ResponseStatusException(HttpStatus.UNPROCESSABLE_ENTITY);
        }
        return (String) first.get("response");
    }

    private String charge(int amount) {
        db.update("INSERT INTO charge VALUES (?)", amount);
        return "charged " + amount;
    }

    /** A caller retries only after an error, so this controller must not have the bug of {@link IgnoredError}. */
    @ExceptionHandler(DataAccessException.class)
    @ResponseStatus(HttpStatus.INTERNAL_SERVER_ERROR)
    String databaseError() {
        return "database error";
    }
}
