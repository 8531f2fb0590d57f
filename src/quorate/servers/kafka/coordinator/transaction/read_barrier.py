"""Confirms that a coordinator still leads its partition, before it responds to a request that wrote nothing.

A coordinator that is cut off from the cluster does not know that it was replaced, so its state may be outdated. It
cannot commit a write, but it could fence a live producer, or report a commit that never happened. So such a response
waits until a later record is committed. That commit proves that all in-sync replicas still followed this leader after
the state was read.

This record, the *barrier*, is a tombstone for the empty transactional id, which no producer can have. Both Quorate and
Apache Kafka ignore it when they load the partition, and compaction removes it.
"""

from logging import getLogger

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.coordinator.transaction.metadata import transaction_key
from quorate.servers.kafka.coordinator.writer import CoordinatorWriter, ResultCallback
from quorate.servers.kafka.protocol import ErrorCode
from quorate.servers.kafka.replication.replica import PartitionReplica

log = getLogger(__name__)

_INTERVAL = 20 * MILLISECOND
"""The pause after each barrier. It bounds the writes that clients can cause, even without any permission."""


class ReadBarrier:
    """The barriers of one partition. One is in flight at a time, for all the requests that arrived before it."""

    def __init__(self, env: Environment, replica: PartitionReplica, writer: CoordinatorWriter, enabled: bool) -> None:
        self._env = env
        self._partition = replica.partition
        self._writer = writer
        self._enabled = enabled
        """False with ``quorate.safeguards=false``. Responses then wait for no barrier, as in Kafka."""
        self._waiting: list[ResultCallback] = []
        self._active = False
        """True while a barrier is in flight, and during the pause after it."""

    def confirm(self, callback: ResultCallback) -> None:
        """Call ``callback`` with NONE if the state that was read before this call was current.

        Otherwise the callback gets the error of a failed write, such as NOT_COORDINATOR or COORDINATOR_NOT_AVAILABLE.
        The callback may run before this method returns.
        """
        state = self._partition.state
        # A single replica needs no barrier: another could take over only after it has fetched from this one.
        if not self._enabled or (state is not None and len(state.replicas) == 1):
            callback(ErrorCode.NONE)
            return
        self._waiting.append(callback)
        if not self._active:
            self._write()

    def _write(self) -> None:
        callbacks, self._waiting = self._waiting, []
        self._active = bool(callbacks)

        def on_result(code: ErrorCode) -> None:
            if code:
                # Fail the later requests too, because they would most likely just wait for a second timeout.
                callbacks.extend(self._waiting)
                self._waiting.clear()
            self._env.call_at(self._env.now() + _INTERVAL, self._write)
            for callback in callbacks:
                try:
                    callback(code)
                except Exception:
                    log.exception("a request that waited for a read barrier failed")

        if callbacks:
            self._writer.write([(transaction_key(""), None)], lambda offset: None, on_result)
