"""A request that changes a transactional id, and waits if another transition of that id is in progress.

In that situation, Kafka responds with CONCURRENT_TRANSACTIONS, and the client retries after a backoff. This happens in
almost every transaction of a busy producer, because EndTxn returns before the markers are written. In Quorate, the
request runs again as soon as the transition has finished, which is the same as a retry at the best moment. The client
gets the error only if the transition takes longer than ``HOLD_MAX``.
"""

from collections.abc import Callable
from logging import getLogger
from typing import NamedTuple

from quorate.common.environment import Environment
from quorate.servers.kafka.coordinator.shards import CoordinatorShards
from quorate.servers.kafka.coordinator.transaction.metadata import NONE
from quorate.servers.kafka.coordinator.transaction.producer_ids import ProducerIdManager
from quorate.servers.kafka.coordinator.transaction.shard import HOLD_MAX, TransactionEntry, TransactionShard
from quorate.servers.kafka.coordinator.writer import ResultCallback
from quorate.servers.kafka.network.purgatory import Purgatory
from quorate.servers.kafka.protocol import ErrorCode, KafkaError

log = getLogger(__name__)

Action = Callable[[TransactionShard, int], None]
"""Executes a request, given the shard and an unused producer id or -1. If it raises KafkaError, it had no effect."""


class OperationContext(NamedTuple):
    """The parts of the coordinator that its operations use."""

    env: Environment
    shards: CoordinatorShards[TransactionShard]
    ids: ProducerIdManager
    deadlines: Purgatory
    holds_requests: bool = True
    """False if requests get CONCURRENT_TRANSACTIONS at once, as in Kafka (``quorate.safeguards``)."""


class TransactionOperation:
    """Runs ``action``, or passes its error to ``failed``.

    Args:
        needs_id: Whether the action needs a new producer id when the transactional id is new or its epochs are
            exhausted.
        ends: True for EndTxn, which waits only for a transition that ends a transaction. It must not wait while the
            next transaction starts. Otherwise, with ``transaction.version`` 1, a late duplicate of EndTxn would end
            the new transaction.
    """

    def __init__(
        self,
        context: OperationContext,
        transactional_id: str,
        action: Action,
        failed: ResultCallback,
        *,
        needs_id: bool = False,
        ends: bool = False,
    ) -> None:
        self._context = context
        self._id = transactional_id
        self._action = action
        self._failed = failed
        self._needs_id = needs_id
        self._ends = ends
        self._held = False
        self.completed = False

    def run(self) -> None:
        """Make one attempt."""
        if self.completed:
            return
        context = self._context
        try:
            shard = context.shards.for_key(self._id)
            transaction = shard.transactions.get(self._id)
            if context.holds_requests and transaction is not None and self._must_wait(transaction):
                transaction.held.append(self)
                if not self._held:
                    self._held = True
                    context.deadlines.add(HOLD_MAX, self)
            elif self._needs_id and (not self._ends if transaction is None else transaction.state.exhausted):
                self._execute(shard, context.ids.generate())
            else:
                self._execute(shard, NONE)
        except KafkaError as error:
            self.fail(error.code)

    def _execute(self, shard: TransactionShard, fresh_id: int) -> None:
        try:
            self._action(shard, fresh_id)
        except KafkaError as error:
            self.completed = True
            shard.reject(error.code, self._failed)
        else:
            self.completed = True

    def _must_wait(self, transaction: TransactionEntry) -> bool:
        in_transition = transaction.ending or (transaction.busy and not self._ends)
        return in_transition and self._context.env.now() - transaction.changed_at < HOLD_MAX

    def resume(self) -> None:
        try:
            self.run()
        except Exception:
            # Do not let the exception escape: the caller is completing another request, and more requests may be
            # waiting behind this one.
            log.exception("a request for the transactional id %s failed", self._id)
            self.fail(ErrorCode.UNKNOWN_SERVER_ERROR)

    def fail(self, code: ErrorCode) -> None:
        if not self.completed:
            self.completed = True
            self._failed(code)

    def on_expiration(self) -> None:
        self.fail(ErrorCode.CONCURRENT_TRANSACTIONS)
