"""Tests for a partition's log: duplicates, limits of appends and reads, and the handling of lost records."""

from collections.abc import Callable
from functools import partial

import pytest
from tests.servers.unit.kafka.log.log_bench import SIZE, Bench, append, error_of, marker, path, placed, produce
from tests.support.kafka_logs import START_MS, batch, whole_batches

from quorate.errors import StorageError, TooManyOpenFilesError
from quorate.servers.kafka.log.damage import Damage
from quorate.servers.kafka.log.file_names import REJOINED, WRITTEN_EPOCH
from quorate.servers.kafka.log.manifest import pack_evidence
from quorate.servers.kafka.log.partition import LogAppendInfo, PartitionLog
from quorate.servers.kafka.log.segment import RECENT, RELATIVE_OFFSET_MAX
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.batches import CONTROL, TRANSACTIONAL, Record, build

# ---- appends


def test_append_returns_its_offsets_and_the_log_start() -> None:
    log = Bench().filled(3)
    log.delete_before(2)
    info = log.append_as_leader(batch(2), 0, START_MS)
    assert (info.first_offset, info.last_offset, info.log_start_offset) == (3, 4, 2)
    assert (info.log_append_time, info.duplicate, len(log.producers.states)) == (-1, False, 0)


def test_open_transaction_admits_only_transactional_batches() -> None:
    log = Bench().log()
    produce(log)
    produce(log, transactional=True)
    assert error_of(lambda: produce(log)) == ErrorCode.INVALID_TXN_STATE
    bumped = batch(attributes=TRANSACTIONAL, producer_id=7, producer_epoch=1, base_sequence=0)
    assert log.append_as_leader(bumped, 0, START_MS).first_offset == 2


def test_broker_cannot_append_nothing() -> None:
    log = Bench().log()
    assert error_of(lambda: log.append_as_leader(b"", 0, START_MS, client=False)) == ErrorCode.INVALID_RECORD


@pytest.mark.parametrize("client", [True, False])
def test_other_control_records_do_not_end_a_transaction(client: bool) -> None:
    log = Bench().log()
    produce(log, transactional=True)
    other = [Record(b"\0\0\0\5", bytes(6), START_MS)]
    data = build(other, base_offset=1, leader_epoch=0, attributes=CONTROL, producer_id=7, producer_epoch=0)
    if client:
        log.append_as_follower(data, 0)
    else:
        log.append_as_leader(data, 0, START_MS, client=False)
    assert (log.end_offset, log.producers.first_open(2), log.producers.states[7].next_sequence) == (2, 0, 1)


def test_follower_tracks_transactions_and_indexes_the_aborted_ones() -> None:
    bench = Bench()
    leader, follower = bench.log("leader"), bench.log()
    append(leader)
    for producer in (1, 2, 3):
        produce(leader, producer, transactional=producer > 1)
    leader.append_as_leader(marker(2, abort=True), 0, START_MS, client=False)
    bench.settle()
    follower.append_as_follower(bench.fetch(leader, 0), 0)
    assert follower.producers.states == leader.producers.states
    assert (follower.segments.active.aborted, follower.producers.forgotten) == (1, False)
    assert bench.commit().last_stable_offset == 3
    follower.delete_before(4)
    assert follower.last_stable_offset == 4


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (placed(5)[:16] + b"\1" + placed(5)[17:], ErrorCode.CORRUPT_MESSAGE),
        (placed(5)[:8] + (9).to_bytes(4) + placed(5)[12:17] + bytes(4) + placed(5)[21:], ErrorCode.CORRUPT_MESSAGE),
        (placed(-1, count=8), ErrorCode.INVALID_RECORD),
        (placed(3, count=2), ErrorCode.INVALID_RECORD),
        (placed(4, count=2) + placed(5, count=2), ErrorCode.INVALID_RECORD),
    ],
    ids=["magic", "length", "negative offset", "before the start", "overlap"],
)
def test_empty_follower_rejects_invalid_batches(data: bytes, code: ErrorCode) -> None:
    log = Bench().log()
    log.truncate_fully(5)
    assert error_of(lambda: log.append_as_follower(data, 0)) == code
    assert (log.start_offset, log.end_offset) == (5, 5)


def test_follower_keeps_its_epoch_for_batches_without_one() -> None:
    log = Bench().log()
    log.append_as_follower(placed(0, 3) + placed(1, -1), 3)
    assert (log.end_offset, log.epochs.entries()) == (2, [(3, 0)])


@pytest.mark.parametrize("limit", [{"segment_ms": 1}, {"segment_bytes": 2 * SIZE}])
def test_follower_rolls_inside_one_response(limit: dict[str, int]) -> None:
    bench = Bench(**limit)
    data = b"".join(map(placed, range(5)))
    bench.log().append_as_follower(data, 0)
    bench.settle()
    assert bench.bases() == [0, 2, 4]
    assert b"".join(map(bench.content, (0, 2, 4))) == data


def test_leader_rolls_before_an_offset_overflows_the_index() -> None:
    bench = Bench()
    bench.log().append_as_follower(placed(RELATIVE_OFFSET_MAX), 0)
    bench.log().append_as_leader(batch(), 0, START_MS)
    bench.settle()
    assert bench.bases() == [0, RELATIVE_OFFSET_MAX + 1]


@pytest.mark.parametrize(("offset", "base"), [(RELATIVE_OFFSET_MAX + 1, 1), (1 << 32, 1 << 32)])
def test_follower_leaves_a_gap_between_segments_only_if_the_index_needs_it(offset: int, base: int) -> None:
    bench = Bench()
    bench.log().append_as_follower(placed(0) + placed(offset), 0)
    bench.settle()
    assert (bench.bases(), bench.offsets()) == ([0, base], [0, offset])
    assert not bench.restart(clean=True).damaged
    assert bench.offsets() == [0, offset]


@pytest.mark.parametrize("client", [True, False])
def test_memory_for_recent_batches_is_bounded(client: bool) -> None:
    bench = Bench(index_interval_bytes=0)
    log = bench.log()
    log.append_as_leader(batch() * 3 * RECENT, 0, START_MS, client=False)
    bench.settle()
    for _ in range(2):
        log.append_as_leader(batch(), 0, START_MS, client=client)
    segment = log.segments.active
    assert len(segment.last_offsets) <= RECENT
    assert segment.saved_entries >= RECENT
    assert whole_batches(bench.fetch(log, 700, 1))[0].base_offset == 700


# ---- duplicates


def sent(value: bytes = b"v", time: int = START_MS) -> bytes:
    return build([Record(b"k", value, time)], producer_id=7, producer_epoch=0, base_sequence=0)


def confirmed(bench: Bench, data: bytes, known: LogAppendInfo) -> ErrorCode | None:
    result = bench.wait(partial(bench.log().confirm_duplicate, data, known))
    assert result is known or isinstance(result, KafkaError)
    return result.code if isinstance(result, KafkaError) else None


@pytest.mark.parametrize("stored", ["cached", "file", "emptied", "compacted", "deleted"])
def test_duplicate_is_confirmed_by_its_records_or_else_by_its_timestamp(stored: str) -> None:
    bench = Bench()
    log = bench.filled(1)
    if stored == "emptied":
        log.append_as_follower(build([], base_offset=1, leader_epoch=0), 0)
    elif stored == "compacted":
        log.append_as_follower(placed(2), 0)
    else:
        log.append_as_leader(sent(), 0, START_MS)
    if stored == "file":
        log.roll(2)
    elif stored == "deleted":
        log.truncate_fully(5)
    bench.settle()
    known, other = LogAppendInfo(1, 1, START_MS, 0, True), ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
    found = [confirmed(bench, data, known) for data in (sent(), sent(time=START_MS + 1), sent(b"other"))]
    assert found == ([None, None, other] if stored in ("cached", "file") else [None, other, None])


@pytest.mark.parametrize("fault", ["flipped", "cut", "deleted"])
def test_duplicate_is_not_confirmed_if_the_batch_is_unreadable(fault: str) -> None:
    bench = Bench()
    log = bench.log()
    known = log.append_as_leader(sent(), 0, START_MS)
    known.log_append_time = START_MS
    log.roll(1)
    bench.stop()
    if fault == "cut":
        bench.cut(0, 0)
    log = bench.reopen()
    if fault == "flipped":
        bench.content(0)[-1] ^= 1
    elif fault == "deleted":
        bench.directory.delete(log)
    result = bench.wait(partial(log.confirm_duplicate, sent(), known))
    assert result.code == (
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if fault == "deleted" else ErrorCode.KAFKA_STORAGE_ERROR
    )


# ---- reads


@pytest.mark.parametrize("recent", [True, False])
def test_read_returns_whole_batches_within_its_limits(recent: bool) -> None:
    bench = Bench()
    log = bench.log()
    log.append_as_follower(b"".join(placed(offset, count=2) for offset in range(0, 8, 2)), 0)
    size = log.segments.size // 4
    if not recent:
        log.roll(8)
    bench.commit().delete_before(1)
    for offset, max_bytes, below, at_least_one, expected in (
        (1, 4 * size, 99, False, [0, 2, 4, 6]),
        (3, 2 * size + 70, 99, False, [2, 4]),
        (2, 2 * size, 99, False, [2, 4]),
        (2, 9999, 5, True, [2]),
        (2, 9999, 3, True, []),
        (2, 1, 3, True, []),
        (2, 9999, 2, True, []),
        (2, 1, 99, True, [2]),
        (6, 1, 99, True, [6]),
        (2, size - 1, 99, False, []),
        (8, 9999, 99, True, []),
    ):
        found = whole_batches(bench.fetch(log, offset, max_bytes, below, at_least_one=at_least_one))
        assert [each.base_offset for each in found] == expected
        if expected:
            assert bench.wait(partial(log.read, offset, max_bytes, below)).end == expected[-1] + 2
    assert {error_of(partial(bench.fetch, log, offset)) for offset in (0, 9)} == {ErrorCode.OFFSET_OUT_OF_RANGE}


def test_records_are_readable_only_from_the_start_offset_and_once_written() -> None:
    bench = Bench()
    log = bench.filled(2)
    log.delete_before(1)
    append(log)
    log.volume.submit_appends()
    assert log.read_tail(1, 99, 9999) == (placed(1), 2)
    assert [log.read_tail(*each) for each in ((0, 99, 9999), (2, 99, 9999), (1, 99, SIZE - 1))] == [None] * 3
    assert (bench.fetch(log, 2), bench.fetch(log, 1)) == (b"", placed(1))


def test_deleted_log_is_unknown_to_readers() -> None:
    bench = Bench()
    log = bench.filled(2)
    bench.directory.delete(log)
    assert error_of(lambda: bench.fetch(log, 0)) == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def test_active_segment_that_cannot_be_opened_fails_the_directory() -> None:
    bench = Bench()
    log = bench.filled(2)
    bench.files.remove(path(0))
    assert error_of(lambda: bench.fetch(log, 0)) == ErrorCode.KAFKA_STORAGE_ERROR
    assert len(bench.failures) == 1


@pytest.mark.parametrize("closed", [False, True])
def test_read_waits_for_a_file_descriptor_while_the_directory_works(
    closed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def exhausted(name: str) -> None:
        raise TooManyOpenFilesError(name)

    bench = Bench()
    log = bench.filled(2)
    results: list[object] = []
    with monkeypatch.context() as patch:
        patch.setattr(bench.files, "file", exhausted)
        log.read(0, 9999, 2, results.append)
        bench.settle(100)
        assert not results
        if closed:
            log.volume.close()
        bench.settle(100)
    bench.settle(100)
    assert [isinstance(each, KafkaError) for each in results] == [closed]
    assert (bench.failures, log.damaged) == ([], False)


@pytest.mark.parametrize("change", [PartitionLog.repair, lambda log: log.delete_before(1)])
def test_log_of_a_failed_directory_is_neither_changed_nor_read(change: Callable[[PartitionLog], None]) -> None:
    bench = Bench()
    log = bench.filled(2)
    bench.directory.fail(StorageError("broken"))
    assert error_of(lambda: change(log)) == ErrorCode.KAFKA_STORAGE_ERROR
    assert log.read_tail(0, 2, 9999) is None


def test_start_offset_only_rises_and_never_passes_the_high_watermark() -> None:
    bench = Bench()
    log = bench.filled(2, 2, 2)
    log.high_watermark = 3
    assert error_of(lambda: log.delete_before(4)) == ErrorCode.OFFSET_OUT_OF_RANGE
    log.delete_before(3)
    log.delete_before(1)
    bench.settle()
    assert (log.start_offset, bench.manifest().start_offset, log.epochs.entries()) == (3, 3, [(1, 3), (2, 4)])


# ---- lost records


def damage(base: int, offset: int, end: int) -> Damage:
    return Damage(path(base), (offset - base) * SIZE, offset, end, "test")


@pytest.mark.parametrize(("current", "offset", "last_epoch"), [(2, None, 2), (1, 4, 1), (0, 2, 0)])
def test_epochs_above_the_partitions_are_damage(current: int, offset: int | None, last_epoch: int) -> None:
    log = Bench().filled(2, 2, 2)
    log.check_epochs(current, replicated=True)
    assert (log.health.damage and log.health.damage.offset, log.last_epoch) == (offset, last_epoch)
    log.delete_before(6)
    assert (log.damaged, log.last_epoch) == (False, 2)


def test_only_replica_records_that_its_epochs_are_not_verified() -> None:
    bench = Bench()
    log = bench.filled(2, 2)
    log.check_epochs(0, replicated=False)
    bench.settle()
    assert (log.damaged, bench.manifest().epochs_from) == (False, 4)


def repaired(bench: Bench) -> PartitionLog:
    """Return a log whose offsets 2 to 5, with the epochs 1 and 2, are set aside."""
    log = bench.filled(2, 2, 2)
    log.report(damage(2, 2, 3))
    log.repair()
    bench.settle()
    return log


def test_refill_restores_one_segment_at_a_time_and_notifies_the_replica() -> None:
    bench = Bench()
    log = repaired(bench)
    ends: list[int] = []
    log.tasks.subscribe(lambda: ends.append(log.end_offset))
    for _ in range(3):
        log.refill(9)
        log.refill(9)
        assert log.truncating
        bench.settle()
        assert not log.truncating
    assert (ends, bench.offsets()) == ([4, 4, 6, 6, 6], [*range(6)])
    log.refill(9)
    assert not log.truncating, "the files have nothing for this offset"


@pytest.mark.parametrize("condition", ["newer epoch", "damage", "unreadable", "earlier offset", "compacted before"])
def test_refill_appends_nothing_that_may_not_continue_the_log(condition: str) -> None:
    bench = Bench()
    if condition == "compacted before":
        bench.log().evidence.end_rewrite(0)
    log = repaired(bench)
    if condition == "newer epoch":
        log.append_as_follower(placed(2, 5), 5)
    elif condition == "damage":
        log.report(damage(0, 0, 1))
    elif condition == "unreadable":
        bench.files.reads_to_fail = 1
    elif condition == "earlier offset":
        bench.truncate(log, 1)
    end = log.end_offset
    log.refill(9)
    bench.settle()
    assert (log.end_offset, log.truncating, bench.failures) == (end, False, [])


def test_refill_does_nothing_without_a_repair() -> None:
    log = Bench().filled(1)
    log.refill(9)
    assert not log.truncating


@pytest.mark.parametrize(("epoch", "start", "kept"), [(2, 0, []), (3, 0, [2, 4]), (3, 6, [])])
def test_files_set_aside_are_kept_if_the_leader_has_other_records(epoch: int, start: int, kept: list[int]) -> None:
    bench = Bench(file_delete_delay_ms=10)
    log = repaired(bench)
    log.append_as_follower(placed(2, epoch, count=5), epoch)
    bench.commit().delete_before(start)
    log.discard_set_aside()
    bench.settle()
    assert (bench.bases(".damaged"), log.health.set_aside) == (kept, ())


@pytest.mark.parametrize("transactional", [False, True])
def test_accepted_loss_is_durable_and_leaves_open_transactions_unresolved(transactional: bool) -> None:
    bench = Bench()
    log = bench.filled(1)
    produce(log, transactional=transactional)
    bench.settle()
    log.report_incomplete("test", 5)
    log.accept_loss()
    assert (log.incomplete, log.end_offset, log.written_offset, log.durable_offset) == (False, 5, 5, 5)
    assert log.health.damage is not None
    assert log.health.damage[2:4] == (1 if transactional else 2, 5)
    bench.settle()
    assert bench.manifest().unresolved == ((1, 5) if transactional else (0, 0))
    assert bench.restart().end_offset == 5


def test_accepted_loss_of_unknown_offsets_leaves_no_gap() -> None:
    bench = Bench()
    log = bench.filled(2)
    log.report_incomplete("test")
    log.save_manifest()
    log.accept_loss()
    bench.settle()
    assert (log.damaged, bench.bases(), bench.manifest().expected_end) == (False, [0], -1)


@pytest.mark.parametrize("expected_end", [None, 5])
def test_rejoined_log_is_incomplete_until_its_loss_is_accepted(
    expected_end: int | None, caplog: pytest.LogCaptureFixture
) -> None:
    bench = Bench()
    bench.filled(2)
    bench.write(f"t-0/{REJOINED}", b"")
    log = bench.restart(clean=True)
    assert (log.rejoined, log.incomplete, log.damaged) == (True, True, True)
    if expected_end:
        log.report_incomplete("test", expected_end)
    log.accept_loss()
    bench.settle()
    assert (log.rejoined, log.incomplete, log.end_offset) == (False, False, expected_end or 2)
    assert not bench.files.durable().exists(f"t-0/{REJOINED}")
    assert ("no replica has the lost records" in caplog.text) == bool(expected_end)


@pytest.mark.parametrize(
    ("lost", "policy", "state", "expected"),
    [
        ([0], "delete", "", 2),
        ([0, 2], "compact,delete", "", 4),
        ([], "delete", "", -1),
        ([2], "delete", "", -1),
        ([0], "compact", "", -1),
        ([0], "delete", "incomplete", -1),
        ([0], "delete", "compacting", -1),
    ],
)
@pytest.mark.parametrize("running", [False, True])
def test_log_may_start_later_only_if_its_oldest_segments_are_gone(
    running: bool, lost: list[int], policy: str, state: str, expected: int
) -> None:
    bench = Bench(cleanup_policy=policy)
    log = bench.log()
    for offset in range(4):
        log.append_as_follower(placed(offset), 0)
        if offset % 2:
            log.roll(offset + 1)
    bench.settle()
    for base in lost:
        bench.files.remove(path(base))
        log.report(damage(base, base, base + 2))
    if not running:
        log = bench.restart()
    if state == "incomplete":
        log.report_incomplete("test")
    elif state == "compacting":
        log.begin_compaction()
    assert log.missing_head_end() == expected
    if expected > 0:
        log.skip_missing_head(expected)
        assert (log.start_offset, log.high_watermark, log.damaged) == (expected, expected, False)


@pytest.mark.parametrize(
    ("stored", "written", "current", "offset"),
    [
        ([1, 3, 3], 3, 9, None),
        ([1, 3, 5], 3, 9, 2),
        ([1, 2, 2], 3, 9, 1),
        ([1, 2, 2], 3, 2, None),
        ([1, 2, 5], None, 9, None),
        ([1, 2, 5], None, 4, 2),
    ],
)
def test_recovered_epochs_must_agree_with_the_last_one_written(
    stored: list[int], written: int | None, current: int, offset: int | None
) -> None:
    bench = Bench()
    bench.filled(1)
    bench.crash()
    bench.write(path(0), b"".join(placed(*each) for each in enumerate(stored)))
    bench.write(f"t-0/{WRITTEN_EPOCH}", b"" if written is None else pack_evidence(written, 1, 0))
    log = bench.reopen()
    log.check_epochs(current, replicated=True)
    assert (log.health.damage and log.health.damage.offset) == offset
