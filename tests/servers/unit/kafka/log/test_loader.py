"""Tests for what the loader trusts, repairs and reports when it opens a partition's directory."""

import pytest
from tests.servers.unit.kafka.log.log_bench import (
    DAY_MS,
    SIZE,
    Bench,
    aborted_transaction,
    append,
    path,
    placed,
    produce,
)
from tests.support.kafka_logs import START_MS, TOPIC_ID, batch

from quorate.servers.kafka.log.checkpoints import pack_offsets
from quorate.servers.kafka.log.file_names import (
    ABORTED,
    CLEANED,
    DELETED,
    EPOCHS,
    HIGH_WATERMARKS,
    INDEX,
    LOG,
    MANIFEST,
    METADATA,
    SNAPSHOT,
    START_OFFSETS,
    SWAP,
    TEMPORARY,
    TIME_INDEX,
    WRITTEN_EPOCH,
)
from quorate.servers.kafka.log.integrity.checkpointer import checkpoint
from quorate.servers.kafka.log.manifest import pack_manifest
from quorate.servers.kafka.log.segment import INDEX_ENTRY, TIME_ENTRY


def stopped(*counts: int) -> Bench:
    bench = Bench(index_interval_bytes=0)
    bench.filled(*counts)
    bench.stop()
    return bench


def as_kafkas(bench: Bench) -> None:
    """Remove the files that only Quorate has."""
    for name in (MANIFEST, WRITTEN_EPOCH):
        bench.files.remove(f"t-0/{name}")


def files_of(bench: Bench) -> dict[str, bytes]:
    return {name: bench.disk.read(f"t-0/{name}") for name in bench.files.list("t-0")}


@pytest.mark.parametrize("kafka", [False, True])
def test_clean_start_reads_no_old_batch_and_changes_no_segment(kafka: bool) -> None:
    bench = stopped(3, 3, 3)
    bench.content(0)[-1] ^= 1
    before = files_of(bench)
    if kafka:
        as_kafkas(bench)
    log = bench.reopen()
    assert (log.damaged, log.end_offset, log.high_watermark, log.topic_id) == (False, 9, 9, TOPIC_ID)
    assert (log.recovery_point.offset, log.epochs.entries()) == (6, [(0, 0), (1, 3), (2, 6)])
    assert [(each.end, each.highest_time()) for each in log.segments.all] == [
        (n + 1, (START_MS + n, n)) for n in (2, 5, 8)
    ]
    assert bench.manifest().written_from == (9 if kafka else 0)
    bench.stop()
    after = files_of(bench)
    assert {name for name in before if before[name] != after.get(name)} == (
        {MANIFEST, WRITTEN_EPOCH} if kafka else set()
    )


def test_idle_log_is_not_written_again_by_a_restart() -> None:
    bench = stopped(3, 3)
    files = {name: file for name, file in bench.files.files.items() if name.startswith("t-0/")}
    bench.reopen()
    bench.stop()
    assert all(bench.files.files[name] is file for name, file in files.items())


def test_appends_after_a_clean_start_are_synced_by_the_next_stop() -> None:
    bench = stopped(3)
    append(bench.reopen())
    bench.stop()
    assert bench.is_durable(path(0))
    assert (bench.manifest().recovery_point, 4 in bench.snapshots()) == (4, True)


@pytest.mark.parametrize("kafka", [False, True])
@pytest.mark.parametrize(
    ("base", "suffix", "fault"),
    [(base, suffix, "lost") for base in (0, 3) for suffix in (INDEX, TIME_INDEX)]
    + [(3, INDEX, "flipped"), (3, INDEX, "padded")],
)
def test_unusable_index_is_rebuilt(base: int, suffix: str, fault: str, kafka: bool) -> None:
    bench = stopped(3, 3)
    healthy = bytes(bench.content(base, suffix))
    if kafka:
        as_kafkas(bench)
    if fault == "lost":
        bench.files.remove(path(base, suffix))
    elif fault == "flipped":
        bench.content(base, suffix)[-1] ^= 1
    else:
        bench.write(path(base, suffix), healthy + INDEX_ENTRY.pack(9, 9999))
    assert not bench.reopen().damaged
    bench.stop()
    assert bench.content(base, suffix) == healthy


@pytest.mark.parametrize(("base", "suffix"), [(0, INDEX), (0, TIME_INDEX), (0, ABORTED), (4, TIME_INDEX)])
def test_index_that_differs_from_the_manifest_is_rebuilt(
    base: int, suffix: str, caplog: pytest.LogCaptureFixture
) -> None:
    bench = Bench(index_interval_bytes=0)
    aborted_transaction(bench.log())
    bench.filled(2, 3)
    bench.stop()
    healthy = bytes(bench.content(base, suffix))
    if base:
        bench.content(base, suffix)[-TIME_ENTRY.size + 1] ^= 1
    else:
        bench.cut(base, 0, suffix)
    assert not bench.reopen().damaged
    assert [each.levelname for each in caplog.records if "differs from the manifest" in each.message] == ["WARNING"]
    bench.stop()
    assert bench.content(base, suffix) == healthy


def test_kafkas_segment_without_timestamps_has_an_empty_time_index() -> None:
    bench = Bench()
    bench.log().append_as_leader(batch(time=-1), 0, START_MS)
    bench.filled(0, 1)
    bench.stop()
    as_kafkas(bench)
    assert bench.reopen().segments.all[0].highest_time() == (-1, 0)


@pytest.mark.parametrize("lost", [[EPOCHS], [MANIFEST], [EPOCHS, MANIFEST]])
def test_leader_epochs_survive_the_loss_of_the_files_that_list_them(lost: list[str]) -> None:
    bench = stopped(2, 2, 2)
    healthy = bench.disk.read(f"t-0/{EPOCHS}")
    for name in lost:
        bench.files.remove(f"t-0/{name}")
    assert bench.reopen().epochs.entries() == [(0, 0), (1, 2), (2, 4)]
    bench.stop()
    assert bench.disk.read(f"t-0/{EPOCHS}") == healthy


def test_leader_epochs_are_limited_to_the_offsets_of_the_log() -> None:
    bench = stopped(2, 2)
    as_kafkas(bench)
    bench.write(f"t-0/{EPOCHS}", b"0\n3\n0 0\n1 2\n5 4\n")
    bench.files.remove(path(0))
    log = bench.reopen()
    assert (log.start_offset, log.epochs.entries(), log.damaged) == (2, [(1, 2)], False)


@pytest.mark.parametrize(
    ("kafka", "snapshots", "known"),
    [(False, True, True), (False, False, True), (True, True, True), (True, False, False)],
)
def test_producers_are_restored_unless_kafka_left_no_snapshot(kafka: bool, snapshots: bool, known: bool) -> None:
    bench = Bench()
    produce(bench.log())
    bench.stop()
    if kafka:
        as_kafkas(bench)
    if not snapshots:
        bench.files.remove(path(1, SNAPSHOT))
    assert (7 in bench.reopen().producers.states) == known


@pytest.mark.parametrize(("time", "forgotten"), [(START_MS, False), (START_MS - 2 * DAY_MS, True), (-1, False)])
def test_producers_may_be_missing_from_a_log_that_is_older_than_their_expiration(time: int, forgotten: bool) -> None:
    bench = Bench()
    bench.log().append_as_leader(batch(time=time), 0, START_MS)
    assert bench.restart(clean=True).producers.forgotten == forgotten


@pytest.mark.parametrize("segments", ["old", "none"])
def test_log_that_ends_before_its_start_offset_continues_there(segments: str) -> None:
    bench = Bench()
    produce(bench.log())
    bench.filled(1, 2)
    bench.stop()
    bench.write(f"t-0/{MANIFEST}", pack_manifest(bench.manifest()._replace(start_offset=9)))
    for base in (0, 2) if segments == "none" else ():
        bench.files.remove(path(base))
    log = bench.reopen()
    assert (log.start_offset, log.end_offset, log.recovery_point.offset, len(log.producers.states)) == (9, 9, 9, 0)
    assert ([each.base_offset for each in log.segments.all], log.segments.snapshots) == ([9], [])
    assert (bench.bases(), bench.snapshots(), bench.bases(INDEX)) == ([9], [], [])


def test_files_that_nothing_needs_are_removed_and_foreign_ones_stay() -> None:
    bench = stopped(2, 2)
    for name in (f"notes{LOG}", f"notes{INDEX}", f"notes{SNAPSHOT}"):
        bench.write(f"t-0/{name}", b"x")
    before = files_of(bench)
    for base, suffix in (
        (1, INDEX),
        (1, TIME_INDEX),
        (1, ABORTED),
        (1, SNAPSHOT),
        (9, SNAPSHOT),
        (1, LOG + DELETED),
        (1, TEMPORARY),
    ):
        bench.write(path(base, suffix), b"x")
    assert bench.reopen().segments.snapshots == [2, 4]
    assert files_of(bench) == before


@pytest.mark.parametrize("deleted", [False, True])
def test_first_segment_is_lost_unless_retention_has_renamed_it(deleted: bool) -> None:
    bench = stopped(2, 2, 2)
    bench.files.rename(path(0), path(0, LOG + DELETED) if deleted else "elsewhere")
    log = bench.reopen()
    assert (log.start_offset, log.damaged) == ((2, False) if deleted else (0, True))
    assert (bench.manifest().start_offset, bench.bases(LOG + DELETED)) == (log.start_offset, [])


def test_checkpointed_start_offset_explains_a_missing_first_segment() -> None:
    bench = stopped(2, 2, 2)
    bench.files.remove(path(0))
    bench.write(START_OFFSETS, pack_offsets({("t", 0): 2}))
    log = bench.reopen()
    assert (log.start_offset, log.damaged, bench.bases()) == (2, False, [2, 4])


@pytest.mark.parametrize(("clean", "left"), [(False, [4]), (True, [4]), (True, [])])
def test_gaps_that_kafkas_cleaner_left_are_skipped(clean: bool, left: list[int]) -> None:
    bench = stopped(2, 2, 2, 2)
    as_kafkas(bench)
    bench.files.remove(path(2))
    bench.cut(4, len(left) * SIZE)
    bench.reopen()
    bench.end(clean)
    bench.files.remove(path(0, INDEX))
    assert not bench.reopen().damaged
    assert bench.offsets() == [0, 1, *left, 6, 7]


@pytest.mark.parametrize(
    ("rewriting", "clean", "damaged"), [(True, False, False), (True, True, True), (False, False, True)]
)
def test_segment_of_another_size_is_expected_only_after_a_crash_during_compaction(
    rewriting: bool, clean: bool, damaged: bool
) -> None:
    bench = Bench()
    bench.filled(2, 2)
    bench.end(clean)
    bench.write(f"t-0/{MANIFEST}", pack_manifest(bench.manifest()._replace(rewriting=rewriting)))
    bench.write(path(0), placed(0) + placed(1, size=5))
    assert bench.reopen().damaged == damaged


@pytest.mark.parametrize(("clean", "expected_end"), [(False, 2), (True, 4)])
def test_log_below_its_high_watermark_is_incomplete_but_reuses_offsets_that_were_not_synced(
    clean: bool, expected_end: int
) -> None:
    bench = Bench()
    bench.filled(4)
    bench.settle(6000)
    bench.end(clean)
    bench.cut(0, 2 * SIZE)
    log = bench.reopen()
    assert (log.health.expected_end, log.lost) == (expected_end, expected_end == 4)
    assert (log.high_watermark, bench.manifest().expected_end) == (2, expected_end)
    assert bench.restart().incomplete


@pytest.mark.parametrize("byte", [-5, 6 - SIZE], ids=["value", "offset"])
def test_damaged_tail_keeps_the_offsets_below_the_high_watermark_unused(byte: int) -> None:
    bench = Bench()
    bench.filled(4)
    bench.crash()
    bench.write(HIGH_WATERMARKS, pack_offsets({("t", 0): 4}))
    bench.content(0)[byte] ^= 1
    log = bench.reopen()
    assert (log.end_offset, log.health.expected_end, log.lost) == (3, 4, True)


def test_unresolved_transactions_are_remembered_while_the_log_has_their_records() -> None:
    bench = Bench()
    log = bench.filled(4)
    log.report_unresolved(2, 3)
    log = bench.restart(clean=True)
    assert log.health.unresolved is not None
    assert log.health.unresolved[2:4] == (2, 3)
    bench.stop()
    bench.cut(0, 2 * SIZE)
    assert bench.reopen().health.unresolved is None


def test_segments_that_recovery_has_read_are_synced_before_the_log_opens() -> None:
    bench = Bench()
    bench.filled(2, 2, 2)
    bench.crash()
    bench.write(f"t-0/{MANIFEST}", b"")
    assert bench.reopen().recovery_point.offset == bench.manifest().recovery_point == 4
    assert all(bench.is_durable(path(base, suffix)) for base in (0, 2) for suffix in (LOG, INDEX, TIME_INDEX))


@pytest.mark.parametrize("flush_messages", [1, 2])
def test_records_of_a_killed_process_are_synced_if_the_topic_requires_it(flush_messages: int) -> None:
    bench = Bench()
    bench.filled(2)
    bench.values["flush.messages"] = flush_messages
    assert bench.restart().durable_offset == 2
    assert bench.is_durable(path(0)) == (flush_messages == 1)


@pytest.mark.parametrize("content", [None, b"version: 0\n", b"version: 0\ntopic_id: x"])
def test_topic_id_is_unknown_without_a_valid_file(content: bytes | None) -> None:
    bench = stopped(1)
    bench.files.remove(f"t-0/{METADATA}")
    if content is not None:
        bench.write(f"t-0/{METADATA}", content)
    assert bench.reopen().topic_id == bytes(16)


# ---- the synced prefix of the active segment


def with_prefix() -> Bench:
    """Return a killed log with six synced batches and three later ones. Offset 2 is corrupt, but is not read again."""
    bench = Bench(index_interval_bytes=0)
    log = bench.log()
    aborted_transaction(log)
    bench.filled(4)
    bench.run(checkpoint(log))
    aborted_transaction(log)
    bench.filled(1)
    log.index_before(9)
    bench.wait(log.volume.submit(*log.segments.active.save()))
    bench.crash()
    return bench


def test_recovery_keeps_the_synced_prefix_and_rebuilds_only_the_later_index_entries() -> None:
    bench = with_prefix()
    healthy = {suffix: bytes(bench.content(0, suffix)) for suffix in (INDEX, TIME_INDEX, ABORTED)}
    for suffix, content in healthy.items():
        bench.write(path(0, suffix), content[:-4] + b"\xff" * 99)
    bench.content(0)[70] ^= 1
    log = bench.reopen()
    assert (log.damaged, log.end_offset, bench.manifest().recovery_point) == (False, 9, 6)
    assert 0 < log.recovery_point.recovery_cost < 4 * 2048
    bench.stop()
    assert {suffix: bench.content(0, suffix) for suffix in healthy} == healthy


@pytest.mark.parametrize("fault", [INDEX, TIME_INDEX, ABORTED, SNAPSHOT, "time", "entry", "batch"])
def test_prefix_that_disagrees_with_a_file_is_given_up_durably(fault: str) -> None:
    bench = with_prefix()
    prefix = bench.manifest().segments[0]
    if fault == "time":
        bench.content(0, TIME_INDEX)[(prefix.time_entries - 1) * TIME_ENTRY.size + 1] ^= 1
    elif fault == "entry":
        bench.content(0, INDEX)[prefix.index_entries * INDEX_ENTRY.size - 1] ^= 1
    elif fault == "batch":
        bench.content(0)[prefix.size - 1] ^= 1
    else:
        bench.cut(6 if fault == SNAPSHOT else 0, 0, fault)
    log = bench.reopen()
    assert (log.damaged, log.end_offset, log.segments.active.aborted) == (fault == "batch", 9, 2)
    assert (log.recovery_point.synced_prefix, bench.manifest().recovery_point) == (None, 0)


# ---- interrupted compaction


@pytest.mark.parametrize(
    ("unfinished", "bases", "offsets"),
    [(None, [0, 2, 6], [0, 1, 3, 5, 6, 7]), (6, [0, 2, 6], [0, 1, 3, 5, 6, 7]), (2, [0, 2, 4, 6], [*range(8)])],
)
def test_complete_cleaned_segment_replaces_exactly_its_sources(
    unfinished: int | None, bases: list[int], offsets: list[int]
) -> None:
    bench = stopped(2, 2, 2, 2)
    as_kafkas(bench)
    bench.write(path(2, LOG + SWAP), placed(3, 1) + placed(5, 2))
    for name in (path(2, INDEX + SWAP), path(4, ".log.1.damaged"), f"t-0/notes{LOG}"):
        bench.write(name, b"")
    if unfinished is not None:
        bench.write(path(unfinished, TIME_INDEX + CLEANED), b"")
    assert not bench.reopen().damaged
    assert (bench.bases(), bench.offsets()) == ([*bases, None], offsets)
    assert (bench.bases(SWAP), bench.bases(CLEANED), bench.bases(".damaged")) == ([], [], [4])
    assert bench.snapshots() == [*bases[1:], 8][bases == [0, 2, 6] :]


def test_damaged_cleaned_segment_is_swapped_in_and_reported() -> None:
    bench = stopped(2, 2, 2)
    as_kafkas(bench)
    bench.write(path(0, LOG + SWAP), placed(1)[:-1] + b"x" + placed(3, 1))
    assert bench.reopen().damaged
    assert bench.bases() == [0, 4]


def test_swap_that_has_renamed_its_log_file_is_completed() -> None:
    bench = stopped(2, 2)
    before = files_of(bench)
    bench.files.rename(path(0, INDEX), path(0, INDEX + SWAP))
    bench.reopen()
    assert files_of(bench) == before


# ---- what the manifest proves


@pytest.mark.parametrize(("recovery_point", "read"), [(2, True), (4, False)])
def test_segment_after_the_recovery_point_is_read_although_the_manifest_lists_it(
    recovery_point: int, read: bool
) -> None:
    bench = Bench()
    bench.filled(2, 2, 2)
    bench.crash()
    bench.write(f"t-0/{MANIFEST}", pack_manifest(bench.manifest()._replace(recovery_point=recovery_point)))
    bench.content(2)[SIZE - 1] ^= 1
    assert bench.reopen().damaged == read


def test_segment_that_the_manifest_does_not_list_is_read(caplog: pytest.LogCaptureFixture) -> None:
    bench = stopped(2, 2, 2)
    manifest = bench.manifest()
    bench.write(f"t-0/{MANIFEST}", pack_manifest(manifest._replace(segments=manifest.segments[::2])))
    bench.content(2)[SIZE - 1] ^= 1
    assert bench.reopen().damaged
    assert "is read from this segment on" not in caplog.text


@pytest.mark.parametrize("clean", [False, True])
def test_changed_segment_is_worth_a_warning_only_after_a_clean_stop(
    clean: bool, caplog: pytest.LogCaptureFixture
) -> None:
    bench = Bench()
    bench.filled(2, 2)
    bench.end(clean)
    bench.files.remove(path(0, INDEX))
    bench.reopen()
    assert [each.levelname for each in caplog.records].count("WARNING") == clean


@pytest.mark.parametrize(
    ("first", "rewriting", "damaged"),
    [(None, False, True), (None, True, True), (placed(0), False, True), (placed(0), True, False), (b"", True, True)],
    ids=["next is lost", "next is lost, compacting", "short", "merged copy", "empty"],
)
def test_gap_in_kafkas_part_of_a_log_is_damage_if_the_manifest_had_no_gap_there(
    first: bytes | None, rewriting: bool, damaged: bool
) -> None:
    bench = stopped(2, 2, 2)
    as_kafkas(bench)
    bench.reopen()
    bench.crash()
    bench.write(f"t-0/{MANIFEST}", pack_manifest(bench.manifest()._replace(rewriting=rewriting)))
    bench.files.remove(path(2))
    if first is not None:
        bench.write(path(0), first)
    assert bench.reopen().damaged == damaged
    assert (bench.log().evidence.written_from, bench.log().evidence.epochs_from) == ((0, 6) if damaged else (6, 0))


@pytest.mark.parametrize("crashed", [False, True])
def test_time_index_continues_after_the_entry_of_a_clean_stop(crashed: bool) -> None:
    bench = Bench()
    bench.filled(3)
    bench.restart(clean=True)
    bench.filled(1)
    if crashed:
        bench.restart()
    bench.stop()
    assert [*TIME_ENTRY.iter_unpack(bench.content(0, TIME_INDEX))] == [(START_MS + 2, 2), (START_MS + 3, 3)]


def test_restart_adds_no_recovery_cost() -> None:
    bench = Bench(index_interval_bytes=0)
    bench.filled(5)
    log = bench.restart(clean=True)
    assert (log.segments.active.batch_count, log.recovery_point.recovery_cost) == (5, 0)
