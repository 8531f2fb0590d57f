"""Scheduling of expensive reads and large responses for many clients at once.

The work runs in time slices, so that the member can handle its own messages in between. A large response is built only
while little output is buffered for slow clients. When the buffers are full, clients that read nothing are disconnected,
so that they do not block the others.

``time_slicing`` is the simpler mechanism for incoming requests; it has no memory budget.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Protocol

from quorate.common.callbacks import recursive
from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND, SECOND

UNREAD_MAX = 128 << 20
"""No large response is built while this many bytes are buffered for all clients together."""
_SLICE = 5 * MILLISECOND
_LONG_SLICE = 4 * _SLICE
_PAUSE = _SLICE
"""The pause after a long slice. It lets a write complete, which takes several event loop iterations."""


_STALL_TIMEOUT = 5 * SECOND
"""A client that reads nothing for this long is dropped if other clients are waiting for buffer space."""


class Client(Protocol):
    """A connection whose unsent output counts against the budget."""

    def queued(self) -> int:
        """Return the number of bytes that the client has not read yet."""

    def drop(self, why: str) -> None:
        """Close the connection, and report 0 bytes to ``Backlog.unread``."""


class Backlog:
    """The queue of expensive work, shared by all client ports of a process."""

    def __init__(self, env: Environment, stall_timeout: int = _STALL_TIMEOUT) -> None:
        self._env = env
        self._stall_timeout = stall_timeout
        self._work: deque[Callable[[], None]] = deque()
        self._unread: dict[Client, int] = {}
        self._total = 0
        self._scheduled = False
        self._resume_at = 0
        """The end of the pause after a long slice, in nanoseconds."""
        self._check_scheduled = False
        """True while a check for stalled clients is scheduled."""

    def unread(self, client: Client, size: int) -> None:
        """Record that ``size`` bytes are buffered for a stalled client. Pass 0 when it reads again or disconnects."""
        self._total += size - self._unread.pop(client, 0)
        if size:
            self._unread[client] = size
        self._schedule()

    def run(self, work: Callable[[], None]) -> None:
        """Queue ``work``, which must not raise. It is called in order, once there is buffer space for its response."""
        self._work.append(work)
        self._schedule()

    def run_steps(self, steps: Iterator[None], done: Callable[[], None] = lambda: None) -> None:
        """Queue work that has many steps, interleaved with other work. ``done`` is called after the last step."""

        @recursive
        def step(itself: Callable[[], None]) -> None:
            for _ in steps:
                self.run(itself)
                return
            done()

        self.run(step)

    def _schedule(self) -> None:
        if not self._work:
            return
        if self._total >= UNREAD_MAX:
            if not self._check_scheduled:
                self._check_scheduled = True
                before = {client: client.queued() for client in self._unread}
                self._env.call_at(self._env.now() + self._stall_timeout, lambda: self._drop_stalled(before))
        elif not self._scheduled:
            self._scheduled = True
            self._env.call_soon(self._run_slice)

    def _drop_stalled(self, before: dict[Client, int]) -> None:
        self._check_scheduled = False
        for client, queued in before.items():
            if self._total < UNREAD_MAX or not self._work:
                break
            if client in self._unread and client.queued() >= queued:
                client.drop("it does not read its responses, and other clients are waiting for the memory")
        self._schedule()

    def _run_slice(self) -> None:
        started_at = now = self._env.now()
        if now < self._resume_at:
            self._env.call_at(self._resume_at, self._run_slice)
            return
        self._scheduled = False
        work = self._work
        while work and self._total < UNREAD_MAX and now - started_at < _SLICE:
            work.popleft()()
            now = self._env.now()
        if now - started_at >= _LONG_SLICE:
            self._resume_at = now + _PAUSE
        self._schedule()
