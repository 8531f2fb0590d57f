"""One partition of ``__transaction_state`` that this broker leads. Mirrors Kafka's ``TransactionStateManager``.

A state takes effect when its record is committed, with one exception. CompleteCommit and CompleteAbort take effect as
soon as all markers are committed. Their record is written a little later, or never if the next state replaces it first,
as compaction would. This is safe for three reasons:

- The Complete state follows from the committed Prepare state, so it tells a client nothing that could be lost.
- A coordinator that loads the Prepare state sends the markers again, as it does after any crash before the Complete
  record. A repeated marker has no effect unless the producer has opened its next transaction in the partition.
- The producer cannot do that before the next Ongoing state is committed, and from then on no coordinator loads the
  Prepare state.
"""

from collections.abc import Callable
from functools import partial
from logging import DEBUG, INFO, getLogger
from typing import Protocol

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.coordinator.loader import CoordinatorLoader
from quorate.servers.kafka.coordinator.transaction import timeouts, transitions
from quorate.servers.kafka.coordinator.transaction.marker_channel import PendingCompleteTxn, TransactionMarkerChannel
from quorate.servers.kafka.coordinator.transaction.metadata import (
    COMPLETE_ABORT,
    COMPLETE_COMMIT,
    OPEN,
    PREPARE_COMMIT,
    TransactionMetadata,
    transaction_key,
    unpack_state,
)
from quorate.servers.kafka.coordinator.transaction.read_barrier import ReadBarrier
from quorate.servers.kafka.coordinator.transaction.settings import TransactionSettings
from quorate.servers.kafka.coordinator.turn_queue import TurnQueue
from quorate.servers.kafka.coordinator.write_batcher import WriteBatcher
from quorate.servers.kafka.coordinator.writer import CoordinatorWriter, ResultCallback
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, unpack
from quorate.servers.kafka.protocol.batches import BatchHeader, Record
from quorate.servers.kafka.replication.replica import PartitionReplica

log = getLogger(__name__)


HOLD_MAX = 200 * MILLISECOND
"""The longest time for which a request waits for a transition. No request waits for a transition older than this.

A waiting request delays the others on its connection, so a stuck transition must cause that delay only once.
"""
_COMPLETE_DELAY = 20 * MILLISECOND
"""How long the record of a Complete state is delayed, in case the next state makes it unnecessary."""
IDS_PER_TURN = 250
"""The number of transactional ids to check for a timeout or for expiry in one turn of the event loop."""


class HeldRequest(Protocol):
    """A request that waits until a transactional id has finished its transition."""

    def resume(self) -> None:
        """Run the request again, unless it has completed."""

    def fail(self, code: ErrorCode) -> None:
        """Respond with an error, unless the request has completed."""


class TransactionEntry:
    """One transactional id, with its state and its work in flight."""

    def __init__(self, id: str, state: TransactionMetadata) -> None:
        self.id = id
        self.state = state
        self.busy = False
        """True while a new state is being written to the log."""
        self.ending = False
        """True from the write of a Prepare state until the transaction is complete."""
        self.changed_at = -HOLD_MAX
        """The time at which the latest transition began, in nanoseconds."""
        self.held: list[HeldRequest] = []
        """The requests that wait for the transition, in the order of their arrival."""
        self.pending_markers: PendingCompleteTxn | None = None

    def resume_held(self) -> None:
        held, self.held = self.held, []
        for request in held:
            request.resume()


_Check = Callable[[TransactionEntry, int], None]
"""A periodic check of one id that is not busy, at a wall-clock time in milliseconds."""


class TransactionShard:
    """The transactional ids of one partition. It starts to load when created, and must not be used until ``loaded``."""

    def __init__(
        self,
        env: Environment,
        turns: TurnQueue,
        settings: TransactionSettings,
        replica: PartitionReplica,
        markers: TransactionMarkerChannel,
        batcher: WriteBatcher,
    ) -> None:
        self.replica = replica
        self.leader_epoch = replica.partition.leader_epoch
        self.loaded = False
        self.transactions: dict[str, TransactionEntry] = {}
        self.open: dict[str, TransactionEntry] = {}
        """Those of ``transactions`` whose state is in ``OPEN``. Such an id never expires."""
        self._env = env
        self._turns = turns
        self._settings = settings
        self._markers = markers
        self._writer = CoordinatorWriter(env, batcher, replica, settings.commit_timeout)
        self.barrier = ReadBarrier(env, replica, self._writer, settings.safeguards)
        self._timers: dict[_Check, Timer] = {}
        self._unwritten: dict[TransactionEntry, TransactionMetadata] = {}
        """The Complete states that are not in the log. A timer is set while there are any."""
        self.loader = CoordinatorLoader(
            env, turns, replica, settings.load_buffer, self._begin, self._replay, self._load
        )

    def close(self) -> None:
        """Stop, because this broker no longer leads the partition. Pending requests get NOT_COORDINATOR."""
        self.loaded = False
        self.loader.stop()
        for timer in self._timers.values():
            timer.cancel()
        for transaction in self.transactions.values():
            if transaction.pending_markers is not None:
                transaction.pending_markers.finished = True
            for request in transaction.held:
                request.fail(ErrorCode.NOT_COORDINATOR)
        self._writer.close()

    # ---- loading

    def _begin(self) -> None:
        self.transactions.clear()

    def _replay(self, batch: BatchHeader, record: Record) -> None:
        """Apply one record of the log. Raises RemoteProtocolError if it is malformed."""
        if batch.control or record.key is None:
            return
        name = unpack(("TransactionLogKey",), record.key)[2]["transactional_id"]
        if record.value is None:
            self.transactions.pop(name, None)
        else:
            self.transactions[name] = TransactionEntry(name, unpack_state(record.value))

    def _load(self) -> None:
        self.loaded = True
        self.open = {name: each for name, each in self.transactions.items() if each.state.status in OPEN}
        for transaction in list(self.open.values()):
            if transaction.state.status in transitions.ENDING:
                transaction.ending, transaction.changed_at = True, self._env.now()
                self._send_markers(transaction)
        self._every(self._settings.timeout_interval, self._abort_timed_out)
        self._every(self._settings.expiration_interval, self._expire)
        log.log(
            INFO if self.transactions else DEBUG,
            "loaded %d transactional ids from %s-%d",
            len(self.transactions),
            self.replica.log.topic,
            self.replica.log.partition,
        )

    def _every(self, interval: int, check: _Check) -> None:
        """Run ``check`` on all ids periodically, with ``interval`` milliseconds before each pass."""
        self._timers[check] = self._env.call_at(
            self._env.now() + interval * MILLISECOND,
            lambda: self._check_some(interval, check, [*self.transactions.values()], 0),
        )

    def _check_some(self, interval: int, check: _Check, transactions: list[TransactionEntry], first: int) -> None:
        if not self.loaded:
            return
        now, end = self._env.wall_ms(), first + IDS_PER_TURN
        if end < len(transactions):
            self._turns.add(partial(self._check_some, interval, check, transactions, end))
        else:
            self._every(interval, check)
        for transaction in transactions[first:end]:
            if not transaction.busy:
                check(transaction, now)

    # ---- changes

    def get(self, transactional_id: str) -> TransactionEntry:
        """Return the entry of a transactional id.

        Raises:
            KafkaError: INVALID_PRODUCER_ID_MAPPING if it is unknown, CONCURRENT_TRANSACTIONS while it is busy.
        """
        transaction = self.transactions.get(transactional_id)
        if transaction is None:
            raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        if transaction.busy:
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
        return transaction

    def reject(self, error: ErrorCode, callback: ResultCallback) -> None:
        """Report an error that follows from the state. Unless the error is retriable, the state is confirmed first."""
        if error == ErrorCode.CONCURRENT_TRANSACTIONS:
            callback(error)
        else:
            self.barrier.confirm(lambda code: callback(code or error))

    def change(self, transaction: TransactionEntry, state: TransactionMetadata, callback: ResultCallback) -> None:
        """Store the next state of a transactional id, which may be new.

        The markers are sent as soon as a Prepare state is committed, even if the client no longer waits.
        """
        assert not transaction.busy
        transaction.busy = True
        transaction.ending = state.status in transitions.ENDING
        transaction.changed_at = self._env.now()

        def committed(first: int) -> None:
            transaction.busy = False
            self._set_state(transaction, state)
            if transaction.ending:
                self._send_markers(transaction)
            elif transaction.held:
                transaction.resume_held()

        record = (transaction_key(transaction.id), state.pack())
        self._writer.write([record], committed, callback, partial(self._dropped, transaction))

    def _set_state(self, transaction: TransactionEntry, state: TransactionMetadata) -> None:
        transaction.state = state
        if state.status in OPEN:
            self.open[transaction.id] = transaction
        else:
            self.open.pop(transaction.id, None)

    def _dropped(self, transaction: TransactionEntry) -> None:
        """Continue with the current state, because the next one could not be written."""
        transaction.busy = transaction.ending = False
        transaction.resume_held()
        if transaction.state.status in (COMPLETE_COMMIT, COMPLETE_ABORT):
            self._write_later(transaction, transaction.state)

    def _send_markers(self, transaction: TransactionEntry) -> None:
        """Send the markers of a decided transaction to its partitions, and then complete it."""
        state = transaction.state

        def done() -> None:
            transaction.pending_markers = None
            self._complete(transaction)

        transaction.pending_markers = PendingCompleteTxn(
            state.producer_id,
            state.epoch,
            state.status == PREPARE_COMMIT,
            self.leader_epoch,
            state.version,
            state.partitions,
            done,
        )
        self._markers.send(transaction.pending_markers)

    def _complete(self, transaction: TransactionEntry) -> None:
        if self.loaded:
            state = transitions.complete(transaction.state, self._env.wall_ms())
            self._set_state(transaction, state)
            transaction.ending = False
            transaction.resume_held()
            self._write_later(transaction, state)

    def _write_later(self, transaction: TransactionEntry, state: TransactionMetadata) -> None:
        """Schedule the record of a Complete state, unless a later state is being written or has replaced it."""
        if self.loaded and transaction.state is state and not transaction.busy:
            if not self._unwritten:
                self._env.call_at(self._env.now() + _COMPLETE_DELAY, self._write_completed)
            self._unwritten[transaction] = state

    def _write_completed(self) -> None:
        """Write the Complete states that are still current. Requests do not wait for these writes."""
        unwritten, self._unwritten = self._unwritten, {}
        for transaction, state in unwritten.items():
            # Skip an outdated state, whose record must not be written after a later state or a tombstone.
            if self.loaded and transaction.state is state and not transaction.busy:
                retry = partial(self._write_later, transaction, state)
                self._writer.write([(transaction_key(transaction.id), state.pack())], _ignore, _ignore, retry)

    # ---- timeouts

    def _abort_timed_out(self, transaction: TransactionEntry, now: int) -> None:
        state = transaction.state
        if timeouts.has_timed_out(state, now):
            log.info("aborting the transaction of %s: it timed out after %d ms", transaction.id, state.timeout)
            self.change(transaction, transitions.fence(state, now), _ignore)

    def _expire(self, transaction: TransactionEntry, now: int) -> None:
        if timeouts.has_expired(transaction.state, now, self._settings.expiration):
            self._delete(transaction)

    def _delete(self, transaction: TransactionEntry) -> None:
        transaction.busy = True
        transaction.changed_at = self._env.now()

        def committed(first: int) -> None:
            del self.transactions[transaction.id]  # The entry stays busy, so nothing more is written for it.
            transaction.resume_held()

        dropped = partial(self._dropped, transaction)
        self._writer.write([(transaction_key(transaction.id), None)], committed, _ignore, dropped)


def _ignore(result: int) -> None: ...
