// Run: mvn test
package shop;

import static org.assertj.core.api.Assertions.assertThat;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.TopicPartition;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.kafka.core.ConsumerFactory;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;

@SpringBootTest
class ShopTest {
    @RegisterExtension
    static Quorate quorate = new Quorate("--nodes", "1", "--topic", "orders");

    @DynamicPropertySource
    static void addresses(DynamicPropertyRegistry registry) {
        registry.add("spring.kafka.bootstrap-servers", () -> quorate.get("KAFKA_BOOTSTRAP_SERVERS"));
    }

    @Autowired Shop shop;
    @Autowired ConsumerFactory<String, String> consumers;

    @Test
    void aLostResponseDoesNotDoubleAnOrder() throws Exception {
        quorate.addRule(Map.of("service", "kafka", "action", "drop_response", "operation", "Produce"));
        shop.placeOrder("apples");
        assertThat(orders()).containsOnlyOnce("apples");
    }

    private List<String> orders() {
        var partition = new TopicPartition("orders", 0);
        var orders = new ArrayList<String>();
        try (var consumer = consumers.createConsumer()) {
            consumer.assign(List.of(partition));
            consumer.seekToBeginning(List.of(partition));
            long end = consumer.endOffsets(List.of(partition)).get(partition);
            while (consumer.position(partition) < end) {
                consumer.poll(Duration.ofSeconds(1)).forEach(record -> orders.add(record.value()));
            }
        }
        return orders;
    }
}
