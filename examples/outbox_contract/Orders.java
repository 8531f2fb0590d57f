package shop;

import static java.nio.charset.StandardCharsets.UTF_8;

import jakarta.persistence.*;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;

@Entity
@Table(name = "orders")
class PurchaseOrder {
    @Id long id;
    String address;
}

@Service
class Orders {
    private final EntityManager entities;
    private final JdbcTemplate jdbc;

    Orders(EntityManager entities, JdbcTemplate jdbc) {
        this.entities = entities;
        this.jdbc = jdbc;
    }

    @Transactional
    public void changeAddress(long id, String address) {
        PurchaseOrder order = entities.find(PurchaseOrder.class, id);
        if (order.address.equals(address)) {
            return;
        }
        order.address = address;
        entities.flush(); // Send the UPDATE, which locks the row, before the event.
        jdbc.update(
            "insert into quorate_outbox (id, aggregatetype, aggregateid, type, payload) "
                + "values (gen_random_uuid(), 'order', ?, 'address-changed', ?)",
            Long.toString(id), address.getBytes(UTF_8));
    }
}
