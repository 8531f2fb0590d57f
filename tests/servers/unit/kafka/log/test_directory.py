"""Tests for a log directory: its start and stop, its checkpoints, deleted logs and the background jobs."""

from collections.abc import Callable
from typing import Any

import pytest
from tests.servers.unit.kafka.log.log_bench import DAY_MS, SIZE, Bench, aborted_transaction, append, path, produce
from tests.support.kafka_logs import START_MS, TOPIC_ID, VirtualTime, batch

from quorate.errors import StorageError
from quorate.servers.kafka.log.checkpoints import unpack_offsets
from quorate.servers.kafka.log.directory import LogDirectory
from quorate.servers.kafka.log.file_names import (
    ABORTED,
    CLEAN_SHUTDOWN,
    CLEANED_OFFSETS,
    DELETE,
    HIGH_WATERMARKS,
    METADATA_POSITION,
    RECOVERY_POINTS,
    START_OFFSETS,
    STRAY,
    TOPIC_IDS,
)
from quorate.servers.kafka.log.meta_properties import MetaProperties
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.schedule import Schedule
from quorate.servers.kafka.log.settings import LogConfig

KEY = ("t", 0)
BUSY = Schedule(initial_delay=5000, retention=5000, cleaner_backoff=5000, scrub_rate=0)


def unopened(bench: Bench, **options: Any) -> LogDirectory:
    """Replace the directory of a bench that has ended."""
    bench.env = VirtualTime(bench.scheduler, 1)
    bench.disk.open(lambda call: call())
    identity = MetaProperties(1, "cluster", bytes(16))
    settings = LogConfig(bench.values)
    bench.directory = LogDirectory(
        bench.env, bench.disk, identity, lambda topic: settings, bench.failures.append, **options
    )
    return bench.directory


def restarted(bench: Bench, schedule: Schedule = BUSY, **options: Any) -> LogDirectory:
    bench.stop()
    assert bench.wait(unopened(bench, schedule=schedule, **options).open) is None
    return bench.directory


def checkpoint(bench: Bench, name: str) -> dict[tuple[str, int], int] | None:
    durable = bench.files.durable()
    return unpack_offsets(durable.read(name)) if durable.exists(name) else {}


def folders(bench: Bench, ending: str) -> list[str]:
    return [name for name in bench.files.list("") if name.endswith(ending)]


# ---- start and stop


def test_clean_shutdown_counts_for_one_start_only() -> None:
    bench = Bench()
    bench.stop(7)
    bench.write("left.tmp", b"")
    assert bench.start().broker_epoch == 7
    assert (bench.files.durable().exists(CLEAN_SHUTDOWN), bench.files.exists("left.tmp")) == (False, False)
    bench.crash()
    assert bench.start().broker_epoch == -1


def test_log_that_was_moved_in_after_a_clean_shutdown_is_recovered() -> None:
    bench = Bench()
    bench.filled(2)
    bench.stop()
    bench.files.remove(RECOVERY_POINTS)
    bench.write(path(0), bench.content(0) + batch()[:20])
    assert (bench.reopen().end_offset, bench.log().damaged) == (2, False)


def test_only_partition_directories_are_opened_and_only_deleted_ones_are_removed() -> None:
    bench = Bench()
    bench.stop()
    kept = ["__cluster_metadata-0", "lost+found", f"t-1.{'a' * 32}{STRAY}"]
    for name in (*kept, f"t-2.{'a' * 32}{DELETE}"):
        bench.files.make_folder(name)
    assert not bench.start().logs
    bench.settle()
    assert sorted(bench.files.folders) == ["", *kept]


def test_damaged_checkpoint_counts_as_empty(caplog: pytest.LogCaptureFixture) -> None:
    bench = Bench()
    bench.filled(2)
    bench.stop()
    bench.write(HIGH_WATERMARKS, b"garbage")
    assert (bench.reopen().high_watermark, caplog.text.count("is damaged")) == (0, 1)


def test_recovery_point_that_a_start_lowers_is_in_the_checkpoint_before_any_append() -> None:
    """Apache Kafka has no manifest, and would trust the segments before the old recovery point."""
    bench = Bench()
    bench.filled(2, 2, 2)
    bench.log("u")
    bench.stop()
    bench.files.remove(path(4))
    bench.reopen()
    assert checkpoint(bench, RECOVERY_POINTS) == {KEY: 2, ("u", 0): 0}


def test_failed_start_reports_its_error_and_is_never_closed_cleanly() -> None:
    bench = Bench()
    bench.filled(2)
    bench.stop()
    directory = unopened(bench)
    bench.files.reads_to_fail = 1
    results: list[object] = []

    def opened(error: StorageError | None) -> None:
        results.append(type(error))
        directory.close(1, results.append)

    directory.open(opened)
    bench.settle()
    assert (results, directory.offline, bench.failures) == ([StorageError, None], True, [])


def test_stop_ends_a_start_in_progress() -> None:
    bench = Bench()
    bench.stop()
    directory, results = unopened(bench), list[object]()
    directory.open(results.append)
    assert bench.wait(lambda done: directory.close(1, done)) is None
    bench.settle()
    assert (results, directory.offline) == ([], True)


def test_clean_stop_completes_deletions_syncs_the_position_and_then_writes_nothing() -> None:
    bench = Bench()
    log = bench.filled(2)
    other = bench.log("u")
    bench.directory.delete(other)
    bench.directory.write_position(b"1")
    log.delete_before(1)
    assert bench.wait(lambda done: bench.directory.close(1, done)) is None
    assert (bench.is_durable(METADATA_POSITION), bench.files.exists("u-0"), bench.directory.offline) == (
        True,
        False,
        True,
    )
    assert [checkpoint(bench, name) for name in (START_OFFSETS, HIGH_WATERMARKS)] == [{KEY: 1}, {KEY: 2}]
    bench.directory.write_position(b"2")
    log.high_watermark = 1
    bench.settle(6000)
    assert (bench.disk.read(METADATA_POSITION), checkpoint(bench, HIGH_WATERMARKS)) == (b"1", {KEY: 2})


@pytest.mark.parametrize("salvaged", [False, True])
def test_only_the_named_logs_are_salvaged(salvaged: bool) -> None:
    bench = Bench()
    bench.filled(2, 2, 2)
    bench.stop()
    bench.files.remove(path(2))
    bench.cut(4, SIZE)
    bench.wait(unopened(bench, salvage=["t-0" if salvaged else "u-0"]).open)
    assert bench.log().damaged != salvaged
    if salvaged:
        assert (bench.manifest().expected_end, bench.bases(".damaged"), bench.bases(".cleaned")) == (-1, [0, 4], [])
        found = [(each.base_offset, each.count) for each in bench.all_batches(bench.log())]
        assert found == [(0, 1), (1, 1), (3, 0), (4, 1), (5, 0)]


# ---- checkpoints and the metadata position


def test_checkpoints_are_written_periodically() -> None:
    bench = Bench()
    bench.filled(2, 2)
    bench.settle(60_000)
    found = [checkpoint(bench, name) for name in (HIGH_WATERMARKS, RECOVERY_POINTS, START_OFFSETS, TOPIC_IDS)]
    assert found == [{KEY: 4}, {KEY: 2}, {KEY: 0}, {KEY: int.from_bytes(TOPIC_ID)}]
    for start in (1, 3):
        bench.log().delete_before(start)
        bench.settle(100)
        assert checkpoint(bench, START_OFFSETS) == {KEY: start}


@pytest.mark.parametrize("effect", ["create", "delete", "periodic"])
def test_metadata_position_is_durable_before_it_has_an_effect(effect: str) -> None:
    bench = Bench()
    log = bench.filled(1)
    for content in (b"1", b"2"):
        bench.directory.write_position(content)
        if effect == "create":
            bench.log(content.decode())
            bench.until(lambda: bench.files.exists(f"{content.decode()}-0"))  # noqa: B023
        elif effect == "delete" and not log.deleted:
            bench.directory.delete(log)
            bench.until(lambda: not bench.files.exists("t-0"))
        else:
            bench.settle(5000)
        assert bench.files.durable().read(METADATA_POSITION) == content


def test_failed_directory_writes_nothing() -> None:
    bench = Bench()
    log = bench.filled(2)
    bench.directory.write_position(b"1")
    bench.settle(10)
    bench.directory.fail(StorageError("broken"))
    changes = bench.files.changes
    bench.directory.set_aside(log, "test")
    bench.directory.sync_position()
    bench.settle(61_000)
    assert (bench.files.changes, bench.directory.missing) == (changes, {})


# ---- deleted and lost logs


def test_new_log_shares_nothing_with_a_deleted_one_of_its_name() -> None:
    bench = Bench(file_delete_delay_ms=3000)
    old = bench.filled(2, 2)
    bench.settle(5000)
    bench.directory.delete(old)
    new = bench.log()
    bench.directory.delete(old)
    bench.directory.set_aside(old, "test")
    bench.until(lambda: folders(bench, DELETE))
    assert (checkpoint(bench, HIGH_WATERMARKS), bench.directory.missing) == ({}, {})
    assert (bench.filled(1), bench.offsets(), bench.bases(), len(folders(bench, DELETE))) == (new, [0], [0], 1)
    bench.settle(3000)
    assert (folders(bench, DELETE), checkpoint(bench, TOPIC_IDS)) == ([], {KEY: int.from_bytes(TOPIC_ID)})


@pytest.mark.parametrize("records", [0, 2])
def test_log_that_is_set_aside_is_kept_and_missing_if_it_had_committed_records(records: int) -> None:
    bench = Bench(file_delete_delay_ms=10)
    log = bench.filled(records)
    bench.settle(5000)
    bench.directory.set_aside(log, "test")
    bench.settle()
    bench.crash()
    assert (bench.start().missing, len(folders(bench, STRAY))) == ({KEY: 2} if records else {}, 1)
    assert checkpoint(bench, TOPIC_IDS) == ({KEY: int.from_bytes(TOPIC_ID)} if records else {})


def test_lost_log_is_missing_for_its_topic_id_until_that_is_handled() -> None:
    bench = Bench()
    bench.filled(2)
    bench.log("u")
    bench.stop()
    bench.files.discard("t-0")
    bench.start()
    directory = restarted(bench)
    asked = ((KEY, TOPIC_ID), (KEY, bytes(16)), (("u", 0), TOPIC_ID))
    assert [directory.is_missing(*each) for each in asked] == [True, False, False]
    directory.forget_missing(KEY)
    bench.settle(100)
    assert [list(checkpoint(bench, name) or ()) for name in (HIGH_WATERMARKS, TOPIC_IDS)] == [[("u", 0)]] * 2


# ---- background jobs


def compactable(bench: Bench, topic: str = "t") -> PartitionLog:
    log = bench.log(topic)
    for _ in range(3):
        log.append_as_leader(batch(keys=[b"k"]), 0, START_MS)
    log.roll(log.end_offset)
    log.high_watermark = log.end_offset
    return log


@pytest.mark.parametrize(
    ("clean", "full", "cleaned"), [(True, False, True), (False, False, False), (True, True, False)]
)
def test_cleaner_runs_unless_it_is_disabled_or_the_disk_is_full(clean: bool, full: bool, cleaned: bool) -> None:
    bench = Bench(cleanup_policy="compact", min_cleanable_dirty_ratio=0.01)
    restarted(bench, clean=clean).set_full(full)
    compactable(bench)
    bench.settle(4000)
    assert bench.log().evidence.cleaned_offset == -1
    for end in (3, 6):
        bench.settle(5000)
        assert checkpoint(bench, CLEANED_OFFSETS) == ({KEY: end} if cleaned else {})
        compactable(bench)


@pytest.mark.parametrize(
    ("idle", "backoff", "cleaned"), [(True, 60_000, True), (True, 5000, False), (False, 10, False)]
)
def test_new_backoff_replaces_the_one_that_is_running(idle: bool, backoff: int, cleaned: bool) -> None:
    bench = Bench(cleanup_policy="compact", min_cleanable_dirty_ratio=0.01)
    directory = restarted(bench)
    bench.settle(5500 if idle else 0)
    log = compactable(bench)
    bench.settle(100)
    directory.reconfigure(BUSY._replace(cleaner_backoff=backoff))
    bench.settle()
    assert log.evidence.cleaned_offset == (3 if cleaned else -1)
    if cleaned:
        compactable(bench)
        bench.settle(10_000)
        assert log.evidence.cleaned_offset == 3


@pytest.mark.parametrize("policy", ["compact", "delete"])
@pytest.mark.parametrize("meanwhile", ["nothing", "failure"])
def test_nothing_is_removed_before_the_settings_are_confirmed_or_after_a_failure(meanwhile: str, policy: str) -> None:
    bench, waiting = Bench(cleanup_policy=policy, retention_ms=1), list[Callable[[int], None]]()
    directory = restarted(bench, confirm=waiting.append)
    log = compactable(bench)
    bench.settle(6000)
    size = log.segments.size
    for _ in range(2 if policy == "compact" else 0):  # These confirm retention and the ranking of the logs.
        waiting.pop(0)(bench.env.wall_ms())
    assert log.segments.size == size > 0
    if meanwhile == "failure":
        directory.fail(StorageError("broken"))
    waiting.pop(0)(bench.env.wall_ms())
    bench.settle()
    assert (log.segments.size == size) == (meanwhile == "failure")


@pytest.mark.parametrize("full", [False, True])
def test_retention_runs_sooner_while_the_disk_is_full(full: bool) -> None:
    bench = Bench(retention_ms=1)
    bench.filled(2)
    bench.stop()
    directory = unopened(bench, schedule=BUSY)
    directory.set_full(full)
    bench.wait(directory.open)
    bench.settle(1500)
    assert bench.log().start_offset == (2 if full else 0)


@pytest.mark.parametrize("compacting", [False, True])
def test_retention_waits_for_the_cleaner(compacting: bool) -> None:
    bench = Bench(retention_ms=1)
    log = bench.filled(2)
    log.compacting = compacting
    bench.wait(lambda done: bench.directory.delete_old(lambda: done(None)))
    assert log.start_offset == (0 if compacting else 2)


@pytest.mark.patches
def test_retention_skips_a_log_that_is_deleted_before_its_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.servers.kafka.log.directory.LOGS_PER_TURN", 1)
    bench = Bench(retention_ms=1)
    first, second = compactable(bench), compactable(bench, "u")
    bench.settle()
    bench.directory.delete_old(lambda: None)
    bench.directory.delete(second)
    bench.settle()
    assert (first.start_offset, second.start_offset, bench.failures) == (3, 0, [])


def test_idle_producers_and_their_rejections_are_dropped_periodically() -> None:
    bench = Bench()
    restarted(bench, BUSY._replace(producer_check=1000, producer_expiration=1500))
    log = bench.log()
    produce(log)
    log.producers.reject(8, 0, 5)
    bench.settle(2500)
    assert (len(log.producers.states), log.producers.rejected) == (1, {})
    bench.settle(1000)
    assert not log.producers.states


def test_recent_batches_are_verified_again_after_seconds() -> None:
    bench = Bench()
    log = bench.filled(1)
    bench.settle(10_000)
    assert log.read_tail(0, 1, 999) is None


SCRUBBING = BUSY._replace(scrub_rate=1000, scrub_interval=DAY_MS)


def test_scrubber_reads_past_damage_at_its_rate_and_verifies_transaction_indexes() -> None:
    bench = Bench()
    aborted_transaction(bench.log())
    bench.filled(0, 10, 10)
    scrubber = restarted(bench, SCRUBBING).scrubber
    bench.content(2)[SIZE - 1] ^= 1
    bench.content(0, ABORTED)[9] ^= 1
    bench.settle(6000)
    assert (scrubber.passes, bench.log().repair_offset) == (0, 2)
    bench.settle(2000)
    assert (scrubber.passes, scrubber.bytes_read, bench.log().repair_offset) == (1, bench.log().segments.size - SIZE, 0)


@pytest.mark.parametrize("change", ["deleted", "emptied", "failed", "shortened"])
def test_scrubber_leaves_a_log_that_goes_away(change: str) -> None:
    bench = Bench()
    aborted_transaction(bench.log())
    bench.filled(8, 10, 10)
    directory = restarted(bench, SCRUBBING)
    log = bench.log()
    bench.settle(5100)
    read = directory.scrubber.bytes_read
    if change == "deleted":
        directory.delete(log)
    elif change == "emptied":
        log.truncate_fully(0)
    elif change == "failed":
        bench.content(0, ABORTED)[9] ^= 1
        directory.fail(StorageError("broken"))
    else:
        log.delete_before(29)
    bench.settle(3000)
    assert (directory.scrubber.passes, log.damaged) == (1, False)
    assert directory.scrubber.bytes_read - read == (SIZE if change == "shortened" else 0)


def test_checkpointer_skips_a_log_that_is_deleted_before_its_turn() -> None:
    bench = Bench()
    directory = restarted(bench, Bench.schedule._replace(recovery_bytes=0))
    logs = [bench.log("t", number) for number in range(5)]
    for log in logs:
        append(log, 1 + log.partition)
    bench.until(lambda: logs[4].segments.snapshots)
    directory.delete(logs[0])
    bench.settle()
    assert ([log.recovery_point.synced_prefix is not None for log in logs], bench.failures) == (
        [False, *[True] * 4],
        [],
    )


def test_records_are_kept_forever_without_a_retention_limit() -> None:
    bench = Bench(retention_ms=-1)
    log = bench.filled(2, 2)
    bench.wait(lambda done: bench.directory.delete_old(lambda: done(None)))
    assert log.start_offset == 0
