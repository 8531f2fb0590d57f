import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.admin.RemoveMembersFromConsumerGroupOptions;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Exercises the Java producer, consumer and admin clients. Each step prints one line, which the test checks. */
public class Client {
    private static final String TOPIC = "java";
    private static final int EACH = 20;
    private static final List<String> CODECS = List.of("none", "gzip", "snappy", "lz4", "zstd");

    private static String bootstrap;

    private static void tell(String step, Object result) {
        System.out.println(step + ": " + result);
    }

    private static Properties properties(String... pairs) {
        Properties properties = new Properties();
        properties.put("bootstrap.servers", bootstrap);
        for (int i = 0; i < pairs.length; i += 2) {
            properties.put(pairs[i], pairs[i + 1]);
        }
        return properties;
    }

    private static KafkaConsumer<String, String> consumer(String instance) {
        return new KafkaConsumer<>(
                properties(
                        "group.id", "java-group",
                        "group.instance.id", instance,
                        "auto.offset.reset", "earliest",
                        "enable.auto.commit", "false",
                        "partition.assignment.strategy", "org.apache.kafka.clients.consumer.CooperativeStickyAssignor"),
                new StringDeserializer(),
                new StringDeserializer());
    }

    private static void produce() throws Exception {
        for (String codec : CODECS) {
            Properties settings = properties("compression.type", codec, "acks", "all", "linger.ms", "20");
            try (KafkaProducer<String, String> producer =
                    new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
                Future<RecordMetadata> last = null;
                for (int i = 0; i < EACH; i++) {
                    ProducerRecord<String, String> record = new ProducerRecord<>(TOPIC, i % 3, "k" + i, codec + i);
                    record.headers().add("codec", codec.getBytes(StandardCharsets.UTF_8));
                    last = producer.send(record);
                }
                producer.flush();
                tell("produced " + codec, last.get().hasOffset());
            }
        }
    }

    private static void refuse() throws Exception {
        Properties settings = properties("max.request.size", "4000000", "enable.idempotence", "false");
        try (KafkaProducer<String, String> producer =
                new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            producer.send(new ProducerRecord<>(TOPIC, "k", "x".repeat(3_000_000))).get();
            tell("too large", "accepted");
        } catch (ExecutionException error) {
            tell("too large", error.getCause().getClass().getSimpleName());
        }
    }

    private static void consume() {
        try (KafkaConsumer<String, String> one = consumer("one");
                KafkaConsumer<String, String> two = consumer("two")) {
            one.subscribe(List.of(TOPIC));
            Set<String> values = new TreeSet<>();
            boolean headers = true;
            while (values.size() < EACH * CODECS.size()) {
                for (ConsumerRecord<String, String> record : one.poll(Duration.ofSeconds(1))) {
                    values.add(record.value());
                    String codec = new String(record.headers().lastHeader("codec").value(), StandardCharsets.UTF_8);
                    headers &= record.value().startsWith(codec);
                }
            }
            one.commitSync();
            tell("consumed", values.size() + " with their headers " + headers);
            two.subscribe(List.of(TOPIC));
            while (two.assignment().isEmpty() || one.assignment().size() + two.assignment().size() != 3) {
                one.poll(Duration.ofMillis(50));
                two.poll(Duration.ofMillis(50));
            }
            Collection<TopicPartition> all = new TreeSet<>((a, b) -> a.partition() - b.partition());
            all.addAll(one.assignment());
            all.addAll(two.assignment());
            tell("shared", all);
        }
    }

    private static void administer(Admin admin) throws Exception {
        TopicPartition first = new TopicPartition(TOPIC, 0);
        Map<TopicPartition, Long> committed = new TreeMap<>((a, b) -> a.partition() - b.partition());
        admin.listConsumerGroupOffsets("java-group")
                .partitionsToOffsetAndMetadata()
                .get()
                .forEach((partition, offset) -> committed.put(partition, offset.offset()));
        tell("committed", committed);
        for (OffsetSpec spec : List.of(OffsetSpec.earliest(), OffsetSpec.latest(), OffsetSpec.forTimestamp(0))) {
            tell(spec.getClass().getSimpleName(), admin.listOffsets(Map.of(first, spec)).partitionResult(first).get().offset());
        }
        long latest = admin.listOffsets(Map.of(first, OffsetSpec.maxTimestamp())).partitionResult(first).get().offset();
        tell("MaxTimestampSpec", latest > 0);
        tell("deleted records up to", admin.deleteRecords(Map.of(first, RecordsToDelete.beforeOffset(5))).lowWatermarks().get(first).get().lowWatermark());

        ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, TOPIC);
        AlterConfigOp change = new AlterConfigOp(new ConfigEntry("retention.ms", "7200000"), AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(resource, List.of(change))).all().get();
        ConfigEntry entry = null;
        while (entry == null || entry.source() != ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG) {
            entry = admin.describeConfigs(List.of(resource)).all().get().get(resource).get("retention.ms");
        }
        tell("configured", entry.value());

        admin.createPartitions(Map.of(TOPIC, NewPartitions.increaseTo(4))).all().get();
        while (admin.describeTopics(List.of(TOPIC)).allTopicNames().get().get(TOPIC).partitions().size() < 4) {
            Thread.yield();
        }
        tell("partitions", 4);

        Map<TopicPartition, Optional<NewPartitionReassignment>> moves = new HashMap<>();
        int leader = admin.describeTopics(List.of(TOPIC)).allTopicNames().get().get(TOPIC).partitions().get(0).leader().id();
        List<Integer> others = List.of(1 + leader % 3, 1 + (leader + 1) % 3);
        moves.put(first, Optional.of(new NewPartitionReassignment(others)));
        admin.alterPartitionReassignments(moves).all().get();
        while (!admin.listPartitionReassignments().reassignments().get().isEmpty()) {
            Thread.yield();
        }
        // Any broker may respond, including one that has not applied the reassignment yet.
        int replicas;
        do {
            replicas = admin.describeTopics(List.of(TOPIC)).allTopicNames().get().get(TOPIC).partitions().get(0).replicas().size();
        } while (replicas > others.size());
        tell("moved", replicas);
        tell("log directories", admin.describeLogDirs(List.of(1, 2, 3)).allDescriptions().get().size());
        // Static members do not leave the group when they are closed.
        admin.removeMembersFromConsumerGroup("java-group", new RemoveMembersFromConsumerGroupOptions()).all().get();
        admin.deleteConsumerGroups(List.of("java-group")).all().get();
        admin.deleteTopics(List.of(TOPIC)).all().get();
        while (admin.listTopics().names().get().contains(TOPIC)) {
            Thread.yield();
        }
        tell("deleted", TOPIC);
    }

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        try (Admin admin = Admin.create(properties())) {
            tell("nodes", admin.describeCluster().nodes().get().size());
            admin.createTopics(List.of(new NewTopic(TOPIC, 3, (short) 3))).all().get();
            produce();
            refuse();
            consume();
            administer(admin);
        }
    }
}
