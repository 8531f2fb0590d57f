"""Tests for appends to a log by clients, by replication and by the broker itself. The errors are those of Kafka 4.4."""

from collections.abc import Callable

import pytest
from crc32c import crc32c
from tests.support.kafka_logs import START_MS, LogBench, all_records, batch, whole_batches

from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.settings import LogConfig
from quorate.servers.kafka.log.validation import RecordValidationError
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.batches import (
    CONTROL,
    CRC_FROM,
    LOG_APPEND_TIME,
    TRANSACTIONAL,
    Record,
    build,
    set_log_fields,
)

HOUR_MS = 3_600_000


@pytest.fixture
def bench() -> LogBench:
    return LogBench()


def append(log: PartitionLog, data: bytes) -> int:
    """Append as the leader and return the first offset."""
    return log.append_as_leader(data, 0, START_MS).first_offset


def append_error(log: PartitionLog, data: bytes) -> KafkaError:
    with pytest.raises(KafkaError) as raised:
        append(log, data)
    assert log.end_offset == 0
    return raised.value


def changed(data: bytes, at: int, new: bytes) -> bytes:
    return data[:at] + new + data[at + len(new) :]


def with_valid_crc(data: bytes, at: int, new: bytes) -> bytes:
    """Return the batch with ``new`` written at ``at`` and a recomputed CRC."""
    data = changed(data, at, new)
    return changed(data, CRC_FROM - 4, crc32c(data[CRC_FROM:]).to_bytes(4, "big"))


GOOD = batch(3)

INVALID: dict[str, tuple[bytes, ErrorCode]] = {
    "nothing": (b"", ErrorCode.INVALID_RECORD),
    "no records": (build([]), ErrorCode.INVALID_RECORD),
    "two batches": (GOOD + GOOD, ErrorCode.INVALID_RECORD),
    "base offset 5": (changed(GOOD, 0, (5).to_bytes(8, "big")), ErrorCode.INVALID_RECORD),
    "control batch": (batch(attributes=CONTROL), ErrorCode.INVALID_RECORD),
    "magic 1": (changed(GOOD, 16, b"\1"), ErrorCode.INVALID_RECORD),
    "magic 3": (changed(GOOD, 16, b"\3"), ErrorCode.CORRUPT_MESSAGE),
    "wrong count": (with_valid_crc(GOOD, 57, b"\0\0\0\2"), ErrorCode.INVALID_RECORD),
    "cut": (GOOD[:-1], ErrorCode.INVALID_RECORD),
    "wrong crc": (GOOD[:-1] + b"x", ErrorCode.CORRUPT_MESSAGE),
    "tiny length": (changed(GOOD, 8, (3).to_bytes(4, "big")), ErrorCode.CORRUPT_MESSAGE),
    "shorter than a header": (changed(GOOD, 8, (20).to_bytes(4, "big")), ErrorCode.CORRUPT_MESSAGE),
    "negative length": (changed(GOOD, 8, b"\xff\xff\xff\xff"), ErrorCode.CORRUPT_MESSAGE),
    "producer without sequence": (batch(producer_id=1, producer_epoch=0), ErrorCode.INVALID_RECORD),
    "unknown codec": (with_valid_crc(GOOD, 21, b"\0\5"), ErrorCode.UNKNOWN_SERVER_ERROR),
    "too large": (batch(size=1 << 20), ErrorCode.MESSAGE_TOO_LARGE),
}


@pytest.mark.parametrize("case", INVALID)
def test_invalid_batch_is_rejected(bench: LogBench, case: str) -> None:
    data, code = INVALID[case]
    assert append_error(bench.log(), data).code == code
    assert append(bench.log(), GOOD) == 0


def test_bytes_after_the_batch_are_ignored(bench: LogBench) -> None:
    log = bench.log()
    assert append(log, GOOD + b"rest") == 0
    assert append(log, GOOD + GOOD[:40]) == 3
    assert append(log, GOOD) == 6
    bench.settle()
    assert [found.size for found in bench.all_batches(log)] == [len(GOOD)] * 3


def test_batch_larger_than_a_segment_is_rejected() -> None:
    assert append_error(LogBench(segment_bytes=100).log(), batch(size=100)).code == ErrorCode.RECORD_LIST_TOO_LARGE


def test_compacted_topic_requires_keys() -> None:
    bench = LogBench(cleanup_policy="compact")
    for codec in range(5):
        error = append_error(bench.log(), batch(3, keys=[b"a", None, b"c"], attributes=codec))
        assert error.code == ErrorCode.INVALID_RECORD
        assert isinstance(error, RecordValidationError)
        assert error.record_errors == [(1, "Compacted topic cannot accept message without key in topic partition t-0")]
    assert append(bench.log(), batch(3, keys=[b"a", b"b", b"c"])) == 0


def test_timestamp_too_far_in_the_future_is_rejected(bench: LogBench) -> None:
    error = append_error(bench.log(), batch(2, time=START_MS + 2 * HOUR_MS))
    assert isinstance(error, RecordValidationError)
    assert error.code == ErrorCode.INVALID_TIMESTAMP
    assert [index for index, _ in error.record_errors] == [0, 1]
    assert f"[{START_MS - (1 << 63) + 1}, {START_MS + HOUR_MS}]" in str(error.record_errors[0][1])
    assert append(bench.log(), batch(time=631_152_000_000)) == 0  # 1990
    assert append(bench.log(), batch(time=-1)) == 1


def test_timestamp_too_far_in_the_past_is_rejected() -> None:
    bench = LogBench(message_timestamp_before_max_ms=1000)
    assert append_error(bench.log(), batch(2, time=START_MS - 1001)).code == ErrorCode.INVALID_TIMESTAMP
    assert append(bench.log(), batch(2, time=START_MS - 1000)) == 0


@pytest.mark.parametrize("codec", range(5))
def test_log_append_time_overrides_timestamps(codec: int) -> None:
    bench = LogBench(message_timestamp_type="LogAppendTime")
    log = bench.log()
    appended = log.append_as_leader(batch(3, time=5, attributes=codec), 0, START_MS)
    assert appended.log_append_time == START_MS
    bench.settle()
    data = bench.fetch(log, 0)
    assert [record.timestamp for record in all_records(data)] == [START_MS] * 3
    (found,) = whole_batches(data)
    assert (found.codec, found.log_append_time, found.base_timestamp) == (codec, True, 5)
    assert (
        append_error(LogBench(message_timestamp_type="LogAppendTime").log(), batch(attributes=LOG_APPEND_TIME)).code
        == 32
    )


def test_producer_cannot_set_the_log_append_time_flag(bench: LogBench) -> None:
    assert append(bench.log(), batch(attributes=LOG_APPEND_TIME)) == 0
    bench.settle()
    assert not whole_batches(bench.fetch(bench.log(), 0))[0].log_append_time


def from_producer(sequence: int, count: int = 1, epoch: int = 0) -> bytes:
    return batch(count, producer_id=7, producer_epoch=epoch, base_sequence=sequence, time=START_MS + sequence % 1000)


def test_retried_batches_are_detected_as_duplicates(bench: LogBench) -> None:
    log = bench.log()
    for number in range(7):
        assert append(log, from_producer(2 * number, 2)) == 2 * number
    for number in range(2, 7):
        appended = log.append_as_leader(from_producer(2 * number, 2), 0, START_MS)
        assert appended.duplicate
        assert (appended.first_offset, appended.last_offset) == (2 * number, 2 * number + 1)
        assert appended.log_append_time == START_MS + 2 * number + 1
    for bad, code in (
        (from_producer(0, 2), ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (from_producer(15), ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
    ):
        with pytest.raises(KafkaError) as raised:
            append(log, bad)
        assert raised.value.code == code
    assert log.end_offset == 14


def test_producer_epochs_are_validated(bench: LogBench) -> None:
    log = bench.log()
    assert append(log, from_producer(0, epoch=3)) == 0
    for bad, code in (
        (from_producer(1, epoch=2), ErrorCode.INVALID_PRODUCER_EPOCH),
        (from_producer(1, epoch=4), ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
    ):
        with pytest.raises(KafkaError) as raised:
            append(log, bad)
        assert raised.value.code == code
    assert append(log, from_producer(0, epoch=4)) == 1
    assert append(log, from_producer(1, epoch=4)) == 2


def test_sequences_wrap(bench: LogBench) -> None:
    """A producer may start at any sequence number if its earlier records may have been deleted."""
    log = bench.log()
    last = 0x7FFFFFFF
    with pytest.raises(KafkaError):
        append(log, from_producer(last - 1, 3))
    log.truncate_fully(5)
    assert append(log, from_producer(last - 1, 3)) == 5
    assert log.append_as_leader(from_producer(last - 1, 3), 0, START_MS).duplicate
    assert append(log, from_producer(1)) == 8
    bench.settle()
    bench.stop()
    bench.start()
    assert bench.log().append_as_leader(from_producer(1), 0, START_MS).duplicate
    assert append(bench.log(), from_producer(2)) == 9


@pytest.mark.slow
def test_idle_producers_expire(bench: LogBench) -> None:
    append(bench.log(), from_producer(0))
    bench.settle(25 * HOUR_MS)
    assert not bench.log().producers.states
    bench.stop()
    bench.start()
    assert append(bench.log(), from_producer(1)) == 1


@pytest.mark.slow
@pytest.mark.parametrize("event", ["truncation", "clock"])
def test_expired_producer_continues_after_state_is_loaded_from_a_snapshot(bench: LogBench, event: str) -> None:
    """OUT_OF_ORDER_SEQUENCE_NUMBER would be fatal to librdkafka. A clock that was ahead hides the age of the log."""
    time = START_MS + (48 * HOUR_MS if event == "clock" else 0)
    bench.log().append_as_leader(batch(producer_id=7, producer_epoch=0, base_sequence=0, time=time), 0, time)
    bench.settle(25 * HOUR_MS)
    bench.stop()
    bench.start()
    if event == "truncation":
        append(bench.log(), batch(producer_id=8, producer_epoch=0, base_sequence=0))
        bench.truncate(bench.log(), 1)
    assert append(bench.log(), from_producer(1)) == 1


def test_producer_continues_on_a_replica_that_lacks_its_compacted_batches(bench: LogBench) -> None:
    bench.log().append_as_follower(at_offset(batch(), 0, 0) + at_offset(batch(), 2, 0), 0)
    assert append(bench.log(), from_producer(1)) == 3


@pytest.mark.parametrize("epoch", [0, 1])
def test_expired_producer_continues_on_a_replica_with_only_its_older_batches(bench: LogBench, epoch: int) -> None:
    """The leader has compacted away sequence number 1 of the expired producer 7. Producers 8 and 9 have not expired."""
    old = START_MS - 25 * HOUR_MS
    for offset, producer, time in ((0, 7, old), (1, 8, START_MS), (3, 9, old)):
        data = batch(producer_id=producer, producer_epoch=0, base_sequence=0, time=time)
        bench.log().append_as_follower(at_offset(data, offset, 0), 0)
    bench.stop()
    bench.start()
    log = bench.log()
    assert append(log, batch(producer_id=7, producer_epoch=0, base_sequence=0)) == 0  # This is still a duplicate.
    assert append(log, batch(producer_id=7, producer_epoch=epoch, base_sequence=2)) == 4
    for producer, its_epoch, sequence in ((7, epoch, 1), (7, epoch, 4), (8, 0, 2), (9, 0, 2)):
        with pytest.raises(KafkaError) as raised:
            append(log, batch(producer_id=producer, producer_epoch=its_epoch, base_sequence=sequence))
        assert raised.value.code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


@pytest.mark.parametrize("sequence", [1, (1 << 30) + 1])
def test_producer_known_only_by_a_marker_continues_only_if_expired(bench: LogBench, sequence: int) -> None:
    """The expired producer 7 may continue. Producer 8 is rejected, but not as a duplicate, which would mean success."""
    log = bench.log()
    for offset, producer, time in ((0, 8, START_MS), (2, 7, START_MS - 25 * HOUR_MS)):
        commit = Record(b"\0\0\0\1", bytes(6), time)
        data = build([commit], attributes=TRANSACTIONAL | CONTROL, producer_id=producer, producer_epoch=0)
        log.append_as_follower(at_offset(data, offset, 0), 0)
    with pytest.raises(KafkaError) as raised:
        append(log, batch(producer_id=8, producer_epoch=0, base_sequence=sequence))
    assert raised.value.code == ErrorCode.NOT_ENOUGH_REPLICAS
    assert append(log, batch(producer_id=7, producer_epoch=0, base_sequence=sequence)) == 3


def at_offset(data: bytes, offset: int, epoch: int) -> bytes:
    copy = bytearray(data)
    set_log_fields(copy, 0, offset, epoch)
    return bytes(copy)


def test_sign_of_the_attributes_hides_no_flag(bench: LogBench) -> None:
    control = with_valid_crc(GOOD, CRC_FROM, (0x8000 | CONTROL).to_bytes(2))
    assert append_error(bench.log(), control).code == ErrorCode.INVALID_RECORD


def test_follower_appends_are_validated(bench: LogBench) -> None:
    log = bench.log()
    data = at_offset(GOOD, 0, 1) + at_offset(GOOD, 5, 2) + at_offset(GOOD, 8, 3)
    log.append_as_follower(data, 2)
    marker = changed(changed(GOOD, CRC_FROM, CONTROL.to_bytes(2)), 43, bytes(8))  # The marker belongs to producer 0.
    assert (log.end_offset, log.epochs.entries()) == (8, [(1, 0), (2, 5)])  # The third batch is from a later leader.
    for bad, code in (
        (at_offset(GOOD, 7, 2), ErrorCode.INVALID_RECORD),
        (at_offset(GOOD, 8, 2) + at_offset(GOOD, 10, 2), ErrorCode.INVALID_RECORD),
        (at_offset(GOOD, 8, 2)[:-1] + b"x", ErrorCode.CORRUPT_MESSAGE),
        # The marker is unreadable.
        (at_offset(GOOD, 8, 2) + at_offset(with_valid_crc(marker, 61, b"\0"), 11, 2), ErrorCode.CORRUPT_MESSAGE),
        # The last offset is below the base offset.
        (at_offset(with_valid_crc(GOOD, 23, b"\xff" * 4), 8, 2), ErrorCode.INVALID_RECORD),
        (at_offset(GOOD, 3 << 61, 2), ErrorCode.INVALID_RECORD),
    ):
        with pytest.raises(KafkaError) as raised:
            log.append_as_follower(bad, 2)
        assert raised.value.code == code
        assert log.end_offset == 8
    log.append_as_follower(at_offset(GOOD, 8, 2)[:-1], 2)
    assert log.end_offset == 8


@pytest.mark.parametrize("end", [LogBench.stop, LogBench.crash])
def test_follower_log_can_start_inside_a_batch(bench: LogBench, end: Callable[[LogBench], None]) -> None:
    """DeleteRecords has moved the leader's log start there. The deleted records must not return after a restart."""
    log = bench.log()
    log.truncate_fully(6)
    log.append_as_follower(at_offset(GOOD, 5, 1) + at_offset(GOOD, 8, 1), 1)
    assert (log.start_offset, log.end_offset) == (6, 11)
    bench.settle()
    assert [found.base_offset for found in bench.all_batches(log)] == [5, 8]
    end(bench)
    bench.start()
    assert (bench.log().start_offset, bench.log().end_offset) == (6, 11)


def test_broker_can_append_multiple_and_control_batches(bench: LogBench) -> None:
    log = bench.log()
    appended = log.append_as_leader(GOOD + GOOD + batch(attributes=CONTROL), 4, START_MS, client=False)
    assert (appended.first_offset, appended.last_offset) == (0, 6)
    bench.settle()
    assert [(found.base_offset, found.leader_epoch) for found in bench.all_batches(log)] == [(0, 4), (3, 4), (6, 4)]


def test_segments_roll_by_time_and_size() -> None:
    bench = LogBench(segment_ms=1000)
    log = bench.log()
    for time in (0, 1000, 1001, 1500, 2002):
        append(log, batch(time=START_MS + time))
    assert [segment.base_offset for segment in log.segments.all] == [0, 2, 4]
    log.settings = LogConfig({"segment.ms": 1 << 60, "segment.bytes": 200})
    append(log, batch(time=START_MS + 9999))
    append(log, batch(time=START_MS + 9999))
    append(log, batch(time=START_MS + 9999))
    assert [segment.base_offset for segment in log.segments.all] == [0, 2, 4, 6]


def test_index_size_limit_applies_to_a_log_with_few_appends() -> None:
    bench = LogBench(segment_index_bytes=24, index_interval_bytes=1)
    log = bench.log()
    for _ in range(10):
        append(log, batch())
        bench.settle()
        log.age()
    assert len(log.segments.all) > 1


def test_flush_setting_applies_to_an_open_log() -> None:
    """A broker may learn the topic's setting only after it has opened the log."""
    for seed in range(20):
        bench = LogBench(seed, segment_bytes=200)
        for _ in range(5):
            append(bench.log(), GOOD)
        bench.settle()
        bench.crash()
        bench.start()
        log = bench.log()
        assert log.durable_offset == 15
        log.settings = LogConfig({"flush.messages": 1})
        assert log.durable_offset < 15
        notified: list[int] = []
        log.tasks.subscribe(lambda log=log, notified=notified: notified.append(log.durable_offset))  # type: ignore[misc]
        while log.durable_offset < 15:
            assert bench.scheduler.step()
        assert notified == [15]
        bench.crash(power_lost=True)
        bench.start()
        assert bench.log().end_offset == 15


@pytest.mark.parametrize("values", [{"flush_messages": 10}, {"flush_ms": 7000}])
def test_log_is_flushed_periodically(values: dict[str, int]) -> None:
    """The log is synced after a number of messages or after an interval."""
    bench = LogBench(**values)
    for _ in range(10):
        append(bench.log(), GOOD)
        bench.settle(2000)
    file = bench.files.files[bench.log().segments.active.path]
    assert 0 < len(file.unsynced) < 5


def test_short_flush_interval_applies_to_records_that_already_wait() -> None:
    bench = LogBench(flush_ms=3_600_000)
    log = bench.log()
    append(log, GOOD)
    bench.settle()
    file = bench.files.files[log.segments.active.path]
    assert file.unsynced
    log.settings = LogConfig({"flush.ms": 10})
    for _ in range(3):
        bench.settle(100)
        assert not file.unsynced
        append(log, GOOD)


def test_failed_directory_fails_all_its_logs() -> None:
    """Every log in the directory returns a storage error, and pending operations still complete."""
    bench = LogBench()
    log, other = bench.log(), bench.log("other")
    append(log, GOOD)
    bench.settle()
    bench.files.full = True
    append(log, GOOD)
    bench.settle()
    assert len(bench.failures) == 1
    assert "no space left" in bench.failures[0]
    for each in (log, other):
        for attempt in (
            lambda each=each: append(each, GOOD),
            lambda each=each: each.append_as_follower(GOOD, 0),
            lambda each=each: each.truncate(0),
            lambda each=each: each.truncate_fully(0),
            lambda each=each: bench.fetch(each, 0),
            lambda: bench.directory.create("new", 0, bytes(16)),
        ):
            with pytest.raises(KafkaError) as raised:
                attempt()
            assert raised.value.code == ErrorCode.KAFKA_STORAGE_ERROR
    bench.directory.delete(other)
    assert bench.wait(lambda done: bench.directory.close(1, done)) is not None
    bench.settle(100_000)
    assert len(bench.failures) == 1


def test_close_completes_if_the_directory_fails_meanwhile() -> None:
    """The callback of ``close`` runs exactly once, at whichever step the failure happens."""
    for count in range(30):
        bench = LogBench(segment_bytes=200)
        for _ in range(3):
            append(bench.log(), GOOD)
        results: list[object] = []
        bench.directory.close(1, results.append)
        for _ in range(count):
            bench.scheduler.step()
        bench.files.syncs_to_fail = 1
        bench.settle(10_000)
        assert len(results) == 1
        assert (results[0] is None) == (not bench.failures)


@pytest.mark.parametrize("folder_is_gone", [True, False])
def test_read_error_marks_the_log_damaged_or_fails_the_directory(folder_is_gone: bool) -> None:
    bench = LogBench(segment_bytes=200)
    log = bench.log()
    for _ in range(5):
        append(log, GOOD)
    bench.settle()
    if folder_is_gone:
        bench.files.discard(log.folder)
    else:
        bench.files.reads_to_fail = 1
    with pytest.raises(KafkaError) as raised:
        bench.fetch(log, 0)
    assert raised.value.code == (ErrorCode.KAFKA_STORAGE_ERROR if folder_is_gone else ErrorCode.CORRUPT_MESSAGE)
    assert (len(bench.failures), log.damaged) == (folder_is_gone, not folder_is_gone)
