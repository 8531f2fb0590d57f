"""Produces a record with librdkafka and consumes the topic in a new consumer group.

As a program, it takes the bootstrap servers and the value, and prints the topic's values up to that one.
"""

import sys
import time
from collections.abc import Mapping
from typing import Any

from confluent_kafka import Consumer, KafkaError, Producer

TOPIC = "orders"
TIMEOUT_S = 150.0


def round_trip(settings: Mapping[str, Any], value: str) -> list[str]:
    """Append ``value`` to partition 0 of ``TOPIC``, and return the values that a consumer reads up to it."""
    quick = {"topic.metadata.refresh.interval.ms": 500, "reconnect.backoff.max.ms": 200, "log_level": 3}
    results: list[KafkaError | None] = []
    producer = Producer({**settings, **quick, "enable.idempotence": True, "topic.metadata.propagation.max.ms": 150_000})
    producer.produce(TOPIC, value.encode(), partition=0, on_delivery=lambda error, _: results.append(error))
    producer.flush(TIMEOUT_S)
    assert results == [None], results
    consumer = Consumer(
        {**settings, **quick, "group.id": value, "auto.offset.reset": "earliest", "fetch.wait.max.ms": 50}
    )
    try:
        consumer.subscribe([TOPIC])
        values: list[str] = []
        deadline = time.monotonic() + TIMEOUT_S
        while value not in values:
            assert time.monotonic() < deadline, f"consumed only {values}"
            message = consumer.poll(0.1)
            if message is not None and message.error() is None:
                values.append((message.value() or b"").decode())
        return values
    finally:
        consumer.close()


if __name__ == "__main__":
    sys.stdout.write(" ".join(round_trip({"bootstrap.servers": sys.argv[1]}, sys.argv[2])))
