"""The internals that ``aio.Client``, its transactions and its ``coordinator`` share."""

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import dataclass

from quorate.kv.client.connection import AS_COORDINATOR, ConnectionLostError
from quorate.kv.client.errors import ConflictError, LockedError, RequestRejectedError
from quorate.kv.client.intent_resolver import GetResponse, IntentResolver
from quorate.kv.client.keepalive import KeepAlive
from quorate.kv.client.records import Committed, Item, Page
from quorate.kv.client.routing import Router
from quorate.kv.client.sessions import Session
from quorate.kv.protocol import commands, results, wire
from quorate.kv.protocol.commands import Condition, Write, commit_body
from quorate.kv.protocol.results import Result
from quorate.runtime.process import fork

_STALE = (1 << 63) - 1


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
    """The sessions, leases and counters of one client in one process, and the requests that resolve intents.

    In all methods, ``deadline`` is in loop time. Errors name the ``operation`` and its time limit, ``seconds``.
    """

    def __init__(self, router: Router) -> None:
        self.router = router
        self._begin()
        fork.register(self)

    def _begin(self) -> None:
        self.metrics = TransactMetrics()
        self.sessions: dict[int, Session] = {}
        self.keep_alive = KeepAlive(self.router)
        self._resolver = IntentResolver(self)

    def forked(self) -> None:
        """Leave the sessions, leases and connections to the parent after a fork. The child opens its own."""
        fork.leave_to_parent((self.keep_alive, self.sessions))
        self.router.forked()
        self._begin()

    async def close(self) -> None:
        await self.keep_alive.close()
        for session in self.sessions.values():
            channel = self.router.leading(self.router.current(session.group)) if session.id else None
            if channel is not None:
                body = commands.pack_command(commands.CLOSE_SESSIONS, commands.numbers_body([session.id]))
                with contextlib.suppress(ConnectionLostError, TimeoutError):
                    deadline = asyncio.get_running_loop().time() + 0.5
                    await channel.request(wire.WRITE, wire.TWO_U32.pack(session.group, 0) + body, deadline)
        await self.router.close()

    async def group_of(self, key: bytes, deadline: float, seconds: float) -> int:
        """Return the group of the shard that holds ``key``."""
        if not self.router.shards:
            await self.router.ready(deadline, seconds)
        return self.router.shard_of(key).group

    async def read(
        self, key: bytes, revision: int, deadline: float, seconds: float, *, staleness: float, leader: bool = False
    ) -> GetResponse:
        """Read a key, after resolving any decided intent on it.

        With ``leader``, the request goes to the leader even if any member could serve it.
        """
        group = await self.group_of(key, deadline, seconds)
        while True:
            # The state at a revision that a client has already seen never changes, so no quorum is needed.
            body = wire.GET_HEAD.pack(_STALE if revision else int(staleness * 1e9), revision) + key
            at_leader = leader or not staleness or revision != 0
            _, response = await self.router.call(
                "get", group, wire.GET, body, deadline, seconds, write=False, leader=at_leader
            )
            found = GetResponse(response)
            if not found.lockers or not await self._resolver.settle("get", group, found.lockers, deadline, seconds):
                return found
            # A lagging member may not have applied the resolution yet.
            staleness = 0.0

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
        """Read one page of a range in one shard, after resolving the decided intents in that range.

        The page has at most ``limit`` keys. A limit of 0 lets the server choose.
        """
        group = await self.group_of(start, deadline, seconds)
        flags = wire.KEYS_ONLY if keys_only else 0
        while True:
            stale = _STALE if revision else int(staleness * 1e9)
            body = wire.LIST_HEAD.pack(stale, revision, limit, flags) + wire.pack_range(start, end)
            _, response = await self.router.call(
                "list", group, wire.LIST, body, deadline, seconds, write=False, leader=leader or not staleness
            )
            (now,) = wire.U64.unpack_from(response)
            (marks,) = wire.U32.unpack_from(response, 8)
            count = marks & (wire.LIST_PREPARING - 1)
            items, at = wire.unpack_items(response, 12, count)
            following, at = wire.unpack_key(response, at)
            if marks & wire.LIST_HAS_INTENTS:
                (count,) = wire.U32.unpack_from(response, at)
                lockers, _ = results.unpack_lockers(response, at + 4, count)
                if await self._resolver.settle("list", group, lockers, deadline, seconds):
                    staleness = 0.0
                    continue
            return Page([Item(item) for item in items], following, now, bool(marks & wire.LIST_PREPARING))

    async def commit(
        self,
        operation: str,
        group: int,
        conditions: Sequence[Condition],
        writes: Sequence[Write],
        deadline: float,
        seconds: float,
        *,
        turn: int = 0,
        own_intent: bytes = b"",
    ) -> Committed:
        """Commit in one shard. ``turn`` is a granted turn or 0, and ``own_intent`` is the deciding transaction."""
        if len(self.router.shards) > 1:
            for key in [*[condition.key for condition in conditions], *[write.key for write in writes]]:
                if self.router.shard_of(key).group != group:
                    raise RequestRejectedError(
                        f"{operation}: the keys are in several shards, which requires a transaction "
                        "(quorate.transactions)"
                    )
        body = commit_body(conditions, writes)
        result = await self.session(group).write(operation, commands.COMMIT, body, deadline, seconds, turn)
        result = await self.resolve(
            operation, group, commands.COMMIT, body, deadline, seconds, first=result, own_intent=own_intent
        )
        return Committed(result.revision, result.numbers)

    async def resolve(
        self,
        operation: str,
        group: int,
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
        if result.status == commands.LOCKED:
            result = await self._resolver.execute(
                operation, group, kind, body, deadline, seconds, own_intent=own_intent, first=first
            )
        if result.status == commands.LOCKED:
            raise LockedError(operation, seconds, result.lockers)
        if result.status == commands.CONFLICT:
            raise ConflictError(result.conflicts)
        return result

    async def submit(
        self, operation: str, group: int, kind: int, body: bytes, deadline: float, seconds: float
    ) -> Result:
        """Submit a command once, and return its result, whose status is OK, CONFLICT or LOCKED.

        Raises the errors of ``Session.write``.
        """
        before = AS_COORDINATOR.set(AS_COORDINATOR.get() or kind in commands.COORDINATORS)
        try:
            return await self.session(group).write(operation, kind, body, deadline, seconds)
        finally:
            AS_COORDINATOR.reset(before)

    async def settle(self, group: int, id_: bytes, deadline: float, seconds: float) -> bool:
        """Have a member finish an intent if its transaction is decided. Return True if the intent is finished."""
        body = wire.U32.pack(group) + id_
        _, response = await self.router.call("settle", group, wire.SETTLE, body, deadline, seconds, write=False)
        return response == b"\1"

    def session(self, group: int) -> Session:
        session = self.sessions.get(group)
        if session is None:
            session = self.sessions[group] = Session(self.router, self.keep_alive, group)
        return session
