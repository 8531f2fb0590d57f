"""Run one librdkafka client in its own process, and print its results as one line of JSON.

    python -m benchmarks.kafka.worker produce BOOTSTRAP TOPIC COUNT SIZE ACKS
    python -m benchmarks.kafka.worker consume BOOTSTRAP TOPIC COUNT
    python -m benchmarks.kafka.worker trip BOOTSTRAP TOPIC COUNT SIZE ACKS

``trip`` sends a record every PAUSE seconds and measures the time until a consumer receives it.
"""

import json
import random
import statistics
import sys
import time
from typing import Any

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

SAMPLE_INTERVAL = 50
"""Latency is measured for one record in this many. A Python callback per record would slow the client down."""
PAUSE = 0.005
TIMEOUT = 120.0


def _percentiles(seconds: list[float]) -> dict[str, float]:
    percentiles = statistics.quantiles(seconds, n=100)
    return {"p50_ms": percentiles[49] * 1000, "p99_ms": percentiles[98] * 1000}


def _producer(bootstrap: str, acks: str, **settings: Any) -> Producer:
    return Producer({"bootstrap.servers": bootstrap, "acks": acks, "linger.ms": 5, **settings})


def _consumer(bootstrap: str, topic: str, **settings: Any) -> Consumer:
    own = {"bootstrap.servers": bootstrap, "group.id": "benchmark", "enable.auto.commit": False}
    consumer = Consumer({**own, **settings})
    partitions = consumer.list_topics(topic, TIMEOUT).topics[topic].partitions
    consumer.assign([TopicPartition(topic, partition, 0) for partition in partitions])
    return consumer


def produce(bootstrap: str, topic: str, count: int, size: int, acks: str) -> dict[str, float]:
    settings = {"batch.size": 65536, "queue.buffering.max.messages": 100_000}
    producer = _producer(bootstrap, acks, **settings)
    payload = random.randbytes(size)
    latencies: list[float] = []

    def sampled(started: float) -> Any:
        def done(error: KafkaError | None, _: Any) -> None:
            if error is not None:
                raise SystemExit(str(error))
            latencies.append(time.perf_counter() - started)

        return done

    started = time.perf_counter()
    for number in range(count):
        while True:
            try:
                if number % SAMPLE_INTERVAL:
                    producer.produce(topic, payload)
                else:
                    producer.produce(topic, payload, on_delivery=sampled(time.perf_counter()))
                break
            except BufferError:
                producer.poll(0.01)
        if not number % SAMPLE_INTERVAL:
            producer.poll(0)
    if producer.flush(TIMEOUT):
        raise SystemExit("some records were not acknowledged before the timeout")
    return {"per_second": count / (time.perf_counter() - started), **_percentiles(latencies)}


def consume(bootstrap: str, topic: str, count: int) -> dict[str, float]:
    # By default the client pauses for a second when its queue is full (lab/upstream/librdkafka_fetch_backoff.sh).
    consumer = _consumer(bootstrap, topic, **{"fetch.queue.backoff.ms": 10})
    started = time.perf_counter()
    left = count
    while left > 0:
        left -= len(consumer.consume(min(left, 10_000), 1.0))
    took = time.perf_counter() - started
    consumer.close()
    return {"per_second": count / took}


def trip(bootstrap: str, topic: str, count: int, size: int, acks: str) -> dict[str, float]:
    producer = _producer(bootstrap, acks, **{"linger.ms": 0})
    consumer = _consumer(bootstrap, topic, **{"fetch.wait.max.ms": 100})
    latencies = []
    for number in range(count + count // 10):
        value = number.to_bytes(8) + bytes(size - 8)
        started = time.perf_counter()
        producer.produce(topic, value)
        producer.poll(0)
        while True:
            message = consumer.poll(TIMEOUT)
            if message is None:
                raise SystemExit(f"record {number} was not consumed before the timeout")
            if message.value() == value:
                break
        if number >= count // 10:
            latencies.append(time.perf_counter() - started)
        time.sleep(PAUSE)
    consumer.close()
    return _percentiles(latencies)


def main() -> None:
    mode, bootstrap, topic, count, *rest = sys.argv[1:]
    if mode == "consume":
        result = consume(bootstrap, topic, int(count))
    else:
        size, acks = rest
        result = (produce if mode == "produce" else trip)(bootstrap, topic, int(count), int(size), acks)
    print(json.dumps(result))


if __name__ == "__main__":
    main()
