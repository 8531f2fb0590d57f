"""Tests for the scanner, which verifies the batches of a segment and finds the next valid one after damage."""

from collections.abc import Generator
from typing import Any

import pytest
from tests.servers.unit.kafka.log.log_bench import SIZE, Bench, path, placed
from tests.support.kafka_logs import START_MS

from quorate.servers.kafka.log.damage import DamageError, SetAsideSegments
from quorate.servers.kafka.log.leader_epoch_cache import LeaderEpochCache
from quorate.servers.kafka.log.scanner import CHUNK, SegmentScanner, read_set_aside
from quorate.servers.kafka.log.segment import LogSegment
from quorate.servers.kafka.log.volume import Step
from quorate.servers.kafka.protocol.batches import Record, build

Found = list[int | tuple[int, int]]


def segment_with(content: bytes) -> tuple[Bench, LogSegment]:
    bench, segment = Bench(), LogSegment("t-0", 0, 0)
    bench.filled()
    bench.write(path(0), content)
    segment.size = len(content)
    return bench, segment


def scanner(content: bytes, **fields: object) -> tuple[Bench, SegmentScanner]:
    bench, segment = segment_with(content)
    scan = SegmentScanner(bench.log().volume, segment, limit=20)
    for name, value in fields.items():
        setattr(scan, name, value)
    return bench, scan


def walk(scan: SegmentScanner) -> Generator[Step, Any, Found]:
    """Return the base offset of each valid batch, and the offset range of each damage."""
    found: Found = []
    while scan.position < scan.end:
        try:
            yield from scan.next()
        except DamageError as error:
            found.append((error.damage.offset, error.damage.end))
        if scan.batch is not None:
            found.append(scan.batch.base_offset)
    return found


def changed(data: bytes, at: int, value: int) -> bytes:
    return data[:at] + bytes([value]) + data[at + 1 :]


def containing(inner: bytes) -> bytes:
    """Return a batch at offset 1 whose value looks like a batch."""
    return build([Record(None, inner, START_MS)], base_offset=1, leader_epoch=0)


EPOCHS = LeaderEpochCache([(0, 1), (2, 2)])
CASES: dict[str, tuple[bytes, dict[str, object], Found]] = {
    "gap": (placed(3) + placed(7), {}, [3, 7]),
    "gap before the dense part": (placed(3) + placed(7), {"dense_from": 4}, [3, (4, 7), 7]),
    "checksum": (changed(placed(1), 70, 0) + placed(2), {}, [(1, 2), 2]),
    "magic": (changed(placed(1), 16, 1) + placed(2), {}, [(1, 2), 2]),
    "short length": (changed(placed(1), 11, 9) + placed(2), {}, [(1, 2), 2]),
    "negative length": (changed(placed(1), 8, 255) + placed(2), {}, [(1, 2), 2]),
    "long length": (changed(placed(1), 9, 1) + placed(2), {}, [(1, 2), 2]),
    "lower offset": (placed(0) + placed(2), {}, [(1, 2), 2]),
    "offset past the limit": (placed(20), {}, [(1, 20)]),
    "raised offset": (placed(9) + placed(2), {}, [(1, 2), 2]),
    "gap before a wrong magic": (placed(9) + changed(placed(2), 16, 1), {}, [9, (10, 20)]),
    "gap before a lower offset": (placed(9) + placed(0), {}, [9, (10, 20)]),
    "two corrupt batches": (changed(placed(1), 70, 0) + changed(placed(2), 70, 0) + placed(3), {}, [(1, 3), 3]),
    "checksum, then magic": (changed(placed(1), 70, 0) + changed(placed(2), 16, 1) + placed(3), {}, [(1, 3), 3]),
    "batch in a value": (changed(containing(placed(5)), 30, 9) + placed(2), {}, [(1, 2), 2]),
    "partial header": (placed(1)[:20], {}, [(1, 20)]),
    "epochs": (placed(1, -1) + placed(2, 1) + placed(3, 2), {"epochs": EPOCHS}, [1, (2, 3), 3]),
    "unverified epochs": (placed(1, 5) + placed(2, 1), {"epochs": EPOCHS, "written_from": 2}, [1, (2, 20)]),
}


@pytest.mark.parametrize(("case", "chunk"), [*((case, 8192) for case in CASES), ("raised offset", 1), ("checksum", 1)])
def test_scanner_yields_each_valid_batch_and_the_range_of_each_damage(case: str, chunk: int) -> None:
    content, fields, expected = CASES[case]
    bench, scan = scanner(placed(0) + content, chunk=chunk, **fields)
    assert bench.run(walk(scan)) == [0, *expected]


@pytest.mark.parametrize("size", [SIZE + 5, SIZE + 70, 2 * SIZE + 5, 2 * SIZE + 70])
def test_file_that_is_shorter_than_the_segment_is_damage(size: int) -> None:
    bench, scan = scanner(placed(0) + changed(placed(1), 70, 0) + placed(2))
    bench.cut(0, size)
    assert bench.run(walk(scan)) == [0, (1, 20)]


def test_batch_that_is_larger_than_a_chunk_is_verified_to_its_end() -> None:
    large = placed(0, size=CHUNK + 100)
    for content, expected in ((large, [0]), (large[:-1] + b"x", [(0, 20)])):
        bench, scan = scanner(content)
        assert bench.run(walk(scan)) == expected


def test_unreadable_file_is_damage_only_in_an_open_log() -> None:
    bench, scan = scanner(placed(0), epochs=EPOCHS)
    bench.files.reads_to_fail = 1
    assert bench.run(walk(scan)) == [(0, 20)]
    bench, scan = scanner(placed(0))
    bench.files.reads_to_fail = 1
    assert not bench.begin(walk(scan))
    bench.settle()
    assert len(bench.failures) == 1


@pytest.mark.parametrize(("last", "limit", "damage"), [(placed(2, 0), 20, (2, 20)), (placed(2, 2, count=2), 3, (2, 3))])
def test_bulk_verification_checks_epochs_and_the_limit(last: bytes, limit: int, damage: tuple[int, int]) -> None:
    bench, scan = scanner(placed(0, 2 * (limit == 3)) + placed(1, 2 * (limit == 3)) + last, limit=limit)
    scan.epochs = EPOCHS if limit == 20 else None

    def verify() -> Generator[Step, Any, tuple[int, int]]:
        yield from scan.next()
        with pytest.raises(DamageError) as raised:
            yield from scan.advance(99, scan.end)
        return raised.value.damage[2:4]

    assert bench.run(verify()) == damage


@pytest.mark.parametrize(
    ("last_offset", "written_from", "size", "accepted"),
    [(2, 0, 999, True), (1, 9, 999, False), (3, 0, 999, False), (3, 9, 999, True), (2, 0, SIZE + 5, False)],
)
def test_index_entry_may_cover_several_batches_only_in_kafkas_part_of_the_log(
    last_offset: int, written_from: int, size: int, accepted: bool
) -> None:
    bench, scan = scanner(placed(0) + placed(1, count=2), written_from=written_from)
    bench.cut(0, min(size, scan.end))
    assert bench.run(scan.begin_at(SIZE, last_offset)) == accepted
    assert (scan.position, scan.next_offset) == ((SIZE, 1) if accepted else (0, 0))


@pytest.mark.parametrize(
    ("content", "offset", "expected"),
    [
        (placed(0) + placed(1) + placed(2), 1, placed(1) + placed(2)),
        (placed(0) + placed(1) + placed(3), 0, placed(0) + placed(1)),
        (placed(0, count=2) + placed(2), 1, b""),
        (placed(0) + b"garbage" + placed(1), 0, placed(0)),
        (changed(placed(0), 70, 0) + placed(1), 1, placed(1)),
        (placed(0) + placed(1, 3), 0, placed(0)),
    ],
    ids=["rest", "gap", "inside a batch", "bytes between", "earlier damage", "epoch"],
)
def test_only_contiguous_batches_from_the_exact_offset_are_taken_from_a_file_set_aside(
    content: bytes, offset: int, expected: bytes
) -> None:
    bench, segment = segment_with(content)
    old = SetAsideSegments([segment], 9, LeaderEpochCache([(0, 0)]), False)
    assert bench.run(read_set_aside(bench.log().volume, old, offset)) == expected


def test_file_set_aside_is_read_in_chunks() -> None:
    large = placed(0, size=CHUNK)
    bench, segment = segment_with(large + placed(1))
    assert len(bench.run(read_set_aside(bench.log().volume, SetAsideSegments([segment], 9, EPOCHS, False), 0))) == len(
        large
    )
