"""Tests for log recovery after a disk failure or an interrupted start."""

import pytest
from tests.servers.unit.kafka.log.log_bench import (
    SIZE,
    Bench,
    aborted_transaction,
    append,
    end_transaction,
    path,
    placed,
    produce,
)
from tests.support.kafka_logs import LogBench, VirtualTime, batch

from quorate.common.disk import Remove
from quorate.errors import StorageError
from quorate.servers.kafka.log.directory import LogDirectory
from quorate.servers.kafka.log.file_names import ABORTED, CLEAN_SHUTDOWN, INDEX, MANIFEST, SNAPSHOT
from quorate.servers.kafka.log.meta_properties import MetaProperties
from quorate.servers.kafka.log.settings import LogConfig
from quorate.servers.kafka.protocol.batches import set_log_fields


@pytest.mark.parametrize("known", [True, False])
def test_log_ends_where_a_segment_is_missing(known: bool) -> None:
    """The write of one segment failed and the next succeeded, so the records after the gap must be fetched again.

    Brokers open their logs before they know the topic configs.
    """
    bench = LogBench(segment_bytes=1000)
    log = bench.log()
    while len(log.segments.all) < 4:
        log.append_as_leader(batch(1, size=300), 0, bench.env.wall_ms())
    bench.settle(5)
    missing = log.segments.all[2]
    bench.wait(lambda done: bench.disk.submit([Remove(missing.path)], done))
    bench.crash()
    bench.known = known
    bench.start()
    assert bench.log().end_offset == missing.base_offset


def test_gaps_in_a_replica_of_a_compacted_log_are_not_damage() -> None:
    bench = LogBench(segment_bytes=1000)
    log = bench.log()
    for offset in range(0, 60, 5):
        data = bytearray(batch(1, size=300))
        set_log_fields(data, 0, offset, 0)
        log.append_as_follower(data, 0)
    assert len(log.segments.all) > 3
    bench.settle(5)
    bench.crash()
    bench.known = False
    bench.start()
    assert bench.log().end_offset == 56


@pytest.mark.parametrize("events", range(12))
def test_stop_before_all_logs_are_open_changes_nothing(events: int) -> None:
    """The next start must not treat unrecovered logs as clean, or forget their start offsets."""
    bench = LogBench()
    for number in range(3):
        log = bench.log("t", number)
        for _ in range(5):
            log.append_as_leader(batch(1), 0, bench.env.wall_ms())
        log.high_watermark = 5
        bench.settle(1)
        log.delete_before(3)
    bench.settle()
    bench.crash()
    bench.disk.open(lambda call: call())
    bench.env = VirtualTime(bench.scheduler, 1)
    identity = MetaProperties(1, "cluster", bytes(16))
    directory = LogDirectory(bench.env, bench.disk, identity, lambda topic: LogConfig({}), bench.failures.append)
    opened: list[StorageError | None] = []
    directory.open(opened.append)
    for _ in range(events):
        if not opened:
            bench.scheduler.step()
    if not opened:
        assert bench.wait(lambda done: directory.close(7, done)) is None
        bench.settle()
        assert not bench.files.exists(CLEAN_SHUTDOWN)
    bench.crash()
    found = bench.start()
    assert [found.logs["t", number].start_offset for number in range(3)] == [3, 3, 3]
    assert [found.logs["t", number].end_offset for number in range(3)] == [5, 5, 5]
    assert bench.failures == []


def killed(segments: dict[int, bytes]) -> Bench:
    """Return a killed log with these segments, none of which was synced."""
    bench = Bench()
    bench.filled(1)
    bench.crash()
    for base, content in segments.items():
        bench.write(path(base), content)
    return bench


def set_aside(bench: Bench) -> list[bytes]:
    return [bench.disk.read(f"t-0/{name}") for name in sorted(bench.files.list("t-0")) if name.endswith(".damaged")]


LARGE = placed(1, size=1500)
BLANK = LARGE[: 512 - SIZE] + bytes(512) + LARGE[1024 - SIZE :]


@pytest.mark.parametrize(
    ("tail", "kept"),
    [
        (placed(1)[:5], False),
        (placed(1)[:-5], False),
        (placed(1)[:-5] + bytes(5), False),
        (BLANK, False),
        (BLANK + placed(2), True),
        (bytes(512 - SIZE) + LARGE[512 - SIZE :] + placed(2), True),
        (placed(1)[:-5] + b"xxxxx", True),
        (placed(5), True),
    ],
    ids=["header", "records", "zeros", "sector", "sector, then valid", "rest of a sector", "flipped", "offset"],
)
def test_invalid_tail_is_set_aside_unless_it_is_only_an_interrupted_write(tail: bytes, kept: bool) -> None:
    bench = killed({0: placed(0) + tail})
    log = bench.reopen()
    assert (log.end_offset, log.segments.size, bytes(bench.content(0))) == (1, SIZE, placed(0))
    assert (log.health.damage, log.incomplete, set_aside(bench)) == (None, kept, [tail] * kept)
    assert not any(file.unsynced for name, file in bench.files.files.items() if name.endswith(".damaged"))


@pytest.mark.parametrize("ending", [b"xxxxx", bytes(5)])
def test_invalid_batch_before_a_valid_one_is_damage_and_stays(ending: bytes) -> None:
    content = placed(0) + placed(1)[:-5] + ending + placed(2)
    bench = killed({0: content})
    log = bench.reopen()
    assert log.health.damage is not None
    assert (log.health.damage[1:4], log.end_offset, log.incomplete, bytes(bench.content(0))) == (
        (SIZE, 1, 2),
        3,
        False,
        content,
    )


@pytest.mark.parametrize(
    ("first", "base", "second", "end"),
    [
        (placed(0, 1), 1, placed(1, 1), 2),
        (placed(0, 1), 1, placed(1, -1), 2),
        (placed(0, 1), 1, placed(1, 0), 1),
        (placed(0, 1), 2, placed(2, 1), 1),
        (placed(0, 1, count=2), 1, placed(1, 1, count=2), 2),
        (placed(0, 1) + placed(1, 1)[:-5], 1, placed(1, 1), 1),
    ],
    ids=["continues", "no epoch", "older epoch", "gap", "overlap", "torn"],
)
def test_unsynced_segment_is_set_aside_unless_it_continues_the_log(
    first: bytes, base: int, second: bytes, end: int
) -> None:
    bench = killed({0: first, base: second, 9: b""})
    for name in (path(base, INDEX), path(9, INDEX), path(9, SNAPSHOT)):
        bench.write(name, b"x")
    continues = (first, end) == (placed(0, 1), 2)
    log = bench.reopen()
    assert (log.end_offset, log.incomplete, log.health.damage) == (end, not continues, None)
    assert (bench.bases(), set_aside(bench)) == (([0, 1], []) if continues else ([0], [second]))
    assert (bench.bases(INDEX), bench.snapshots()) == (([0], [1]) if continues else ([], []))


def test_empty_last_segment_continues_the_log() -> None:
    bench = killed({1: b""})
    assert (bench.reopen().damaged, bench.bases()) == (False, [0, 1])


@pytest.mark.parametrize(
    ("epochs", "offset", "entries"),
    [
        ([1, 1, 9, 1], 2, [(1, 0)]),
        ([1, 1, 9, 2], 2, [(1, 0), (2, 2)]),
        ([2, 2, 3, 1], 3, [(2, 0), (3, 2)]),
        ([1, 3, 3, 2], 3, [(1, 0), (3, 1)]),
        ([1, 3, -1, 2], 3, [(1, 0), (3, 1)]),
        ([1, -1, 1, 2], None, [(1, 0), (2, 3)]),
    ],
)
def test_decreasing_epoch_is_blamed_on_the_batch_that_stands_alone(
    epochs: list[int], offset: int | None, entries: list[tuple[int, int]]
) -> None:
    log = killed({0: b"".join(placed(*each) for each in enumerate(epochs))}).reopen()
    assert (log.health.damage and log.health.damage.offset, log.epochs.entries()) == (offset, entries)


@pytest.mark.parametrize("stale", [False, True])
def test_recovery_rebuilds_snapshots_and_transaction_indexes_as_they_were(stale: bool) -> None:
    """An unsynced snapshot may be from before a truncation, and is not trusted although it is valid."""
    bench = Bench()
    log = bench.log()
    for epoch in range(3):
        append(log, 1, epoch)
        aborted_transaction(log, 1)
        produce(log, 2, transactional=True)
        log.epochs.assign(epoch + 1, log.end_offset)
        end_transaction(log, 2, abort=True)
        produce(log, 3, transactional=True)
        log.roll(log.end_offset)
    bench.settle()
    bench.crash()
    names = [path(base, ABORTED) for base in (0, 6, 12)] + [path(base, SNAPSHOT) for base in (6, 12, 18)]
    healthy = [*map(bench.disk.read, names)]
    for name in names:
        bench.write(name, healthy[-1]) if stale else bench.files.remove(name)
    bench.write(f"t-0/{MANIFEST}", b"")
    found = bench.reopen()
    assert [*map(bench.disk.read, names)] == healthy
    assert (found.producers.states, found.segments.snapshots) == (log.producers.states, [6, 12, 18])


def test_damaged_snapshot_is_rewritten_from_the_batches() -> None:
    bench = Bench()
    produce(bench.log())
    bench.filled(1, 2)
    bench.stop()
    healthy = bytes(bench.content(2, SNAPSHOT))
    bench.content(2, SNAPSHOT)[-1] ^= 1
    bench.files.remove(path(0, INDEX))
    assert bench.reopen().segments.snapshots == [2, 4]
    assert bench.content(2, SNAPSHOT) == healthy


@pytest.mark.parametrize("transactional", [False, True])
@pytest.mark.parametrize("fault", ["flipped", "cut", "missing"])
def test_transaction_that_is_open_before_unreadable_batches_is_unresolved(fault: str, transactional: bool) -> None:
    bench = Bench()
    log = bench.filled(1)
    produce(log, transactional=transactional)
    bench.filled(0, 2, 2)
    bench.crash()
    if fault == "missing":
        bench.files.remove(path(2))
    elif fault == "cut":
        bench.cut(2, 2 * SIZE - 5)
    else:
        bench.content(2)[-1] ^= 1
        bench.files.remove(path(2, INDEX))
    log = bench.reopen()
    assert (log.end_offset, log.damaged, log.incomplete) == (6, True, False)
    assert all(each.size == bench.disk.size(each.path) for each in log.segments.all)
    assert (log.health.unresolved and log.health.unresolved[2:4]) == ((1, 4) if transactional else None)


def test_damage_in_the_batches_that_restore_the_producers_is_reported() -> None:
    bench = Bench()
    bench.filled(2, 2)
    bench.crash()
    bench.files.remove(path(2, SNAPSHOT))
    bench.content(0)[-1] ^= 1
    assert bench.reopen().damaged


def test_synced_segment_with_a_lowered_first_epoch_is_damaged_and_not_dropped() -> None:
    bench = Bench()
    bench.filled(2, 2, 2)
    bench.stop()
    bench.files.remove(path(0, INDEX))
    bench.content(4)[15] = 0
    log = bench.reopen()
    assert (log.end_offset, log.repair_offset, log.incomplete) == (6, 4, False)


def test_first_epoch_starts_with_the_log_even_if_that_starts_in_a_gap() -> None:
    bench = Bench()
    bench.log().append_as_follower(placed(3, 1) + placed(6, 2), 2)
    bench.settle()
    assert bench.restart().epochs.entries() == [(1, 0), (2, 6)]
