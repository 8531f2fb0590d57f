"""Tests for batches of idempotent producers whose earlier or later batches are unknown to the log."""

import struct
import tracemalloc

import pytest
from crc32c import crc32c
from tests.servers.unit.kafka.log.log_bench import error_of, finished, marker, snapshot_of
from tests.support.kafka_logs import LogBench

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.log.producer_state import (
    EXPIRATION,
    PRODUCERS_RETAINED,
    AbortedTxn,
    EndTxnMarker,
    ProducerStateEntry,
    ProducerStateManager,
    read_marker,
    unpack_producers,
)
from quorate.servers.kafka.log.schedule import Schedule
from quorate.servers.kafka.protocol.batches import CONTROL, TRANSACTIONAL, Record, build, read_batch
from quorate.servers.kafka.protocol.errors import ErrorCode, KafkaError


def test_second_batch_is_rejected_while_the_first_is_missing() -> None:
    """The first batch got NOT_ENOUGH_REPLICAS, and the second arrived after the replicas returned.

    A retry of the first batch must still be accepted.
    """
    states = ProducerStateManager()
    with pytest.raises(KafkaError) as caught:
        states.check(7, 0, 5, 9, 0)
    assert caught.value.code == ErrorCode.NOT_ENOUGH_REPLICAS
    assert states.check(7, 0, 0, 4, 0) is None


def test_without_safeguards_only_a_transaction_waits_for_its_rejected_batch() -> None:
    states = ProducerStateManager()
    assert states.check_as_kafka(7, 0, 5, 9, True) is None
    states.reject(7, 0, 0)
    for epoch, first, transactional in ((0, 5, False), (0, 0, True), (1, 5, True)):
        assert states.check_as_kafka(7, epoch, first, first, transactional) is None
    with pytest.raises(KafkaError) as caught:
        states.check_as_kafka(7, 0, 5, 9, True)
    assert caught.value.code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def test_without_safeguards_a_known_producer_cannot_skip_sequence_numbers() -> None:
    states = ProducerStateManager()
    states.add(7, 0, 0, 0, 0, 1000, False)
    assert states.check(7, 0, 5, 9, 0, outdated=True) is None
    with pytest.raises(KafkaError) as caught:
        states.check_as_kafka(7, 0, 5, 9, False)
    assert caught.value.code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def accepts(states: ProducerStateManager, first: int, epoch: int = 0, log_start: int = 0) -> bool:
    try:
        states.check(7, epoch, first, first, log_start)
    except KafkaError:
        states.reject(7, epoch, first)
        return False
    return True


@pytest.mark.parametrize("first", [5, 0x7FFFFFFE])
def test_unknown_producer_continues_with_the_oldest_batch_that_it_retries(first: int) -> None:
    states = ProducerStateManager()
    sent = (first + 1, first, first + 1, first + 1, first, first)
    assert [accepts(states, sequence) for sequence in sent] == [False] * 5 + [True]


def test_rejected_batch_holds_back_later_ones_of_its_epoch_in_a_shortened_log() -> None:
    states = ProducerStateManager()
    states.reject(7, 0, 3)
    assert not accepts(states, 4, log_start=9)
    assert accepts(states, 3, log_start=9)
    assert accepts(states, 4, epoch=1, log_start=9)


def test_possibly_expired_producer_can_continue() -> None:
    states = ProducerStateManager()
    assert states.check(7, 0, 5, 9, log_start=3) is None
    states.add(7, 0, 0, 0, 4, 1000, False)
    for now in (1000, 1000 + EXPIRATION // MILLISECOND):
        states.expire([7, 8], now)
    assert not states.states
    assert states.check(7, 0, 5, 9, log_start=0) is None


def test_batch_that_may_never_have_been_appended_is_not_a_duplicate() -> None:
    """The start of the log is deleted, so a producer's second batch is accepted.

    Its first batch was rejected and is now retried. Reporting it as a duplicate would lose it.
    """
    states = ProducerStateManager()
    assert states.check(7, 0, 5, 9, log_start=3) is None
    states.add(7, 0, 5, 3, 7, 1000, False)
    with pytest.raises(KafkaError) as caught:
        states.check(7, 0, 0, 4, log_start=3)
    assert caught.value.code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def test_most_recent_producers_survive_a_restart_regardless_of_the_clock() -> None:
    states = ProducerStateManager()
    for producer in range(PRODUCERS_RETAINED + 2):
        states.add(producer, 0, 0, producer, producer, 1000, False)
    restored = finished(unpack_producers(snapshot_of(states), 5, 1000 + 365 * EXPIRATION // MILLISECOND))
    assert restored is not None
    assert restored.states.keys() == set(range(2, PRODUCERS_RETAINED + 2))
    assert restored.forgotten
    restored = finished(unpack_producers(snapshot_of(states), 5, 1000))
    assert restored is not None
    assert len(restored.states) == PRODUCERS_RETAINED + 2


@pytest.mark.parametrize("first", [0, 0x7FFFFFFF - 3])
@pytest.mark.parametrize("count", [1, 3, 7])
def test_snapshot_has_all_retained_batches(first: int, count: int) -> None:
    """The producer may have had five batches in flight when the broker stopped."""
    states = ProducerStateManager()
    for number in range(count):
        states.add(7, 0, (first + 2 * number) & 0x7FFFFFFF, 2 * number, 2 * number + 1, 1000 + number, True)
    restored = finished(unpack_producers(snapshot_of(states), 5, 1000))
    assert restored is not None
    assert restored.states == states.states
    assert restored.first_open(99) == 0


def test_last_snapshot_entry_of_a_producer_expires_last() -> None:
    """Apache Kafka loads the last entry that has not expired, which must not be that of an older batch."""
    states = ProducerStateManager()
    for number, timestamp in enumerate((9000, 500, 1000)):
        states.add(7, 0, number, number, number, timestamp, False)
    entries = struct.iter_unpack(">10xi12xq12x", snapshot_of(states)[10:])
    assert list(entries) == [(0, 1000), (1, 500), (2, 1000)]


@pytest.mark.parametrize("restarts", [0, 1, 2])
@pytest.mark.parametrize("known_epoch", [None, 0, 1])
def test_missing_batch_never_becomes_a_duplicate(known_epoch: int | None, restarts: int) -> None:
    """The leader did not know the producer, and accepted the batch after a rejected one.

    A follower may still know the producer.
    """
    states = ProducerStateManager()
    if known_epoch is not None:
        states.add(7, known_epoch, 0, 3, 3, 1000, False)
    for sequence in range(2, 9):
        states.add(7, 1, sequence, sequence + 2, sequence + 2, 1000, False)
    for _ in range(restarts):
        restored = finished(unpack_producers(snapshot_of(states), 5, 1000))
        assert restored is not None
        states = restored
    with pytest.raises(KafkaError) as caught:
        states.check(7, 1, 1, 1, log_start=3)
    assert caught.value.code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def test_producer_with_five_batches_takes_less_than_290_bytes() -> None:
    count = 2000
    tracemalloc.start()
    try:
        before, _ = tracemalloc.get_traced_memory()
        states = ProducerStateManager()
        for number in range(6 * count):
            offset = (1 << 40) + 1000 * number
            states.add((1 << 40) + number % count, 300, number // count * 1000, offset, offset + 999, offset, False)
        states.expire(states.states, 1 << 40)
        after, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert [len(state.batches) for state in states.states.values()] == [5] * count
    assert after - before < 290 * count


def test_expiration_yields_to_the_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LogBench, "schedule", Schedule(initial_delay=0, producer_check=1000, producer_expiration=500))
    monkeypatch.setattr("quorate.servers.kafka.log.directory.PRODUCERS_PER_TURN", 10)
    bench = LogBench()
    logs = [bench.log("t", number) for number in range(11)]
    for log, count in zip(logs, [55, *[5] * 10], strict=True):
        for producer_id in range(count):
            log.producers.add(producer_id, 0, 0, 0, 0, 1000, False)
    left = 105
    while left:
        assert bench.scheduler.step()
        assert bench.scheduler.now < 5000 * MILLISECOND
        before, left = left, sum([len(log.producers.states) for log in logs])
        assert before - left < 20


COMMIT, ABORT = EndTxnMarker(False, 3, 2000), EndTxnMarker(True, 3, 2000)


@pytest.mark.parametrize(
    ("records", "expected"),
    [
        ([Record(bytes(4), b"\0\0\0\0\0\3more", 2000)], ABORT),
        ([Record(b"\0\0\0\1more", b"\0\0\0\0\0\3", 2000)], COMMIT),
        ([], None),
        ([Record(None, bytes(6), 0)], None),
        ([Record(bytes(3), bytes(6), 0)], None),
        ([Record(b"\0\0\0\2", bytes(6), 0)], None),
        ([Record(bytes(4), None, 0)], None),
        ([Record(bytes(4), bytes(5), 0)], None),
    ],
)
def test_only_a_complete_marker_ends_a_transaction(records: list[Record], expected: EndTxnMarker | None) -> None:
    data = build(records, base_offset=1, attributes=TRANSACTIONAL | CONTROL, producer_id=7, producer_epoch=0)
    assert read_marker(data, 0, read_batch(data)) == expected
    states = ProducerStateManager()
    states.add(7, 0, 0, 0, 0, 1000, True)
    assert states.add_batch(data, 0, read_batch(data)) == (AbortedTxn(7, 0, 1, 2) if expected == ABORT else None)
    assert states.first_open(9) == (9 if expected else 0)


def test_batches_without_a_producer_leave_no_state() -> None:
    states = ProducerStateManager()
    for data in (build([Record(None, b"v", 0)]), marker(-1)):
        assert states.add_batch(data, 0, read_batch(data)) is None
    assert not states.states


@pytest.mark.parametrize(
    ("gaps_end", "expired_ms", "transactional", "outdated"),
    [(5, 1000, False, True), (4, 1000, False, False), (5, 999, False, False), (5, 1000, True, False)],
)
def test_state_is_outdated_only_if_expired_before_a_gap_and_outside_a_transaction(
    gaps_end: int, expired_ms: int, transactional: bool, outdated: bool
) -> None:
    states = ProducerStateManager()
    states.add(7, 0, 0, 4, 4, 1000, transactional)
    assert states.states[7].may_be_outdated(gaps_end, expired_ms) == outdated


@pytest.mark.parametrize(
    ("epoch", "first", "last", "outdated", "expected"),
    [
        (1, 12, 13, False, None),
        (1, 10, 11, False, (10, 11, 4, 5, 1000)),
        (1, 10, 12, False, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (1, 11, 11, False, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (1, 13, 13, False, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (1, 13, 13, True, None),
        (1, 3, 3, True, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (0, 10, 11, True, ErrorCode.INVALID_PRODUCER_EPOCH),
        (2, 0, 0, False, None),
        (2, 10, 11, False, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (2, 10, 11, True, None),
    ],
)
def test_batch_of_a_known_producer_is_new_a_duplicate_or_an_error(
    epoch: int, first: int, last: int, outdated: bool, expected: object
) -> None:
    states = ProducerStateManager()
    states.add(7, 1, 10, 4, 5, 1000, False)
    try:
        found: object = states.check(7, epoch, first, last, 0, outdated=outdated)
    except KafkaError as error:
        found = error.code
    assert found == expected


def test_new_epoch_forgets_the_batches_of_the_old_one() -> None:
    states = ProducerStateManager()
    states.add(7, 0, 0, 0, 0, 1000, False)
    states.add(7, 1, 0, 1, 2, 1000, True)
    assert states.states[7].batches == [(0, 1, 1, 2, 1000)]
    states.add_marker(7, 1, 3, COMMIT)
    assert states.expects(7, 1, 2, False)
    states.add_marker(7, 2, 4, ABORT)
    assert (states.states[7].batches, states.states[7].next_sequence) == ([], 0)
    assert error_of(lambda: states.check(7, 1, 2, 2, 0)) == ErrorCode.INVALID_PRODUCER_EPOCH


def test_rejections_are_recorded_only_for_the_newest_epoch_of_a_producer_without_batches() -> None:
    states = ProducerStateManager()
    states.add(1, 0, 0, 0, 0, 1000, False)
    states.add_marker(2, 0, 1, COMMIT)
    for producer, epoch, first in ((-1, 0, 5), (1, 0, 5), (2, 0, 5), (2, 0, 6), (3, 0, 5), (3, 1, 8), (3, 0, 2)):
        states.reject(producer, epoch, first)
    assert states.rejected == {2: (0, 5, 6), 3: (1, 8, 8)}
    states.add(2, 0, 5, 2, 2, 1000, False)
    assert states.rejected.keys() == {3}


def test_transaction_is_unstable_until_its_marker_is_below_the_high_watermark() -> None:
    states = ProducerStateManager()
    for offset, producer in enumerate((1, 2, 1), 2):
        states.add(producer, 0, offset, offset, offset, 1000, True)
    assert [states.last_stable_offset(each) for each in (1, 5)] == [1, 2]
    assert states.add_marker(1, 0, 5, ABORT) == AbortedTxn(1, 2, 5, 3)
    assert [states.last_stable_offset(each) for each in (5, 6)] == [2, 3]
    assert states.add_marker(2, 0, 6, COMMIT) is None
    assert states.add_marker(2, 0, 7, ABORT) is None, "no transaction is open"
    assert [states.last_stable_offset(each) for each in (6, 7)] == [3, 7]


def test_only_transactions_that_lie_wholly_before_an_offset_are_closed() -> None:
    states = ProducerStateManager()
    for offset, producer in enumerate((1, 2, 2, 3)):
        states.add(producer, 0, offset, offset, offset, 1000, True)
    states.close_before(2)
    assert [state.txn_first_offset for state in states.states.values()] == [-1, 1, 3]
    assert states.first_open(9) == 1


@pytest.mark.parametrize(("batches", "coordinator_epoch", "possible"), [(1, None, True), (1, 3, False), (0, -1, False)])
def test_restored_state_is_not_truncated_in_memory_across_a_possible_marker(
    batches: int, coordinator_epoch: int | None, possible: bool
) -> None:
    states = ProducerStateManager()
    for _ in range(batches):
        states.add(7, 0, 0, 0, 0, 1000, False)
    if coordinator_epoch is not None:
        states.add_marker(7, 0, 4, EndTxnMarker(False, coordinator_epoch, 1000))
    restored = finished(unpack_producers(snapshot_of(states), 5, 1000))
    assert restored is not None
    assert (restored.can_truncate(4), restored.can_truncate(5)) == (possible, True)


def test_truncation_in_memory_gives_the_state_of_the_shorter_log() -> None:
    written = [(1, False), (2, True), (3, False), (2, True), (3, True), (2, True)]

    def replayed(end: int) -> ProducerStateManager:
        states = ProducerStateManager()
        for offset, (producer, transactional) in enumerate(written[:end]):
            states.add(producer, 0, offset, offset, offset, 1000 + offset, transactional)
        return states

    assert [replayed(6).can_truncate(end) for end in range(7)] == [False] * 3 + [True] * 4
    for end in range(3, 7):
        states, expected = replayed(6), replayed(end)
        states.truncate_from_end(end)
        assert states.states == expected.states
        assert states.add_marker(2, 0, 8, ABORT) == expected.add_marker(2, 0, 8, ABORT)


def test_producer_expires_only_when_idle_and_outside_a_transaction() -> None:
    states = ProducerStateManager()
    for producer in (1, 2, 3):
        states.add(producer, 0, 0, producer, producer, 1000, producer == 2)
    for now in (0, 99):
        states.expire([1, 2, 3], now, 100)
    assert (len(states.states), states.forgotten) == (3, False)
    states.add(3, 0, 1, 4, 4, 1000, False)
    states.expire([1, 2, 3], 100, 100)
    assert (set(states.states), states.forgotten) == ({2, 3}, True)


def test_open_transaction_survives_a_restart_however_old_it_is() -> None:
    states = ProducerStateManager()
    for producer in range(PRODUCERS_RETAINED + 2):
        states.add(producer, 0, 0, producer, producer, 1000, producer == 1)
    restored = finished(unpack_producers(snapshot_of(states), 5, 2000, 100))
    assert restored is not None
    assert (0 in restored.states, 1 in restored.states) == (False, True)


@pytest.mark.parametrize("forgotten", [False, True])
def test_snapshot_keeps_markers_the_order_of_transactions_and_whether_producers_are_missing(forgotten: bool) -> None:
    states = ProducerStateManager()
    states.forgotten = forgotten
    states.add_marker(3, 2, 0, COMMIT)
    for offset, producer in enumerate((1, 2, 1), 1):
        states.add(producer, 0, offset, offset, offset, 1000, offset > 1)
    restored = finished(unpack_producers(snapshot_of(states), 5, 1000))
    assert restored is not None
    assert (restored.forgotten, restored.first_open(9), set(restored.states)) == (forgotten, 2, {1, 2, 3})
    assert restored.states[3]._replace(packed_batches=b"") == ProducerStateEntry(b"", 2, 0, -1, 2000, 3)
    assert struct.unpack_from(">10xi", snapshot_of(states), 10 + 46 * forgotten) == (-1,), "Kafka's NO_SEQUENCE"


def test_damaged_snapshot_is_rejected() -> None:
    states = ProducerStateManager()
    states.add(7, 0, 0, 0, 0, 1000, False)
    good = snapshot_of(states)
    miscounted = (2).to_bytes(4) + good[10:]
    for bad in (b"", b"\0\2" + good[2:], good[:-1] + b"x", good[:2] + crc32c(miscounted).to_bytes(4) + miscounted):
        assert finished(unpack_producers(bad, 5, 1000)) is None
