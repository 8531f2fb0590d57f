package assumptions;

import static assumptions.Assumptions.FIXED;

import java.util.Map;
import org.springframework.context.annotation.Profile;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.core.ProducerFactory;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** Only the leader has acknowledged the record, so a failover loses it. The fix is acks=all. */
@RestController
@Profile("kafka")
class LostRecord {
    private final KafkaTemplate<String, String> kafka;

    LostRecord(ProducerFactory<String, String> producers) {
        kafka = new KafkaTemplate<>(producers, Map.of("acks", FIXED ? "all" : "1"));
    }

    @PostMapping("/bill/{invoice}")
    public String bill(@PathVariable String invoice) {
        kafka.send("invoices", invoice).join();
        return "billed";
    }
}
