import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Deletes a topic and creates it again under a running producer. The arguments are the bootstrap servers, the topic,
 * and "idempotent" or "transactional". The values 0 to 2 go to the first topic, and 3 to 5 to the second.
 */
public class Recreation {
    private static void create(Admin admin, String topic) throws ExecutionException, InterruptedException {
        admin.createTopics(List.of(new NewTopic(topic, 1, (short) 1))).all().get();
    }

    public static void main(String[] arguments) throws Exception {
        String topic = arguments[1];
        boolean transactional = arguments[2].equals("transactional");
        Properties settings = new Properties();
        settings.put("bootstrap.servers", arguments[0]);
        if (transactional) {
            settings.put("transactional.id", topic);
        }
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", arguments[0]));
                KafkaProducer<String, String> producer =
                        new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            create(admin, topic);
            if (transactional) {
                producer.initTransactions();
            }
            for (int value = 0; value < 6; value++) {
                if (value == 3) {
                    admin.deleteTopics(List.of(topic)).all().get();
                    while (admin.listTopics().names().get().contains(topic)) {
                        Thread.yield();
                    }
                    create(admin, topic);
                }
                if (transactional) {
                    producer.beginTransaction();
                }
                producer.send(new ProducerRecord<>(topic, 0, null, String.valueOf(value))).get();
                if (transactional) {
                    producer.commitTransaction();
                }
            }
        }
    }
}
