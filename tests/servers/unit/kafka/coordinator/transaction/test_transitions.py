"""Tests for the state transitions of a transactional id.

The error codes are Kafka's. The rows for ``transaction.version`` 2 were observed with Kafka 4.4.
"""

import pytest
from tests.servers.unit.kafka.coordinator.transaction.transaction_states import PARTITIONS, error_code, state

from quorate.servers.kafka.coordinator.transaction import timeouts, transitions
from quorate.servers.kafka.coordinator.transaction.metadata import (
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
from quorate.servers.kafka.protocol import ErrorCode, pack, unpack


def test_transaction_metadata_round_trip() -> None:
    before = state(ONGOING, version=2, next_producer_id=9, previous_producer_id=5)
    after = unpack_state(before.pack())
    assert after == before
    assert unpack_state(state().pack()).partitions == frozenset()
    assert transaction_key("x") == b"\0\0\0\1x"


@pytest.mark.parametrize(
    "before",
    [
        state(),
        state(COMPLETE_COMMIT, version=2),
        state(ONGOING, previous_producer_id=0),
        state(PREPARE_ABORT, next_producer_id=9)._replace(partitions=frozenset(("t" * 200, n) for n in range(300))),
    ],
)
def test_record_has_the_bytes_that_its_schema_gives(before: TransactionMetadata) -> None:
    name, version, fields = unpack(("TransactionLogValue",), before.pack())
    assert pack(name, version, fields) == before.pack()
    assert (fields["transaction_partitions"] is None) == (before.status == EMPTY)
    assert unpack_state(before.pack()) == before


def test_each_producer_has_its_own_epoch() -> None:
    first = transitions.initialize(TransactionMetadata(7, -1, 1000), 1, 1000, -1, -1, -1)
    assert (first.producer_id, first.epoch) == (7, 0)
    second = transitions.initialize(first, 1, 1000, -1, -1, -1)
    assert second.epoch == 1
    assert error_code(transitions.initialize, second, 1, 1000, 7, 0, -1) == ErrorCode.PRODUCER_FENCED
    again = transitions.initialize(second, 1, 1000, 7, 1, -1)
    assert again.epoch == 2
    assert transitions.initialize(again, 1, 1000, 7, 1, -1).epoch == 2, "a retry must be idempotent"
    assert error_code(transitions.initialize, again, 1, 1000, 8, 1, -1) == ErrorCode.PRODUCER_FENCED


def test_producer_gets_a_new_id_when_its_epochs_are_exhausted() -> None:
    last = state(epoch=EPOCH_MAX - 1)
    fresh = transitions.initialize(last, 1, 1000, -1, -1, 99)
    assert (fresh.producer_id, fresh.epoch) == (99, 0)
    ended = transitions.end(state(ONGOING, EPOCH_MAX - 1, version=2), 1, 7, EPOCH_MAX - 1, True, 2, 99)
    assert ended is not None
    assert (ended.producer_id, ended.epoch) == (7, EPOCH_MAX), "the marker fences all that the old id has sent"
    done = transitions.complete(ended, 2)
    assert (done.producer_id, done.epoch, done.status) == (99, 0, COMPLETE_COMMIT)
    assert transitions.end(done, 3, 7, EPOCH_MAX - 1, True, 2, -1) is None, "a retry must be idempotent"


def test_new_producer_id_must_retry_until_the_markers_of_the_old_one_are_written() -> None:
    """EndTxn has already returned the new id. Any other error would be fatal for the producer."""
    ending = state(PREPARE_COMMIT, EPOCH_MAX, version=2, next_producer_id=99)
    retry = ErrorCode.CONCURRENT_TRANSACTIONS
    assert error_code(transitions.add_partitions, ending, 2, 99, 0, PARTITIONS, 2) == retry
    assert error_code(transitions.end, ending, 2, 99, 0, False, 2) == retry
    assert error_code(transitions.initialize, ending, 2, 1000, 99, 0, 100) == retry
    assert error_code(transitions.end, ending, 2, 98, 0, False, 2) == ErrorCode.INVALID_PRODUCER_ID_MAPPING


def test_partitions_are_added_to_an_ongoing_transaction() -> None:
    begun = transitions.add_partitions(state(), 30, 7, 3, PARTITIONS, 0)
    assert begun is not None
    assert (begun.status, begun.started, begun.partitions) == (ONGOING, 30, PARTITIONS)
    assert transitions.add_partitions(begun, 40, 7, 3, PARTITIONS, 0) is None
    more = transitions.add_partitions(begun, 40, 7, 3, frozenset({("v", 0)}), 0)
    assert more is not None
    assert (more.started, len(more.partitions)) == (30, 4)
    assert (
        error_code(transitions.add_partitions, begun, 40, 8, 3, PARTITIONS, 0) == ErrorCode.INVALID_PRODUCER_ID_MAPPING
    )
    assert error_code(transitions.add_partitions, begun, 40, 7, 2, PARTITIONS, 0) == ErrorCode.PRODUCER_FENCED
    ending = state(PREPARE_COMMIT)
    assert error_code(transitions.add_partitions, ending, 40, 7, 3, PARTITIONS, 0) == ErrorCode.CONCURRENT_TRANSACTIONS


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
def test_end_txn_transitions(version: int, status: int, epoch: int, commit: bool, expected: int | None) -> None:
    """``epoch`` is the producer's epoch, and the coordinator's is 3. None means that the transaction already ended."""
    now = state(status, version=version)
    if isinstance(expected, ErrorCode):
        assert error_code(transitions.end, now, 50, 7, epoch, commit, version) == expected
        return
    ended = transitions.end(now, 50, 7, epoch, commit, version)
    if expected is None:
        assert ended is None
    else:
        assert ended is not None
        assert (ended.status, ended.epoch) == (expected, 3 if version < 2 else 4)


def test_producer_continues_after_the_coordinator_aborts_its_transaction() -> None:
    """The producer gets the epoch of the abort, whichever version it uses. This was observed with Kafka 4.4."""
    aborted = transitions.complete(transitions.fence(state(ONGOING, version=2), 50), 60)
    assert (aborted.status, aborted.epoch) == (COMPLETE_ABORT, 4)
    assert transitions.initialize(aborted, 70, 1000, 7, 3, -1).epoch == 4
    assert transitions.initialize(aborted, 70, 1000, -1, -1, -1).epoch == 5
    old = transitions.complete(transitions.fence(state(ONGOING), 50), 60)
    assert transitions.initialize(old, 70, 1000, 7, 3, -1).epoch == 4
    replaced = transitions.initialize(old, 70, 1000, -1, -1, -1)
    assert error_code(transitions.initialize, replaced, 80, 1000, 7, 3, -1) == ErrorCode.PRODUCER_FENCED


def timed_out_at_the_last_epoch() -> TransactionMetadata:
    return transitions.complete(transitions.fence(state(ONGOING, EPOCH_MAX - 1, version=2), 50), 60)


@pytest.mark.parametrize("reloaded", [False, True])
def test_abort_after_a_timeout_at_the_last_epoch_returns_a_new_id(reloaded: bool) -> None:
    """KAFKA-20090."""
    aborted = unpack_state(timed_out_at_the_last_epoch().pack()) if reloaded else timed_out_at_the_last_epoch()
    ending = transitions.end(aborted, 70, 7, EPOCH_MAX - 1, False, 2, 99)
    assert ending is not None
    done = transitions.complete(ending, 80)
    assert (done.producer_id, done.epoch, done.status) == (99, 0, COMPLETE_ABORT)
    assert transitions.end(done, 90, 7, EPOCH_MAX - 1, False, 2) is None, "a retry must be idempotent"
    assert transitions.initialize(done, 90, 1000, 7, EPOCH_MAX - 1, -1)[:2] == (99, 0), "the response was lost"
    for each in (aborted, ending, done):
        assert error_code(transitions.end, each, 90, 7, EPOCH_MAX - 1, True, 2, 100) == ErrorCode.INVALID_TXN_STATE


def test_init_producer_id_after_a_timeout_at_the_last_epoch_returns_a_new_id() -> None:
    fresh = transitions.initialize(timed_out_at_the_last_epoch(), 70, 1000, 7, EPOCH_MAX - 1, 99)
    assert fresh[:2] == (99, 0)
    assert transitions.initialize(fresh, 80, 1000, 7, EPOCH_MAX - 1, -1)[:2] == (99, 0), "a retry must be idempotent"
    replaced = transitions.initialize(timed_out_at_the_last_epoch(), 70, 1000, -1, -1, 99)
    assert error_code(transitions.initialize, replaced, 80, 1000, 7, EPOCH_MAX - 1, -1) == ErrorCode.PRODUCER_FENCED


@pytest.mark.parametrize("producer_version", [0, 2])
def test_request_version_decides_the_error_after_a_timeout(producer_version: int) -> None:
    aborted = transitions.complete(transitions.fence(state(ONGOING, version=producer_version), 50), 60)
    for commit in (True, False):
        assert error_code(transitions.end, aborted, 70, 7, 3, commit, 0) == ErrorCode.PRODUCER_FENCED
    assert error_code(transitions.end, aborted, 70, 7, 3, True, 2) == ErrorCode.INVALID_TXN_STATE
    assert transitions.end(aborted, 70, 7, 3, False, 2) is None


@pytest.mark.parametrize(("status", "commit"), [(COMPLETE_COMMIT, True), (COMPLETE_ABORT, False)])
def test_replaced_producer_cannot_claim_the_outcome_of_its_successor(status: int, commit: bool) -> None:
    """The successor has epoch 3, and has ended a transaction without bumping it."""
    assert error_code(transitions.end, state(status), 70, 7, 2, commit, 2) == ErrorCode.PRODUCER_FENCED


def test_largest_timeout_means_never() -> None:
    largest, ongoing, much_later = (1 << 31) - 1, state(ONGOING), 1 << 40
    assert timeouts.has_timed_out(ongoing._replace(timeout=largest - 1), much_later)
    assert not timeouts.has_timed_out(ongoing._replace(timeout=largest), much_later)


@pytest.mark.parametrize("status", [PREPARE_COMMIT, PREPARE_ABORT])
def test_decided_transaction_is_neither_replaced_nor_expired_before_its_markers_are_written(status: int) -> None:
    assert error_code(transitions.initialize, state(status), 50, 1000, -1, -1, 99) == ErrorCode.CONCURRENT_TRANSACTIONS
    assert not timeouts.has_expired(state(status), 1 << 40, 1000)
    assert not timeouts.has_timed_out(state(status), 1 << 40)


def test_only_the_current_producer_gets_a_new_id_for_its_exhausted_epochs() -> None:
    last = state(epoch=EPOCH_MAX - 1)
    assert transitions.initialize(last, 50, 1000, 7, EPOCH_MAX - 1, 99)[:2] == (99, 0)
    assert error_code(transitions.initialize, last, 50, 1000, 7, EPOCH_MAX - 2, 99) == ErrorCode.PRODUCER_FENCED
    fenced = timed_out_at_the_last_epoch()
    assert error_code(transitions.initialize, fenced, 70, 1000, 7, EPOCH_MAX - 2, 99) == ErrorCode.PRODUCER_FENCED
    retried = transitions.initialize(last._replace(last_epoch=EPOCH_MAX - 2), 50, 1000, 7, EPOCH_MAX - 2, 99)
    assert retried[:2] == (7, EPOCH_MAX - 1)


def test_producer_whose_transactional_id_has_expired_gets_a_new_producer_id() -> None:
    assert transitions.initialize(TransactionMetadata(99, -1, 1000), 50, 1000, 7, 3, -1)[:2] == (99, 0)


def test_previous_producer_id_counts_only_for_a_retry_of_its_last_request() -> None:
    done = state(COMPLETE_COMMIT, 0, version=2, previous_producer_id=5)
    assert transitions.end(done, 50, 5, EPOCH_MAX - 1, True, 2) is None
    assert error_code(transitions.initialize, done, 50, 1000, 5, 0, 99) == ErrorCode.PRODUCER_FENCED
    for now, producer, epoch, version in (
        (done, 5, 0, 2),
        (done, 6, EPOCH_MAX - 1, 2),
        (done, 5, EPOCH_MAX - 1, 0),
        (done._replace(epoch=1), 5, EPOCH_MAX - 1, 2),
    ):
        code = error_code(transitions.end, now, 50, producer, epoch, True, version)
        assert code == ErrorCode.INVALID_PRODUCER_ID_MAPPING
    ongoing = done._replace(status=ONGOING)
    assert error_code(transitions.end, ongoing, 50, 5, EPOCH_MAX - 1, True, 2) == ErrorCode.PRODUCER_FENCED


def test_repeated_commit_at_the_last_epoch_stays_a_commit() -> None:
    ended = transitions.end(state(COMPLETE_COMMIT, EPOCH_MAX, version=2), 50, 7, EPOCH_MAX - 1, True, 2, 99)
    assert ended is not None
    assert (ended.status, ended.next_producer_id) == (PREPARE_COMMIT, 99)


def test_only_the_previous_producer_id_may_repeat_the_request_of_its_last_epoch() -> None:
    ongoing = state(ONGOING, 0, previous_producer_id=5)
    transitions.check_owner(ongoing, 5, EPOCH_MAX - 1)
    assert error_code(transitions.check_owner, ongoing, 6, EPOCH_MAX - 1) == ErrorCode.PRODUCER_FENCED


def test_producer_keeps_its_id_while_it_has_epochs_left() -> None:
    ended = transitions.end(state(ONGOING, version=2), 50, 7, 3, True, 2, 99)
    assert ended is not None
    assert transitions.complete(ended, 60)[:2] == (7, 4)
