package assumptions;

import static assumptions.Assumptions.FIXED;

import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** An order's events have no key, so they can reach different partitions. The fix uses the order's id as the key. */
@RestController
@Profile("order")
class AnotherOrder {
    private final JdbcTemplate db;
    private final KafkaTemplate<String, String> kafka;

    AnotherOrder(JdbcTemplate db, KafkaTemplate<String, String> kafka) {
        this.db = db;
        this.kafka = kafka;
    }

    @PostMapping("/announce/{order}/{status}")
    public String announce(@PathVariable String order, @PathVariable String status) {
        kafka.send("statuses", FIXED ? order : null, order + " " + status).join();
        return "announced";
    }

    @KafkaListener(topics = "statuses", groupId = "orders", properties = "auto.offset.reset=earliest")
    public void apply(String event) {
        String[] words = event.split(" ");
        db.update("UPDATE orders SET status = ? WHERE id = ?", words[1], words[0]);
    }
}
