#!/usr/bin/env bash
# librdkafka: a consumer that reads a backlog is idle most of the time if the broker is faster than the application.
#
# When its queue holds 100,000 records (queued.min.messages) or 64 MB, the client stops fetching for a full second
# (fetch.queue.backoff.ms), even if the queue empties sooner. The setting is documented, but it is surprising that a
# faster broker can make the consumer slower.
#
# Seen with confluent-kafka 2.16.2; this script uses its mock broker. Workaround: fetch.queue.backoff.ms=10.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check confluent-kafka==2.16.2

"$folder/venv/bin/python" - <<'PYTHON'
import time

from confluent_kafka import Consumer, Producer, TopicPartition

COUNT = 800_000  # the mock broker keeps 5 MB in each of 4 partitions
producer = Producer({"test.mock.num.brokers": 1, "queue.buffering.max.messages": COUNT, "linger.ms": 500,
                     "log_level": 3})
(broker,) = producer.list_topics("t").brokers.values()
for number in range(COUNT):
    producer.produce("t", b"x", partition=number % 4)
producer.flush()


def idle(**settings):
    """Seconds for which the application finds no record, after the first one."""
    consumer = Consumer({"bootstrap.servers": f"{broker.host}:{broker.port}", "group.id": "g",
                         "enable.auto.commit": False, **settings})
    consumer.assign([TopicPartition("t", partition, 0) for partition in range(4)])
    left, waited = COUNT, 0.0
    while left:
        found = len(consumer.consume(10_000, 0))
        left -= found
        time.sleep(0.02)  # the application handles at most 500,000 records a second
        if not found and left < COUNT:
            waited += 0.02
    consumer.close()
    return waited


default, short = idle(), idle(**{"fetch.queue.backoff.ms": 10})
print(f"idle with an empty queue: {default:.1f} s by default, {short:.1f} s with fetch.queue.backoff.ms=10")
assert default > short + 0.5
PYTHON
