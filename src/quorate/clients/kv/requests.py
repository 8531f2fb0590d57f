"""The internals that ``aio.Client``, its transactions and its ``coordinator`` share."""

import asyncio
import contextlib
import random
from collections.abc import Sequence
from dataclasses import dataclass

from quorate.clients.kv.connection import AS_COORDINATOR, ConnectionLostError
from quorate.clients.kv.errors import ConflictError, LockedError
from quorate.clients.kv.keepalive import KeepAlive
from quorate.clients.kv.records import Committed, Item, Page
from quorate.clients.kv.routing import Router
from quorate.clients.kv.sessions import Session
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.runtime.process import fork
from quorate.servers.kv.protocol import commands, items, wire
from quorate.servers.kv.protocol.commands import Condition, Write, commit_body
from quorate.servers.kv.protocol.lock_wait import LockWait
from quorate.servers.kv.protocol.results import Result

_STALE = (1 << 63) - 1
_RESERVE = 500 * MILLISECOND
"""A write to a locked key is not resent if less than this time remains before the deadline.

This reserve is capped at a quarter of the time that is left when the wait begins.

An attempt that the deadline cuts short would turn ``LockedError`` (not applied) into ``DeadlineExceededError``
(possibly applied).
"""


def item_of(response: bytes) -> Item | None:
    """Return the item in a response to GET, or None if the key does not exist."""
    return Item(items.unpack_item(response, 9)[0]) if response[8] else None


@dataclass(slots=True)
class TransactMetrics:
    """Counters of a client's ``transact`` calls.

    Attributes:
        attempts: Runs of a transaction function, including retries.
        committed: Transactions that succeeded.
        conflicts: Attempts that failed with a conflict.
        turns: Turns that the leader granted after repeated conflicts.
        timed_out: Transactions that reached their deadline while retrying.
    """

    attempts: int = 0
    committed: int = 0
    conflicts: int = 0
    turns: int = 0
    timed_out: int = 0


class Requests:
    """The session, leases and counters of one client in one process, and its reads and commits.

    In all methods, ``deadline`` is in loop time. Errors name the ``operation`` and its time limit, ``seconds``.
    """

    def __init__(self, router: Router) -> None:
        self.router = router
        self._begin()
        fork.register(self)

    def _begin(self) -> None:
        self.metrics = TransactMetrics()
        self.keep_alive = KeepAlive(self.router)
        self.session = Session(self.router, self.keep_alive)

    def forked(self) -> None:
        """Leave the session, leases and connections to the parent after a fork. The child opens its own."""
        fork.leave_to_parent((self.keep_alive, self.session))
        self.router.forked()
        self._begin()

    async def close(self) -> None:
        await self.keep_alive.close()
        channel = self.router.leading() if self.session.id else None
        if channel is not None:
            body = commands.pack_command(commands.CLOSE_SESSIONS, commands.numbers_body([self.session.id]))
            with contextlib.suppress(ConnectionLostError, TimeoutError):
                deadline = asyncio.get_running_loop().time() + 0.5
                await channel.request(wire.WRITE, wire.U32.pack(0) + body, deadline)
        await self.router.close()

    async def read(
        self, key: bytes, revision: int, deadline: float, seconds: float, *, staleness: float, leader: bool = False
    ) -> tuple[Item | None, int]:
        """Read a key. Return its item or None, and the store's revision.

        With ``leader``, the request goes to the leader even if any member could serve it.
        """
        # The state at a revision that a client has already seen never changes, so no quorum is needed.
        body = wire.GET_HEAD.pack(_STALE if revision else int(staleness * 1e9), revision) + key
        at_leader = leader or not staleness or revision != 0
        _, response = await self.router.call("get", wire.GET, body, deadline, seconds, write=False, leader=at_leader)
        return item_of(response), wire.U64.unpack_from(response)[0]

    async def page(
        self,
        start: bytes,
        end: bytes,
        deadline: float,
        seconds: float,
        *,
        limit: int = 0,
        revision: int = 0,
        staleness: float = 0.0,
        keys_only: bool = False,
        leader: bool = False,
    ) -> Page:
        """Read one page of a range. It has at most ``limit`` keys. A limit of 0 lets the server choose."""
        flags = wire.KEYS_ONLY if keys_only else 0
        stale = _STALE if revision else int(staleness * 1e9)
        body = wire.LIST_HEAD.pack(stale, revision, limit, flags) + wire.pack_range(start, end)
        _, response = await self.router.call(
            "list", wire.LIST, body, deadline, seconds, write=False, leader=leader or not staleness
        )
        (now,) = wire.U64.unpack_from(response)
        (count,) = wire.U32.unpack_from(response, 8)
        found, at = wire.unpack_items(response, 12, count)
        following, _ = wire.unpack_key(response, at)
        return Page([Item(item) for item in found], following, now)

    async def commit(
        self,
        operation: str,
        conditions: Sequence[Condition],
        writes: Sequence[Write],
        deadline: float,
        seconds: float,
        *,
        turn: int = 0,
        own_intent: bytes = b"",
    ) -> Committed:
        """Submit a commit, and wait while intents lock its keys.

        ``turn`` is the id of a granted turn (see ``kv.server.fair_queue``), or 0. ``own_intent`` is the id of the
        transaction that this commit decides, if any.
        """
        body = commit_body(conditions, writes)
        result = await self.session.write(operation, commands.COMMIT, body, deadline, seconds, turn)
        result = await self.resolve(
            operation, commands.COMMIT, body, deadline, seconds, first=result, own_intent=own_intent
        )
        return Committed(result.revision, result.numbers)

    async def resolve(
        self,
        operation: str,
        kind: int,
        body: bytes,
        deadline: float,
        seconds: float,
        *,
        first: Result,
        own_intent: bytes = b"",
    ) -> Result:
        """Return the command's final result, retrying it while intents block it.

        ``first`` is the result of the first attempt. Raises ConflictError or LockedError.
        """
        result = first
        began = asyncio.get_running_loop().time()
        left = max(deadline - began, 0.0)
        wait = LockWait(left - min(left / 4, _RESERVE / SECOND), own_intent)
        while result.status == commands.LOCKED:
            pause = wait.next_pause(asyncio.get_running_loop().time() - began, result.lockers)
            if pause is None:
                raise LockedError(operation, seconds, result.lockers)
            # Jitter, with a lower bound so that the pause is never close to zero.
            await asyncio.sleep(pause * (0.5 + random.random() / 2))
            result = await self.submit(operation, kind, body, deadline, seconds)
        if result.status == commands.CONFLICT:
            raise ConflictError(result.conflicts)
        return result

    async def submit(self, operation: str, kind: int, body: bytes, deadline: float, seconds: float) -> Result:
        """Submit a command once, and return its result, whose status is OK, CONFLICT or LOCKED.

        Raises the errors of ``Session.write``.
        """
        before = AS_COORDINATOR.set(AS_COORDINATOR.get() or kind in commands.COORDINATORS)
        try:
            return await self.session.write(operation, kind, body, deadline, seconds)
        finally:
            AS_COORDINATOR.reset(before)
