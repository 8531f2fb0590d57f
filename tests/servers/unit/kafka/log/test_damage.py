"""Tests for damaged files in one log: readers get correct records or an error, and all intact records are kept."""

import logging
from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from tests.support.kafka_logs import START_MS, LogBench, all_records, batch, whole_batches
from tests.support.matrices import sliced

from quorate.common.disk import Rename, Truncate, Write
from quorate.servers.kafka.log import file_names
from quorate.servers.kafka.log.damage import Damage, DamageError
from quorate.servers.kafka.log.integrity.salvage import salvage
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.retention import delete_old_segments
from quorate.servers.kafka.log.volume import Steps
from quorate.servers.kafka.protocol.batches import (
    CONTROL,
    HEADER_SIZE,
    TRANSACTIONAL,
    Record,
    batches,
    build,
    set_log_fields,
)
from quorate.servers.kafka.protocol.record_loops import SLOT_BYTES

BATCHES = 24


def filled(**values: Any) -> LogBench:
    """Return a log with four segments. Each batch has two records, and the leader epoch increases within each
    segment.
    """
    bench = LogBench(segment_bytes=1000, index_interval_bytes=200, **values)
    log = bench.log()
    for number in range(BATCHES):
        keys = [b"%d" % (2 * number), b"%d" % (2 * number + 1)]
        log.append_as_leader(batch(2, size=40, keys=keys, time=START_MS + 2 * number), number // 5, START_MS)
    log.high_watermark = log.end_offset
    bench.settle(6000)
    assert len(log.segments.all) == 4
    return bench


def readable(bench: LogBench) -> list[int]:
    """Return the offsets that a consumer reads if it skips exactly the ranges that the errors name.

    The key of each record is its offset.
    """
    log, found = bench.log(), []
    offset = log.start_offset
    while offset < log.end_offset:
        try:
            data = bench.fetch(log, offset, 500)
        except DamageError as error:
            assert error.damage.offset <= offset < error.damage.end  # noqa: PT017
            offset = error.damage.end
            continue
        for record in all_records(data):
            assert record.key == b"%d" % record.offset
            found.append(record.offset)
        assert whole_batches(data)[0].base_offset == offset, "the log has a gap without an error"
        offset = whole_batches(data)[-1].next_offset
    return found


def content(bench: LogBench, path: str) -> bytearray:
    return bench.files.file(path).data


def run(bench: LogBench, steps: Steps) -> None:
    begun = bench.log().volume.run(steps)
    while not begun.done:
        assert bench.scheduler.step()


END: dict[str, Callable[[LogBench], object]] = {
    "running": lambda bench: bench.settle(11_000),
    "stopped": LogBench.stop,
    "killed": LogBench.crash,
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("segment", "number", "end"),
    [
        pytest.param(segment, number, end, marks=() if end == in_ci else pytest.mark.soak)
        for segment, number, in_ci in [(0, 0, "running"), (1, 2, "stopped"), (1, -1, "running"), (3, 1, "killed")]
        for end in END
    ],
)
def test_flipped_bit_loses_only_one_batch(end: str, segment: int, number: int) -> None:
    random = Random(f"{end} {segment} {number}")
    for byte in (*range(27), 35, 50, 58, HEADER_SIZE + 9):
        bench = filled()
        path = bench.log().segments.all[segment].path
        END[end](bench)
        at, damaged = list(batches(bytes(content(bench, path))))[number]
        content(bench, path)[at + byte] ^= 1 << random.randrange(8)
        if end != "running":
            bench.start()
        lost = set(range(2 * BATCHES)) - set(readable(bench))
        assert bench.log().end_offset == 2 * BATCHES, byte
        if end == "killed" and 12 <= byte < 16:
            continue  # The epochs of the last segment are read from its batches, so a wrong epoch may look valid.
        assert lost == {damaged.base_offset, damaged.last_offset}, byte
        assert bench.log().damaged
        assert bench.log().repair_offset == bench.log().segments.all[segment].base_offset


@pytest.mark.slow
@sliced(segment=[1, 3], suffix=[file_names.INDEX, file_names.TIME_INDEX])
def test_flipped_bit_in_an_index_loses_nothing(suffix: str, segment: int) -> None:
    for byte in range(16):
        bench = filled()
        log = bench.log()
        path = file_names.path_of(log.folder, log.segments.all[segment].base_offset, suffix)
        bench.stop()
        content(bench, path)[-1 - byte] ^= 1 << byte % 8
        bench.start()
        log = bench.log()
        for offset in range(2 * BATCHES):
            assert whole_batches(bench.fetch(log, offset, 1))[0].base_offset == offset - offset % 2
            assert bench.wait(lambda done: log.offset_for_time(START_MS + offset, done)).offset == offset  # noqa: B023
        assert not log.damaged


def test_wrong_index_is_rebuilt(caplog: pytest.LogCaptureFixture) -> None:
    bench = filled()
    path = file_names.path_of("t-0", 0, file_names.INDEX)
    healthy = bytes(content(bench, path))
    content(bench, path)[7] ^= 4
    assert readable(bench) == [*range(2 * BATCHES)]
    bench.settle()
    assert f"{path}: the entry for offset" in caplog.text
    assert content(bench, path) == healthy


@pytest.mark.parametrize("end", ["stopped", "killed"])
@pytest.mark.parametrize("segment", [0, 1])
def test_missing_segment_is_an_error_and_not_a_gap(end: str, segment: int) -> None:
    bench = filled()
    gone = bench.log().segments.all[segment]
    END[end](bench)
    for name in bench.files.list("t-0"):
        if file_names.base_of(name) == gone.base_offset:
            bench.files.remove(f"t-0/{name}")
    for _ in range(2):
        bench.start()
        assert bench.log().damaged
        assert bench.log().start_offset == 0
        assert set(range(2 * BATCHES)) - set(readable(bench)) == set(range(gone.base_offset, gone.end))
        bench.stop()


def test_lost_log_end_is_remembered_and_its_offsets_are_not_reused() -> None:
    bench = filled()
    last = bench.log().segments.active
    bench.stop()
    bench.files.file(last.path).resize(last.size // 2)
    for _ in range(2):
        bench.start()
        assert bench.log().incomplete
        bench.stop()
    bench.start()
    log = bench.log()
    end = log.end_offset
    log.accept_loss()
    assert log.append_as_leader(batch(1, keys=[b"48"]), 9, START_MS).first_offset == 2 * BATCHES
    bench.settle()
    assert readable(bench) == [*range(end), 2 * BATCHES]


def test_raised_start_offset_in_the_checkpoint_deletes_nothing() -> None:
    bench = filled()
    bench.stop()
    content(bench, file_names.START_OFFSETS)[-2] ^= 8
    bench.start()
    assert bench.log().start_offset == 0


@pytest.mark.parametrize("refetched", [True, False])
def test_repair_keeps_the_old_files_until_the_replica_has_their_records(refetched: bool) -> None:
    bench = filled(file_delete_delay_ms=10)
    log = bench.log()
    base = log.segments.all[1].base_offset
    healthy = b"".join(content(bench, segment.path) for segment in log.segments.all[1:])
    content(bench, log.segments.all[1].path)[500] ^= 1
    readable(bench)
    log.repair()
    bench.settle()
    assert (log.end_offset, log.damaged) == (base, False)
    log.append_as_follower(healthy if refetched else healthy[:-200], 9)
    log.discard_set_aside()
    bench.settle()
    assert len([name for name in bench.files.list("t-0") if name.endswith(".damaged")]) == (0 if refetched else 3)
    bench.crash()
    bench.start()
    assert not bench.log().damaged


def test_segment_that_disappears_is_damage_and_no_failure_of_the_directory() -> None:
    bench = filled()
    gone = bench.log().segments.all[1]
    bench.files.remove(gone.path)
    bench.settle(30_000)
    assert bench.log().damaged
    assert set(range(2 * BATCHES)) - set(readable(bench)) == set(range(gone.base_offset, gone.end))
    assert not bench.failures


def test_salvage_lets_readers_pass_the_damage() -> None:
    bench = filled()
    log = bench.log()
    first, second, third, _ = log.segments.all
    bench.stop()
    content(bench, first.path)[200] ^= 1
    content(bench, second.path)[-1] ^= 1
    bench.files.remove(third.path)
    bench.start()
    healthy = readable(bench)
    run(bench, salvage(bench.log()))
    bench.crash()
    bench.start()
    assert len(bench.all_batches(bench.log())) == len(healthy) // 2 + 2
    assert not bench.log().damaged


def test_scrubber_finds_damage_at_its_rate(caplog: pytest.LogCaptureFixture) -> None:
    bench = filled()
    log = bench.log()
    content(bench, log.segments.all[2].path)[300] ^= 1
    with caplog.at_level(logging.ERROR):
        bench.settle(30_000)
    assert bench.directory.scrubber.passes == 1
    assert log.health.damage is not None
    assert caplog.text.count(f"{log.segments.all[2].path} is damaged at byte {log.health.damage.position}, offset") == 1
    assert bench.directory.scrubber.bytes_read > log.segments.size - 200


def test_cleaner_skips_a_damaged_log() -> None:
    bench = filled(cleanup_policy="compact", min_cleanable_dirty_ratio=0.01)
    bench.directory.scrubber._logs = {}
    content(bench, bench.log().segments.all[0].path)[300] ^= 1
    bench.settle(60_000)
    assert bench.log().damaged
    assert len(readable(bench)) == 2 * BATCHES - 2
    assert not [name for name in bench.files.list("t-0") if name.endswith(file_names.CLEANED)]


@pytest.mark.parametrize("keys", [1, 4])
def test_cleaner_pass_resumes_inside_a_segment(keys: int) -> None:
    bench = filled(cleanup_policy="compact", min_cleanable_dirty_ratio=0.01)
    bench.directory.reconfigure(bench.schedule._replace(dedupe_buffer=2 * keys * SLOT_BYTES, dedupe_load_factor=0.5))
    bench.settle(30_000)
    assert bench.log().evidence.cleaned_offset == bench.log().segments.active.base_offset
    assert readable(bench) == [*range(2 * BATCHES)]


def test_records_after_a_truncation_are_compacted_again() -> None:
    bench = filled(cleanup_policy="compact", min_cleanable_dirty_ratio=0.01)
    bench.settle(30_000)
    bench.truncate(bench.log(), 14)
    bench.settle(100)
    bench.crash()
    bench.start()
    assert bench.log().evidence.cleaned_offset <= 14


def test_compacted_partition_directory_loads_without_checkpoints() -> None:
    bench = LogBench(segment_bytes=1000, cleanup_policy="compact", min_cleanable_dirty_ratio=0.01)
    log = bench.log()
    for number in range(60):
        log.append_as_leader(batch(1, size=40, keys=[b"%d" % (number if number % 8 < 3 else 0)]), 0, START_MS)
    log.high_watermark = log.end_offset
    bench.settle(40_000)
    before = [(each.base_offset, each.crc) for each in bench.all_batches(log)]
    assert len(before) < 50
    bench.stop()
    for name in [name for name in bench.files.list("") if name not in ("t-0", "meta.properties")]:
        bench.files.remove(name)
    bench.start()
    assert [(each.base_offset, each.crc) for each in bench.all_batches(bench.log())] == before
    assert not bench.log().damaged


# ---- truncation


def transactional(count: int) -> tuple[LogBench, PartitionLog]:
    """Return a log with one segment: an aborted transaction at each end, and ``count`` batches between them."""
    bench = LogBench()
    log = bench.log()
    marker = Record(b"\0\0\0\0", bytes(6), START_MS)
    for sequence in range(2):
        log.append_as_leader(
            batch(attributes=TRANSACTIONAL, producer_id=7, producer_epoch=0, base_sequence=sequence), 0, START_MS
        )
        abort = build([marker], attributes=TRANSACTIONAL | CONTROL, producer_id=7, producer_epoch=0)
        log.append_as_leader(abort, 0, START_MS, client=False)
        if not sequence:
            log.append_as_leader(batch(size=2000) * count, 0, START_MS, client=False)
    return bench, log


def test_truncation_reads_a_long_log_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    bench, log = transactional(3000)
    bench.settle()
    monkeypatch.setattr(type(bench.disk), "read", None)  # This is the blocking read.
    log.truncate(log.end_offset - 1)
    steps = 0
    while log.truncating:
        assert log.end_offset == 3004, "the log must not change before the scan ends"
        steps += bench.scheduler.step()
    assert steps > log.segments.size >> 20
    assert (log.end_offset, log.segments.active.aborted) == (3003, 1)
    assert log.producers.states[7].txn_first_offset == 3002


def test_truncation_after_the_last_marker_reads_nothing() -> None:
    bench, log = transactional(10)
    log.append_as_leader(batch(attributes=TRANSACTIONAL, producer_id=7, producer_epoch=0, base_sequence=2), 0, START_MS)
    log.truncate(14)
    assert (log.truncating, log.end_offset, log.producers.last_stable_offset(14)) == (False, 14, 14)
    assert log.producers.states[7].txn_first_offset == -1
    bench.settle()


def test_cancelled_truncation_changes_nothing() -> None:
    bench, log = transactional(10)
    log.truncate(13)
    bench.scheduler.step()
    log.tasks.cancel_truncation()
    bench.settle()
    assert len(bench.all_batches(log)) == log.end_offset == 14


# ---- recovery of compacted logs


@pytest.mark.parametrize("lost", ["index", "snapshot"])
def test_recovery_does_not_reopen_a_transaction_whose_marker_was_compacted(lost: str) -> None:
    bench = LogBench(
        segment_bytes=1000, cleanup_policy="compact", min_cleanable_dirty_ratio=0.01, delete_retention_ms=0
    )
    log = bench.log()
    producer: dict[str, Any] = {"producer_id": 7, "producer_epoch": 0}
    for number in range(6):
        log.append_as_leader(batch(size=500, keys=[b"%d" % number]), 0, START_MS)
    log.append_as_leader(batch(keys=[b"k"], attributes=TRANSACTIONAL, base_sequence=0, **producer), 0, START_MS)
    log.roll(log.end_offset)
    spanned = log.segments.active
    commit = build([Record(b"\0\0\0\1", bytes(6), START_MS)], attributes=TRANSACTIONAL | CONTROL, **producer)
    log.append_as_leader(commit, 0, START_MS, client=False)
    log.append_as_leader(batch(size=700, keys=[b"stays"]), 0, START_MS)
    log.append_as_leader(batch(keys=[b"k"], base_sequence=1, **producer), 0, START_MS)
    for _ in range(6):
        log.append_as_leader(batch(size=500, keys=[b"k"]), 0, START_MS)
        log.high_watermark = log.end_offset
        bench.settle(31_000)
    bench.stop()
    if lost == "index":
        bench.files.remove(file_names.path_of("t-0", spanned.base_offset, file_names.INDEX))
    else:
        for offset in [offset for offset in log.segments.snapshots if offset > spanned.base_offset]:
            bench.files.remove(file_names.path_of("t-0", offset, file_names.SNAPSHOT))
    bench.start()
    assert bench.log().last_stable_offset == log.end_offset


def test_damage_before_the_start_offset_does_not_stop_the_cleaner() -> None:
    bench = filled(cleanup_policy="compact,delete", min_cleanable_dirty_ratio=0.01)
    log = bench.log()
    content(bench, log.segments.all[0].path)[200] ^= 1
    log.delete_before(6)
    bench.settle(30_000)
    assert log.evidence.cleaned_offset == log.segments.active.base_offset
    assert readable(bench) == [*range(6, 2 * BATCHES)]


# ---- damaged markers


def transactions(*aborts: bool) -> LogBench:
    """Return a log with one record and one marker per transaction. The first marker has a flipped bit."""
    bench = LogBench(cleanup_policy="compact,delete", min_cleanable_dirty_ratio=0.01)
    log = bench.log()
    producer: dict[str, Any] = {"producer_id": 7, "producer_epoch": 0}
    for number, abort in enumerate(aborts):
        data = batch(keys=[b"%d" % (2 * number)], attributes=TRANSACTIONAL, base_sequence=number, **producer)
        log.append_as_leader(data, 0, START_MS)
        marker = Record(bytes((0, 0, 0, not abort)), bytes(6), START_MS)
        log.append_as_leader(build([marker], attributes=TRANSACTIONAL | CONTROL, **producer), 0, START_MS, client=False)
    log.high_watermark = log.end_offset
    bench.settle(6000)
    data = bytes(content(bench, log.segments.active.path))
    content(bench, log.segments.active.path)[[at for at, _ in batches(data)][1] + HEADER_SIZE + 3] ^= 1
    return bench


@pytest.mark.parametrize("remedy", ["salvage", "delete"])
def test_lost_abort_marker_does_not_affect_later_transactions(remedy: str) -> None:
    bench = transactions(True, False, False)
    log = bench.log()
    log.roll(log.end_offset)
    if remedy == "salvage":
        run(bench, salvage(log))
        assert [each.control for each in bench.all_batches(log)] == [False, True] * 3
    else:
        log.delete_before(2)
    bench.settle(30_000)
    assert log.evidence.cleaned_offset == 6
    assert [each.base_offset for each in bench.all_batches(log) if each.count and not each.control] == [2, 4]


def test_transaction_whose_marker_is_lost_ends_with_its_records() -> None:
    bench = transactions(False)
    bench.log().append_as_leader(batch(keys=[b"2"]), 0, START_MS)
    bench.settle()
    for _ in range(2):
        bench.crash()
        bench.start()
        log = bench.log()
        log.high_watermark = 3
        log.delete_before(2)
        bench.settle()
        assert (log.last_stable_offset, log.damaged) == (3, False)


def test_retention_passes_a_segment_that_has_disappeared() -> None:
    bench = filled()
    log = bench.log()
    bench.files.remove(log.segments.all[0].path)
    log.delete_before(log.segments.all[1].base_offset)
    bench.settle(100_000)
    assert (len(log.segments.all), bench.failures) == (3, [])


@pytest.mark.parametrize("policy", ["delete", "compact"])
@pytest.mark.parametrize("byte", [7, 15])
def test_only_verified_records_are_restored_from_files_set_aside(policy: str, byte: int) -> None:
    bench = filled(cleanup_policy=policy)
    log = bench.log()
    first = log.segments.all[0]
    at, last = list(batches(bytes(content(bench, first.path))))[-1]
    content(bench, first.path)[at + byte] ^= 16
    readable(bench)
    log.repair()
    bench.settle()
    for _ in range(2):
        log.refill(99)
        bench.settle()
        assert log.end_offset == (last.base_offset if policy == "delete" else 0)


@pytest.mark.parametrize("repairs", [1, 2])
def test_records_are_restored_right_after_each_repair(repairs: int) -> None:
    """The leader can report its own damage before the disk has renamed the segments."""
    bench = filled()
    log = bench.log()
    for _ in range(repairs):
        path = log.segments.all[0].path
        at, last = list(batches(bytes(content(bench, path))))[-1]
        log.report(Damage(path, at, last.base_offset, last.next_offset, "the batch fails its checksum"))
        content(bench, path)[-1] ^= 1
        log.repair()
        while log.truncating:
            assert bench.scheduler.step()
        assert log.end_offset == 0
        log.refill(99)
        bench.settle()
        assert log.end_offset >= last.base_offset > 0


def test_last_batch_with_a_lowered_epoch_is_damage() -> None:
    bench = filled()
    bench.log().append_as_leader(batch(), 5, START_MS)
    bench.settle()
    path = bench.log().segments.active.path
    bench.crash()
    content(bench, path)[list(batches(bytes(content(bench, path))))[-1][0] + 15] ^= 1
    bench.start()
    bench.log().check_epochs(9, replicated=True)
    assert (bench.log().damaged, bench.log().last_epoch) == (True, 5)


def test_flipped_bit_in_the_written_epoch_file_marks_no_batch_as_damaged() -> None:
    bench = filled()
    bench.crash()
    content(bench, f"t-0/{file_names.WRITTEN_EPOCH}")[3] ^= 4
    bench.start()
    bench.log().check_epochs(9, replicated=True)
    assert not bench.log().damaged


@pytest.mark.parametrize("flipped", [True, False])
def test_epoch_that_was_never_written_is_damage(flipped: bool) -> None:
    bench = filled()
    path = bench.log().segments.active.path
    bench.crash()
    content(bench, path)[list(batches(bytes(content(bench, path))))[-1][0] + 15] ^= flipped
    bench.start()
    bench.log().check_epochs(9, replicated=True)
    assert (bench.log().damaged, bench.log().last_epoch) == (flipped, 4)


@pytest.mark.parametrize("end", ["stopped", "killed"])
@pytest.mark.parametrize("policy", ["delete", "compact"])
def test_last_batch_with_a_raised_offset_does_not_lengthen_the_log(end: str, policy: str) -> None:
    bench = filled(cleanup_policy=policy)
    bench.settle(30_000)
    path = bench.log().segments.active.path
    END[end](bench)
    content(bench, path)[list(batches(bytes(content(bench, path))))[-1][0] + 6] ^= 1
    bench.start()
    assert (bench.log().end_offset, bench.log().incomplete) == (2 * BATCHES - 2, True)


def overwritten() -> LogBench:
    """Return a compacted log in which one key was written in the epochs 0, 1 and 2."""
    bench = LogBench(segment_bytes=1000, cleanup_policy="compact", min_cleanable_dirty_ratio=0.01)
    log = bench.log()
    for number in range(40):
        log.append_as_leader(batch(size=40, keys=[b"k"]), min(number // 3, 2), START_MS)
    log.high_watermark = log.end_offset
    bench.settle(40_000)
    return bench


def test_copy_of_a_compacted_log_knows_where_each_epoch_begins() -> None:
    """Otherwise it would not tell a deposed leader to truncate its uncommitted records."""
    bench = overwritten()
    log, copy = bench.log(), bench.log("copy")
    while data := bench.fetch(log, copy.end_offset):
        copy.append_as_follower(data, 2)
    assert copy.epochs.entries() == [(0, 0), (1, 3), (2, 6)]
    log.delete_before(7)
    copy.truncate_fully(7)
    copy.append_as_follower(bench.fetch(log, 7), 2)
    assert copy.epochs.entries() == [(2, 7)], "the log starts in a gap"


def test_compaction_leaves_no_empty_marker_at_the_start_of_an_epoch() -> None:
    bench = LogBench(
        segment_bytes=1000, cleanup_policy="compact", min_cleanable_dirty_ratio=0.01, delete_retention_ms=0
    )
    log = bench.log()
    producer: dict[str, Any] = {"producer_id": 7, "producer_epoch": 0}
    log.append_as_leader(batch(keys=[b"k"]), 0, START_MS)
    log.append_as_leader(batch(keys=[b"k"], attributes=TRANSACTIONAL, base_sequence=0, **producer), 0, START_MS)
    commit = build([Record(bytes((0, 0, 0, 1)), bytes(6), START_MS)], attributes=TRANSACTIONAL | CONTROL, **producer)
    log.append_as_leader(commit, 1, START_MS, client=False)
    log.append_as_leader(batch(keys=[b"k"], base_sequence=1, **producer), 1, START_MS)
    for _ in range(6):
        log.append_as_leader(batch(size=500, keys=[b"k"]), 1, START_MS)
        log.high_watermark = log.end_offset
        bench.settle(31_000)
    assert [each.count for each in bench.all_batches(log) if each.control] == [1]


def test_rebuilt_indexes_of_a_compacted_log_report_no_damage() -> None:
    bench = filled(cleanup_policy="compact", min_cleanable_dirty_ratio=0.01)
    log = bench.log("u")
    for _ in range(40):
        log.append_as_leader(batch(size=40, keys=[b"k"]), 0, START_MS)
    log.high_watermark = log.end_offset
    bench.settle(40_000)
    bench.stop()
    bench.files.remove(file_names.path_of("u-0", 0, file_names.INDEX))
    bench.start()
    bench.log("u").check_epochs(9, replicated=True)
    assert not bench.log("u").damaged


@pytest.mark.parametrize("wrong", [1, 2, 1 << 20])
def test_wrong_epoch_in_the_last_segment_loses_no_other_batch(wrong: int) -> None:
    bench = LogBench(segment_bytes=1000)
    log = bench.log()
    for number in range(BATCHES):
        log.append_as_leader(batch(size=100, keys=[b"%d" % number]), min(1 + number // 5, 3), START_MS)
    bench.settle()
    bench.crash()
    at, damaged = list(batches(bytes(content(bench, log.segments.active.path))))[1]
    content(bench, log.segments.active.path)[at + 12 : at + 16] = wrong.to_bytes(4)
    bench.start()
    assert set(range(BATCHES)) - set(readable(bench)) == {damaged.base_offset}
    assert bench.log().epochs.entries() == log.epochs.entries()


@pytest.mark.parametrize("end", ["stopped", "killed"])
def test_only_replica_with_contradicting_epochs_is_served_and_still_detects_gaps(end: str) -> None:
    bench = filled()
    bench.log().check_epochs(1, replicated=False)
    bench.log().append_as_leader(batch(keys=[b"%d" % (2 * BATCHES)]), 1, START_MS)
    bench.settle()
    END[end](bench)
    bench.start()
    assert (len(readable(bench)), bench.log().damaged) == (2 * BATCHES + 1, False)
    lost = bench.log().segments.all[1]
    END[end](bench)
    bench.files.remove(lost.path)
    bench.start()
    assert set(range(2 * BATCHES)) - set(readable(bench)) == set(range(lost.base_offset, lost.end))


def test_log_that_was_truncated_to_nothing_is_complete_after_a_clean_stop() -> None:
    bench = LogBench()
    bench.log().append_as_leader(batch(), 0, START_MS)
    bench.stop()
    bench.start()
    bench.truncate(bench.log(), 0)
    bench.stop()
    bench.start()
    assert not bench.log().damaged


@pytest.mark.parametrize("policy", ["delete", "compact"])
def test_files_awaiting_deletion_do_not_hide_a_missing_first_segment(policy: str) -> None:
    """If the loss raised the log start offset, it would spread to the healthy replicas."""
    bench = filled(cleanup_policy=policy)
    log = bench.log()
    if policy == "delete":
        log.delete_before(log.segments.all[1].base_offset)
    bench.settle(30_000)
    assert [
        name for name in bench.files.list("t-0") if file_names.base_of(name) == 0 and name.endswith(file_names.DELETED)
    ]
    bench.stop() if policy == "compact" else bench.crash()
    bench.files.remove(log.segments.all[0].path)
    bench.start()
    assert (bench.log().start_offset, bench.log().damaged) == (log.start_offset, True)


@pytest.mark.parametrize("loss", ["next segment", "end of the segment"])
def test_retention_does_not_pass_lost_records_that_may_be_too_new(loss: str) -> None:
    """If the loss raised the log start offset, it would spread to the healthy replicas."""
    bench = filled(retention_ms=1_000_000)
    first, second = bench.log().segments.all[:2]
    bench.stop()
    if loss == "next segment":
        bench.files.remove(second.path)
    else:
        bench.files.execute(Truncate(first.path, first.size // 2))
    bench.start()
    log = bench.log()
    delete_old_segments(log, log.largest_time(log.segments.all[0]) + 1_000_001)
    assert (log.start_offset, log.damaged) == (0, True)
    delete_old_segments(log, log.largest_time(log.segments.all[1]) + 1_000_001)
    assert log.start_offset > second.base_offset
    assert not log.damaged


@pytest.mark.parametrize("end", ["stopped", "killed"])
@pytest.mark.parametrize("segment", [0, 1])
def test_missing_segment_is_detected_after_the_manifest_is_rewritten(end: str, segment: int) -> None:
    """After the loss of its manifest, a log counts as written by Apache Kafka, whose cleaner leaves gaps."""
    bench = filled()
    lost = bench.log().segments.all[segment]
    bench.stop()
    bench.files.remove(f"t-0/{file_names.MANIFEST}")
    bench.start()
    END[end](bench)
    bench.files.remove(lost.path)
    for _ in range(2):
        bench.start()
        assert bench.log().damaged
        assert readable(bench) == [*range(lost.base_offset), *range(lost.end, 2 * BATCHES)]
        END[end](bench)


@pytest.mark.parametrize("end", ["stopped", "killed"])
def test_segment_that_is_shortened_after_a_takeover_is_damaged(end: str) -> None:
    """The segment ends at a batch boundary, like a segment that Apache Kafka's cleaner wrote."""
    bench = filled()
    short = bench.log().segments.all[1]
    bench.stop()
    bench.files.remove(f"t-0/{file_names.MANIFEST}")
    bench.start()
    END[end](bench)
    position, first = [*batches(bytes(content(bench, short.path)))][2]
    bench.files.execute(Truncate(short.path, position))
    for _ in range(2):
        bench.start()
        assert bench.log().damaged
        assert readable(bench) == [*range(first.base_offset), *range(short.end, 2 * BATCHES)]
        END[end](bench)


@pytest.mark.parametrize("end", ["stopped", "killed"])
def test_segment_from_before_its_compaction_is_damage(end: str) -> None:
    """All its batches are valid and it ends at the right offset, but it has a record whose tombstone may be gone."""
    bench = LogBench(segment_bytes=1000, cleanup_policy="compact", min_cleanable_dirty_ratio=0.01)
    log = bench.log()
    for key, size in ((b"k", 40), (b"a", 700), (b"k", 800), (b"b", 800)):
        log.append_as_leader(batch(size=size, keys=[key]), 0, START_MS)
    bench.settle(100)
    path = log.segments.all[0].path
    old = bytes(content(bench, path))
    log.high_watermark = log.end_offset
    bench.settle(40_000)
    END[end](bench)
    bench.start()
    assert [each.count for each in bench.all_batches(bench.log())] == [0, 1, 1, 1]
    assert not bench.log().damaged
    END[end](bench)
    bench.files.execute(Write(path, 0, [old]))
    bench.start()
    assert bench.log().damaged


@pytest.mark.parametrize("end", ["stopped", "killed"])
@pytest.mark.parametrize("number", [0, 2])
def test_batch_that_is_cut_out_of_a_segment_is_damage(number: int, end: str) -> None:
    """All other batches are valid, and the segment ends at the right offset."""
    bench = filled()
    path = bench.log().segments.all[1].path
    END[end](bench)
    data = bytes(content(bench, path))
    at, lost = list(batches(data))[number]
    bench.files.execute(Truncate(path, at))
    bench.files.execute(Write(path, at, [data[at + lost.size :]]))
    bench.start()
    assert bench.log().damaged, "recovery rebuilds the transaction index, and the lost batch may be a marker"
    assert set(range(2 * BATCHES)) - set(readable(bench)) == {lost.base_offset, lost.last_offset}
    run(bench, salvage(bench.log()))
    END[end](bench)
    bench.start()
    assert sum(each.count for each in bench.all_batches(bench.log())) == 2 * BATCHES - 2
    assert not bench.log().damaged


def test_gap_before_a_former_truncation_is_damage() -> None:
    """Every repair performs such a truncation."""
    bench = filled()
    log = bench.log()
    log.truncate(log.segments.all[2].base_offset)
    bench.settle(6000)
    assert log.end_offset == BATCHES
    path = log.segments.all[1].path
    END["killed"](bench)
    data = bytes(content(bench, path))
    at, lost = list(batches(data))[1]
    bench.files.execute(Truncate(path, at))
    bench.files.execute(Write(path, at, [data[at + lost.size :]]))
    bench.start()
    assert bench.log().damaged


def test_second_truncation_after_a_gap_leaves_no_damage() -> None:
    """The log must end after its last batch. If it ended after the gap, the next segment would not continue it."""
    bench = LogBench(segment_bytes=1000, index_interval_bytes=0, cleanup_policy="compact")
    log = bench.log()

    def follow(offset: int, size: int) -> None:
        data = bytearray(batch(1, size=size, keys=[b"%d" % offset]))
        set_log_fields(data, 0, offset, 0)
        log.append_as_follower(bytes(data), 0)
        bench.settle()

    for offset, size in ((0, 50), (5, 50), (6, 50), (7, 900)):
        follow(offset, size)
    bench.truncate(log, 6)
    bench.truncate(log, 5)
    follow(5, 900)
    assert [each.base_offset for each in bench.all_batches(log)] == [0, 5]
    assert not log.damaged


def test_segment_whose_name_has_a_lower_offset_leaves_no_silent_gap() -> None:
    bench = filled()
    log = bench.log()
    segment = log.segments.all[2]
    bench.stop()
    bench.files.execute(Rename(segment.path, file_names.path_of(log.folder, segment.base_offset - 2, file_names.LOG)))
    bench.start()
    assert set(range(2 * BATCHES)) - set(readable(bench)) == {segment.base_offset - 2, segment.base_offset - 1}
    assert bench.log().damaged
