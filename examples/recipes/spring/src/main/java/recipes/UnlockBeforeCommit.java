package recipes;

import static recipes.Recipes.FIXED;
import static recipes.Recipes.require;

import java.time.Duration;
import java.util.List;
import java.util.UUID;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.core.script.RedisScript;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** The lock is released inside the transaction. The fix puts the transaction inside the lock. */
@RestController
class UnlockBeforeCommit {
    private final JdbcTemplate db;
    private final StringRedisTemplate redis;
    private final TransactionTemplate transactions;

    UnlockBeforeCommit(JdbcTemplate db, StringRedisTemplate redis, TransactionTemplate transactions) {
        this.db = db;
        this.redis = redis;
        this.transactions = transactions;
    }

    @PostMapping("/sell")
    public void sell() {
        if (FIXED) {
            withLock(() -> transactions.executeWithoutResult(status -> takeOne()));
        } else {
            transactions.executeWithoutResult(status -> withLock(this::takeOne));
        }
    }

    private void takeOne() {
        int amount = db.queryForObject("SELECT amount FROM stock WHERE id = 1", Integer.class);
        db.update("UPDATE stock SET amount = ? WHERE id = 1", amount - 1);
    }

    private void withLock(Runnable work) {
        String token = UUID.randomUUID().toString();
        require(redis.opsForValue().setIfAbsent("lock", token, Duration.ofMinutes(1)));
        try {
            work.run();
        } finally {
            String release = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0";
            redis.execute(RedisScript.of(release, Long.class), List.of("lock"), token);
        }
    }
}
