package recipes;

import static recipes.Recipes.FIXED;

import org.springframework.cache.annotation.CacheEvict;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** A reader caches the old price after the eviction. The fix locks the row until the price is cached. */
@RestController
class StaleCache {
    private final JdbcTemplate db;

    StaleCache(JdbcTemplate db) {
        this.db = db;
    }

    @GetMapping("/price/{id}")
    @Transactional
    @Cacheable("price")
    public int price(@PathVariable long id) {
        String lock = FIXED ? " LOCK IN SHARE MODE" : "";
        return db.queryForObject("SELECT price FROM item WHERE id = ?" + lock, Integer.class, id);
    }

    @PostMapping("/price/{id}/{price}")
    @Transactional
    @CacheEvict(value = "price", key = "#id")
    public void reprice(@PathVariable long id, @PathVariable int price) {
        db.update("UPDATE item SET price = ? WHERE id = ?", price, id);
    }
}
