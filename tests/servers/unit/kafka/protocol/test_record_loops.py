"""The record loops agree with the plain implementations, on valid and on damaged records, compiled or not."""

from collections.abc import Callable, Iterator
from random import Random

import pytest
from tests.support.kafka_logs import START_MS
from tests.support.raw_batches import framed

from quorate.servers.kafka.log import validation
from quorate.servers.kafka.log.cleaner.filter import CleanedTransactionMetadata, RecordFilter
from quorate.servers.kafka.log.settings import FOREVER, LogConfig
from quorate.servers.kafka.log.validation import ClientBatch
from quorate.servers.kafka.protocol import KafkaError
from quorate.servers.kafka.protocol.batches import (
    DELETE_HORIZON,
    HEADER_SIZE,
    LOG_APPEND_TIME,
    BatchHeader,
    Record,
    build,
    check_crc,
    cursor_error,
    open_cursor,
    read_batch,
    records,
)
from quorate.servers.kafka.protocol.record_loops import STEP, OffsetMap, check_records, verify_batches
from quorate.servers.kafka.protocol.varints import pack_varint

pytestmark = pytest.mark.slow

LIMIT = 1 << 26
SIZES = (0, 1, 1, 2, 5, 63, 64, 200, 8191, 8192)
TIMES = (0, 0, 0, 1, -1, 63, 64, -65, 8192, -(1 << 20), -(1 << 35), -START_MS - 1, -(1 << 56), -(1 << 62))
ODD_VARINTS = [
    *(pack_varint(sign << bits) for sign in (1, -1) for bits in (0, 6, 13, 20, 27, 28, 31, 32, 55, 56, 62, 63, 68)),
    *(bytes([first | 128]) + b"\x80" * padding + b"\0" for first in (0, 1, 2) for padding in (0, 2, 3, 4, 7, 8, 9)),
]
TOPICS: list[dict[str, object]] = [
    {},
    {"cleanup.policy": "compact"},
    {"message.timestamp.before.max.ms": 10_000, "message.timestamp.after.max.ms": 100},
    {"message.timestamp.after.max.ms": FOREVER},
    {"message.timestamp.type": "LogAppendTime"},
    {"max.decompressed.message.bytes": 100},
    {"compression.type": "lz4"},
]


def seed_ranges(quick: int, total: int) -> pytest.MarkDecorator:
    """Give a test the first ``quick`` seeds. The soak tier runs the rest in ten parts, each within the time limit."""
    parts = [pytest.param(range(quick + part, total, 10), marks=pytest.mark.soak) for part in range(10)]
    return pytest.mark.parametrize("seeds", [range(quick), *parts])


def random_records(random: Random) -> list[Record]:
    def field(sizes: tuple[int, ...]) -> bytes | None:
        return None if random.random() < 0.1 else bytes([random.randrange(3)]) * random.choice(sizes)

    count = random.choice((1, 1, 2, 3, 8, 70)) if random.random() < 0.998 else STEP + 3
    sizes, times = SIZES if count < 9 else SIZES[:5], TIMES[: random.randint(1, len(TIMES))]
    max_headers = random.choice((0, 0, 1, 3)) if count > 3 or random.random() < 0.99 else 2 * STEP
    return [
        Record(
            field(sizes),
            field(sizes),
            START_MS + random.choice(times),
            [("n" * random.choice(SIZES[:7]), field(SIZES[:8])) for _ in range(random.randint(0, max_headers))],
        )
        for _ in range(count)
    ]


def random_batch(random: Random) -> bytes:
    """Return a batch with a valid header and checksum. In most of them, some bytes of the records are changed."""
    found = random_records(random)
    payload = bytearray(build(found)[HEADER_SIZE:])
    for _ in range(random.choice((0, 0, 1, 1, 2))):
        at = random.randrange(min(len(payload), random.choice((12, LIMIT))) or 1)
        replacement = random.choice((b"", random.randbytes(1), random.choice(ODD_VARINTS)))
        payload[at : at + 1] = replacement
        if at and payload[0] < 100 and random.random() < 0.7:
            payload[0] = max(payload[0] + 2 * (len(replacement) - 1), 0)  # The first record's size fits again.
    base = found[0].timestamp if random.random() < 0.95 else FOREVER - 10
    count = max(1, len(found) + random.choice((0,) * 20 + (1, -1)))
    return bytes(framed(bytes(payload), count, base, random.choice((0, 0, 3))))


def outcome(run: Callable[[], object]) -> object:
    try:
        return run()
    except KafkaError as error:
        return error.code


def validated(data: bytes, topic: dict[str, object]) -> object:
    try:
        return bytes(ClientBatch(data, LogConfig(topic), "t-0", START_MS).result(START_MS))
    except KafkaError as error:
        return error.code, error.message, getattr(error, "record_errors", None)


@seed_ranges(2000, 200_000)
@pytest.mark.patches
def test_validation_has_the_same_result_without_the_fast_path(seeds: range, monkeypatch: pytest.MonkeyPatch) -> None:
    accepted = 0
    for seed in seeds:
        random = Random(seed)
        data, topic = random_batch(random), random.choice(TOPICS)
        monkeypatch.setattr(validation, "check_records", check_records)
        fast = validated(data, topic)
        monkeypatch.setattr(validation, "check_records", lambda *arguments: (-1, 0, 0, 0, 0))
        assert fast == validated(data, topic), seed
        accepted += isinstance(fast, bytes)
    assert len(seeds) / 5 < accepted < len(seeds) * 4 / 5


@pytest.mark.parametrize("headers", [0, 3, STEP])
@pytest.mark.parametrize("size", SIZES)
def test_ordinary_records_take_the_fast_path(size: int, headers: int) -> None:
    times = (START_MS, START_MS + 10**9, START_MS - 10**11)
    data = build(Record(bytes(size), bytes(size), time, [("h", bytes(size % 300))] * headers) for time in times)
    at = index = 0
    deltas = set()
    while index < 3:
        at, index, _, lowest, highest = check_records(data[HEADER_SIZE:], at, index, 3, LIMIT, True)
        assert at > 0
        deltas |= {lowest, highest}
    assert (at, min(deltas), max(deltas)) == (len(data) - HEADER_SIZE, -(10**11), 10**9)


def read_with_cursor(data: bytes, batch: BatchHeader) -> Iterator[tuple[int, int, bytes | None, bool]]:
    try:
        cursor = open_cursor(data, 0, batch, LIMIT)
        while True:
            while cursor.next():
                key = None if cursor.key_start < 0 else cursor.data[cursor.key_start : cursor.key_end]
                yield cursor.offset_delta, batch.base_timestamp + cursor.timestamp_delta, key, cursor.tombstone
            if not cursor.end_step():
                return
    except (ValueError, OverflowError) as error:
        raise cursor_error(batch, error) from None


@seed_ranges(2000, 200_000)
def test_cursor_reads_what_the_decoder_reads(seeds: range) -> None:
    def compare(data: bytes) -> bool:
        batch = read_batch(data)
        plain = outcome(
            lambda: [(r.offset, r.timestamp, r.key, r.value is None) for r in records(data, 0, batch, LIMIT)]
        )
        return outcome(lambda: [*read_with_cursor(data, batch)]) == plain

    assert [seed for seed in seeds if not compare(random_batch(Random(seed)))] == []


def fields(record: Record) -> tuple[object, ...]:
    return record.offset, record.timestamp, record.key, record.value, [*record.headers]


def filtered(record_filter: RecordFilter, data: bytes) -> bytes:
    steps = record_filter.filter_batch(b"\0" + data, 1, read_batch(data))
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return bytes(end.value)


@seed_ranges(150, 10_000)
def test_compaction_keeps_the_newest_record_of_each_key(seeds: range) -> None:
    """The offset map is as full as it can be. Tombstones stay until the second pass after their delete horizon."""
    for seed in seeds:
        random, log, end = Random(seed), list[bytes](), 1 << 40
        for _ in range(3):
            attributes = random.randrange(5) | random.choice((0, 0, LOG_APPEND_TIME))
            log.append(build(random_records(random), base_offset=end, attributes=attributes))
            end = read_batch(log[-1]).next_offset
        before = [record for data in log for record in records(data, 0, read_batch(data), LIMIT)]
        newest = {record.key: record for record in before if record.key is not None}
        # The bitmap begins before, in or after the records.
        keys = OffsetMap(len(newest), 0, random.randint((1 << 40) - 40, end), random.getrandbits(64))
        for data in log:
            cursor = open_cursor(data, 0, read_batch(data), LIMIT)
            while keys.allocate() or keys.add(cursor, read_batch(data).base_offset):
                pass
        assert keys.size == len(newest), seed
        retention = random.choice((1, 86_400_000))
        for passed in (0, retention - 1, retention):
            rules = RecordFilter(keys, end, CleanedTransactionMetadata(), {}, START_MS + passed, retention, ())
            log = [result for data in log if (result := filtered(rules, data))]
            after: list[Record] = []
            for data in log:
                batch = read_batch(data)
                check_crc(data, 0, batch)
                found = [*records(data, 0, batch, LIMIT)]
                assert not found or batch.max_timestamp == max(-1, *(record.timestamp for record in found)), seed
                assert batch.attributes & DELETE_HORIZON or all(record.value is not None for record in found), seed
                after += found
            expected = [record for record in newest.values() if record.value is not None or passed < retention]
            assert [*map(fields, after)] == sorted(map(fields, expected)), seed


@pytest.mark.parametrize("first_offset", [0, 5, 33, 99, 200])
def test_bitmap_marks_exactly_the_replaced_records_in_its_range(first_offset: int) -> None:
    """The bitmap has 96 bits. Offset 40 has the only record of its key, and the log has a gap at 70 and after 119."""
    offsets = [*range(70), *range(71, 120), 1 << 40]
    keys = OffsetMap(2, 16, first_offset, 1)
    assert not keys.allocate()
    log = {each: build([Record(b"once" if each == 40 else b"k", b"v")], base_offset=each) for each in offsets}
    for offset, data in log.items():
        assert not keys.add(open_cursor(data, 0, read_batch(data), LIMIT), offset)
    for offset, data in log.items():
        cursor = open_cursor(data, 0, read_batch(data), LIMIT)
        assert cursor.next()
        assert keys.is_newest(cursor, offset) == (offset in (40, 1 << 40))
    marked = set(offsets[:-1]).intersection(range(first_offset, first_offset + 96)) - {40}
    for first in range(130):
        for last in range(first, 130):
            assert keys.all_obsolete(first, last) == marked.issuperset(range(first, last + 1)), (first, last)


@pytest.mark.parametrize("codec", [0, 1])
def test_large_batch_is_compacted_in_steps(codec: int) -> None:
    data = build([Record(b"%d" % number, None, START_MS) for number in range(3 * STEP)], attributes=codec)
    keys = OffsetMap(0, 0, 0, 0)
    assert not keys.allocate()
    rules = RecordFilter(keys, 3 * STEP, CleanedTransactionMetadata(), {}, START_MS, 1000, ())
    assert sum(1 for _ in rules.filter_batch(data, 0, read_batch(data))) >= 4 + codec


def test_verification_stops_at_any_flipped_bit() -> None:
    first, second = (build([Record(b"k", b"v")] * 2, base_offset=offset, leader_epoch=3) for offset in (5, 7))
    data = first + second
    assert verify_batches(data, 0, len(data), 5, 9, 3) == ([0, len(first)], len(data), 9)
    only_first = ([0], len(first), 7)
    assert verify_batches(data, 0, len(data), 5, 8, 3) == only_first
    assert verify_batches(data, 0, len(data) - 1, 5, 9, 3) == only_first
    for bit in range(8 * len(first), 8 * len(data)):
        damaged = bytearray(data)
        damaged[bit // 8] ^= 1 << bit % 8
        assert verify_batches(bytes(damaged), 0, len(data), 5, 9, 3) == only_first, bit
