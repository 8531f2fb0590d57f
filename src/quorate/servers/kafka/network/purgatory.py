"""Timeouts for delayed requests, all behind one timer (the timer of Kafka's ``DelayedOperationPurgatory``).

Nearly all requests of one kind have the same timeout, and nearly all complete before it. Operations with equal timeouts
therefore share a queue, which is in deadline order. A completed operation is dropped when it reaches the front. This
needs neither a heap nor a timer for each operation.
"""

from collections import deque
from logging import getLogger
from typing import Protocol

from quorate.common.environment import Environment, Timer

log = getLogger(__name__)

_PURGE_INTERVAL = 256
"""The minimum number of additions between two sweeps."""


class DelayedOperation(Protocol):
    """A request that waits for an event or a timeout."""

    completed: bool
    """Whether the operation has completed, and no longer needs its timeout."""

    def on_expiration(self) -> None:
        """Handle the timeout. The purgatory has dropped the operation, which may add itself again."""


class Purgatory:
    """The delayed operations that have not timed out yet."""

    __slots__ = ("_armed_at", "_env", "_queues", "_timer", "_until_sweep")

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._queues: dict[int, deque[tuple[int, DelayedOperation]]] = {}
        """The queues of (deadline, operation), by timeout in nanoseconds."""
        self._timer: Timer | None = None
        self._armed_at = 0
        self._until_sweep = _PURGE_INTERVAL

    def add(self, timeout: int, operation: DelayedOperation) -> None:
        """Call ``operation.on_expiration()`` in ``timeout`` nanoseconds, unless it has completed by then."""
        at = self._env.now() + timeout
        queue = self._queues.get(timeout)
        if queue is None:
            queue = self._queues[timeout] = deque()
        else:
            while queue and queue[0][1].completed:
                queue.popleft()
        queue.append((at, operation))
        if self._timer is None or at < self._armed_at:
            self._arm(at)
        self._until_sweep -= 1
        if not self._until_sweep:
            self._sweep()

    def _sweep(self) -> None:
        """Drop all completed operations. Otherwise one with a very long timeout would keep later ones in memory."""
        self._queues = {
            timeout: remaining
            for timeout, queue in self._queues.items()
            if (remaining := deque(entry for entry in queue if not entry[1].completed))
        }
        self._until_sweep = _PURGE_INTERVAL + sum(map(len, self._queues.values()))

    def _arm(self, at: int) -> None:
        """Make sure that the timer fires no later than ``at``."""
        if self._timer is not None:
            if self._armed_at <= at:
                return
            self._timer.cancel()
        self._armed_at = at
        self._timer = self._env.call_at(at, self._expire)

    def _expire(self) -> None:
        self._timer = None
        now = self._env.now()
        expired: list[DelayedOperation] = []
        for timeout, queue in list(self._queues.items()):
            while queue and (queue[0][1].completed or queue[0][0] <= now):
                expired.append(queue.popleft()[1])
            if not queue:
                del self._queues[timeout]
        for operation in expired:
            if not operation.completed:
                try:
                    operation.on_expiration()
                except Exception:
                    log.exception("cannot respond to a request that has timed out")
        if self._queues:
            self._arm(min(queue[0][0] for queue in self._queues.values()))

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._queues.clear()
