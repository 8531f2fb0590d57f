#!/usr/bin/env bash
# librdkafka: on a new topic, an idempotent producer reports records as delivered that Apache Kafka never stored.
#
# A partition that is not ready rejects the producer's first batch. It accepts the second, which is already in flight,
# because an unknown producer may begin at any sequence number (KAFKA-15591). librdkafka then reports the first batch
# as delivered too, without an error and without an offset. No fault is injected, so the script needs several topics.
#
# Seen with confluent-kafka 2.16.2 and Kafka 4.4.0: 24 of 6,000 records. Workaround: max.in.flight=1.
# Requires Maven and a JDK 17 or later.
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
PROPERTIES
java=(java -XX:TieredStopAtLevel=1 -cp "lib/*")
"${java[@]}" kafka.tools.StorageTool format --config server.properties --cluster-id MDEyMzQ1Njc4OWFiY2RlZg >log 2>&1 ||
    { cat log; exit 1; }
"${java[@]}" kafka.Kafka server.properties >>log 2>&1 &
until grep -q "Kafka Server started" log; do
    kill -0 $! || { cat log; exit 1; }
    sleep 0.5
done
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check confluent-kafka==2.16.2

venv/bin/python - "127.0.0.1:$port" <<'PYTHON'
import sys
import time

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

TOPICS, PARTITIONS, RECORDS = 20, 24, 300
common = {"bootstrap.servers": sys.argv[1], "log_level": 0}
admin = AdminClient(common)


def stored(topic):
    consumer = Consumer({**common, "group.id": "g", "enable.auto.commit": False, "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])
    values, ended = set(), set()
    while len(ended) < PARTITIONS:
        message = consumer.poll(60)
        if message.error():
            assert message.error().name() == "_PARTITION_EOF", message.error()
            ended.add(message.partition())
        else:
            values.add(message.value())
    consumer.close()
    return values


def lost(in_flight):
    """Return the reported offsets of the delivered records that are not in their topic."""
    producer = Producer({**common, "enable.idempotence": True, "max.in.flight": in_flight})
    offsets = []
    for number in range(TOPICS):
        topic, reports = f"t-{in_flight}-{number}", []
        admin.create_topics([NewTopic(topic, PARTITIONS, 1)])[topic].result(60)
        for value in range(RECORDS):
            producer.produce(topic, str(value), str(value), on_delivery=lambda *report: reports.append(report))
            time.sleep(0.001)
        assert producer.flush(120) == 0
        values = stored(topic)
        offsets += [message.offset() for error, message in reports if not error and message.value() not in values]
    print(f"max.in.flight={in_flight}: {len(offsets)} of {TOPICS * RECORDS} delivered but not stored", *set(offsets))
    return offsets


assert lost(5)  # the default
assert not lost(1)
PYTHON
