"""What may become of a transactional id. Codes are Kafka's; the rows of transaction.version 2 were seen at Kafka 4.4."""

from typing import Any

import pytest

from quorate.kafka.coordinator.transaction import transitions
from quorate.kafka.coordinator.transaction.metadata import (
    COMPLETE_ABORT,
    COMPLETE_COMMIT,
    EMPTY,
    EPOCH_MAX,
    ONGOING,
    PREPARE_ABORT,
    PREPARE_COMMIT,
    TransactionMetadata,
    transaction_key,
    unpack_state,
)
from quorate.kafka.protocol import ErrorCode, KafkaError

PLACES = frozenset({("t", 0), ("t", 2), ("u", 1)})


def state(status: int = EMPTY, epoch: int = 3, **more: Any) -> TransactionMetadata:
    return TransactionMetadata(7, epoch, 1000, status, PLACES if status == ONGOING else frozenset(), 10, 20, **more)


def code(call: Any, *arguments: Any) -> ErrorCode:
    with pytest.raises(KafkaError) as raised:
        call(*arguments)
    return raised.value.code


def test_a_state_is_read_as_it_was_stored() -> None:
    before = state(ONGOING, version=2, next_producer_id=9, previous_producer_id=5)
    after = unpack_state(before.pack())
    assert [getattr(after, name) for name in TransactionMetadata.__slots__] == [
        getattr(before, name) for name in TransactionMetadata.__slots__
    ]
    assert unpack_state(state().pack()).partitions == frozenset()
    assert transaction_key("x") == b"\0\0\0\1x"


def test_each_producer_has_its_own_epoch() -> None:
    first = transitions.initialize(TransactionMetadata(7, -1, 1000), 1, 1000, -1, -1, -1)
    assert (first.producer_id, first.epoch) == (7, 0)
    second = transitions.initialize(first, 1, 1000, -1, -1, -1)
    assert second.epoch == 1
    assert code(transitions.initialize, second, 1, 1000, 7, 0, -1) == ErrorCode.PRODUCER_FENCED
    again = transitions.initialize(second, 1, 1000, 7, 1, -1)
    assert again.epoch == 2
    assert transitions.initialize(again, 1, 1000, 7, 1, -1).epoch == 2, "the answer was lost"
    assert code(transitions.initialize, again, 1, 1000, 8, 1, -1) == ErrorCode.PRODUCER_FENCED


def test_when_epochs_are_used_up_the_producer_gets_another_id() -> None:
    last = state(epoch=EPOCH_MAX - 1)
    fresh = transitions.initialize(last, 1, 1000, -1, -1, 99)
    assert (fresh.producer_id, fresh.epoch) == (99, 0)
    ended = transitions.end(state(ONGOING, EPOCH_MAX - 1, version=2), 1, 7, EPOCH_MAX - 1, True, 2, 99)
    assert ended is not None
    assert (ended.producer_id, ended.epoch) == (7, EPOCH_MAX), "the marker fences all that the old id has sent"
    done = transitions.complete(ended, 2)
    assert (done.producer_id, done.epoch, done.status) == (99, 0, COMPLETE_COMMIT)
    assert transitions.end(done, 3, 7, EPOCH_MAX - 1, True, 2, -1) is None, "the answer was lost"


def test_partitions_join_an_ongoing_transaction() -> None:
    begun = transitions.add_partitions(state(), 30, 7, 3, PLACES, 0)
    assert begun is not None
    assert (begun.status, begun.started, begun.partitions) == (ONGOING, 30, PLACES)
    assert transitions.add_partitions(begun, 40, 7, 3, PLACES, 0) is None
    more = transitions.add_partitions(begun, 40, 7, 3, frozenset({("v", 0)}), 0)
    assert more is not None
    assert (more.started, len(more.partitions)) == (30, 4)
    assert code(transitions.add_partitions, begun, 40, 8, 3, PLACES, 0) == ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert code(transitions.add_partitions, begun, 40, 7, 2, PLACES, 0) == ErrorCode.PRODUCER_FENCED
    ending = state(PREPARE_COMMIT)
    assert code(transitions.add_partitions, ending, 40, 7, 3, PLACES, 0) == ErrorCode.CONCURRENT_TRANSACTIONS


@pytest.mark.parametrize(
    ("version", "status", "epoch", "commit", "expected"),
    [
        (0, ONGOING, 3, True, PREPARE_COMMIT),
        (0, ONGOING, 3, False, PREPARE_ABORT),
        (0, ONGOING, 2, True, ErrorCode.PRODUCER_FENCED),
        (0, EMPTY, 3, False, ErrorCode.INVALID_TXN_STATE),
        (0, COMPLETE_COMMIT, 3, True, None),
        (0, COMPLETE_COMMIT, 3, False, ErrorCode.INVALID_TXN_STATE),
        (0, COMPLETE_ABORT, 3, False, None),
        (0, PREPARE_COMMIT, 3, True, ErrorCode.CONCURRENT_TRANSACTIONS),
        (0, PREPARE_COMMIT, 3, False, ErrorCode.INVALID_TXN_STATE),
        (2, ONGOING, 3, True, PREPARE_COMMIT),
        (2, EMPTY, 3, False, PREPARE_ABORT),
        (2, EMPTY, 3, True, ErrorCode.INVALID_TXN_STATE),
        (2, COMPLETE_COMMIT, 3, False, PREPARE_ABORT),
        (2, COMPLETE_COMMIT, 3, True, ErrorCode.INVALID_TXN_STATE),
        (2, COMPLETE_COMMIT, 2, True, None),
        (2, COMPLETE_COMMIT, 2, False, ErrorCode.INVALID_TXN_STATE),
        (2, COMPLETE_ABORT, 2, False, None),
        (2, COMPLETE_ABORT, 2, True, ErrorCode.INVALID_TXN_STATE),
        (2, COMPLETE_ABORT, 1, False, ErrorCode.PRODUCER_FENCED),
        (2, PREPARE_ABORT, 2, False, ErrorCode.CONCURRENT_TRANSACTIONS),
        (2, PREPARE_COMMIT, 2, False, ErrorCode.INVALID_TXN_STATE),
        (2, PREPARE_COMMIT, 3, False, ErrorCode.CONCURRENT_TRANSACTIONS),
    ],
)
def test_ends(version: int, status: int, epoch: int, commit: bool, expected: int | None) -> None:
    """``epoch``: the producer's; the coordinator's is 3. None: it has happened already."""
    now = state(status, version=version)
    if isinstance(expected, ErrorCode):
        assert code(transitions.end, now, 50, 7, epoch, commit, version) == expected
        return
    ended = transitions.end(now, 50, 7, epoch, commit, version)
    if expected is None:
        assert ended is None
    else:
        assert ended is not None
        assert (ended.status, ended.epoch) == (expected, 3 if version < 2 else 4)


def test_a_producer_goes_on_after_its_transaction_was_aborted_for_it() -> None:
    """Seen at Kafka 4.4: the same epoch as after the abort. Only with transaction.version 2."""
    aborted = transitions.complete(transitions.fence(state(ONGOING, version=2), 50), 60)
    assert (aborted.status, aborted.epoch) == (COMPLETE_ABORT, 4)
    assert transitions.initialize(aborted, 70, 1000, 7, 3, -1).epoch == 4
    assert transitions.initialize(aborted, 70, 1000, -1, -1, -1).epoch == 5
    old = transitions.complete(transitions.fence(state(ONGOING), 50), 60)
    assert code(transitions.initialize, old, 70, 1000, 7, 3, -1) == ErrorCode.PRODUCER_FENCED
