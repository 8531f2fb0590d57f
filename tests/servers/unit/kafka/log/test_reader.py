"""Tests for reads from the files: index hints, concurrent changes, timestamps and aborted transactions."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from tests.servers.unit.kafka.log.log_bench import (
    SIZE,
    Bench,
    aborted_transaction,
    append,
    end_transaction,
    error_of,
    path,
    placed,
    produce,
)
from tests.support.kafka_logs import START_MS, batch
from tests.support.raw_batches import framed, record

from quorate.servers.kafka.log.damage import DamageError
from quorate.servers.kafka.log.file_names import ABORTED, INDEX, TIME_INDEX
from quorate.servers.kafka.log.read_committed import has_aborted, read_committed
from quorate.servers.kafka.log.reader import EMPTY_SLICE, index_mismatch
from quorate.servers.kafka.log.retention import delete_old_segments
from quorate.servers.kafka.log.segment import INDEX_ENTRY, TIME_ENTRY
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.batches import Record, build
from quorate.servers.kafka.protocol.record_loops import STEP


def indexed(*counts: int) -> Bench:
    """Return a log with an index entry for every batch but the first of a segment."""
    bench = Bench(index_interval_bytes=0)
    bench.filled(*counts)
    return bench


def test_empty_slice_has_no_bytes_in_memory() -> None:
    assert (len(EMPTY_SLICE), EMPTY_SLICE.copy()) == (0, None)


@pytest.mark.parametrize("entries", ["saved", "buffered", "both"])
def test_index_lets_a_read_start_near_its_offset(entries: str) -> None:
    """The first batch is corrupt, so a read from the start of the segment would report it."""
    bench = indexed(4)
    log = bench.log()
    log.index_before(4)
    bench.content(0)[SIZE - 1] ^= 1
    if entries != "buffered":
        bench.wait(log.volume.submit(*log.segments.active.save()))
    if entries == "both":
        bench.filled(3).index_before(7)
    for offset in range(2, log.end_offset):
        assert bench.fetch(log, offset, 1) == placed(offset)
    assert (log.damaged, log.segments.active.reindexed) == (False, False)


def test_large_batch_is_found_by_its_own_index_entry() -> None:
    bench = Bench()
    log = bench.log()
    log.append_as_follower(placed(0, size=20_000) + placed(1, size=20_000) + placed(2), 0)
    log.roll(3)
    bench.settle()
    assert bench.fetch(log, 0, 1) == placed(0, size=20_000)
    bench.content(0)[99] ^= 1
    assert (bench.fetch(log, 1, 1), log.damaged) == (placed(1, size=20_000), False)


def test_damage_before_the_offset_is_reported_and_skipped() -> None:
    bench = Bench()
    log = bench.filled(3, 1)
    bench.content(0)[SIZE - 1] ^= 1
    assert (bench.fetch(log, 1), log.damaged) == (placed(1) + placed(2), True)


def test_unreadable_index_is_only_a_missing_hint() -> None:
    bench = indexed(3, 1)
    bench.files.reads_to_fail = 1
    assert (bench.fetch(bench.log(), 2), bench.failures, bench.log().damaged) == (placed(2), [], False)


@pytest.mark.parametrize("fault", ["empty", "missing"])
def test_lost_index_of_an_open_log_is_only_a_missing_hint(fault: str) -> None:
    bench = indexed(3, 1)
    bench.cut(0, 0, INDEX) if fault == "empty" else bench.files.remove(path(0, INDEX))
    assert [bench.fetch(bench.log(), 2) for _ in range(2)] == [placed(2)] * 2


@pytest.mark.parametrize(
    ("active", "entry"), [(True, (2, SIZE)), *((False, (2, at)) for at in (3 * SIZE, -5, 9999, 2 * SIZE + 1))]
)
def test_wrong_index_entry_is_not_used_and_is_rebuilt(
    active: bool, entry: tuple[int, int], caplog: pytest.LogCaptureFixture
) -> None:
    bench = indexed(5) if active else indexed(5, 1)
    log = bench.restart(clean=True)
    healthy = bytes(bench.content(0, INDEX)), bytes(bench.content(0, TIME_INDEX))
    INDEX_ENTRY.pack_into(bench.content(0, INDEX), INDEX_ENTRY.size, *entry)
    for _ in range(2):
        assert bench.fetch(log, 3, 1) == placed(3)
    bench.settle()
    assert (bytes(bench.content(0, INDEX)), bytes(bench.content(0, TIME_INDEX)), bench.bases()) == (*healthy, [0, 5])
    assert (caplog.text.count("disagrees with the log"), log.damaged) == (1, False)
    bench.content(0)[2 * SIZE - 1] ^= 1
    assert (bench.fetch(log, 3, 1), log.damaged) == (placed(3), False), "the new entry is used"


def test_rebuilt_indexes_skip_damage_and_are_in_the_manifest() -> None:
    bench = indexed(5, 1)
    log = bench.log()
    bench.content(0)[3 * SIZE - 1] ^= 1
    index_mismatch(log, log.segments.all[0], INDEX, 0)
    bench.settle()
    assert [*INDEX_ENTRY.iter_unpack(bench.content(0, INDEX))] == [(n, n * SIZE) for n in (1, 3, 4)]
    assert bench.manifest().segments[0][5:7] == (3, 3)


@pytest.mark.parametrize("change", ["removed", "closing", "closing, active", "empty", "unreadable"])
def test_indexes_are_not_rebuilt_for_a_segment_that_is_gone_or_closing(change: str) -> None:
    bench = indexed(3, 0) if change == "empty" else indexed(3, 3)
    log = bench.log()
    bench.content(0, INDEX)[-1] ^= 1
    wrong = bytes(bench.content(0, INDEX))
    index_mismatch(log, log.segments.all[change in ("closing, active", "empty")], INDEX, 0)
    if change == "removed":
        log.truncate_fully(9)
    elif change == "unreadable":
        bench.files.discard("t-0")
    else:
        log.closing = change != "empty"
    bench.settle()
    if change in ("removed", "unreadable"):
        assert (bench.files.exists(path(0, INDEX)), len(bench.failures)) == (False, change == "unreadable")
    else:
        assert (bytes(bench.content(0, INDEX)), [each.base_offset for each in log.segments.all]) == (wrong, [0, 3])


@pytest.mark.parametrize("events", range(4))
@pytest.mark.parametrize("change", ["retention", "truncation", "deletion"])
def test_read_during_a_removal_sees_its_result_and_reports_no_damage(change: str, events: int) -> None:
    bench = indexed(4, 1)
    log = bench.log()
    results: list[Any] = []
    log.read(3, 9999, 9, results.append)
    for _ in range(events):
        bench.scheduler.step()
    finished = bool(results)
    if change == "retention":
        log.delete_before(4)
        delete_old_segments(log, START_MS)
    elif change == "truncation":
        log.truncate_fully(0)
    else:
        bench.directory.delete(log)
        bench.files.discard("t-0")
        bench.files.make_folder("t-0")
    bench.settle()
    (found,) = results
    assert (log.damaged, bench.failures) == (False, [])
    if not finished and change == "retention":
        assert found.code == ErrorCode.OFFSET_OUT_OF_RANGE
    elif not finished and change == "truncation":
        assert found is EMPTY_SLICE


def test_read_after_a_truncation_does_not_use_the_old_index_entries() -> None:
    bench = indexed(6, 1)
    log = bench.log()
    assert bench.fetch(log, 5) == placed(5)
    bench.truncate(log, 2)
    assert bench.fetch(log, 1) == placed(1)
    log.append_as_follower(b"".join(placed(offset, size=30) for offset in range(2, 6)), 0)
    log.roll(6)
    bench.settle()
    assert (bench.fetch(log, 5), log.segments.all[0].reindexed) == (placed(5, size=30), False)


# ---- timestamps


def found_by(bench: Bench, search: Callable[[Callable[[Any], None]], None]) -> tuple[int, int, int] | ErrorCode:
    found = bench.wait(search)
    return (
        found.code if isinstance(found, KafkaError) else (found.offset, found.timestamp - START_MS, found.leader_epoch)
    )


def since(bench: Bench, time: int) -> tuple[int, int, int] | ErrorCode:
    return found_by(bench, partial(bench.log().offset_for_time, START_MS + time))


NOTHING = (-1, -1 - START_MS, -1)


def test_search_finds_the_first_record_from_the_log_start_that_is_not_older() -> None:
    bench = Bench(index_interval_bytes=0)
    log = bench.log()
    for epoch, times in enumerate(([10, 50, 20], [30, 15], [90, 60], [70], [90])):
        if epoch in (2, 4):
            log.roll(log.end_offset)
        log.append_as_leader(build([Record(None, b"", START_MS + time) for time in times]), epoch, START_MS)
    bench.commit()
    assert [since(bench, time) for time in (0, 11, 51, 91)] == [(0, 10, 0), (1, 50, 0), (5, 90, 2), NOTHING]
    assert found_by(bench, log.max_timestamp) == (5, 90, 2)
    log.delete_before(2)
    assert [since(bench, time) for time in (0, 21, 31)] == [(2, 20, 0), (3, 30, 1), (5, 90, 2)]


def test_search_uses_the_log_append_time() -> None:
    bench = Bench(message_timestamp_type="LogAppendTime")
    bench.log().append_as_leader(batch(2, time=5), 0, START_MS + 7)
    bench.settle()
    assert since(bench, 3) == (0, 7, 0)


def test_log_without_timestamps_has_no_maximum() -> None:
    bench = Bench()
    bench.log().append_as_leader(batch(time=-1), 0, START_MS)
    assert found_by(bench, bench.commit().max_timestamp) == NOTHING


def test_search_reads_a_large_batch_in_steps() -> None:
    bench = Bench()
    bench.log().append_as_leader(
        bytes(framed(b"".join(record(n, n // STEP) for n in range(STEP + 2)), STEP + 2, START_MS)), 0, START_MS
    )
    bench.settle()
    assert since(bench, 1) == (STEP, 1, 0)


def test_search_ignores_records_that_are_not_written_yet() -> None:
    bench = indexed(2)
    log = bench.log()
    log.volume.hold()
    append(log, 3)
    log.roll(5)
    append(log)
    assert [since(bench, time) for time in (1, 2, 4, 5)] == [(1, 1, 0), *[NOTHING] * 3]
    assert (found_by(bench, log.max_timestamp), log.damaged, log.segments.all[0].reindexed) == (NOTHING, False, False)


def test_time_index_lets_a_search_start_near_its_record() -> None:
    for bench in (indexed(5), indexed(5, 1)):
        bench.log().index_before(5)
        bench.content(0)[SIZE - 1] ^= 1
        assert (since(bench, 4), bench.log().damaged) == ((4, 4, 0), False)


@pytest.mark.parametrize("relative", [4, 99, -1])
def test_wrong_time_index_entry_is_not_used_and_is_rebuilt(relative: int) -> None:
    bench = indexed(5, 1)
    healthy = bytes(bench.content(0, TIME_INDEX))
    TIME_ENTRY.pack_into(bench.content(0, TIME_INDEX), 0, START_MS + 1, relative)
    assert since(bench, 2) == (2, 2, 0)
    bench.settle()
    assert bench.content(0, TIME_INDEX) == healthy


def test_search_fails_if_its_record_may_be_among_lost_ones() -> None:
    bench = indexed(2, 2, 2)
    bench.stop()
    bench.files.remove(path(2))
    bench.reopen()
    assert [since(bench, time) for time in (1, 3, 5, 6)] == [(1, 1, 0), ErrorCode.CORRUPT_MESSAGE, (5, 5, 2), NOTHING]


def test_search_fails_on_a_batch_with_malformed_records() -> None:
    bench = Bench()
    bench.log().append_as_follower(framed(record(0)[:-3], 1, START_MS), 0)
    bench.settle()
    assert since(bench, 0) == ErrorCode.CORRUPT_MESSAGE


# ---- read_committed


def committed(bench: Bench, offset: int, max_bytes: int = 9999) -> tuple[int, list[tuple[int, int]]]:
    """Return the offset after the batches of one read, and its aborted transactions. Raises KafkaError."""
    aborted: list[tuple[int, int]] = []
    part = bench.wait(partial(read_committed, bench.log(), aborted, offset, max_bytes, 99))
    if isinstance(part, KafkaError):
        raise part
    return part.end, aborted


def overlapping() -> Bench:
    """Return a log with the aborted transactions 0-3 (producer 1), 1-5 (2) and 6-7 (3). Segments start at 3 and 6."""
    bench = Bench()
    log = bench.log()
    for producer in (1, 2):
        produce(log, producer, transactional=True)
    bench.filled(1, 0)
    end_transaction(log, 1, abort=True)
    append(log)
    end_transaction(log, 2, abort=True)
    log.roll(6)
    aborted_transaction(log, 3)
    bench.filled(1)
    return bench


def test_read_lists_the_aborted_transactions_that_overlap_its_batches() -> None:
    bench = overlapping()
    assert [committed(bench, offset, 1) for offset in (0, 1, 4, 6, 8, 9)] == [
        (1, [(1, 0)]),
        (2, [(1, 0), (2, 1)]),
        (5, [(2, 1)]),
        (7, [(3, 6)]),
        (9, []),
        (-1, []),
    ]
    assert [has_aborted(bench.log(), offset) for offset in (0, 7, 8)] == [True, True, False]
    assert error_of(lambda: committed(bench, 10)) == ErrorCode.OFFSET_OUT_OF_RANGE


@pytest.mark.parametrize("fault", ["flipped", "cut", "missing"])
def test_damaged_transaction_index_fails_only_the_reads_that_need_it(fault: str) -> None:
    bench = overlapping()
    if fault == "flipped":
        bench.content(6, ABORTED)[9] ^= 1
    else:
        bench.cut(6, 0, ABORTED) if fault == "cut" else bench.files.remove(path(6, ABORTED))
    assert (committed(bench, 0), bench.log().damaged) == ((3, [(1, 0), (2, 1)]), False)
    with pytest.raises(DamageError):
        committed(bench, 6)
    assert (bench.log().damaged, bench.failures) == (True, [])


@pytest.mark.parametrize("earlier", [0, 1])
def test_read_waits_for_the_queued_entries_of_the_transaction_index(earlier: int) -> None:
    bench = Bench()
    log = bench.log()
    for _ in range(earlier):
        aborted_transaction(log)
    produce(log, transactional=True)
    bench.settle()
    log.volume.hold()
    end_transaction(log, abort=True)
    bench.env.call_at(bench.env.now() + 10**8, lambda: log.volume.release([]))
    assert committed(bench, 2 * earlier) == (2 * earlier + 1, [(7, 2 * earlier)])


def test_records_of_unresolved_transactions_are_never_served_as_committed() -> None:
    bench = Bench()
    bench.filled(6).report_unresolved(2, 4)
    assert (committed(bench, 0), committed(bench, 4)) == ((2, []), (6, []))
    assert {error_of(partial(committed, bench, offset)) for offset in (2, 3)} == {ErrorCode.CORRUPT_MESSAGE}


def test_index_entry_of_an_unconfirmed_batch_is_not_a_mismatch() -> None:
    bench = indexed(2)
    log = bench.log()
    bench.disk.slowdown = 1000
    append(log, 3)
    log.volume.submit_appends()
    bench.until(lambda: len(bench.content(0)) == 5 * SIZE)
    bench.disk.slowdown = 1
    log.segments.active.index_oldest(5)
    assert (since(bench, 4), log.written_offset, log.segments.all[0].reindexed) == (NOTHING, 2, False)
