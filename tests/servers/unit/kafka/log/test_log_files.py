"""Tests for the order in which an open log writes and syncs its files, and for its record of damage."""

import pytest
from tests.servers.unit.kafka.log.log_bench import (
    SIZE,
    Bench,
    aborted_transaction,
    append,
    path,
    placed,
    produce,
)
from tests.support.kafka_logs import START_MS, batch

from quorate.errors import StorageError
from quorate.servers.kafka.log.damage import Damage
from quorate.servers.kafka.log.file_names import (
    ABORTED,
    EPOCHS,
    INDEX,
    LOG,
    MANIFEST,
    METADATA,
    REPLACED,
    SEGMENT_FILES,
    SNAPSHOT,
    TIME_INDEX,
    WRITTEN_EPOCH,
)
from quorate.servers.kafka.log.integrity.checkpointer import checkpoint
from quorate.servers.kafka.log.manifest import unpack_evidence
from quorate.servers.kafka.log.retention import delete_old_segments
from quorate.servers.kafka.log.settings import LogConfig

EVIDENCE = f"t-0/{WRITTEN_EPOCH}"


def all_durable(bench: Bench, *names: str) -> bool:
    return all(map(bench.is_durable, names))


# ---- flush.messages and flush.ms


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("change", ["none", "epoch", "roll", "truncation", "emptied", "restart"])
def test_durable_offset_passes_a_record_only_after_every_file_that_it_needs_is_synced(change: str, seed: int) -> None:
    bench = Bench(seed, flush_messages=1)
    log = bench.log()
    if change != "none":
        bench.filled(3)
    if change == "roll":
        log.roll(3)
    elif change == "truncation":
        log.truncate(1)
        log.roll(1)
    elif change == "emptied":
        log.truncate_fully(9)
    elif change == "restart":
        log = bench.restart()
    append(log, 1, change == "epoch")
    bench.until(lambda: log.written_offset == log.end_offset)
    assert log.durable_offset == log.end_offset - 1
    append(log, 1, change == "epoch")
    bench.until(lambda: log.durable_offset == log.end_offset)
    assert all_durable(bench, EVIDENCE, f"t-0/{METADATA}", *(each.path for each in log.segments.all))


def test_sync_that_began_before_a_truncation_does_not_count_for_later_records() -> None:
    bench = Bench(flush_messages=1)
    log = bench.filled(1)
    append(log, 3)
    bench.until(lambda: log.written_offset == 4)
    log.truncate(2)
    bench.settle()
    assert log.durable_offset == 2


def test_flush_setting_can_be_switched_during_a_sync() -> None:
    bench = Bench(flush_messages=1)
    log = bench.log()
    append(log)
    bench.until(lambda: log.written_offset)
    notified: list[int] = []
    log.tasks.subscribe(lambda: notified.append(log.durable_offset))
    log.settings = LogConfig()
    log.settings = LogConfig({"flush.messages": 1})
    bench.settle()
    assert notified == [1]
    log.settings = LogConfig({"flush.messages": 1})
    assert log.durable_offset == 1
    log.settings = LogConfig()
    bench.filled(1)
    assert (log.durable_offset, bench.is_durable(path(0))) == (2, False)


def test_flush_messages_counts_from_the_previous_sync() -> None:
    bench = Bench()
    bench.filled(2).settings = LogConfig({"flush.messages": 3})
    synced = []
    for _ in range(6):
        bench.filled(1)
        synced.append(bench.is_durable(path(0)))
    assert synced == [False, False, True] * 2


@pytest.mark.parametrize(("values", "synced"), [({"flush.ms": 5000}, True), ({"flush.ms": 9000}, False), ({}, False)])
def test_only_a_new_flush_interval_replaces_the_running_timer(values: dict[str, int], synced: bool) -> None:
    bench = Bench(flush_ms=5000)
    log = bench.filled(1)
    bench.settle(2000)
    log.settings = LogConfig(values)
    bench.settle(2500)
    assert bench.is_durable(path(0)) == synced


def test_flush_timer_rests_while_the_log_is_idle_or_failed() -> None:
    bench = Bench(flush_ms=10)
    log = bench.filled(1)
    bench.files.syncs_to_fail = 1
    bench.settle(100)
    assert not bench.failures
    bench.files.syncs_to_fail = 0
    append(log)
    bench.until(lambda: log.written_offset == 2)
    bench.directory.fail(StorageError("broken"))
    bench.settle(100)
    assert not bench.is_durable(path(0))


# ---- evidence


def test_first_append_makes_the_topic_id_durable_and_marks_the_log_as_quorates() -> None:
    bench = Bench()
    bench.log()
    bench.settle()
    assert not bench.is_durable(f"t-0/{METADATA}")
    bench.filled(1)
    assert all_durable(bench, f"t-0/{METADATA}", f"t-0/{MANIFEST}", EVIDENCE)


@pytest.mark.parametrize(("offset", "epoch", "expected"), [(1, 4, (4, 1, 0)), (5, 0, (0, 0, 5))])
def test_new_epoch_or_gap_is_recorded_before_its_batch(offset: int, epoch: int, expected: tuple[int, int, int]) -> None:
    bench = Bench()
    log = bench.filled(1)
    seen = set()
    bench.disk.on_step = lambda step: seen.add((len(bench.content(0)), unpack_evidence(bench.disk.read(EVIDENCE))))
    log.append_as_follower(placed(offset, epoch), epoch)
    bench.settle()
    assert seen == {(SIZE, (0, 0, 0)), (SIZE, expected), (2 * SIZE, expected)}
    assert bench.is_durable(EVIDENCE)


def test_epoch_that_starts_again_after_a_truncation_is_recorded_again() -> None:
    bench = Bench()
    log = bench.filled(3)
    append(log, 1, 4)
    log.truncate(2)
    append(log, 1, 4)
    bench.settle()
    assert unpack_evidence(bench.disk.read(EVIDENCE)) == (4, 2, 0)


def test_rewrite_is_announced_durably() -> None:
    bench = Bench()
    log = bench.filled(2, 2)
    bench.run(log.allow_rewrite(2))
    assert bench.manifest().rewriting
    assert unpack_evidence(bench.files.durable().read(EVIDENCE)) == (1, 2, 2)


@pytest.mark.parametrize("compacting", [False, True])
def test_clean_stop_ends_a_rewrite_unless_the_cleaner_is_still_running(compacting: bool) -> None:
    bench = Bench()
    log = bench.filled(2, 2)
    bench.run(log.allow_rewrite(2))
    if compacting:
        log.begin_compaction()
    bench.stop()
    assert bench.manifest().rewriting == compacting


# ---- the recovery point


@pytest.mark.parametrize("how", ["roll", "checkpoint", "stop"])
def test_recovery_point_moves_only_past_synced_files(how: str) -> None:
    bench = Bench(index_interval_bytes=0)
    log = bench.filled(1)
    aborted_transaction(log)
    bench.commit()
    append(log, 1, 1)
    if how == "roll":
        log.roll(4)
    else:
        bench.begin(checkpoint(log) if how == "checkpoint" else log.close())
    bench.until(lambda: log.recovery_point.offset or log.recovery_point.synced_prefix)
    assert all_durable(bench, *(path(0, suffix) for suffix in SEGMENT_FILES), path(4, SNAPSHOT), EVIDENCE)
    assert how == "checkpoint" or bench.is_durable(f"t-0/{EPOCHS}")
    bench.settle()
    assert bench.manifest().recovery_point == 4


def test_recovery_point_does_not_pass_a_truncation_that_came_during_its_syncs() -> None:
    for events in range(0, 16, 3):
        bench = Bench()
        log = bench.filled(3)
        log.roll(3)
        for _ in range(events):
            bench.scheduler.step()
        log.truncate_fully(1)
        bench.settle()
        assert (log.recovery_point.offset, bench.manifest().recovery_point) == (0, 0)


def test_failed_sync_fails_the_directory_and_those_who_wait_for_the_recovery_point() -> None:
    bench = Bench()
    log = bench.filled(3)
    bench.files.syncs_to_fail = 1
    log.roll(3)
    assert isinstance(bench.wait(lambda done: log.recovery_point.wait_flushed(3, done)), StorageError)
    assert (log.recovery_point.offset, len(bench.failures)) == (0, 1)


def test_recovery_cost_counts_what_follows_the_synced_prefix() -> None:
    bench = Bench()
    log, cost = bench.filled(3), SIZE + 2048
    costs = [log.recovery_point.recovery_cost]
    bench.run(checkpoint(log))
    costs.append(log.recovery_point.recovery_cost)
    append(log, 2)
    costs.append(log.recovery_point.recovery_cost)
    log.roll(5)
    append(log)
    assert [*costs, log.recovery_point.recovery_cost] == [3 * cost, 0, 2 * cost, cost]
    bench.settle()
    assert (log.recovery_point.synced_prefix, bench.snapshots()) == (None, [5])


def test_flush_all_syncs_every_append_so_far() -> None:
    bench = Bench()
    log = bench.log()
    append(log)
    log.roll(1)
    append(log, 1, 1)
    bench.run(log.flush_all())
    assert all_durable(bench, path(0), path(1), f"t-0/{EPOCHS}", EVIDENCE)
    append(log, 1, 2)
    bench.run(log.flush_all())
    assert all_durable(bench, path(1), f"t-0/{EPOCHS}", EVIDENCE)
    assert (len(bench.content(1)), bench.disk.read(f"t-0/{EPOCHS}")) == (2 * SIZE, b"0\n3\n0 0\n1 1\n2 2\n")


@pytest.mark.parametrize("when", ["before", "during"])
@pytest.mark.parametrize("condition", ["damage", "truncating", "closing", "failure", "roll"])
def test_checkpoint_claims_nothing_if_the_log_changes_state(condition: str, when: str) -> None:
    bench = Bench()
    log = bench.filled(3)
    done = bench.begin(checkpoint(log)) if when == "during" else None
    if condition == "damage":
        log.report(Damage(path(0), 0, 0, 1, "test"))
    elif condition == "truncating":
        log.tasks.begin_truncation(log.volume.discard_later([], 5000))
    elif condition == "closing":
        log.closing = True
    elif condition == "failure":
        log.volume.close()
    else:
        log.roll(3)
    if done is None:
        bench.run(checkpoint(log))
        assert bench.snapshots() == [3] * (condition == "roll")
    bench.settle()
    assert log.recovery_point.synced_prefix is None


def test_checkpoint_waits_for_the_earlier_segments() -> None:
    bench = Bench()
    log = bench.filled(1)
    log.roll(1)
    append(log)
    bench.run(checkpoint(log))
    assert bench.manifest().recovery_point == 2


def test_clean_stop_writes_nothing_for_a_log_that_never_had_a_record() -> None:
    bench = Bench()
    bench.log()
    bench.stop()
    assert sorted(bench.files.list("t-0")) == [f"{0:020}{LOG}", METADATA]


@pytest.mark.parametrize("change", ["roll", "truncation", "emptied"])
def test_clean_stop_syncs_a_change_that_is_not_an_append(change: str) -> None:
    bench = Bench()
    bench.filled(3)
    log = bench.restart(clean=True)
    if change == "roll":
        log.roll(3)
    elif change == "truncation":
        bench.truncate(log, 2)
    else:
        log.truncate_fully(9)
    bench.stop()
    base = log.segments.active.base_offset
    assert all_durable(bench, path(base), path(base, INDEX), path(log.end_offset, SNAPSHOT))


def test_clean_stop_cancels_a_truncation_that_is_still_reading() -> None:
    bench = Bench()
    bench.filled(2, 2).truncate(1)
    log = bench.restart(clean=True)
    assert (log.end_offset, log.damaged) == (4, False)


def test_active_segment_of_a_damaged_log_is_read_again_after_a_crash() -> None:
    bench = Bench()
    bench.filled(3).report(Damage(path(0), 0, 0, 1, "test"))
    bench.stop()
    assert bench.manifest().synced_prefix is None


# ---- damage


def test_replica_learns_of_damage_only_if_it_is_the_first_in_the_log(caplog: pytest.LogCaptureFixture) -> None:
    bench = Bench()
    log = bench.filled(3, 3)
    log.delete_before(1)
    notified: list[int] = []
    log.tasks.subscribe(lambda: None, lambda: notified.append(log.repair_offset))
    for offset in (0, 4, 4, 5, 2):
        log.report(Damage(path(0), offset, offset, offset + 1, "test"))
        bench.settle(1)
    assert (notified, caplog.text.count("is damaged")) == ([3, 1], 3)
    log.delete_before(2)
    assert log.damaged
    log.repaired()
    log.report(Damage(path(0), 4, 4, 5, "test"))
    assert caplog.text.count("is damaged") == 4


def test_compacted_log_is_repaired_from_its_start() -> None:
    bench = Bench()
    log = bench.filled(3, 3)
    log.settings = LogConfig({"cleanup.policy": "compact"})
    log.report(Damage(path(3), 0, 4, 5, "test"))
    assert log.repair_offset == 0


@pytest.mark.parametrize(("offset", "snapshots"), [(1, [2, 4]), (3, [2])])
def test_damage_in_the_synced_prefix_removes_its_snapshot(offset: int, snapshots: list[int]) -> None:
    bench = Bench()
    log = bench.filled(2, 2)
    bench.run(checkpoint(log))
    log.report(Damage(path(0), 0, offset, offset + 1, "test"))
    bench.settle()
    assert bench.snapshots() == log.segments.snapshots == snapshots


@pytest.mark.parametrize("state", ["stopped", "deleted", "failed"])
def test_late_report_of_damage_changes_no_file(state: str) -> None:
    bench = Bench()
    log = bench.filled(2)
    bench.run(checkpoint(log))
    if state == "stopped":
        bench.run(log.close())
    elif state == "deleted":
        log.retire()
    else:
        bench.directory.fail(StorageError("broken"))
    log.report(Damage(path(0), 0, 0, 1, "test"))
    bench.settle()
    assert bench.snapshots() == [2]


def test_unresolved_ranges_are_merged_and_end_with_their_records() -> None:
    bench = Bench()
    log = bench.filled(1)
    produce(log, transactional=True)
    bench.filled(5)
    log.report_unresolved(1, 3)
    log.report_unresolved(2, 5)
    log.delete_before(4)
    assert log.health.unresolved is not None
    assert (log.health.unresolved[2:4], log.last_stable_offset) == ((1, 5), 4)
    log.delete_before(5)
    assert (log.damaged, log.last_stable_offset) == (False, 7)
    assert log.health.unresolved is None


# ---- segments and tasks


def test_new_settings_apply_to_existing_segments() -> None:
    bench = Bench()
    log = bench.filled(3)
    log.settings = LogConfig({"index.interval.bytes": 0, "segment.ms": 2})
    bench.filled(1)
    assert (bench.bases(), len(bench.content(0, INDEX))) == ([0, 3], 16)


@pytest.mark.parametrize(("policy", "bases"), [("compact", [0, 2]), ("delete", [0])])
def test_compaction_lag_limits_the_age_of_the_active_segment(policy: str, bases: list[int]) -> None:
    bench = Bench(cleanup_policy=policy, max_compaction_lag_ms=1)
    bench.log().append_as_follower(b"".join(map(placed, range(4))), 0)
    bench.settle()
    assert bench.bases() == bases


def test_segment_rolls_by_the_age_of_its_first_batch_after_a_restart() -> None:
    for clean in (False, True):
        bench = Bench(segment_ms=2)
        bench.filled(2)
        bench.restart(clean)
        bench.filled(2)
        assert bench.bases() == [0, 3]


def test_follower_stores_a_batch_that_is_larger_than_its_segments() -> None:
    bench = Bench(segment_bytes=SIZE - 1)
    bench.log().append_as_follower(placed(0) + placed(1), 0)
    bench.settle()
    assert bench.bases() == [0, 1]


def test_segment_without_timestamps_or_a_file_counts_as_new() -> None:
    bench = Bench()
    log = bench.log()
    log.append_as_leader(batch(time=-1), 0, START_MS)
    assert log.largest_time(log.segments.active) == bench.env.wall_ms()


def test_batches_are_verified_again_once_they_are_no_longer_recent() -> None:
    bench = Bench()
    log = bench.filled(2)
    log.age()
    bench.filled(1)
    log.age()
    assert [log.read_tail(offset, 9, 999) for offset in (1, 2)] == [None, (placed(2), 3)]
    append(log)
    log.index_before(9)
    assert [*log.segments.active.last_offsets] == [3], "the disk has not confirmed this batch"


def test_removed_segment_stays_readable_for_the_delete_delay() -> None:
    bench = Bench(file_delete_delay_ms=5000)
    log = bench.filled(2, 0)
    aborted_transaction(log)
    log.roll(4)
    bench.settle()
    bench.truncate(log, 1)
    bench.settle()
    assert [bench.bases(each) for each in (REPLACED, INDEX, TIME_INDEX, ABORTED, SNAPSHOT)] == [
        [2, 4],
        [0],
        [0],
        [],
        [],
    ]
    bench.settle(5000)
    assert bench.bases(REPLACED) == []


def test_deleted_log_runs_no_task_and_calls_nobody() -> None:
    bench = Bench()
    log = bench.filled(2)
    events: list[object] = []
    log.tasks.subscribe(lambda: events.append("change"), lambda: events.append("damage"))
    log.tasks.run_as_step(log.volume.discard_later([path(0)], 10))(events.append)
    append(log)
    log.retire()
    log.report(Damage(path(0), 0, 0, 1, "test"))
    bench.settle()
    assert (events, bench.bases()) == ([None], [0])


def test_append_syncs_only_its_segment_once_the_other_files_are_durable() -> None:
    bench = Bench(flush_messages=1)
    bench.filled(1)
    changes = bench.files.changes
    bench.filled(1)
    assert bench.files.changes - changes == 1, "one sync"


@pytest.mark.parametrize("how", ["roll", "checkpoint", "stop", "flush"])
def test_evidence_that_a_killed_process_left_unsynced_is_synced_with_its_batches(how: str) -> None:
    bench = Bench()
    bench.filled(2)
    bench.crash()
    evidence = bench.disk.read(EVIDENCE)
    bench.write(EVIDENCE, b"")
    bench.write(EVIDENCE, evidence)
    log = bench.reopen()
    assert bench.files.file(EVIDENCE).unsynced
    if how == "roll":
        log.roll(2)
    else:
        bench.begin({"checkpoint": checkpoint(log), "stop": log.close(), "flush": log.flush_all()}[how])
    bench.settle()
    assert not bench.files.file(EVIDENCE).unsynced


def test_manifest_does_not_list_the_synced_prefix_of_a_deleted_segment() -> None:
    bench = Bench(retention_ms=1)
    log = bench.filled(3)
    bench.run(checkpoint(log))
    delete_old_segments(log, 2 * START_MS)
    bench.until(lambda: bench.manifest().start_offset)
    assert [each.base for each in bench.manifest().segments] == [3]
