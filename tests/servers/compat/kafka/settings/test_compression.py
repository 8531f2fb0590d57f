"""Quorate recompresses batches as Apache Kafka 4.4 does, and Apache's broker and tools read the result."""

import os
import subprocess
import sys
from contextlib import closing
from itertools import product
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from tests.servers.compat.kafka.cases.harness import NOW, relative
from tests.servers.compat.kafka.settings.topologies import combined_in_ci
from tests.servers.integration.kafka.raw_requests import (
    Topic,
    commit,
    configure,
    find_coordinator,
    init_producer,
    now_ms,
    send_request,
    when_loaded,
)
from tests.support.kafka import APACHE, OURS, Cluster, Node, java, why_no_apache
from tests.support.kafka_logs import all_records, whole_batches
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.raw_batches import framed, record
from tests.support.recordings import Recording

from quorate.servers.kafka.protocol import ErrorCode
from quorate.servers.kafka.protocol.batches import CONTROL, TRANSACTIONAL, Record, build
from quorate.servers.kafka.protocol.compression import GZIP, LZ4, NONE, SNAPPY, ZSTD

TYPES = ("uncompressed", "gzip", "snappy", "lz4", "zstd", "producer")
SETTINGS = {
    "compression.type": "snappy",
    "offsets.topic.compression.codec": str(LZ4),
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "transaction.state.log.min.isr": "1",
}
SMALL = [Record(b"k", b"text " * 100, NOW - 5000 + number, [("h", b"v")]) for number in range(3)]
LARGE = [Record(None, b"%d " % number * 1000, NOW + number) for number in range(100)]
"""These records take many steps and blocks to compress."""
LABELS = {
    each.value: f"{name} {number}"
    for name, records in (("small", SMALL), ("large", LARGE))
    for number, each in enumerate(records)
}
"""Short names for the values, which keep the recording small."""


def contents(topic: Topic) -> list[Any]:
    """Return all that the stored batches hold, apart from their compressed sizes and the broker's timestamps."""
    data = topic.fetch()["records"] or b""
    headers = [
        (
            each.base_offset,
            each.count,
            each.attributes,
            each.base_sequence,
            each.log_append_time or relative(each.max_timestamp),
        )
        for each in whole_batches(data)
        if not each.control
    ]
    records = [
        (each.offset, each.key, LABELS.get(each.value, each.value), list(each.headers)) for each in all_records(data)
    ]
    return [headers, records]


def wait_for_records(topic: Topic) -> None:
    wait_until(lambda: topic.fetch()["high_watermark"] > 0, TIMEOUT_S, f"{topic.name} is served")


def committed_offset(node: Node, group: str) -> int:
    def offsets() -> dict[str, Any]:
        return send_request(node, "OffsetFetch", 3, group_id=group, topics=None)

    assert when_loaded(lambda: offsets()["error_code"]) == 0
    return int(offsets()["topics"][0]["partitions"][0]["committed_offset"])


def transaction(topic: Topic) -> list[int]:
    """Commit a transaction of one batch, and return the attributes of that batch and of its marker."""
    node = topic.node
    response = init_producer(node, topic.name, 600_000)
    producer = {name: response[name] for name in ("producer_id", "producer_epoch")}
    fields = {"transactional_id": topic.name, **producer}
    added = {**fields, "topics": [{"name": topic.name, "partitions": [0]}]}
    send_request(node, "AddPartitionsToTxn", 1, **{f"v3_and_below_{name}": value for name, value in added.items()})
    batch = build(SMALL, attributes=TRANSACTIONAL, base_sequence=0, **producer)
    assert topic.send(batch, transactional_id=topic.name)["error_code"] == 0
    assert send_request(node, "EndTxn", 1, committed=True, **fields)["error_code"] == 0
    wait_until(lambda: topic.fetch()["high_watermark"] > len(SMALL), TIMEOUT_S, "the marker is written")
    return [each.attributes for each in whole_batches(topic.fetch()["records"])]


def exercise(node: Node) -> dict[str, Any]:
    """Write to new topics, and return what can be observed, by the name of the case."""
    seen: dict[str, Any] = {}

    def case(name: str, settings: dict[str, object], *sent: bytes | bytearray) -> Topic:
        topic = Topic(node, name).create(settings)
        responses = [topic.send(bytes(batch)) for batch in sent]
        seen[name] = [[(each["error_code"], each["base_offset"]) for each in responses], *contents(topic)]
        return topic

    for name in TYPES:
        case(name, {"compression.type": name}, *[build(SMALL, attributes=codec) for codec in range(5)], build(LARGE))
    for name, level in (("gzip", 9), ("lz4", 17), ("zstd", 12)):
        case(f"{name}-level", {"compression.type": name, f"compression.{name}.level": level}, build(LARGE))
    idempotent = build(SMALL, producer_id=1 << 40, producer_epoch=0, base_sequence=0)
    case("idempotent", {}, idempotent, idempotent)
    case("stamped", {"message.timestamp.type": "LogAppendTime"}, build(SMALL, attributes=GZIP))
    case("grows", {"compression.type": "uncompressed", "max.message.bytes": 1000}, build(SMALL, attributes=GZIP))
    case("shrinks", {"max.message.bytes": 1000}, build(SMALL))
    noise = build([Record(None, os.urandom(500), NOW)])
    case("noise", {"max.message.bytes": len(noise)}, noise)
    case("record-limit", {"max.decompressed.message.bytes": 100}, build(SMALL), build(SMALL, attributes=GZIP))
    case("misnumbered", {}, *[framed(record(0) * 3, 3, NOW, codec) for codec in (NONE, GZIP)])
    seen["transaction"] = transaction(Topic(node, "transaction").create())

    old = case("old-client", {"compression.type": "zstd"})
    data = [{"name": old.name, "partition_data": [{"index": 0, "records": build(SMALL)}]}]
    response = send_request(node, "Produce", 3, acks=-1, timeout_ms=60_000, topic_data=data)
    seen["old producer"] = response["responses"][0]["partition_responses"][0]["error_code"]
    topics = [{"topic": old.name, "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}]}]
    response = send_request(node, "Fetch", 9, replica_id=-1, max_bytes=1 << 20, topics=topics)
    seen["old consumer"] = response["responses"][0]["partitions"][0]["error_code"]

    find_coordinator(node, "readers", 0)
    assert when_loaded(lambda: commit(node, "readers", old.name, 2)) == 0
    for name in ("__consumer_offsets", "__transaction_state"):
        seen[name] = whole_batches(Topic(node, name).fetch()["records"])[-1].codec
    return seen


@pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())
def test_recompression_matches_apache_kafka(tmp_path: Path, recording: Recording) -> None:
    def on_apache() -> dict[str, Any]:
        with Cluster(APACHE, tmp_path / APACHE, settings=SETTINGS) as cluster:
            return exercise(cluster.nodes[0])

    with Cluster(OURS, tmp_path / OURS, settings=SETTINGS) as cluster:
        [node] = cluster.nodes
        ours = exercise(node)
        assert node.stop() == 0
    assert [ours[name][0] for name in ("grows", "shrinks", "noise")] == [[(ErrorCode.MESSAGE_TOO_LARGE, -1)]] * 3
    assert [ours[name] for name in ("old producer", "old consumer", "__consumer_offsets")] == [0, 0, LZ4]
    assert ours["transaction"] == [TRANSACTIONAL | SNAPPY, TRANSACTIONAL | CONTROL]
    assert ours == recording.responses(on_apache)
    segments = sorted(node.folder.glob("data/*/*.log"))
    dump = java("org.apache.kafka.tools.DumpLogSegments", "--deep-iteration", "--files", ",".join(map(str, segments)))
    printed = subprocess.run(dump, capture_output=True, text=True, check=True).stdout
    stored = sum(len(all_records(path.read_bytes())) for path in segments)
    assert (printed.count("\n| offset: "), printed.count("isvalid: false")) == (stored, 0)


@pytest.mark.soak
@pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())
def test_apache_kafka_serves_what_was_recompressed(tmp_path: Path) -> None:
    with Cluster(OURS, tmp_path, settings=SETTINGS) as cluster:
        [node] = cluster.nodes
        exercise(node)
        assert node.stop() == 0
    subprocess.run([sys.executable, "-m", "quorate", "kafka", "--export", node.config], capture_output=True, check=True)
    with Cluster(APACHE, tmp_path, settings=SETTINGS) as cluster:
        [node] = cluster.nodes
        assert committed_offset(node, "readers") == 2
        for name in TYPES:
            topic = Topic(node, name)
            wait_for_records(topic)
            # The broker must decompress the large batch to find its last record.
            topics = [{"name": topic.name, "partitions": [{"partition_index": 0, "timestamp": LARGE[-1].timestamp}]}]
            [found] = send_request(node, "ListOffsets", 2, replica_id=-1, topics=topics)["topics"][0]["partitions"]
            assert found["offset"] == 5 * len(SMALL) + len(LARGE) - 1


@pytest.mark.setting("offsets.topic.compression.codec")
@combined_in_ci
def test_coordinator_compresses_and_reloads_offsets(tmp_path: Path, controllers: int) -> None:
    cluster = Cluster(OURS, tmp_path, controllers=controllers)
    [node] = cluster.nodes
    configure(node, {**SETTINGS, "offsets.topic.compression.codec": ZSTD})
    with cluster:
        Topic(node, "read").create()
        find_coordinator(node, "readers", 0)
        assert when_loaded(lambda: commit(node, "readers", "read", 7)) == 0
        assert {each.codec for each in whole_batches(Topic(node, "__consumer_offsets").fetch()["records"])} == {ZSTD}
        assert node.stop() == 0
        node.start()
        cluster.serving()
        assert committed_offset(node, "readers") == 7


def test_librdkafka_reads_what_was_recompressed_and_compacted(tmp_path: Path) -> None:
    jobs = {"log.initial.task.delay.ms": "0", "log.cleaner.backoff.ms": "50"}
    compacted = {"cleanup.policy": "compact", "segment.ms": 1, "min.cleanable.dirty.ratio": 0}
    with Cluster(OURS, tmp_path, settings=jobs) as cluster:
        client = {"bootstrap.servers": cluster.bootstrap}
        producer = Producer({**client, "enable.idempotence": True, "compression.type": "gzip", "linger.ms": 60_000})
        names = TYPES[:-1]
        topics = [Topic(cluster.nodes[0], name).create({**compacted, "compression.type": name}) for name in names]
        for keys, age_ms in (([b"a", b"a", b"b"], 60_000), ([b"c"], 0)):  # The second batch rolls the segment.
            for name, key in product(names, keys):
                producer.produce(name, key * 200_000, key, partition=0, timestamp=now_ms() - age_ms)
            assert producer.flush(TIMEOUT_S) == 0
        expected = [b"a", b"b", b"c"]
        wait_until(lambda: all(topic.record_keys() == expected for topic in topics), TIMEOUT_S, "compaction")
        for codec, topic in enumerate(topics):
            assert {each.codec for each in whole_batches(topic.fetch()["records"]) if each.count} == {codec}
        with closing(
            Consumer({**client, "group.id": "g", "enable.auto.commit": False, "check.crcs": True})
        ) as consumer:
            consumer.assign([TopicPartition(name, 0, OFFSET_BEGINNING) for name in names])
            messages = consumer.consume(len(names) * len(expected), TIMEOUT_S)
        found = {(message.topic(), message.value()) for message in messages}
        assert found == {(name, key * 200_000) for name, key in product(names, expected)}
