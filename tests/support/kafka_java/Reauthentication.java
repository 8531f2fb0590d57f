import java.io.StringReader;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** Produces to a topic until two re-authentications have succeeded, and prints the number that failed. */
public class Reauthentication {
    private static double metric(KafkaProducer<?, ?> producer, String name) {
        return producer.metrics().entrySet().stream()
                .filter(entry -> entry.getKey().name().equals(name))
                .mapToDouble(entry -> (double) entry.getValue().metricValue())
                .sum();
    }

    /** The arguments are the topic and the producer's properties. */
    public static void main(String[] arguments) throws Exception {
        Properties properties = new Properties();
        properties.load(new StringReader(arguments[1]));
        try (KafkaProducer<String, String> producer =
                new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer())) {
            while (metric(producer, "successful-reauthentication-total") < 2) {
                producer.send(new ProducerRecord<>(arguments[0], "value")).get();
                Thread.sleep(100);
            }
            System.out.println("failed: " + (int) metric(producer, "failed-reauthentication-total"));
        }
    }
}
