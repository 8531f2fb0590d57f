"""What a transactional id's state may become: pure functions of the state, of what is asked, and of the time.

::

    Empty ----> Ongoing ----> PrepareCommit ----> CompleteCommit ----> Ongoing, or Empty with another producer
                       `----> PrepareAbort  ----> CompleteAbort  ----> likewise

The decision is made when Prepare… is in the log; then every partition gets its marker, then comes Complete…. With ``transaction.version`` 2 (KIP-890) each end gives the producer
a new epoch, and the marker carries it. So a message of an older transaction that comes late is refused, wherever it comes from.

Rules, order of the checks and codes are those of Kafka's TransactionCoordinator. Each function gives the next state, or raises the KafkaError that is the answer.
"""

from quorate.kafka.coordinator.transaction.metadata import (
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
from quorate.kafka.protocol import ErrorCode, KafkaError

ENDING = (PREPARE_COMMIT, PREPARE_ABORT)


def initialize(
    state: TransactionMetadata, now: int, timeout: int, producer_id: int, epoch: int, fresh_id: int
) -> TransactionMetadata:
    """A producer begins, or begins anew after an error: then it says who it was, else ``producer_id`` and ``epoch`` are -1. Not for an ongoing transaction.

    ``fresh_id``: a producer id that nobody has, needed if the state is ``exhausted``.
    """
    check_owner(state, producer_id, epoch)
    if state.status in ENDING:
        raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
    known = producer_id != NONE
    if state.exhausted and (not known or epoch == state.epoch):
        return TransactionMetadata(
            fresh_id,
            0,
            timeout,
            updated=now,
            last_epoch=state.epoch if known else NONE,
            previous_producer_id=state.producer_id,
        )
    bumped, last = state.epoch + 1, NONE
    if known:
        if state.epoch in (NONE, epoch):
            last = state.epoch
        elif epoch == state.last_epoch:
            # It asks again, because the answer was lost or the broker aborted its transaction: nobody else has taken over.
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
    """Whether a producer that says who it was may go on."""
    if producer_id == NONE or state.epoch == NONE or producer_id == state.producer_id:
        return
    if producer_id != state.previous_producer_id or epoch < EPOCH_MAX - 1:
        raise KafkaError(ErrorCode.PRODUCER_FENCED)


def add_partitions(
    state: TransactionMetadata,
    now: int,
    producer_id: int,
    epoch: int,
    partitions: frozenset[TopicPartition],
    version: int,
) -> TransactionMetadata | None:
    """None if they are there already."""
    check_producer(state, producer_id, epoch)
    if state.status == ONGOING:
        if partitions <= state.partitions:
            return None
        return state.replace(partitions=state.partitions | partitions, updated=now)
    return state.replace(status=ONGOING, partitions=partitions, started=now, updated=now, version=version)


def check_producer(state: TransactionMetadata, producer_id: int, epoch: int) -> None:
    """Whether it may add to a transaction now."""
    if producer_id != state.producer_id:
        raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
    if epoch != state.epoch or epoch == EPOCH_MAX:
        raise KafkaError(ErrorCode.PRODUCER_FENCED)
    if state.status in ENDING:
        raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)


def end(
    state: TransactionMetadata, now: int, producer_id: int, epoch: int, commit: bool, version: int, fresh_id: int = NONE
) -> TransactionMetadata | None:
    """The producer ends its transaction. None if that has happened already: the answer was lost.

    ``fresh_id``: needed with ``version`` 2 if the state is ``exhausted``.
    """
    bumps_epoch = state.version >= 2
    bumped_once = bumps_epoch and state.producer_id == producer_id and state.epoch == epoch + 1
    replaced = bumps_epoch and state.previous_producer_id == producer_id and epoch == EPOCH_MAX - 1 and state.epoch == 0
    # An ongoing transaction is the producer's next one: a late request must not end it.
    is_retry = (bumped_once or replaced) and state.status != ONGOING
    if state.producer_id != producer_id and not replaced:
        raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
    if (state.epoch != epoch and not is_retry) or epoch == EPOCH_MAX:
        raise KafkaError(ErrorCode.PRODUCER_FENCED)
    status = state.status
    if status in ENDING:
        # With its new epoch the producer means its next transaction, which may have come to nothing before this one is through.
        if commit != (status == PREPARE_COMMIT) and (is_retry or not bumps_epoch):
            raise KafkaError(ErrorCode.INVALID_TXN_STATE)
        raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
    if status == ONGOING:
        return _prepare(state, now, commit, version, fresh_id)
    if version < 2 or is_retry:
        if status == (COMPLETE_COMMIT if commit else COMPLETE_ABORT):
            return None
        raise KafkaError(ErrorCode.INVALID_TXN_STATE)
    if commit:
        raise KafkaError(ErrorCode.INVALID_TXN_STATE)
    # With version 2 the coordinator may not know yet of what the producer has sent: an abort counts in any case.
    return _prepare(state.replace(started=now), now, commit, version, fresh_id)


def _prepare(state: TransactionMetadata, now: int, commit: bool, version: int, fresh_id: int) -> TransactionMetadata:
    ended = state.replace(status=PREPARE_COMMIT if commit else PREPARE_ABORT, updated=now, version=version)
    if version < 2:
        return ended
    return ended.replace(
        epoch=state.epoch + 1, last_epoch=state.epoch, next_producer_id=fresh_id if state.exhausted else NONE
    )


def fence(state: TransactionMetadata, now: int) -> TransactionMetadata:
    """Abort an ongoing transaction that took too long, or whose producer is replaced: its epoch ends."""
    assert state.status == ONGOING
    return state.replace(
        status=PREPARE_ABORT,
        updated=now,
        epoch=state.epoch + 1,
        last_epoch=state.epoch if state.version >= 2 else NONE,
    )


def complete(state: TransactionMetadata, now: int) -> TransactionMetadata:
    """Every partition has its marker."""
    assert state.status in ENDING
    done = state.replace(
        status=COMPLETE_COMMIT if state.status == PREPARE_COMMIT else COMPLETE_ABORT,
        partitions=frozenset(),
        updated=now,
    )
    if state.next_producer_id == NONE:
        return done
    return done.replace(
        producer_id=state.next_producer_id,
        epoch=0,
        last_epoch=state.epoch,
        previous_producer_id=state.producer_id,
        next_producer_id=NONE,
    )
