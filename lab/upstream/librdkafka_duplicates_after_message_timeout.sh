#!/usr/bin/env bash
# librdkafka: an idempotent producer stores records twice after an outage that is longer than message.timeout.ms.
#
# A follower is paused, so the leader appends batches but does not acknowledge them. When the oldest records time out,
# librdkafka raises its epoch, and sends the younger ones again with new sequence numbers. Apache Kafka cannot recognize
# them, and the application sees one successful delivery of each.
#
# Seen with confluent-kafka 2.16.2 and Kafka 4.4.0: 183 of 3,537 records, in one of two outages.
# Workaround: message.timeout.ms=0.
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
read -r -a ports < <(python3 -c 'import socket
print(*(s.getsockname()[1] for s in [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]))')
java=(java -Xmx512m -XX:TieredStopAtLevel=1 -cp "lib/*")
start() {
    cat >"$1.properties" <<PROPERTIES
node.id=$1
process.roles=$2
listeners=PLAINTEXT://127.0.0.1:${ports[$1]}$3
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:${ports[0]}
broker.session.timeout.ms=60000
log.dirs=$folder/data$1
PROPERTIES
    "${java[@]}" kafka.tools.StorageTool format -c "$1.properties" -t MDEyMzQ1Njc4OWFiY2RlZg >"$1.log" 2>&1 ||
        { cat "$1.log"; exit 1; }
    "${java[@]}" kafka.Kafka "$1.properties" >>"$1.log" 2>&1 &
    until grep -q "Kafka Server started" "$1.log"; do
        kill -0 $! || { cat "$1.log"; exit 1; }
        sleep 0.5
    done
}
start 1 broker,controller ",CONTROLLER://127.0.0.1:${ports[0]}"
start 2 broker ""
follower=$!
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check confluent-kafka==2.16.2

venv/bin/python - "127.0.0.1:${ports[1]}" "$follower" <<'PYTHON'
import itertools
import os
import signal
import sys
import time
from collections import Counter

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

common, follower = {"bootstrap.servers": sys.argv[1], "log_level": 0}, int(sys.argv[2])
admin, numbers = AdminClient(common), itertools.count()


def stored(topic):
    consumer = Consumer({**common, "group.id": "g", "enable.auto.commit": False, "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, 0, 0)])
    values = Counter()
    while not (message := consumer.poll(60)).error():
        values[message.value()] += 1
    assert message.error().name() == "_PARTITION_EOF", message.error()
    consumer.close()
    return values


def duplicates(timeout_ms):
    """Return the number of delivered records that are in the topic more than once."""
    topic, reports = f"t-{next(numbers)}", []
    admin.create_topics([NewTopic(topic, 1, replica_assignment=[[1, 2]])])[topic].result(60)
    time.sleep(2)
    producer = Producer({**common, "enable.idempotence": True, "message.timeout.ms": timeout_ms})

    def produce(seconds):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            producer.produce(topic, str(next(numbers)), on_delivery=lambda *report: reports.append(report))
            time.sleep(0.001)

    produce(3)
    assert producer.flush(60) == 0
    os.kill(follower, signal.SIGSTOP)
    produce(10)
    os.kill(follower, signal.SIGCONT)
    produce(2)
    assert producer.flush(60) == 0
    values = stored(topic)
    counts = [values[message.value()] for error, message in reports if not error]
    repeated = sum(count > 1 for count in counts)
    print(f"message.timeout.ms={timeout_ms}: {repeated} of {len(counts)} delivered records are stored more than once")
    return repeated


assert any(duplicates(4000) for _ in range(5))
assert not duplicates(0)
PYTHON
