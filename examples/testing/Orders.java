// A Java test that kills a partition leader of a Kafka cluster.
// Run: quorate run --topic orders:1 -- java -cp 'kafka-clients.jar:…' Orders.java
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

public class Orders {
    public static void main(String[] arguments) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", System.getenv("KAFKA_BOOTSTRAP_SERVERS"));
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            long first = producer.send(new ProducerRecord<>("orders", "apples")).get().offset();
            int leader = producer.partitionsFor("orders").get(0).leader().id();
            var fault = new ProcessBuilder("quorate", "fault", "kill", "kafka/" + leader).inheritIO().start();
            if (fault.waitFor() != 0) throw new AssertionError("the leader was not killed");
            long second = producer.send(new ProducerRecord<>("orders", "pears")).get().offset();
            if (first != 0 || second != 1) throw new AssertionError("offsets " + first + " and " + second);
        }
        System.out.println("an order outlives the leader");
    }
}
