"""The client for asyncio.

    async with Client("127.0.0.1:7002") as kv:
        await kv.put("greeting", b"hello")
        item = await kv.get("greeting")
        await kv.put("greeting", b"hello again", version=item.version)

A write has exactly one effect, even if its answer is lost and the client sends it again (a session names it). A read is
linearizable unless the caller allows ``staleness``. Every call has a time limit: ``timeout`` seconds, or the client's
own limit if none is given.

Keys may be part of an unfinished transaction over shards (``quorate.transactions``). Readers see a committed decision
immediately. A write waits for the decision, and raises Locked if that takes too long.
"""

import asyncio
import contextlib
import json
import logging
import os
import random
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from types import TracebackType
from typing import Any, TypeVar

from quorate.errors import UsageError
from quorate.kv.client.connection import AS_COORDINATOR, LOST, Channel, ConnectionLostError
from quorate.kv.client.errors import (
    CompactedError,
    ConflictError,
    DeadlineExceededError,
    LockedError,
    RequestRejectedError,
)
from quorate.kv.client.intent_resolver import GetResponse, IntentResolver
from quorate.kv.client.keepalive import KeepAlive
from quorate.kv.client.records import (
    Committed,
    Event,
    Item,
    Key,
    Page,
    PreparedIntent,
    expected,
    key_bytes,
    prefix_end,
    value_bytes,
)
from quorate.kv.client.routing import Router, parse_addresses
from quorate.kv.client.sessions import Session
from quorate.kv.client.transaction import AsyncTransaction
from quorate.kv.protocol import commands, items, results, wire
from quorate.kv.protocol.commands import Condition, Write, commit_body
from quorate.kv.protocol.results import Result
from quorate.runtime.disk.secret_files import read_keys
from quorate.runtime.process import fork

log = logging.getLogger(__name__)
Value = TypeVar("Value")

_STALE = (1 << 63) - 1
_NOW = wire.GET_HEAD.pack(0, 0)
_CONFLICTS_BEFORE_TURN = 3
_BACK_OFF = 0.002
_BACK_OFF_MAX = 0.25
_EVENTS_MAX = 10_000


class Metrics:
    """Of a client's transactions."""

    __slots__ = ("attempts", "committed", "conflicts", "given_up", "turns")

    def __init__(self) -> None:
        self.attempts = 0
        self.committed = 0
        self.conflicts = 0
        self.turns = 0
        self.given_up = 0


class Lease:
    """Keeps keys for as long as its client lives.

    ``lost`` is set when the lease is over. That happens before another client can take the keys, even if no member can
    be reached.
    """

    def __init__(self, client: "Client", group: int, id_: int, ttl: float) -> None:
        self.id = id_
        self.group = group
        self.ttl = ttl
        self.lost = asyncio.Event()
        self._client = client

    async def revoke(self, timeout: float | None = None) -> None:
        """End it: its keys are deleted."""
        await self._client.revoke(self, timeout)

    async def __aenter__(self) -> "Lease":
        return self

    async def __aexit__(self, *exc: object) -> None:
        # in the child of a fork the lease is still its parent's
        if self._client.keeps(self):
            await self.revoke()


class Client:
    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        timeout: float = 5.0,
        tls: ssl.SSLContext | None = None,
        key: str | os.PathLike[str] = "",
    ) -> None:
        """``addresses``: of one member or more, ``host:port``; the others are found. ``tls``: for members with a ``[tls]`` table
        (``ssl.create_default_context(cafile=…)``). ``key``: the file with the key for coordinators, for a client that a coordinator uses. Raises UsageError."""
        self.timeout = timeout
        if key:
            read_keys(os.fspath(key))
        self._router = Router(parse_addresses(addresses), tls, os.fspath(key))
        self._begin()
        fork.register(self)

    def _begin(self) -> None:
        self.metrics = Metrics()
        self._sessions: dict[int, Session] = {}
        self._keep_alive = KeepAlive(self._router)
        self._resolver = IntentResolver(self)

    def forked(self) -> None:
        """In the child of a fork: sessions, leases and connections are the parent's, and this client opens its own."""
        fork.leave_to_parent((self._keep_alive, self._sessions))
        self._router.forked()
        self._begin()

    async def __aenter__(self) -> "Client":
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close sessions, as far as that can be done at once, and connections."""
        await self._keep_alive.close()
        for session in self._sessions.values():
            channel = self._router.leading(self._router.current(session.group)) if session.id else None
            if channel is not None:
                body = commands.pack_command(commands.CLOSE_SESSIONS, commands.numbers_body([session.id]))
                with contextlib.suppress(ConnectionLostError, TimeoutError):
                    deadline = asyncio.get_running_loop().time() + 0.5
                    await channel.request(wire.WRITE, wire.TWO_U32.pack(session.group, 0) + body, deadline)
        await self._router.close()

    def _deadline(self, timeout: float | None) -> tuple[float, float]:
        """In the loop's time, and in seconds from now."""
        seconds = self.timeout if timeout is None else timeout
        return asyncio.get_running_loop().time() + seconds, seconds

    async def group_of(self, key: bytes, deadline: float) -> int:
        if not self._router.shards:
            await self._router.ready(deadline)
        return self._router.shard_of(key).group

    # ---- reads

    async def get(
        self, key: Key, *, revision: int = 0, staleness: float = 0.0, timeout: float | None = None
    ) -> Item | None:
        """The key now, or as it was at ``revision``; None if it does not exist. ``staleness``: seconds by which the answer may be old.

        Raises DeadlineExceeded, Compacted, Refused, UsageError.
        """
        deadline, seconds = self._deadline(timeout)
        data = key_bytes(key)
        router = self._router
        if not revision and not staleness and router.shards:
            channel = router.leading(router.shard_of(data))
            if channel is not None:
                try:
                    status, response = await channel.request(wire.GET, _NOW + data, deadline)
                    if status == wire.DONE and not response[8] & wire.HAS_INTENT:
                        return Item(items.unpack_item(response, 9)[0]) if response[8] & wire.FOUND else None
                except (ConnectionLostError, TimeoutError):
                    """Asked again below."""
        item = (await self.read(data, revision, deadline, seconds, staleness)).item
        return None if item is None else Item(item)

    async def read(
        self,
        key: bytes,
        revision: int,
        deadline: float,
        seconds: float,
        staleness: float = 0.0,
        leader: bool = False,
    ) -> GetResponse:
        """The key, after what was decided about it. ``leader``: ask the leader even if any member would do."""
        group = await self.group_of(key, deadline)
        while True:
            found = await self.read_once("get", group, key, revision, deadline, seconds, staleness, leader)
            if not found.lockers or not await self._resolver.settle("get", group, found.lockers, deadline, seconds):
                return found
            # a member that lags behind may not know yet
            staleness = 0.0

    async def read_once(
        self,
        operation: str,
        group: int,
        key: bytes,
        revision: int,
        deadline: float,
        seconds: float,
        staleness: float = 0.0,
        leader: bool = False,
    ) -> GetResponse:
        """What there is, whatever may have been decided about it."""
        # what was at a revision that somebody has seen stays so: there is nobody to ask
        stale = _STALE if revision else int(staleness * 1e9)
        body = wire.GET_HEAD.pack(stale, revision) + key
        _, response = await self._router.call(
            operation,
            group,
            wire.GET,
            body,
            deadline,
            seconds,
            write=False,
            leader=leader or not staleness or revision != 0,
        )
        return GetResponse(response)

    async def page(
        self,
        start: bytes,
        end: bytes,
        limit: int,
        revision: int,
        deadline: float,
        seconds: float,
        staleness: float = 0.0,
        keys_only: bool = False,
        leader: bool = False,
    ) -> Page:
        """Up to ``limit`` keys from ``start`` on (0: as many as the store likes), after what was decided about any of the range within the shard."""
        group = await self.group_of(start, deadline)
        while True:
            stale = _STALE if revision else int(staleness * 1e9)
            body = wire.LIST_HEAD.pack(stale, revision, limit, wire.KEYS_ONLY if keys_only else 0) + wire.pack_range(
                start, end
            )
            _, response = await self._router.call(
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

    async def list(
        self,
        prefix: Key = b"",
        *,
        start: Key = b"",
        end: Key = b"",
        revision: int = 0,
        limit: int = 0,
        staleness: float = 0.0,
        keys_only: bool = False,
        timeout: float | None = None,
    ) -> Sequence[Item]:
        """The keys that begin with ``prefix``, or those from ``start`` to before ``end``, in order; at most ``limit`` (0: all).

        Within a shard it is one state of the store; read at a ``revision`` for the same over several calls.
        """
        deadline, seconds = self._deadline(timeout)
        first, last = _range(prefix, start, end)
        found: list[Item] = []
        group = pinned = 0
        while True:
            of = await self.group_of(first, deadline)
            if of != group:
                group, pinned = of, revision
            left = limit - len(found) if limit else 0
            page = await self.page(first, last, left, pinned, deadline, seconds, staleness, keys_only)
            found += page.items
            if not page.next or (limit and len(found) >= limit):
                return found
            first, pinned = page.next, pinned or page.revision

    # ---- writes

    async def put(
        self,
        key: Key,
        value: bytes,
        *,
        version: int | None = None,
        revision: int | None = None,
        lease: "Lease | int" = 0,
        timeout: float | None = None,
    ) -> int:
        """Set the key; its new version. With ``version`` (0: it must not exist) or ``revision`` (of its last change) only if it has that.

        Raises Conflict, Locked, DeadlineExceeded, OutcomeUnknown, LeaseExpired, Refused, UsageError.
        """
        data = key_bytes(key)
        id_ = lease.id if isinstance(lease, Lease) else lease
        conditions = () if version is None and revision is None else tuple(expected(data, version, revision))
        body = commit_body(
            conditions, (Write(commands.PUT, data, value_bytes(value), lease=id_, options=commands.KEEP_FLAGS),)
        )
        deadline, seconds = self._deadline(timeout)
        router = self._router
        group = router.shard_of(data).group if router.shards else await self.group_of(data, deadline)
        session = self._sessions.get(group) or self._session(group)
        response = await session.submit("put", commands.COMMIT, body, deadline, seconds)
        done = results.unpack_done_one(response)
        if done is not None:
            return done[1]
        result = session.result("put", response)
        return (await self._resolve_result("put", group, commands.COMMIT, body, result, deadline, seconds)).numbers[0]

    async def delete(
        self, key: Key, *, version: int | None = None, revision: int | None = None, timeout: float | None = None
    ) -> bool:
        """Whether there was such a key. Raises as ``put`` does."""
        data = key_bytes(key)
        write = Write(commands.DELETE, data)
        return bool(
            (await self._commit("delete", data, expected(data, version, revision), [write], timeout)).versions[0]
        )

    async def commit(
        self,
        conditions: Sequence[Condition],
        writes: Sequence[Write],
        *,
        timeout: float | None = None,
        transaction: str = "",
    ) -> Committed:
        """Do all writes if all conditions hold, else none and raise Conflict. All keys are of one shard. ``transaction``: the one that this decides about:
        it does not wait long for older ones that are not decided.

        Raises as ``put`` does.
        """
        if not conditions and not writes:
            raise RequestRejectedError("a commit without conditions and writes")
        key = conditions[0].key if conditions else writes[0].key
        return await self._commit("commit", key, conditions, writes, timeout, transaction.encode())

    async def _commit(
        self,
        operation: str,
        key: bytes,
        conditions: Iterable[Condition],
        writes: Sequence[Write],
        timeout: float | None,
        own_intent: bytes = b"",
    ) -> Committed:
        deadline, seconds = self._deadline(timeout)
        group = await self.group_of(key, deadline)
        return await self._commit_in(operation, group, tuple(conditions), writes, deadline, seconds, 0, own_intent)

    async def _commit_in(
        self,
        operation: str,
        group: int,
        conditions: Sequence[Condition],
        writes: Sequence[Write],
        deadline: float,
        seconds: float,
        turn: int,
        own_intent: bytes = b"",
    ) -> Committed:
        if len(self._router.shards) > 1:
            for key in [*[condition.key for condition in conditions], *[write.key for write in writes]]:
                if self._router.shard_of(key).group != group:
                    raise RequestRejectedError(
                        f"{operation}: the keys are in several shards: that takes a transaction (quorate.transactions)"
                    )
        body = commit_body(conditions, writes)
        result = await self._session(group).write(operation, commands.COMMIT, body, deadline, seconds, turn)
        result = await self._resolve_result(
            operation, group, commands.COMMIT, body, result, deadline, seconds, own_intent
        )
        return Committed(result.revision, result.numbers)

    async def _resolve_result(
        self,
        operation: str,
        group: int,
        kind: int,
        body: bytes,
        result: Result,
        deadline: float,
        seconds: float,
        own_intent: bytes = b"",
    ) -> Result:
        """The command's result once nothing is in its way any more; ``result``: of the first time. Raises Conflict, Locked."""
        if result.status == commands.LOCKED:
            result = await self._resolver.execute(
                operation, group, kind, body, deadline, seconds, own_intent=own_intent, first=result
            )
        if result.status == commands.LOCKED:
            raise LockedError(operation, seconds, result.lockers)
        if result.status == commands.CONFLICT:
            raise ConflictError(result.conflicts)
        return result

    async def submit(
        self, operation: str, group: int, kind: int, body: bytes, deadline: float, seconds: float
    ) -> Result:
        """A command's result: OK, CONFLICT or LOCKED. Raises DeadlineExceeded, OutcomeUnknown, LeaseExpired, Refused."""
        before = AS_COORDINATOR.set(AS_COORDINATOR.get() or kind in commands.COORDINATORS)
        try:
            return await self._session(group).write(operation, kind, body, deadline, seconds)
        finally:
            AS_COORDINATOR.reset(before)

    async def settle(self, group: int, id_: bytes, deadline: float, seconds: float) -> bool:
        """Have an intent finished if its transaction is decided; whether it is finished now."""
        body = wire.U32.pack(group) + id_
        _, response = await self._router.call("settle", group, wire.SETTLE, body, deadline, seconds, write=False)
        return response == b"\1"

    def _session(self, group: int) -> Session:
        session = self._sessions.get(group)
        if session is None:
            session = self._sessions[group] = Session(self._router, self._keep_alive, group)
        return session

    async def compact(self, revision: int, *, key: Key = b"\0", timeout: float | None = None) -> int:
        """Forget, in the shard of ``key``, what only reads of revisions before this one need; the oldest revision that can be read.

        Raises Refused for a revision that there is not yet, DeadlineExceeded, OutcomeUnknown.
        """
        if not 0 <= revision < 1 << 63:
            raise UsageError(f"a compaction at revision {revision}, expected a number of 63 bits")
        deadline, seconds = self._deadline(timeout)
        group = await self.group_of(key_bytes(key), deadline)
        body = commands.numbers_body([revision])
        return (await self._session(group).write("compact", commands.COMPACT, body, deadline, seconds)).numbers[0]

    # ---- transactions over shards, for quorate.transactions

    async def decisions(self, call: str, *arguments: Any, **named: Any) -> Any:
        """``get``, ``list`` or ``commit`` for a coordinator: only so the decisions of transactions are read and changed."""
        before = AS_COORDINATOR.set(True)
        try:
            return await getattr(self, call)(*arguments, **named)
        finally:
            AS_COORDINATOR.reset(before)

    async def groups(self, keys: Sequence[Key] = (), *, timeout: float | None = None) -> Sequence[int]:
        """The shard of each of the keys; without keys all shards."""
        deadline, _ = self._deadline(timeout)
        await self._router.ready(deadline)
        if not keys:
            return [shard.group for shard in self._router.shards]
        return [self._router.shard_of(key_bytes(key)).group for key in keys]

    async def prepare(
        self,
        group: int,
        id_: str,
        decision: str,
        until: float,
        conditions: Sequence[Condition],
        writes: Sequence[Write],
        *,
        at_once: bool = False,
        timeout: float | None = None,
    ) -> tuple[int, int]:
        """Keep a commit in this shard for ``finish``, if its conditions hold; ``at_once``: commit it, and remember that. What became of it
        (``commands.PREPARED`` or COMMITTED), and the revision. ``decision``: the key of the decision, "" if that lies elsewhere; ``until``: its deadline
        in seconds since 1970. Raises Conflict, Locked, and as ``put`` does; Refused also if it was aborted before.
        """
        deadline, seconds = self._deadline(timeout)
        name = id_.encode()
        commit = commit_body(conditions, writes)
        body = commands.prepare_body(name, decision.encode(), int(until * 1000), commit, at_once)
        result = await self.submit("prepare", group, commands.PREPARE, body, deadline, seconds)
        result = await self._resolve_result("prepare", group, commands.PREPARE, body, result, deadline, seconds, name)
        return result.numbers[0], result.numbers[1]

    async def finish(
        self, group: int, id_: str, commit: bool, until: float, *, timeout: float | None = None
    ) -> tuple[int, int]:
        """What became of it: ``commands.COMMITTED`` and the revision, ABORTED, or UNDECIDED if nothing is known of it. An abort of what is not prepared yet
        keeps it from being prepared."""
        deadline, seconds = self._deadline(timeout)
        body = commands.finish_body(id_.encode(), commit, int(until * 1000))
        result = await self.submit("finish", group, commands.FINISH, body, deadline, seconds)
        return result.numbers[0], result.numbers[1]

    async def held(self, group: int, *, timeout: float | None = None) -> Sequence[PreparedIntent]:
        """All that is prepared in this shard."""
        deadline, seconds = self._deadline(timeout)
        await self._router.ready(deadline)
        body = wire.U32.pack(group)
        _, response = await self._router.call("intents", group, wire.INTENTS, body, deadline, seconds, write=False)
        (count,) = wire.U32.unpack_from(response)
        lockers, _ = results.unpack_lockers(response, 4, count)
        return [PreparedIntent(group, locker) for locker in lockers]

    async def outcome(self, group: int, id_: str, *, timeout: float | None = None) -> tuple[int, int]:
        """As ``finish``, or ``commands.PREPARED``."""
        deadline, seconds = self._deadline(timeout)
        await self._router.ready(deadline)
        body = wire.U32.pack(group) + id_.encode()
        _, response = await self._router.call("outcome", group, wire.OUTCOME, body, deadline, seconds, write=False)
        kind, revision = wire.OUTCOME_RESPONSE.unpack(response)
        return kind, revision

    async def tidy(self, group: int, prefix: str, before: float, *, timeout: float | None = None) -> int:
        """Forget outcomes of ids with this prefix whose deadline was before then; how many."""
        deadline, seconds = self._deadline(timeout)
        body = commands.tidy_body(prefix.encode(), int(before * 1000))
        return (await self.submit("tidy", group, commands.TIDY, body, deadline, seconds)).numbers[0]

    # ---- transactions

    async def transact(
        self, function: Callable[[AsyncTransaction], Awaitable[Value]], *, timeout: float | None = None
    ) -> Value:
        """Call ``function`` with a transaction and commit what it wrote, again and again until nothing that it read was changed
        meanwhile; what it returned then. It may run several times, so it must not do anything but through the transaction.

        Raises DeadlineExceeded, and whatever the function raises.
        """
        deadline, seconds = self._deadline(timeout)
        metrics = self.metrics
        conflicts = 0
        turn = 0
        while True:
            metrics.attempts += 1
            # after a loss it is known to write, and so to be checked: its reads need not ask a quorum
            transaction = AsyncTransaction(self, deadline, seconds, local=conflicts > 0)
            try:
                value = await function(transaction)
                # what is prepared in the shard may be decided, and may be finished between two reads: then they are checked as well
                if transaction.writes or (transaction.revision and (transaction.local or transaction.preparing)):
                    await self._commit_in(
                        "transaction",
                        transaction.group,
                        transaction.conditions(),
                        transaction.writes,
                        deadline,
                        seconds,
                        turn,
                    )
                metrics.committed += 1
                return value
            except CompactedError:
                """What it reads was compacted under it: it begins anew, at the present."""
            except ConflictError:
                metrics.conflicts += 1
            conflicts += 1
            loop = asyncio.get_running_loop()
            if loop.time() >= deadline:
                metrics.given_up += 1
                raise DeadlineExceededError("transaction", seconds, False, f"it lost {conflicts} times") from None
            turn = 0
            if conflicts >= _CONFLICTS_BEFORE_TURN:
                turn = await self._turn(transaction, deadline, seconds)
            if not turn:
                # full jitter: those that collided are spread over the whole of the pause
                pause = random.random() * min(_BACK_OFF * 2**conflicts, _BACK_OFF_MAX)
                await asyncio.sleep(min(pause, max(deadline - loop.time(), 0)))

    async def _turn(self, transaction: AsyncTransaction, deadline: float, seconds: float) -> int:
        """Wait for a turn on the transaction's keys. Returns the turn's id, or 0 if there is no turn."""
        keys = transaction.keys()[: commands.PARTS_MAX]
        channel = self._router.leading(self._router.current(transaction.group)) if keys else None
        if channel is None:
            return 0
        id_ = channel.new_id()
        body = wire.U32.pack(transaction.group) + commands.keys_body(keys)
        try:
            status, _ = await channel.request(wire.TURN, body, deadline, id_)
        except (ConnectionLostError, TimeoutError):
            return 0
        if status != wire.DONE:
            return 0
        self.metrics.turns += 1
        return id_

    # ---- leases

    async def lease(self, ttl: float, *, key: Key = b"\0", timeout: float | None = None) -> Lease:
        """A lease of ``ttl`` seconds in the shard of ``key``, kept alive as long as this client is open and its loop runs."""
        deadline, seconds = self._deadline(timeout)
        group = await self.group_of(key_bytes(key), deadline)
        body = commands.grant_lease_body(0, int(ttl * 1000))
        sent = asyncio.get_running_loop().time()
        result = await self._session(group).write("lease", commands.GRANT_LEASE, body, deadline, seconds)
        lease = Lease(self, group, result.numbers[0], ttl)
        self._keep_alive.track(group, lease.id, ttl, sent, lease.lost.set)
        return lease

    async def revoke(self, lease: Lease, timeout: float | None = None) -> None:
        deadline, seconds = self._deadline(timeout)
        self._keep_alive.untrack(lease.group, lease.id)
        body = commands.numbers_body([lease.id])
        await self._session(lease.group).write("revoke", commands.REVOKE_LEASES, body, deadline, seconds)
        lease.lost.set()

    def keeps(self, lease: Lease) -> bool:
        return self._keep_alive.tracks(lease.group, lease.id)

    # ---- watches

    async def watch(
        self, prefix: Key = b"", *, key: Key = b"", start: Key = b"", end: Key = b"", after: int | None = None
    ) -> AsyncIterator[Event]:
        """The changes of a key, of the keys with a prefix, or of a range, after the revision ``after`` (now if not given), in order, each once,
        whatever happens to connections and members meanwhile. All within one shard.

        Raises Compacted if what follows ``after`` is not kept any more, Refused.
        """
        if key:
            first = key_bytes(key)
            last = first + b"\0"
        else:
            first, last = _range(prefix, start, end)
        deadline, _ = self._deadline(None)
        await self._router.ready(deadline)
        shard = self._router.shard_of(first)
        stop = self._router.shard_end(shard)
        if stop and (not last or last > stop):
            raise RequestRejectedError("a watch is of one shard, and this range is in several")
        if after is None:
            deadline, seconds = self._deadline(None)
            after = (await self.page(first, first + b"\0", 1, 0, deadline, seconds)).revision
        while True:
            events: asyncio.Queue[tuple[int, bytes]] = asyncio.Queue()
            opened = await self._open_watch(shard.group, after, first, last, events)
            if opened is None:
                continue
            channel, id_ = opened
            try:
                async for revision, event in _events(channel, events):
                    if event is not None:
                        yield event
                    after = max(after, revision)
            except ConnectionLostError:
                """Go on after what was told."""
            finally:
                channel.unwatch(id_)

    async def _open_watch(
        self, group: int, after: int, first: bytes, last: bytes, events: "asyncio.Queue[tuple[int, bytes]]"
    ) -> tuple[Channel, int] | None:
        """None if it has to be tried again."""
        body = wire.WATCH_HEAD.pack(group, after) + wire.pack_range(first, last)
        try:
            channel = await self._router.leader(self._router.current(group))
            id_ = channel.new_id()
            channel.watch(id_, lambda status, body: events.put_nowait((status, body)))
            status, response = await channel.request(
                wire.WATCH, body, asyncio.get_running_loop().time() + self.timeout, id_
            )
        except (ConnectionLostError, TimeoutError):
            await asyncio.sleep(0.05)
            return None
        if status == wire.COMPACTED:
            raise CompactedError(wire.U64.unpack(response)[0])
        if status == wire.REFUSED:
            raise RequestRejectedError(response.decode("utf-8", "replace"))
        if status != wire.DONE:
            channel.unwatch(id_)
            await asyncio.sleep(0.05)
            return None
        return channel, id_

    async def status(self, timeout: float | None = None) -> dict[str, Any]:
        """Of the member that this client happens to be connected to."""
        deadline, seconds = self._deadline(timeout)
        await self._router.ready(deadline)
        group = self._router.shards[0].group
        _, response = await self._router.call(
            "status", group, wire.STATUS, b"", deadline, seconds, write=False, leader=False
        )
        found: dict[str, Any] = json.loads(response)
        return found


async def _events(
    channel: Channel, events: "asyncio.Queue[tuple[int, bytes]]"
) -> AsyncIterator[tuple[int, Event | None]]:
    """(revision up to which all was told, event); raises ConnectionLost, Compacted."""
    while True:
        if events.qsize() > _EVENTS_MAX:
            channel.pause_reading()
            while not events.empty():
                for entry in _unpack(*events.get_nowait()):
                    yield entry
            channel.resume_reading()
        for entry in _unpack(*await events.get()):
            yield entry


def _unpack(status: int, body: bytes) -> list[tuple[int, Event | None]]:
    if status == LOST:
        raise ConnectionLostError
    if status == wire.COMPACTED:
        raise CompactedError(wire.U64.unpack(body)[0])
    revision, count = wire.EVENTS_HEAD.unpack_from(body)
    items, _ = wire.unpack_items(body, wire.EVENTS_HEAD.size, count)
    # only the last event of a revision says that all of it was told: what is cut off within one is told again whole
    found: list[tuple[int, Event | None]] = [(item.modified - 1, Event(item)) for item in items]
    found.append((revision, None))
    return found


def _range(prefix: Key, start: Key, end: Key) -> tuple[bytes, bytes]:
    if prefix:
        first = key_bytes(prefix)
        return first, prefix_end(first)
    return (key_bytes(start) if start else b"", key_bytes(end) if end else b"")
