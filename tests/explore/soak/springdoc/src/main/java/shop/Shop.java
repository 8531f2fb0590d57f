package shop;

import io.swagger.v3.oas.annotations.Parameter;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.http.HttpStatus;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.web.bind.annotation.*;
import org.springframework.web.server.ResponseStatusException;

/** A shop with a login, in which two concurrent sales lose an update. */
@SpringBootApplication
@RestController
public class Shop {
    private final JdbcTemplate sql;
    private final StringRedisTemplate sessions;

    Shop(JdbcTemplate sql, StringRedisTemplate sessions) {
        this.sql = sql;
        this.sessions = sessions;
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Shop.class, arguments);
    }

    @PostMapping("/login")
    Map<String, String> login(@RequestParam String username, @RequestParam String password) {
        if (!username.equals("admin") || !password.equals("example")) {
            throw new ResponseStatusException(HttpStatus.UNAUTHORIZED);
        }
        String token = UUID.randomUUID().toString();
        sessions.opsForValue().set("session:" + token, username);
        return Map.of("token", token);
    }

    @GetMapping("/products")
    List<Map<String, Object>> products(@Parameter(hidden = true) @RequestHeader String authorization) {
        requireLogin(authorization);
        return sql.queryForList("SELECT id, stock FROM product ORDER BY id");
    }

    @PostMapping("/products/{id}/sell")
    void sell(@Parameter(hidden = true) @RequestHeader String authorization, @PathVariable long id) {
        requireLogin(authorization);
        int stock = sql.queryForObject("SELECT stock FROM product WHERE id = ?", Integer.class, id);
        sql.update("UPDATE product SET stock = ? WHERE id = ?", stock - 1, id);
    }

    private void requireLogin(String authorization) {
        if (!sessions.hasKey("session:" + authorization.replace("Bearer ", ""))) {
            throw new ResponseStatusException(HttpStatus.UNAUTHORIZED);
        }
    }
}
