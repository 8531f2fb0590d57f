"""Adapters for Python and command-line Kafka clients. Each can write to a topic and read it from the beginning.

A record is (key, value, headers). Keys and values are bytes, and the headers are a dict.
"""

import asyncio
import json
import subprocess
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import aiokafka
import confluent_kafka
import kafka
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")

Record = tuple[bytes, bytes, dict[str, bytes]]


class ClientAdapter(NamedTuple):
    """A client library behind a common interface.

    Attributes:
        codecs: The compression codecs that the client can write and must be able to read.
        write: ``write(bootstrap, topic, codec, records)``.
        read: ``read(bootstrap, topic, count)``, which reads at least ``count`` records without a group.
    """

    name: str
    codecs: Sequence[str]
    write: Callable[[str, str, str, Sequence[Record]], None]
    read: Callable[[str, str, int], list[Record]]


def _confluent_write(bootstrap: str, topic: str, codec: str, records: Sequence[Record]) -> None:
    settings = {"bootstrap.servers": bootstrap, "compression.type": codec, "enable.idempotence": True, "linger.ms": 20}
    producer = confluent_kafka.Producer(settings)
    failed: list[Any] = []

    def delivered(error: Any, _: Any) -> None:
        if error is not None:
            failed.append(error)

    for key, value, headers in records:
        producer.produce(topic, value, key, headers=list(headers.items()), on_delivery=delivered)
    assert producer.flush(TIMEOUT_S) == 0
    assert not failed


def _confluent_read(bootstrap: str, topic: str, count: int) -> list[Record]:
    settings = {"bootstrap.servers": bootstrap, "group.id": "none", "enable.auto.commit": False}
    consumer = confluent_kafka.Consumer({**settings, "auto.offset.reset": "earliest"})
    try:
        partitions = consumer.list_topics(topic, TIMEOUT_S).topics[topic].partitions
        consumer.assign([confluent_kafka.TopicPartition(topic, partition, 0) for partition in partitions])
        found: list[Record] = []
        while len(found) < count:
            for message in consumer.consume(count, 1.0):
                assert message.error() is None, message.error()
                headers: Any = message.headers() or ()
                found.append((message.key() or b"", message.value() or b"", dict(headers)))
        return found
    finally:
        consumer.close()


def _kafka_python_write(bootstrap: str, topic: str, codec: str, records: Sequence[Record]) -> None:
    compression = None if codec == "none" else codec
    producer = kafka.KafkaProducer(bootstrap_servers=bootstrap, compression_type=compression, linger_ms=20)
    try:
        sent = [producer.send(topic, value, key, list(headers.items())) for key, value, headers in records]
        for future in sent:
            future.get(TIMEOUT_S)
    finally:
        producer.close()


def _kafka_python_read(bootstrap: str, topic: str, count: int) -> list[Record]:
    timeout = {"consumer_timeout_ms": TIMEOUT_S * 1000}
    consumer = kafka.KafkaConsumer(bootstrap_servers=bootstrap, auto_offset_reset="earliest", **timeout)
    try:
        wait_until(lambda: bool(consumer.partitions_for_topic(topic)), TIMEOUT_S, f"kafka-python knows {topic}")
        consumer.assign([kafka.TopicPartition(topic, partition) for partition in consumer.partitions_for_topic(topic)])
        return [(found.key, found.value, dict(found.headers)) for _, found in zip(range(count), consumer, strict=False)]
    finally:
        consumer.close()


def _aiokafka_write(bootstrap: str, topic: str, codec: str, records: Sequence[Record]) -> None:
    async def write() -> None:
        compression = None if codec == "none" else codec
        options = {"compression_type": compression, "enable_idempotence": True, "linger_ms": 20}
        async with aiokafka.AIOKafkaProducer(bootstrap_servers=bootstrap, **options) as producer:
            sent = [await producer.send(topic, v, k, headers=list(headers.items())) for k, v, headers in records]
            await asyncio.wait_for(asyncio.gather(*sent), TIMEOUT_S)

    asyncio.run(write())


def _aiokafka_read(bootstrap: str, topic: str, count: int) -> list[Record]:
    async def read() -> list[Record]:
        found: list[Record] = []
        options = {"bootstrap_servers": bootstrap, "auto_offset_reset": "earliest"}
        async with aiokafka.AIOKafkaConsumer(topic, **options) as consumer:
            while len(found) < count:
                message = await asyncio.wait_for(consumer.getone(), TIMEOUT_S)
                found.append((message.key, message.value, dict(message.headers)))
        return found

    return asyncio.run(read())


def _kcat_write(bootstrap: str, topic: str, codec: str, records: Sequence[Record]) -> None:
    """Run kcat once for each set of headers, because it applies the same headers to all records of a run."""
    runs: dict[tuple[tuple[str, bytes], ...], list[bytes]] = {}
    for key, value, headers in records:
        runs.setdefault(tuple(headers.items()), []).append(key + b"|" + value + b"\n")
    for shared, lines in runs.items():
        options = [word for name, value in shared for word in ("-H", f"{name}={value.decode()}")]
        command = ["kcat", "-P", "-b", bootstrap, "-t", topic, "-z", codec, "-K", "|", *options]
        subprocess.run(command, input=b"".join(lines), check=True, timeout=TIMEOUT_S)


def _kcat_read(bootstrap: str, topic: str, count: int) -> list[Record]:
    command = ["kcat", "-C", "-b", bootstrap, "-t", topic, "-o", "beginning", "-c", str(count), "-J", "-q"]
    output = subprocess.run(command, capture_output=True, check=True, timeout=TIMEOUT_S, text=True).stdout
    found: list[Record] = []
    for line in output.splitlines():
        record = json.loads(line)
        names = record.get("headers", [])
        headers = {name: value.encode() for name, value in zip(names[::2], names[1::2], strict=True)}
        found.append((record["key"].encode(), record["payload"].encode(), headers))
    return found


ADAPTERS = (
    ClientAdapter("confluent-kafka", CODECS, _confluent_write, _confluent_read),
    # The other codecs each need an extra package.
    ClientAdapter("kafka-python", CODECS[:2], _kafka_python_write, _kafka_python_read),
    ClientAdapter("aiokafka", CODECS, _aiokafka_write, _aiokafka_read),
)
"""The Python clients."""
KCAT = ClientAdapter("kcat", CODECS, _kcat_write, _kcat_read)
