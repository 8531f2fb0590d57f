import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Runs the commands of test_old_clients.py with the Java client that is on the class path, 2.8 or later. */
public class OldClient {
    private static final Map<String, Object> settings = new HashMap<>();

    private static Map<String, Object> settingsWith(Map<String, Object> more) {
        Map<String, Object> all = new HashMap<>(settings);
        all.putAll(more);
        return all;
    }

    private static void connect(List<String> words) {
        settings.clear();
        settings.put("bootstrap.servers", words.get(0));
        if (words.size() > 1) {
            String module = words.get(1).equals("PLAIN") ? "plain.PlainLoginModule" : "scram.ScramLoginModule";
            String entry = "org.apache.kafka.common.security.%s required username=\"%s\" password=\"%s\";";
            settings.put("security.protocol", "SASL_PLAINTEXT");
            settings.put("sasl.mechanism", words.get(1));
            settings.put("sasl.jaas.config", entry.formatted(module, words.get(2), words.get(3)));
        }
    }

    private static KafkaProducer<String, String> producer(Map<String, Object> more) {
        return new KafkaProducer<>(settingsWith(more), new StringSerializer(), new StringSerializer());
    }

    private static void produce(String topic, String mode, List<String> values) throws Exception {
        boolean idempotent = mode.equals("idempotent");
        String codec = idempotent ? "none" : mode;
        Map<String, Object> more = Map.of("acks", "all", "enable.idempotence", idempotent, "compression.type", codec);
        try (var producer = producer(more)) {
            List<Future<?>> sent = new ArrayList<>();
            values.forEach(value -> sent.add(producer.send(new ProducerRecord<>(topic, 0, null, value))));
            for (Future<?> each : sent) {
                each.get();
            }
        }
    }

    private static void transact(String topic, String group) throws Exception {
        try (var producer = producer(Map.of("transactional.id", topic))) {
            producer.initTransactions();
            for (int offset = 1; offset <= 2; offset++) {
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(topic, 0, null, offset == 1 ? "committed" : "aborted")).get();
                var offsets = Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(offset));
                producer.sendOffsetsToTransaction(offsets, new ConsumerGroupMetadata(group));
                if (offset == 1) {
                    producer.commitTransaction();
                } else {
                    producer.abortTransaction();
                }
            }
        }
    }

    private static List<String> consume(String topic, String group, int count) {
        var all = settingsWith(Map.of(
                "group.id", group,
                "auto.offset.reset", "earliest",
                "enable.auto.commit", false,
                "fetch.max.wait.ms", 100,
                "session.timeout.ms", 60000,
                "isolation.level", "read_committed"));
        List<String> values = new ArrayList<>();
        try (var consumer = new KafkaConsumer<>(all, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (values.size() < count) {
                consumer.poll(Duration.ofSeconds(1)).forEach(record -> values.add(record.value()));
            }
            consumer.commitSync();
        }
        return values;
    }

    private static Collection<?> administer(Admin admin, String command, List<String> words) throws Exception {
        String name = words.isEmpty() ? "" : words.get(0);
        var topic = new ConfigResource(ConfigResource.Type.TOPIC, name);
        switch (command) {
            case "create-topic" -> admin.createTopics(List.of(new NewTopic(name, 1, (short) 1))).all().get();
            case "add-partition" -> admin.createPartitions(Map.of(name, NewPartitions.increaseTo(2))).all().get();
            case "set-retention" -> {
                var change = new AlterConfigOp(new ConfigEntry("retention.ms", words.get(1)), AlterConfigOp.OpType.SET);
                admin.incrementalAlterConfigs(Map.of(topic, List.of(change))).all().get();
            }
            case "get-retention" -> {
                var config = admin.describeConfigs(List.of(topic)).all().get().get(topic);
                return List.of(config.get("retention.ms").value());
            }
            case "list-topics" -> {
                return admin.listTopics().names().get();
            }
            case "delete-topic" -> admin.deleteTopics(List.of(name)).all().get();
            case "list-groups" -> {
                return admin.listConsumerGroups().all().get().stream().map(group -> group.groupId()).toList();
            }
            case "describe-group" -> {
                return List.of(admin.describeConsumerGroups(List.of(name)).all().get().get(name).state());
            }
            case "get-offset" -> {
                var offsets = admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get();
                return List.of(offsets.get(new TopicPartition(words.get(1), 0)).offset());
            }
            case "delete-group" -> admin.deleteConsumerGroups(List.of(name)).all().get();
            default -> throw new IllegalArgumentException("unknown command " + command);
        }
        return List.of();
    }

    private static Collection<?> run(String command, List<String> words) throws Exception {
        switch (command) {
            case "connect" -> connect(words);
            case "produce" -> produce(words.get(0), words.get(1), words.subList(2, words.size()));
            case "transact" -> transact(words.get(0), words.get(1));
            case "consume" -> {
                return consume(words.get(0), words.get(1), Integer.parseInt(words.get(2)));
            }
            default -> {
                try (Admin admin = Admin.create(settings)) {
                    return administer(admin, command, words);
                }
            }
        }
        return List.of();
    }

    public static void main(String[] none) throws Exception {
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            List<String> words = List.of(line.split(" "));
            StringBuilder response = new StringBuilder("ok");
            try {
                run(words.get(0), words.subList(1, words.size())).forEach(word -> response.append(" " + word));
                System.out.println(response);
            } catch (Exception error) {
                error.printStackTrace();
                System.out.println("error " + error.toString().replace('\n', ' '));
            }
        }
    }
}
