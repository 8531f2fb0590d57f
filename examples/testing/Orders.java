// A Java test that kills a partition leader of a Kafka cluster.
// Run: java -cp 'kafka-clients.jar:…' Orders.java
import java.io.BufferedReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

public class Orders {
    public static void main(String[] arguments) throws Exception {
        Path folder = Files.createTempDirectory("orders");
        Process up = start("up", "--with-parent", "--data-dir", folder.toString(), "--services", "kafka");
        try {
            BufferedReader lines = up.inputReader();
            String line = lines.readLine(); // "ready"
            while (!line.startsWith("kafka ")) line = lines.readLine();
            Map<String, Object> settings = Map.of(
                "bootstrap.servers", line.substring("kafka ".length()),
                "key.serializer", StringSerializer.class,
                "value.serializer", StringSerializer.class);
            try (var producer = new KafkaProducer<String, String>(settings)) {
                int leader = producer.partitionsFor("orders").get(0).leader().id();
                long first = producer.send(new ProducerRecord<>("orders", "apples")).get().offset();
                start("fault", "--data-dir", folder.toString(), "kill", "kafka/" + leader).waitFor();
                long second = producer.send(new ProducerRecord<>("orders", "pears")).get().offset();
                if (first != 0 || second != 1) throw new AssertionError("offsets " + first + " and " + second);
            }
        } finally {
            up.destroy();
            up.waitFor();
        }
        System.out.println("an order outlives the leader");
    }

    private static Process start(String... words) throws Exception {
        List<String> command = new ArrayList<>(List.of("quorate"));
        command.addAll(Arrays.asList(words));
        return new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.DISCARD).start();
    }
}
