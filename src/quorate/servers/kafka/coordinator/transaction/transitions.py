"""The state transitions of a transactional id, as pure functions of the state, the request and the time.

::

    Empty ----> Ongoing ----> PrepareCommit ----> CompleteCommit ----> Ongoing, or Empty with another producer
                       `----> PrepareAbort  ----> CompleteAbort  ----> likewise

The transaction is decided when the Prepare state is in the log. Then every partition gets its marker, and the Complete
state follows. With ``transaction.version`` 2 (KIP-890), the end of each transaction bumps the producer epoch, and the
marker carries the new epoch. So a late message of an older transaction is rejected, whatever its source.

The rules, the order of the checks and the error codes are those of Kafka's ``TransactionCoordinator``. Each function
returns the next state, or raises the KafkaError for the response.
"""

from quorate.servers.kafka.coordinator.transaction.metadata import (
    COMPLETE_ABORT,
    COMPLETE_COMMIT,
    EPOCH_MAX,
    NONE,
    ONGOING,
    PREPARE_ABORT,
    PREPARE_COMMIT,
    TopicPartition,
    TransactionMetadata,
)
from quorate.servers.kafka.protocol import ErrorCode, KafkaError

ENDING = (PREPARE_COMMIT, PREPARE_ABORT)


def initialize(
    state: TransactionMetadata, now: int, timeout: int, producer_id: int, epoch: int, fresh_id: int
) -> TransactionMetadata:
    """Return the state after InitProducerId. There must be no ongoing transaction.

    A producer that reinitializes after an error passes its ``producer_id`` and ``epoch``. A new one passes -1 for both.
    ``fresh_id`` is an unused producer id, which is needed if the state is ``exhausted``.
    """
    check_owner(state, producer_id, epoch)
    if state.status in ENDING:
        raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
    known = producer_id != NONE
    aborted_at_last_epoch = state.epoch == EPOCH_MAX and epoch == state.last_epoch
    if state.exhausted and (not known or epoch == state.epoch or aborted_at_last_epoch):
        return TransactionMetadata(
            fresh_id, 0, timeout, updated=now, last_epoch=epoch, previous_producer_id=state.producer_id
        )
    bumped, last = state.epoch + 1, NONE
    if known:
        if state.epoch in (NONE, epoch):
            last = state.epoch
        elif epoch == state.last_epoch:
            # A retry: the response was lost, or the broker aborted the transaction. No other producer has taken over.
            bumped, last = state.epoch, state.last_epoch
        else:
            raise KafkaError(ErrorCode.PRODUCER_FENCED)
    return TransactionMetadata(
        state.producer_id,
        bumped,
        timeout,
        updated=now,
        last_epoch=last,
        previous_producer_id=state.previous_producer_id,
    )


def check_owner(state: TransactionMetadata, producer_id: int, epoch: int) -> None:
    """Raise PRODUCER_FENCED if the producer names a producer id that no longer owns the transactional id."""
    _check_next_id(state, producer_id)
    if producer_id == NONE or state.epoch == NONE or producer_id == state.producer_id:
        return
    if producer_id != state.previous_producer_id or epoch < EPOCH_MAX - 1:
        raise KafkaError(ErrorCode.PRODUCER_FENCED)


def _check_next_id(state: TransactionMetadata, producer_id: int) -> None:
    """Raise CONCURRENT_TRANSACTIONS if the producer uses its next producer id too early.

    EndTxn may return a new producer id, which becomes valid only once the transaction's markers are written.
    """
    if producer_id == state.next_producer_id != NONE:
        raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)


def add_partitions(
    state: TransactionMetadata,
    now: int,
    producer_id: int,
    epoch: int,
    partitions: frozenset[TopicPartition],
    version: int,
) -> TransactionMetadata | None:
    """Return the state with these partitions added, or None if the transaction already has them."""
    check_producer(state, producer_id, epoch)
    if state.status == ONGOING:
        if partitions <= state.partitions:
            return None
        return state._replace(partitions=state.partitions | partitions, updated=now)
    return state._replace(status=ONGOING, partitions=partitions, started=now, updated=now, version=version)


def check_producer(state: TransactionMetadata, producer_id: int, epoch: int) -> None:
    """Raise KafkaError unless the producer may add partitions to a transaction now."""
    _check_next_id(state, producer_id)
    if producer_id != state.producer_id:
        raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
    if epoch != state.epoch or epoch == EPOCH_MAX:
        raise KafkaError(ErrorCode.PRODUCER_FENCED)
    if state.status in ENDING:
        raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)


def end(
    state: TransactionMetadata, now: int, producer_id: int, epoch: int, commit: bool, version: int, fresh_id: int = NONE
) -> TransactionMetadata | None:
    """Return the state after EndTxn, or None for a retry of a request whose transaction has completed.

    ``version`` is the ``transaction.version`` that the request's version implies, regardless of the one that the
    producer has used so far. ``fresh_id`` is needed with ``version`` 2 if the state is ``exhausted``.
    """
    _check_next_id(state, producer_id)
    # Only a version 2 request expects a bumped epoch. A retry may carry the previous epoch only if ending the
    # transaction has bumped the epoch. Otherwise the previous epoch belongs to a producer that was replaced.
    bumps_epoch = version >= 2 and state.version >= 2
    bumped_once = bumps_epoch and state.producer_id == producer_id and state.epoch == epoch + 1
    replaced = bumps_epoch and state.previous_producer_id == producer_id and epoch == EPOCH_MAX - 1 and state.epoch == 0
    # If a transaction is ongoing, the producer has already begun its next one, which a late request must not end.
    is_retry = (bumped_once or replaced) and state.status != ONGOING
    if state.producer_id != producer_id and not replaced:
        raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
    if (state.epoch != epoch and not is_retry) or epoch == EPOCH_MAX:
        raise KafkaError(ErrorCode.PRODUCER_FENCED)
    status = state.status
    if status in ENDING:
        # A request with the bumped epoch refers to the producer's next transaction. So it may ask for an abort even
        # while the current transaction is still being committed.
        if commit != (status == PREPARE_COMMIT) and (is_retry or not bumps_epoch):
            raise KafkaError(ErrorCode.INVALID_TXN_STATE)
        raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
    if status == ONGOING:
        return _prepare(state, now, commit, version, fresh_id)
    if version < 2 or is_retry:
        if status != (COMPLETE_COMMIT if commit else COMPLETE_ABORT):
            raise KafkaError(ErrorCode.INVALID_TXN_STATE)
        if state.epoch == EPOCH_MAX:
            # ``fence`` has used the last epoch, so the response needs a new producer id (KAFKA-20090). Switch to that
            # id by ending a transaction that has no partitions.
            status = PREPARE_COMMIT if commit else PREPARE_ABORT
            return state._replace(status=status, updated=now, last_epoch=epoch, next_producer_id=fresh_id)
        return None
    if commit:
        raise KafkaError(ErrorCode.INVALID_TXN_STATE)
    # With version 2, the coordinator may not know yet what the producer has sent, so an abort is always valid.
    return _prepare(state._replace(started=now), now, commit, version, fresh_id)


def _prepare(state: TransactionMetadata, now: int, commit: bool, version: int, fresh_id: int) -> TransactionMetadata:
    status = PREPARE_COMMIT if commit else PREPARE_ABORT
    if version < 2:
        return state._replace(status=status, updated=now, version=version)
    return state._replace(
        status=status,
        updated=now,
        version=version,
        epoch=state.epoch + 1,
        last_epoch=state.epoch,
        next_producer_id=fresh_id if state.exhausted else NONE,
    )


def fence(state: TransactionMetadata, now: int) -> TransactionMetadata:
    """Abort an ongoing transaction that has timed out or whose producer is replaced, and bump the epoch.

    This is an abort of version 2, whichever version the producer uses. Until another producer has taken over, the
    producer can get the new epoch with InitProducerId, or with an abort of version 2. If the epochs are exhausted,
    those requests replace the producer id, so a timeout never waits for a controller.
    """
    assert state.status == ONGOING
    return state._replace(status=PREPARE_ABORT, updated=now, epoch=state.epoch + 1, last_epoch=state.epoch, version=2)


def complete(state: TransactionMetadata, now: int) -> TransactionMetadata:
    """Return the Complete state, once every partition has its marker."""
    assert state.status in ENDING
    done = state._replace(
        status=COMPLETE_COMMIT if state.status == PREPARE_COMMIT else COMPLETE_ABORT,
        partitions=frozenset(),
        updated=now,
    )
    if state.next_producer_id == NONE:
        return done
    return done._replace(
        producer_id=state.next_producer_id,
        epoch=0,
        previous_producer_id=state.producer_id,
        next_producer_id=NONE,
    )
