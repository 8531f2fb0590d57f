"""Tests that a truncated log, in memory and in its files, equals a log that never had the removed records."""

from collections.abc import Callable

import pytest
from tests.servers.unit.kafka.log.log_bench import (
    SIZE,
    Bench,
    aborted_transaction,
    append,
    marker,
    path,
    placed,
    produce,
    snapshot_of,
)
from tests.support.kafka_logs import START_MS

from quorate.servers.kafka.log.checkpoints import unpack_offsets
from quorate.servers.kafka.log.damage import Damage
from quorate.servers.kafka.log.file_names import (
    ABORTED,
    CLEANED_OFFSETS,
    HIGH_WATERMARKS,
    RECOVERY_POINTS,
    SEGMENT_FILES,
    SNAPSHOT,
    START_OFFSETS,
    WRITTEN_EPOCH,
)
from quorate.servers.kafka.log.integrity.checkpointer import checkpoint
from quorate.servers.kafka.log.manifest import unpack_evidence
from quorate.servers.kafka.log.partition import PartitionLog


def history(end: int) -> Bench:
    """Write the first ``end`` of twelve batches. Segments start at 0 and 6, and markers are at 2, 4, 8 and 10."""
    bench = Bench(index_interval_bytes=0)
    log = bench.log()
    for offset in range(end):
        if offset == 6:
            log.roll(6)
        log.epochs.assign(offset // 4, offset)
        if offset % 6 in (0, 5):
            append(log, 1, offset // 4)
        elif offset % 2:
            produce(log, transactional=True)
        else:
            log.append_as_leader(marker(abort=True), offset // 4, START_MS, client=False)
    bench.commit()
    return bench


def state_of(bench: Bench) -> object:
    """Return the state of the log after one more append and a clean stop."""
    log = bench.log()
    offsets = log.end_offset, log.written_offset, log.durable_offset, log.high_watermark
    producers = snapshot_of(log.producers), log.producers.first_open(99)
    append(log, 1, 9)
    bench.stop()
    names = [name for name in bench.files.list("t-0") if name.endswith(SEGMENT_FILES)]
    return offsets, producers, log.epochs.entries(), {name: bench.disk.read(f"t-0/{name}") for name in names}


@pytest.mark.parametrize("offset", [0, 2, 3, 7, 10, 11])
@pytest.mark.parametrize("restarted", [False, True])
def test_truncated_log_equals_one_that_never_had_the_records(restarted: bool, offset: int) -> None:
    bench = history(12)
    log = bench.restart(clean=True) if restarted else bench.log()
    bench.truncate(log, offset)
    bench.settle()
    assert all(each is not None and each <= offset for each in bench.snapshots())
    assert state_of(bench) == state_of(history(offset))
    assert not bench.reopen().damaged


def test_truncation_removes_the_whole_batch_of_the_offset() -> None:
    log = Bench().log()
    log.append_as_follower(placed(0, count=2) + placed(2, count=3), 0)
    log.truncate(4)
    assert (log.truncating, log.end_offset) == (False, 2)


def test_truncation_at_the_end_drops_only_an_epoch_without_records() -> None:
    log = Bench().filled(2)
    log.epochs.assign(1, 2)
    log.truncate(5)
    assert (log.end_offset, log.epochs.entries(), log.segments.generation) == (2, [(0, 0)], 0)


def test_truncation_before_the_first_segment_empties_the_log() -> None:
    bench = Bench()
    log = bench.log()
    log.truncate_fully(5)
    append(log, 2)
    bench.truncate(log, 3)
    bench.settle()
    assert (log.start_offset, log.end_offset, bench.bases()) == (3, 3, [3])


@pytest.mark.parametrize(
    ("later", "end"), [(lambda log: log.truncate(6), 6), (lambda log: log.truncate_fully(9), 9), (None, 1)]
)
def test_later_truncation_replaces_one_that_is_still_reading(
    later: Callable[[PartitionLog], None] | None, end: int
) -> None:
    bench = Bench()
    log = bench.filled(3, 3)
    notified: list[int] = []
    log.tasks.subscribe(lambda: notified.append(log.end_offset))
    log.truncate(1)
    if later is not None:
        later(log)
    assert log.truncating == (later is None)
    bench.settle()
    assert (log.end_offset, notified) == (end, [] if later else [1])


@pytest.mark.parametrize("flipped", [(0, 0), (3, 0)], ids=["producer state", "kept segment"])
@pytest.mark.parametrize("start", [0, 4])
def test_truncation_stops_at_damage_before_it_unless_that_is_deleted(start: int, flipped: tuple[int, int]) -> None:
    bench = Bench()
    log = bench.filled(3, 2)
    produce(log)
    log.roll(6)
    bench.commit().delete_before(start)
    bench.files.remove(path(3, SNAPSHOT))
    bench.content(flipped[0])[SIZE - 1] ^= 1
    bench.truncate(log, 5)
    assert (log.end_offset, log.damaged) == ((5, False) if start else (6, True))


@pytest.mark.parametrize("events", [0, 4])
def test_repair_is_abandoned_if_earlier_damage_appears_meanwhile(events: int) -> None:
    bench = Bench()
    log = bench.filled(2, 2, 2)
    log.report(Damage(path(4), 0, 4, 5, "test"))
    produce(log)
    log.repair()
    for _ in range(events):
        bench.scheduler.step()
    assert log.truncating
    log.report(Damage(path(0), 0, 0, 1, "test"))
    bench.settle()
    assert (log.end_offset, log.damaged, log.truncating) == (7, True, False)


def test_repair_of_a_lost_end_removes_nothing() -> None:
    bench = Bench()
    log = bench.filled(2)
    log.report_incomplete("test", 5)
    log.save_manifest()
    assert log.repair_offset == 2
    log.repair()
    bench.settle()
    assert (log.end_offset, log.damaged, bench.manifest().expected_end) == (2, False, -1)


def test_repair_sets_aside_only_the_segments_that_have_bytes() -> None:
    bench = Bench()
    log = bench.filled(2, 2, 2, 0)
    bench.files.remove(path(2))
    log.report(Damage(path(2), 0, 2, 4, "test"))
    log.repair()
    bench.settle()
    assert (bench.bases(), bench.bases(".damaged"), log.end_offset, bench.failures) == ([0, 2], [4], 2, [])


def test_plain_truncation_neither_sets_aside_nor_repairs() -> None:
    bench = Bench()
    log = bench.filled(2, 2)
    log.report_incomplete("test", 9)
    bench.truncate(log, 1)
    bench.settle()
    assert (bench.bases(".damaged"), log.incomplete) == ([], True)


@pytest.mark.parametrize("claim", ["recovery point", "prefix", "start", "cleaned", "written from", "epochs from"])
def test_no_durable_file_claims_records_at_the_time_of_their_truncation(claim: str) -> None:
    bench = Bench()
    log = bench.filled(4, 2) if claim in ("recovery point", "cleaned") else bench.filled(4)
    if claim == "prefix":
        bench.run(checkpoint(log))
    elif claim == "start":
        log.delete_before(3)
    elif claim == "cleaned":
        log.evidence.end_rewrite(4)
    elif claim == "written from":
        log.evidence.allow_segment_gaps(4)
    elif claim == "epochs from":
        log.evidence.allow_any_epochs(4)
    log.save_manifest()
    bench.settle(61_000)
    log.truncate(2)
    bench.until(lambda: len(bench.content(0)) == 2 * SIZE)
    manifest, durable = bench.manifest(), bench.files.durable()
    assert max(*manifest[:4], manifest.epochs_from, log.start_offset) <= 2
    assert manifest.cleaned_offset <= 0
    for name in (RECOVERY_POINTS, START_OFFSETS, CLEANED_OFFSETS):
        offsets = unpack_offsets(durable.read(name)) if durable.exists(name) else {}
        assert offsets is not None
        assert offsets.get(("t", 0), 0) <= 2
    if claim == "recovery point":
        assert unpack_evidence(durable.read(f"t-0/{WRITTEN_EPOCH}")) == (-1, 4, 0), "the epoch 1 is gone"
        assert unpack_offsets(durable.read(HIGH_WATERMARKS)) == {("t", 0): 2}


@pytest.mark.parametrize("inside", [False, True])
def test_truncation_after_the_synced_prefix_keeps_it(inside: bool) -> None:
    bench = Bench()
    log = bench.filled(3)
    bench.run(checkpoint(log))
    append(log, 3)
    bench.truncate(log, 2 if inside else 4)
    bench.settle()
    assert bench.manifest().recovery_point == (0 if inside else 3)


def test_truncation_in_the_next_segment_keeps_the_synced_prefix() -> None:
    bench = Bench()
    bench.filled(3)
    log = bench.restart(clean=True)
    log.roll(3)
    append(log, 2)
    log.truncate(4)
    assert log.recovery_point.synced_prefix is not None


@pytest.mark.parametrize(("fully", "end"), [(False, 1), (True, 0), (True, 9)])
def test_unconfirmed_writes_do_not_count_after_a_truncation(fully: bool, end: int) -> None:
    bench = Bench()
    log = bench.log()
    append(log, 3)
    (log.truncate_fully if fully else log.truncate)(end)
    bench.settle()
    assert (log.written_offset, log.durable_offset) == (end, end)
    append(log)
    bench.settle()
    assert bench.fetch(log, end) == placed(end)
    assert log.read_tail(end, 99, 9999) == (placed(end), end + 1)


def test_full_truncation_leaves_nothing_of_the_old_log() -> None:
    bench = Bench(file_delete_delay_ms=10)
    log = bench.log()
    aborted_transaction(log)
    bench.filled(1, 2)
    bench.run(checkpoint(log))
    log.evidence.end_rewrite(3)
    log.evidence.allow_segment_gaps(3)
    log.report_unresolved(0, 4)
    log.truncate_fully(1)
    assert (log.start_offset, log.end_offset, log.high_watermark, log.written_offset) == (1, 1, 1, 1)
    assert (log.damaged, log.epochs.entries(), len(log.producers.states)) == (False, [], 0)
    bench.settle()
    assert [base for base in bench.bases("") if base is not None] == [1]
    assert bench.manifest()[:7] == (1, 0, -1, 0, -1, (0, 0), ())
    assert bench.bases(ABORTED) == []


@pytest.mark.parametrize("claim", ["end", "cleaned"])
def test_full_truncation_lowers_the_checkpoints_before_it_removes_a_file(claim: str) -> None:
    bench = Bench()
    log = bench.filled(4)
    if claim == "cleaned":
        log.evidence.end_rewrite(0)
    log = bench.restart(clean=True)
    log.truncate_fully(9 if claim == "cleaned" else 2)
    bench.until(lambda: not bench.files.exists(path(0)))
    durable = bench.files.durable()
    assert unpack_offsets(durable.read(CLEANED_OFFSETS)) == {}
    assert unpack_offsets(durable.read(HIGH_WATERMARKS)) == {("t", 0): 0}


def test_truncation_that_removes_a_time_index_entry_of_the_prefix_gives_the_prefix_up() -> None:
    bench = Bench()
    bench.filled(3)
    log = bench.restart(clean=True)
    bench.filled(2).index_before(5)
    bench.truncate(log, 4)
    bench.settle()
    assert bench.manifest().recovery_point == 0


def test_truncation_of_recent_batches_rolls_the_producers_back() -> None:
    log = Bench().log()
    for _ in range(3):
        produce(log)
    log.truncate(1)
    assert (log.truncating, log.producers.states[7].next_sequence) == (False, 1)


def test_truncation_that_the_disk_refuses_fails_the_directory() -> None:
    bench = Bench()
    log = bench.filled(2)
    bench.files.remove(path(0))
    bench.files.make_folder(path(0))
    log.truncate(1)
    bench.settle()
    assert len(bench.failures) == 1
