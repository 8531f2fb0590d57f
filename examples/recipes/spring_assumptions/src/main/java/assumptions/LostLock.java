package assumptions;

import static assumptions.Assumptions.FIXED;
import static assumptions.Assumptions.require;

import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/**
 * A failover or a long pause ends a Redisson lock, so two requests hold it. With the fix, the database refuses the
 * later write.
 */
@RestController
@Profile("redis")
class LostLock {
    private final JdbcTemplate db;
    private final RedissonClient redisson;

    LostLock(JdbcTemplate db) {
        this.db = db;
        // This setting is the usual answer to the error "None of slaves were synced".
        Config config = new Config().setCheckLockSyncedSlaves(false);
        config.useSentinelServers().setMasterName("mymaster").addSentinelAddress("redis://localhost:26379");
        redisson = Redisson.create(config);
    }

    @PostMapping("/sell")
    public String sell() {
        RLock lock = redisson.getLock("lock:stock");
        require(lock.tryLock());
        try {
            int amount = db.queryForObject("SELECT amount FROM stock", Integer.class);
            if (FIXED) {
                require(db.update("UPDATE stock SET amount = ? WHERE amount = ?", amount - 1, amount) == 1);
            } else {
                db.update("UPDATE stock SET amount = ?", amount - 1);
            }
        } finally {
            lock.unlockAsync().toCompletableFuture().exceptionally(lost -> null).join();
        }
        return "sold";
    }
}
