"""One partition of ``__transaction_state`` that this broker leads: its transactional ids."""

from collections.abc import Callable
from logging import DEBUG, INFO, getLogger

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.kafka.coordinator.loader import Loader
from quorate.kafka.coordinator.transaction import timeouts, transitions
from quorate.kafka.coordinator.transaction.marker_channel import Ending, Markers
from quorate.kafka.coordinator.transaction.metadata import PREPARE_COMMIT, State, transaction_key, unpack_state
from quorate.kafka.coordinator.transaction.settings import TransactionSettings
from quorate.kafka.coordinator.writer import Answered, Writer
from quorate.kafka.protocol import ErrorCode, KafkaError, unpack
from quorate.kafka.protocol.batches import BatchHeader, Record
from quorate.kafka.replication.replica import PartitionReplica

log = getLogger(__name__)


_AGAIN = 100 * MILLISECOND
"""After an error, until the next attempt to store what has to be stored."""


class Transaction:
    """One transactional id."""

    __slots__ = ("busy", "ending", "id", "state")

    def __init__(self, id: str, state: State) -> None:
        self.id = id
        self.state = state
        """As it was last committed."""
        self.busy = False
        """Another state is on its way into the log."""
        self.ending: Ending | None = None


class TransactionShard:
    """Loads at once; until it is ``loaded`` nothing else may be asked of it."""

    def __init__(
        self, env: Environment, settings: TransactionSettings, replica: PartitionReplica, markers: Markers
    ) -> None:
        self.replica = replica
        self.leader_epoch = replica.partition.leader_epoch
        self.loaded = False
        self.transactions: dict[str, Transaction] = {}
        self._env = env
        self._settings = settings
        self._markers = markers
        self._writer = Writer(env, replica, settings.commit_timeout)
        self._timers: list[Timer] = []
        self._loader = Loader(env, replica, settings.load_buffer, self._begin, self._replay, self._load)

    def close(self) -> None:
        """This broker leads the partition no longer: whoever waits is told NOT_COORDINATOR."""
        self.loaded = False
        self._loader.stop()
        for timer in self._timers:
            timer.cancel()
        for transaction in self.transactions.values():
            if transaction.ending is not None:
                transaction.ending.over = True
        self._writer.close()

    # ---- loading

    def _begin(self) -> None:
        self.transactions.clear()

    def _replay(self, batch: BatchHeader, record: Record) -> None:
        """Raises RemoteProtocolError."""
        if batch.control or record.key is None:
            return
        name = unpack(("TransactionLogKey",), record.key)[2]["transactional_id"]
        if record.value is None:
            self.transactions.pop(name, None)
        else:
            self.transactions[name] = Transaction(name, unpack_state(record.value))

    def _load(self) -> None:
        self.loaded = True
        for transaction in list(self.transactions.values()):
            if transaction.state.status in transitions.ENDING:
                self._end(transaction)
        self._every(self._settings.timeout_interval, self._abort_late)
        self._every(self._settings.expiration_interval, self._expire)
        log.log(
            INFO if self.transactions else DEBUG,
            "coordinator of %d transactional ids in %s-%d",
            len(self.transactions),
            self.replica.log.topic,
            self.replica.log.partition,
        )

    def _every(self, interval: int, act: Callable[[], None]) -> None:
        place = len(self._timers)

        def due() -> None:
            self._timers[place] = self._env.call_at(self._env.now() + interval * MILLISECOND, due)
            act()

        self._timers.append(self._env.call_at(self._env.now() + interval * MILLISECOND, due))

    # ---- changes

    def get(self, transactional_id: str) -> Transaction:
        """Raises KafkaError: INVALID_PRODUCER_ID_MAPPING if it is not known; CONCURRENT_TRANSACTIONS while it changes."""
        transaction = self.transactions.get(transactional_id)
        if transaction is None:
            raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        if transaction.busy:
            raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
        return transaction

    def change(self, transaction: Transaction, state: State, answered: Answered) -> None:
        """Store the next state; its transaction may be new. Markers are sent as soon as the end is committed, whether the client still waits or not."""
        assert not transaction.busy
        transaction.busy = True

        def committed(first: int) -> None:
            transaction.busy = False
            transaction.state = state
            if state.status in transitions.ENDING:
                self._end(transaction)

        def dropped() -> None:
            transaction.busy = False

        self._writer.write([(transaction_key(transaction.id), state.pack())], committed, answered, dropped)

    def _end(self, transaction: Transaction) -> None:
        """The decision is made: bring it to the partitions."""
        state = transaction.state

        def done() -> None:
            transaction.ending = None
            self._complete(transaction)

        transaction.ending = Ending(
            state.producer_id,
            state.epoch,
            state.status == PREPARE_COMMIT,
            self.leader_epoch,
            state.version,
            state.partitions,
            done,
        )
        self._markers.send(transaction.ending)

    def _complete(self, transaction: Transaction) -> None:
        def answered(code: ErrorCode) -> None:
            if not transaction.busy and transaction.state.status in transitions.ENDING:
                self._env.call_at(self._env.now() + _AGAIN, lambda: self._complete(transaction))

        if self.loaded:
            self.change(transaction, transitions.complete(transaction.state, self._env.wall_ms()), answered)

    # ---- time

    def _abort_late(self) -> None:
        now = self._env.wall_ms()
        for transaction in list(self.transactions.values()):
            state = transaction.state
            if not transaction.busy and timeouts.has_timed_out(state, now):
                log.info("transaction of %s took longer than %d ms", transaction.id, state.timeout)
                self.change(transaction, transitions.fence(state, now), lambda code: None)

    def _expire(self) -> None:
        now = self._env.wall_ms()
        for transaction in list(self.transactions.values()):
            if not transaction.busy and timeouts.has_expired(transaction.state, now, self._settings.expiration):
                self._forget(transaction)

    def _forget(self, transaction: Transaction) -> None:
        transaction.busy = True

        def committed(first: int) -> None:
            del self.transactions[transaction.id]

        def dropped() -> None:
            transaction.busy = False

        self._writer.write([(transaction_key(transaction.id), None)], committed, lambda code: None, dropped)
