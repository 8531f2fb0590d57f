"""Valid and invalid requests that produce, fetch and list offsets."""

import struct
from typing import Any
from uuid import UUID

from kafka.record.default_records import DefaultRecordBatch
from tests.servers.compat.kafka.cases.harness import ATTRIBUTES_AT, NOW, UNKNOWN_ID, Case, Harness, batch, patched
from tests.support.raw_batches import LENGTHS, MALFORMED, framed, record

HOUR_MS = 3_600_000
MAGIC_AT, DELTA_AT, COUNT_AT = 16, 23, 57
CONTROL, TRANSACTIONAL, UNKNOWN_CODEC = 0x20, 0x10, 0x07


def produced(topic: str, data: Any, **fields: Any) -> Any:
    return lambda harness: harness.produce(topic, data, **fields)


def fetched(topic: str, offset: int = 0, **fields: Any) -> Any:
    return lambda harness: harness.fetch(topic, offset, **fields)


def offsets(topic: str, *timestamps: int, **fields: Any) -> Any:
    return lambda harness: tuple(harness.offsets(topic, timestamp, **fields) for timestamp in timestamps)


def epochs(topic: str, epoch: int, current: int = -1, partition: int = 0, node: int = 1) -> Any:
    entry = {"partition": partition, "current_leader_epoch": current, "leader_epoch": epoch}
    topics = [{"topic": topic, "partitions": [entry]}]
    return lambda harness: harness.request("OffsetForLeaderEpoch", 4, node, replica_id=-1, topics=topics)


def deleted(topic: str, offset: int, partition: int = 0, node: int = 1) -> Any:
    topics = [{"name": topic, "partitions": [{"partition_index": partition, "offset": offset}]}]
    return lambda harness: harness.request("DeleteRecords", 2, node, topics=topics, timeout_ms=30_000)


def _with_field(position: int, form: str, value: int) -> bytearray:
    return patched(batch(b"x"), position, form, value)


def _wrong_crc() -> bytearray:
    data = batch(b"x")
    data[-1] ^= 1
    return data


def _with_offset(offset: int) -> bytearray:
    data = batch(b"x")
    struct.pack_into(">q", data, 0, offset)
    return data


def _with_magic(magic: int) -> bytearray:
    data = batch(b"x")
    data[MAGIC_AT] = magic
    return data


def _with_unreadable_payload() -> bytearray:
    """Return a batch whose attributes claim gzip, but whose records are not compressed."""
    return patched(batch(b"x"), ATTRIBUTES_AT, ">h", 1)


def _producer_id(harness: Harness) -> int:
    """Request a producer ID, and retry until the broker has been allocated a block of IDs."""
    while True:
        response = harness.request("InitProducerId", 4, transactional_id=None, transaction_timeout_ms=0)
        if response["error_code"] == 0:
            found: int = response["producer_id"]
            return found
        assert response["error_code"] == 14


def _idempotent(harness: Harness) -> Any:
    """Produce a series of idempotent batches.

    In order: the first, the next, a duplicate, an older duplicate, a gap, a new epoch, the old epoch, and a new epoch
    that does not start at sequence 0.
    """
    one = _producer_id(harness)
    sent = [(0, 0), (0, 1), (0, 1), (0, 0), (0, 5), (1, 0), (0, 2), (2, 3)]
    return tuple(
        harness.produce("idempotent", batch(b"x", producer=(one, epoch, sequence))) for epoch, sequence in sent
    )


def _old_duplicates(harness: Harness) -> Any:
    """Resend older batches. Apache Kafka remembers the last five batches of a producer."""
    one = _producer_id(harness)
    sent = [*range(7), 6, 2, 1, 0]
    return tuple(harness.produce("idempotent", batch(b"x", producer=(one, 0, number))) for number in sent)


def _unknown_producer(harness: Harness) -> Any:
    """Apache Kafka lets a producer that is unknown to the partition start at any sequence number.

    Quorate does so when the producer retries the batch.
    """
    data = batch(b"x", producer=(_producer_id(harness), 0, 7))
    return harness.produce("idempotent", data), harness.produce("idempotent", data)


def _fetch_by_id(harness: Harness, id: UUID | None = None) -> Any:
    entry = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}
    topics = [{"topic_id": id or harness.id("events"), "partitions": [entry]}]
    return harness.request("Fetch", 13, max_wait_ms=0, min_bytes=0, topics=topics)


def _session(harness: Harness) -> Any:
    """Fetch with an unknown session, a new session, its second request, and a wrong session epoch."""

    def fetch(session: int, epoch: int, *topics: Any) -> Any:
        limits = {"max_wait_ms": 0, "min_bytes": 0}
        return harness.request("Fetch", 12, session_id=session, session_epoch=epoch, topics=list(topics), **limits)

    entry = {"partition": 0, "fetch_offset": 4, "partition_max_bytes": 1 << 20}
    responses = [fetch(123456, 1), fetch(0, 0, {"topic": "events", "partitions": [entry]})]
    session = responses[-1]["session_id"]
    return (*responses, fetch(session, 1), fetch(session, 7))


def _read_back(data: bytearray) -> Any:
    """Produce a batch, and fetch what the broker has stored."""

    def run(harness: Harness) -> Any:
        response = harness.produce("validated", data)
        offset = response["responses"][0]["partition_responses"][0]["base_offset"]
        stored = harness.fetch("validated", offset)["responses"][0]["partitions"][0]["records"]
        found = DefaultRecordBatch(bytes(stored))
        assert found.validate_crc()
        return response, found.max_timestamp, tuple((each.offset, each.timestamp, each.value) for each in found)

    return run


def _validation_cases(codec: int) -> list[Case]:
    def case(name: str, codes: tuple[int, ...], data: bytearray, ours: tuple[int, ...] | None = None) -> Case:
        topic = "small" if ours else "validated"  # Only one side stores the batch, so the offsets differ afterwards.
        return Case(f"produce, codec {codec}: {name}", codes, produced(topic, data), ours)

    def stored(name: str, data: bytearray) -> Case:
        return Case(f"produce, codec {codec}: {name}", (), _read_back(data))

    unordered = record(0, time=1) + record(1, time=90_000) + record(2, time=-7)
    future = record(0) + record(1, time=2 * HOUR_MS)
    return [
        *(
            # Kafka does not check the length of a compressed record against its fields, but consumers do.
            case(name, (), framed(body, count, NOW, codec), (87,))
            if codec and name in LENGTHS
            else case(name, (87,), framed(body, count, NOW, codec))
            for name, (body, count) in MALFORMED.items()
        ),
        case("a timestamp that the header hides", (32,), framed(future, 2, NOW, codec)),
        stored("no maximum timestamp", framed(unordered, 3, NOW, codec, -1)),
        stored("a maximum timestamp that is too low", framed(unordered, 3, NOW, codec)),
        stored("a maximum timestamp that is too high", framed(unordered, 3, NOW, codec, NOW + 2 * HOUR_MS)),
        stored("no timestamps", framed(record(0), 1, -1, codec)),
        case("a header name that is not UTF-8", (), framed(record(0, headers=b"\2\2\xff\1"), 1, NOW, codec)),
    ]


CASES = [
    Case("produce: unknown topic", (3,), produced("nope", batch(b"x"))),
    Case("produce: unknown partition", (3,), produced("events", batch(b"x"), partition=9)),
    Case("produce: not the leader", (6,), produced("events", batch(b"x"), partition=1)),
    Case("produce: too large", (10,), produced("small", batch(b"x" * 2000))),
    Case("produce: invalid acks", (21,), produced("events", batch(b"x"), acks=5)),
    Case("produce: no key for a compacted topic", (87,), produced("compacted", batch(b"x", key=None))),
    Case("produce: from the future", (32,), produced("events", batch(b"x", at=NOW + 2 * HOUR_MS))),
    Case("produce: LogAppendTime", (), produced("stamped", batch(b"x"))),
    Case("produce: no records", (87,), produced("small", b"")),
    Case("produce: two batches", (87,), produced("small", batch(b"x") + batch(b"y"))),
    Case("produce: a base offset", (87,), produced("small", _with_offset(5))),
    Case("produce: a control batch", (87,), produced("small", _with_field(ATTRIBUTES_AT, ">h", CONTROL))),
    Case("produce: wrong number of records", (87,), produced("small", _with_field(COUNT_AT, ">i", 5))),
    Case("produce: wrong last offset", (87,), produced("small", _with_field(DELTA_AT, ">i", 5))),
    Case("produce: a truncated batch", (87,), produced("small", batch(b"x")[:-3])),
    Case("produce: wrong checksum", (2,), produced("small", _wrong_crc())),
    Case("produce: format 1", (87,), produced("small", _with_magic(1))),
    Case("produce: format 3", (2,), produced("small", _with_magic(3))),
    Case(
        "produce: transactional without an id",
        (53,),
        produced("small", patched(batch(b"x", producer=(1, 0, 0)), ATTRIBUTES_AT, ">h", TRANSACTIONAL)),
    ),
    Case("produce: an unknown codec", (-1,), produced("small", _with_field(ATTRIBUTES_AT, ">h", UNKNOWN_CODEC))),
    Case("produce: invalid compressed data", (-1,), produced("small", _with_unreadable_payload()), (-1,)),
    *_validation_cases(0),
    *_validation_cases(1),
    Case("produce: no offset deltas", (), produced("validated", framed(record(0) * 3, 3, NOW))),
    Case(
        "produce: no offset deltas, compressed", (-1,), produced("validated", framed(record(0) * 3, 3, NOW, 4)), (87,)
    ),
    Case("produce: a large compressed record", (87,), produced("validated", batch(b"x" * 2000, codec=4))),
    Case("produce: a large uncompressed record", (), _read_back(batch(b"x" * 2000))),
    Case("produce: zstd in an old version", (76,), produced("small", batch(b"x", codec=4), version=6)),
    Case(
        "produce: every codec",
        (),
        lambda harness: tuple(harness.produce("compacted", batch(b"x" * 100, codec=codec)) for codec in (0, 1, 2, 4)),
    ),
    Case("produce: idempotent", (45, 47, 45), _idempotent),
    Case("produce: idempotent, older than five", (45, 45), _old_duplicates),
    Case("produce: idempotent, unknown producer", (), _unknown_producer, (19,)),
    Case("fetch: records", (), fetched("events")),
    Case("fetch: from within a batch", (), fetched("events", 2)),
    Case("fetch: at the end", (), fetched("events", 4)),
    Case("fetch: in an old version", (), fetched("events", version=4)),
    Case("fetch: across leader epochs", (), fetched("moved", node=2)),
    Case("fetch: beyond the end", (1,), fetched("events", 99)),
    Case("fetch: before the beginning", (1,), fetched("events", -3)),
    Case("fetch: unknown topic", (3,), fetched("nope")),
    Case("fetch: unknown partition", (3,), fetched("events", partition=9)),
    Case("fetch: by id", (), _fetch_by_id),
    Case("fetch: unknown id", (100,), lambda harness: _fetch_by_id(harness, UNKNOWN_ID)),
    Case("fetch: not the leader", (6,), fetched("events", version=10, partition=1)),
    Case("fetch: fenced epoch", (74,), fetched("moved", node=2, current_leader_epoch=0)),
    Case("fetch: unknown epoch", (75,), fetched("moved", node=2, current_leader_epoch=9)),
    Case("fetch: diverging", (), fetched("moved", 3, node=2, last_fetched_epoch=0, current_leader_epoch=1)),
    Case("fetch: sessions", (70, 71), _session),
    Case("offsets: ends, timestamps", (), offsets("events", -1, -2, -3, 0, NOW, NOW + 1, NOW + 5, NOW + 6)),
    Case(
        "offsets: tiered storage",
        (),
        lambda harness: tuple(harness.offsets("events", timestamp, version=9) for timestamp in (-4, -5)),
    ),
    Case("offsets: unknown topic", (3,), offsets("nope", -1)),
    Case("offsets: unknown partition", (3,), offsets("events", -1, partition=9)),
    Case("offsets: not the leader", (6,), offsets("events", -1, partition=1)),
    Case(
        "offsets: fenced and unknown epoch",
        (74, 75),
        lambda harness: tuple(harness.offsets("moved", -1, node=2, epoch=epoch) for epoch in (0, 9)),
    ),
    Case("epochs: each", (), lambda harness: tuple(epochs("moved", epoch, node=2)(harness) for epoch in (0, 1, 2))),
    Case("epochs: unknown topic", (3,), epochs("nope", 0)),
    Case("epochs: not the leader", (6,), epochs("events", 0, partition=1)),
    Case("epochs: fenced", (74,), epochs("moved", 0, current=0, node=2)),
    Case("delete records: unknown topic", (3,), deleted("nope", 0)),
    Case("delete records: beyond the end", (1,), deleted("events", 99)),
    Case("delete records: not the leader", (6,), deleted("events", 0, partition=1)),
    Case(
        "delete records, and fetch them",
        (1,),
        lambda harness: (
            deleted("moved", 1, node=2)(harness),
            harness.fetch("moved", 0, node=2),
            harness.offsets("moved", -2, node=2),
        ),
    ),
    Case(
        "producers of a partition",
        (3,),
        lambda harness: harness.request("DescribeProducers", 0, topics=[{"name": "nope", "partition_indexes": [0]}]),
    ),
]
