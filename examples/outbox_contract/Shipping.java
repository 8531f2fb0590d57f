package shop;

import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.context.annotation.*;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.util.backoff.FixedBackOff;

@Service
class Shipping {
    private final JdbcTemplate jdbc;

    Shipping(JdbcTemplate jdbc) {
        this.jdbc = jdbc;
    }

    @KafkaListener(topics = "outbox.event.order", groupId = "shipping", properties = "auto.offset.reset=earliest")
    @Transactional(rollbackFor = Exception.class)
    public void onEvent(ConsumerRecord<String, String> record) {
        String id = record.topic() + "/" + new String(record.headers().lastHeader("id").value(), UTF_8);
        int inserted = jdbc.update(
            "insert into quorate_inbox (consumer, id) values (?, ?) on conflict do nothing", "shipping", id);
        if (inserted == 1) {
            jdbc.update(
                "insert into labels (order_id, address) values (?, ?)", Long.parseLong(record.key()), record.value());
        }
    }
}

@Configuration
class Retries {
    @Bean
    DefaultErrorHandler errorHandler() {
        return new DefaultErrorHandler(new FixedBackOff(1000, FixedBackOff.UNLIMITED_ATTEMPTS));
    }
}
