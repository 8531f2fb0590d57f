"""Requests that wait, each with its time limit, behind one timer.

Nearly all requests of one kind have the same limit and nearly all end before it. So those with equal limits stand in one queue, in the order of their deadlines, and one that
ended is dropped when it comes to the front: no heap, and no timer for each.
"""

from collections import deque
from logging import getLogger
from typing import Protocol

from quorate.common.environment import Environment, Timer

log = getLogger(__name__)

_SWEEP = 256
"""Additions between two sweeps, at least."""


class DelayedOperation(Protocol):
    completed: bool
    """It needs no deadline any more."""

    def on_expiration(self) -> None:
        """Its time is up. Sets ``over``."""


class Purgatory:
    __slots__ = ("_armed_at", "_env", "_queues", "_timer", "_until_sweep")

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._queues: dict[int, deque[tuple[int, DelayedOperation]]] = {}
        """By the limit in nanoseconds: (deadline, what waits)."""
        self._timer: Timer | None = None
        self._armed_at = 0
        self._until_sweep = _SWEEP

    def add(self, timeout: int, operation: DelayedOperation) -> None:
        """``operation.expired()`` is called in ``timeout`` nanoseconds, unless it is over by then."""
        at = self._env.now() + timeout
        queue = self._queues.get(timeout)
        if queue is None:
            queue = self._queues[timeout] = deque()
        else:
            while queue and queue[0][1].completed:
                queue.popleft()
        queue.append((at, operation))
        self._arm(at)
        self._until_sweep -= 1
        if not self._until_sweep:
            self._sweep()

    def _sweep(self) -> None:
        """Drop all that have ended. One request with a very long limit would else keep those behind it in memory."""
        self._queues = {
            timeout: left
            for timeout, queue in self._queues.items()
            if (left := deque(entry for entry in queue if not entry[1].completed))
        }
        self._until_sweep = _SWEEP + sum(map(len, self._queues.values()))

    def _arm(self, at: int) -> None:
        """Look again at that time, or before."""
        if self._timer is not None:
            if self._armed_at <= at:
                return
            self._timer.cancel()
        self._armed_at = at
        self._timer = self._env.call_at(at, self._due)

    def _due(self) -> None:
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
                    log.exception("a request whose time was up could not be answered")
        if self._queues:
            self._arm(min(queue[0][0] for queue in self._queues.values()))

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._queues.clear()
