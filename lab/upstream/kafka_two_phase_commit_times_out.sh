#!/usr/bin/env bash
# Kafka: the Java producer accepts transaction.two.phase.commit.enable=true, but its transaction still times out.
#
# The setting comes from KIP-939, in which an external coordinator decides and the broker never aborts on a timeout.
# The producer gets an ordinary transaction with the default timeout of 60 s, even from a broker that enables both
# two-phase commit and unstable API versions. The timeout cannot be raised, because the producer refuses
# transaction.timeout.ms beside this setting, saying "Transactions will not expire with two-phase commit enabled."
#
# Seen with Kafka 4.4.0, broker and client: "Ongoing, timeout 60000 ms", then "CompleteAbort after 64 s".
# Workaround: leave the setting off, and raise transaction.timeout.ms and the broker's transaction.max.timeout.ms.
# Requires Maven and a JDK 17 or later, and waits for more than a minute.
set -euo pipefail
folder=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$folder"' EXIT
cd "$folder"
cat >pom.xml <<'POM'
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>finding</groupId><artifactId>finding</artifactId><version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version>
    </dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>1.7.36</version></dependency>
  </dependencies>
</project>
POM
mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:2.8:copy-dependencies -DoutputDirectory=lib
read -r port controller < <(python3 -c 'import socket
print(*(s.getsockname()[1] for s in [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]))')
cat >server.properties <<PROPERTIES
process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$controller
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:$controller
log.dirs=$folder/data
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
transaction.two.phase.commit.enable=true
unstable.api.versions.enable=true
PROPERTIES
java=(java -XX:TieredStopAtLevel=1 -cp "lib/*")
"${java[@]}" kafka.tools.StorageTool format --config server.properties --cluster-id MDEyMzQ1Njc4OWFiY2RlZg >log 2>&1 ||
    { cat log; exit 1; }
"${java[@]}" kafka.Kafka server.properties >>log 2>&1 &
until grep -q "Kafka Server started" log; do
    kill -0 $! || { cat log; exit 1; }
    sleep 0.5
done

cat >Finding.java <<'JAVA'
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.config.ConfigException;
import org.apache.kafka.common.serialization.StringSerializer;

public class Finding {
    static TransactionDescription describe(Admin admin) throws Exception {
        return admin.describeTransactions(List.of("order")).description("order").get();
    }

    public static void main(String[] args) throws Exception {
        var settings = new HashMap<String, Object>(Map.of("bootstrap.servers", args[0]));
        var admin = Admin.create(settings);
        admin.createTopics(List.of(new NewTopic("orders", 1, (short) 1))).all().get();
        settings.put("transactional.id", "order");
        settings.put("transaction.two.phase.commit.enable", true);
        var text = new StringSerializer();
        var producer = new KafkaProducer<>(settings, text, text);
        producer.initTransactions();
        producer.beginTransaction();
        producer.send(new ProducerRecord<>("orders", "paid")).get();
        var open = describe(admin);
        System.out.printf("%s, timeout %d ms%n", open.state(), open.transactionTimeoutMs());
        assert open.state() == TransactionState.ONGOING && open.transactionTimeoutMs() == 60_000;

        long seconds = 0;
        while (describe(admin).state() != TransactionState.COMPLETE_ABORT) {
            assert seconds < 180 : "the broker did not abort";
            Thread.sleep(1000);
            seconds = (System.currentTimeMillis() - open.transactionStartTimeMs().getAsLong()) / 1000;
        }
        System.out.printf("CompleteAbort after %d s%n", seconds);
        producer.close(Duration.ZERO);

        settings.put("transaction.timeout.ms", 900_000);
        try {
            new KafkaProducer<>(settings, text, text);
            throw new AssertionError("the producer accepted a longer timeout");
        } catch (ConfigException error) {
            System.out.println("with transaction.timeout.ms: " + error.getMessage());
        }
        admin.close();
    }
}
JAVA
"${java[@]}" -ea -Dorg.slf4j.simpleLogger.defaultLogLevel=warn Finding.java "127.0.0.1:$port"
