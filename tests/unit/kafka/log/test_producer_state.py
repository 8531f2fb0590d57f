"""Tests for batches of idempotent producers whose earlier or later batches are unknown to the log."""

import struct
import tracemalloc

import pytest
from tests.support.kafka_logs import LogBench

from quorate.common.environment import MILLISECOND
from quorate.kafka.log.producer_state import EXPIRATION_MS, PRODUCERS_RETAINED, ProducerStateManager, unpack_producers
from quorate.kafka.log.schedule import Schedule
from quorate.kafka.protocol.errors import ErrorCode, KafkaError


def test_second_batch_is_rejected_while_the_first_is_missing() -> None:
    """The first batch got NOT_ENOUGH_REPLICAS, and the second arrived after the replicas returned.

    A retry of the first batch must still be accepted.
    """
    states = ProducerStateManager()
    with pytest.raises(KafkaError) as caught:
        states.check(7, 0, 5, 9, 0)
    assert caught.value.code == ErrorCode.NOT_ENOUGH_REPLICAS
    assert states.check(7, 0, 0, 4, 0) is None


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
    for now in (1000, 1000 + EXPIRATION_MS):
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
    restored = unpack_producers(states.pack(), 1000 + 365 * EXPIRATION_MS)
    assert restored is not None
    assert restored.states.keys() == set(range(2, PRODUCERS_RETAINED + 2))
    assert restored.forgotten
    restored = unpack_producers(states.pack(), 1000)
    assert restored is not None
    assert len(restored.states) == PRODUCERS_RETAINED + 2


@pytest.mark.parametrize("first", [0, 0x7FFFFFFF - 3])
@pytest.mark.parametrize("count", [1, 3, 7])
def test_snapshot_has_all_retained_batches(first: int, count: int) -> None:
    """The producer may have had five batches in flight when the broker stopped."""
    states = ProducerStateManager()
    for number in range(count):
        states.add(7, 0, (first + 2 * number) & 0x7FFFFFFF, 2 * number, 2 * number + 1, 1000 + number, True)
    restored = unpack_producers(states.pack(), 1000)
    assert restored is not None
    assert restored.states == states.states
    assert restored.first_open(99) == 0


def test_last_snapshot_entry_of_a_producer_expires_last() -> None:
    """Apache Kafka loads the last entry that has not expired, which must not be that of an older batch."""
    states = ProducerStateManager()
    for number, timestamp in enumerate((9000, 500, 1000)):
        states.add(7, 0, number, number, number, timestamp, False)
    entries = struct.iter_unpack(">10xi12xq12x", states.pack()[10:])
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
        restored = unpack_producers(states.pack(), 1000)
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
    monkeypatch.setattr("quorate.kafka.log.directory.PRODUCERS_PER_TURN", 10)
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
