package shop;

import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.kafka.core.KafkaTemplate;

/** The application under test. It publishes orders to Kafka. */
@SpringBootApplication
public class Shop {
    private final KafkaTemplate<String, String> kafka;

    Shop(KafkaTemplate<String, String> kafka) {
        this.kafka = kafka;
    }

    public void placeOrder(String item) {
        kafka.send("orders", item).join();
    }
}
