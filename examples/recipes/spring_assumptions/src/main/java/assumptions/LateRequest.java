package assumptions;

import static assumptions.Assumptions.FIXED;
import static assumptions.Assumptions.require;

import java.net.SocketTimeoutException;
import java.time.Duration;
import java.util.UUID;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Profile;
import org.springframework.http.client.SimpleClientHttpRequestFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.ResourceAccessException;
import org.springframework.web.client.RestClient;

/**
 * The shop cancels a reservation that has timed out, and that reservation arrives afterwards. With the fix, the stock
 * service remembers the cancellation.
 */
@RestController
@Profile("late")
class LateRequest {
    private final JdbcTemplate db;
    private final RestClient stock;

    LateRequest(JdbcTemplate db, @Value("${stock}") String url) {
        this.db = db;
        var requests = new SimpleClientHttpRequestFactory();
        requests.setReadTimeout(Duration.ofSeconds(3));
        stock = RestClient.builder().baseUrl(url).requestFactory(requests).build();
    }

    @PostMapping("/buy")
    public String buy() {
        UUID order = UUID.randomUUID();
        try {
            call("reserve", order);
        } catch (ResourceAccessException error) {
            if (!error.contains(SocketTimeoutException.class)) {
                throw error;
            }
            call("cancel", order);
            call("reserve", UUID.randomUUID());
        }
        return "bought";
    }

    @PostMapping("/reserve/{order}")
    @Transactional
    public void reserve(@PathVariable UUID order) {
        require(!FIXED || db.update("INSERT INTO seen VALUES (?) ON CONFLICT DO NOTHING", order) == 1);
        db.update("INSERT INTO reservations VALUES (?)", order);
    }

    @PostMapping("/cancel/{order}")
    @Transactional
    public void cancel(@PathVariable UUID order) {
        if (FIXED) {
            db.update("INSERT INTO seen VALUES (?) ON CONFLICT DO NOTHING", order);
        }
        db.update("DELETE FROM reservations WHERE id = ?", order);
    }

    private void call(String step, UUID order) {
        stock.post().uri("/{step}/{order}", step, order).retrieve().toBodilessEntity();
    }
}
