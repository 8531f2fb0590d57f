"""Reads with much work or large answers, for many clients at once.

The work is done in slices of time, so that the member handles its own messages in between. A large answer is made only
while little output waits for slow clients. Meanwhile, clients that take none of their output are disconnected, so that
the others need not wait for them.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Protocol

from quorate.common.callbacks import recursive
from quorate.common.environment import MILLISECOND, Environment

UNREAD_MAX = 128 << 20
"""Bytes that may wait for all clients together before no large answer is made."""
_SLICE = 5 * MILLISECOND
_LONG = 4 * _SLICE
_REST = _SLICE
"""After work that took long nothing of it is done for a while: a write needs several turns of the loop."""


_STALL_TIMEOUT = 5000 * MILLISECOND
"""While others wait for room, a client that takes nothing for so long is dropped."""


class Client(Protocol):
    def queued(self) -> int:
        """Bytes that it has not taken."""

    def drop(self, why: str) -> None:
        """Hang up. ``unread`` is told so."""


class Backlog:
    """One for all that serve clients in a process."""

    __slots__ = ("_check_scheduled", "_env", "_scheduled", "_total", "_unread", "_work")

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._work: deque[Callable[[], None]] = deque()
        self._unread: dict[Client, int] = {}
        self._total = 0
        self._scheduled = False
        self._check_scheduled = False
        """Soon it is seen which clients take nothing."""

    def unread(self, client: Client, size: int) -> None:
        """So many bytes wait for a client that takes no more; 0 if it does again, or is gone."""
        self._total += size - self._unread.pop(client, 0)
        if size:
            self._unread[client] = size
        self._schedule()

    def run(self, work: Callable[[], None]) -> None:
        """Have ``work``, which must not raise, called when it is its turn and there is room for its answer."""
        self._work.append(work)
        self._schedule()

    def run_parts(self, parts: Iterator[None], done: Callable[[], None] = lambda: None) -> None:
        """The same for work in many parts, with others' between them. ``done`` is called after the last one."""

        @recursive
        def step(itself: Callable[[], None]) -> None:
            for _ in parts:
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
                self._env.call_at(self._env.now() + _STALL_TIMEOUT, lambda: self._drop_stalled(before))
        elif not self._scheduled:
            self._scheduled = True
            self._env.call_soon(self._run_slice)

    def _drop_stalled(self, before: dict[Client, int]) -> None:
        self._check_scheduled = False
        for client, queued in before.items():
            if self._total < UNREAD_MAX or not self._work:
                break
            if client in self._unread and client.queued() >= queued:
                client.drop("it takes nothing, and others wait for the memory that its answers need")
        self._schedule()

    def _run_slice(self) -> None:
        self._scheduled = False
        began = now = self._env.now()
        work = self._work
        while work and self._total < UNREAD_MAX and now - began < _SLICE:
            work.popleft()()
            now = self._env.now()
        if now - began >= _LONG:
            self._scheduled = True
            self._env.call_at(now + _REST, self._run_slice)
        else:
            self._schedule()
