"""The asyncio client of the key-value store.

Example::

    async with Client("127.0.0.1:7002") as kv:
        await kv.put("greeting", b"hello")
        item = await kv.get("greeting")
        await kv.put("greeting", b"hello again", revision=item.modified)

A write takes effect exactly once, even if its response is lost and the client resends it, because the client's session
gives it a unique id. A read is linearizable unless the caller allows ``staleness``. Every call has a time limit:
``timeout`` seconds, or the client's default if ``timeout`` is None.

A key may be locked by a prepared transaction (``quorate.transactions``). Until the transaction is finished, a read
returns the old value, and a write waits. The write raises ``LockedError`` if it waits too long.
"""

import asyncio
import json
import os
import random
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import Any, TypeVar

from quorate.clients.kv.connection import LOST, Channel, ConnectionLostError
from quorate.clients.kv.coordinator import AsyncCoordinatorClient
from quorate.clients.kv.errors import CompactedError, ConflictError, DeadlineExceededError, RequestRejectedError
from quorate.clients.kv.records import Committed, Event, Item, Key, expected, key_bytes, prefix_end, value_bytes
from quorate.clients.kv.requests import Requests, TransactMetrics, item_of
from quorate.clients.kv.routing import Router, parse_addresses
from quorate.clients.kv.transaction import AsyncTransaction
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.runtime.disk.secret_files import read_keys
from quorate.servers.kv.protocol import commands, results, wire
from quorate.servers.kv.protocol.commands import Condition, Write, commit_body

Value = TypeVar("Value")

_NOW = wire.GET_HEAD.pack(0, 0)
_CONFLICTS_BEFORE_TURN = 3
_BACK_OFF = 2 * MILLISECOND
_BACK_OFF_MAX = 250 * MILLISECOND
_EVENTS_MAX = 10_000


class Lease:
    """A lease, as returned by ``Client.lease``. Its keys exist for as long as the client keeps it alive.

    Use it with ``async with`` to revoke it at the end of the block.

    Args:
        client: The client that renews the lease.
        id_: The lease id.
        ttl: The time to live, in seconds.

    Attributes:
        id: The lease id.
        ttl: The time to live, in seconds.
        lost: An event that is set when the lease has ended. It is set before another client can take the keys, even if
            no member is reachable.
    """

    def __init__(self, client: Client, id_: int, ttl: float) -> None:
        self.id = id_
        self.ttl = ttl
        self.lost = asyncio.Event()
        self._client = client

    async def revoke(self, timeout: float | None = None) -> None:
        """Revoke the lease and delete its keys. See ``Client.revoke``."""
        await self._client.revoke(self, timeout)

    async def __aenter__(self) -> Lease:
        return self

    async def __aexit__(self, *exc: object) -> None:
        # In a forked child, the lease still belongs to the parent.
        if self._client._requests.keep_alive.tracks(self.id):
            await self.revoke()


class Client:
    """A client of the key-value store for asyncio. Use it with ``async with``, or call ``close``.

    Attributes:
        timeout: The default time limit of a call, in seconds.
        coordinator: The requests of transaction coordinators. Applications need it only for manual recovery.

    Examples:
        >>> from quorate.clients.kv.aio import Client
        >>> async with Client(cluster.kv.hosts) as client:
        ...     result = await client.put("greeting", b"hello")
        ...     item = await client.get("greeting")
        >>> item.value
        b'hello'
    """

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        timeout: float = 5.0,
        tls: ssl.SSLContext | None = None,
        key: str | os.PathLike[str] = "",
        name: str = "",
    ) -> None:
        """Create a client. It connects on first use.

        Args:
            addresses: The "host:port" of one or more members, as a sequence or separated by commas. The client
                discovers the other members.
            timeout: The default time limit of a call, in seconds.
            tls: The context for members that have a ``[tls]`` table, such as
                ``ssl.create_default_context(cafile="ca.pem")``.
            key: The path of the coordinators' key. Only a client that a transaction coordinator uses needs it.
            name: The client's name in the request log of a test cluster.

        Raises:
            UsageError: An address is invalid, or the key file is unusable.
        """
        self.timeout = timeout
        if key:
            read_keys(os.fspath(key))
        self._router = Router(parse_addresses(addresses), tls, os.fspath(key), name)
        self._requests = Requests(self._router)
        self.coordinator = AsyncCoordinatorClient(self._requests, self._deadline)

    @property
    def metrics(self) -> TransactMetrics:
        """The counters of ``transact``."""
        return self._requests.metrics

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections. The session is closed too, if the leader is connected and responds quickly."""
        await self._requests.close()

    def _deadline(self, timeout: float | None) -> tuple[float, float]:
        """Return the deadline in loop time, and the time limit in seconds."""
        seconds = self.timeout if timeout is None else timeout
        return asyncio.get_running_loop().time() + seconds, seconds

    # ---- Reads

    async def get(
        self, key: Key, *, revision: int = 0, staleness: float = 0.0, timeout: float | None = None
    ) -> Item | None:
        """Read a key.

        Args:
            key: The key, 1 to 4,096 bytes. Text is encoded as UTF-8.
            revision: The revision to read at, or 0 for the current state.
            staleness: The number of seconds by which the result may be out of date. 0 makes the read linearizable.
            timeout: The time limit in seconds, or None for the client's default.

        Returns:
            The item, or None if the key does not exist.

        Raises:
            CompactedError: ``revision`` has been compacted.
            DeadlineExceededError: No response arrived in time.
            RequestRejectedError: The store rejected the request, for example for a future revision.
            UsageError: The key is empty or too long.
        """
        deadline, seconds = self._deadline(timeout)
        data = key_bytes(key)
        if not revision and not staleness:
            channel = self._router.leading()
            if channel is not None:
                try:
                    status, response = await channel.request(wire.GET, _NOW + data, deadline)
                    if status == wire.DONE:
                        return item_of(response)
                except ConnectionLostError, TimeoutError:
                    """The general path below retries the request."""
        item, _ = await self._requests.read(data, revision, deadline, seconds, staleness=staleness)
        return item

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
        """List the keys with a prefix, or in a range.

        The keys come from one consistent state. Pass ``revision`` to read the same state in several calls. Without it,
        the listing starts again if the revision that it reads is compacted before the last page is read.

        Args:
            prefix: The prefix of the keys. If it is not empty, ``start`` and ``end`` are ignored.
            start: The first key of the range, or empty for no lower bound.
            end: The key after the range (exclusive), or empty for no upper bound.
            revision: The revision to read at, or 0 for the current state.
            limit: The maximum number of items, or 0 for all.
            staleness: The number of seconds by which the result may be out of date.
            keys_only: If true, the items have empty values.
            timeout: The time limit in seconds, or None for the client's default.

        Returns:
            The items, in ascending order of their keys' bytes.

        Raises:
            KvError: As for ``get``.
        """
        deadline, seconds = self._deadline(timeout)
        first, last = _range(prefix, start, end)
        found: list[Item] = []
        key, at = first, revision
        while True:
            left = limit - len(found) if limit else 0
            try:
                page = await self._requests.page(
                    key, last, deadline, seconds, limit=left, revision=at, staleness=staleness, keys_only=keys_only
                )
            except CompactedError as error:
                if revision:
                    raise
                if asyncio.get_running_loop().time() >= deadline:
                    raise DeadlineExceededError("list", seconds, False, str(error)) from None
                found, key, at = [], first, 0
                continue
            found += page.items
            if not page.next or (limit and len(found) >= limit):
                return found
            key, at = page.next, at or page.revision

    # ---- Writes

    async def put(
        self,
        key: Key,
        value: bytes,
        *,
        version: int | None = None,
        revision: int | None = None,
        lease: Lease | int = 0,
        timeout: float | None = None,
    ) -> int:
        """Set a key, optionally as a compare-and-set.

        Args:
            key: The key, 1 to 4,096 bytes. Text is encoded as UTF-8.
            value: The value, at most 1 MiB.
            version: Write only if the key has this version. 0 means that the key must not exist. Versions start again
                after a deletion, so use ``revision`` to detect a change since a read.
            revision: Write only if the key was last modified at this revision, which is an item's ``modified``.
            lease: The lease, or its id, to attach the key to. 0 means none.
            timeout: The time limit in seconds, or None for the client's default.

        Returns:
            The key's new version.

        Raises:
            ConflictError: ``version`` or ``revision`` does not match. Nothing was written.
            LockedError: An undecided transaction locked the key until the deadline. Nothing was written.
            DeadlineExceededError: No response arrived in time. See its ``maybe_done``.
            OutcomeUnknownError: The session expired, so the write may or may not have been applied.
            LeaseExpiredError: The lease no longer exists.
            RequestRejectedError: The store rejected the request.
            UsageError: The key or the value has an invalid size.
        """
        data = key_bytes(key)
        id_ = lease.id if isinstance(lease, Lease) else lease
        conditions = () if version is None and revision is None else tuple(expected(data, version, revision))
        body = commit_body(
            conditions, (Write(commands.PUT, data, value_bytes(value), lease=id_, options=commands.KEEP_FLAGS),)
        )
        deadline, seconds = self._deadline(timeout)
        session = self._requests.session
        response = await session.submit("put", commands.COMMIT, body, deadline, seconds)
        done = results.unpack_done_one(response)
        if done is not None:
            return done[1]
        result = session.result("put", response)
        if result.status != commands.OK:
            result = await self._requests.resolve("put", commands.COMMIT, body, deadline, seconds, first=result)
        return result.numbers[0]

    async def delete(
        self, key: Key, *, version: int | None = None, revision: int | None = None, timeout: float | None = None
    ) -> bool:
        """Delete a key. The errors are those of ``put``.

        Args:
            key: The key, 1 to 4,096 bytes. Text is encoded as UTF-8.
            version: Delete only if the key has this version. See ``put``.
            revision: Delete only if the key was last modified at this revision.
            timeout: The time limit in seconds, or None for the client's default.

        Returns:
            True if the key existed.
        """
        data = key_bytes(key)
        conditions = expected(data, version, revision)
        done = await self._commit("delete", conditions, [Write(commands.DELETE, data)], timeout)
        return bool(done.versions[0])

    async def commit(
        self,
        conditions: Sequence[Condition],
        writes: Sequence[Write],
        *,
        timeout: float | None = None,
        transaction: str = "",
    ) -> Committed:
        """Apply all writes atomically if all conditions hold.

        Args:
            conditions: Conditions from ``version_is``, ``modified_at``, ``exists``, ``absent`` and ``value_is``.
            writes: Writes from ``put``, ``delete`` and ``delete_prefix``.
            timeout: The time limit in seconds, or None for the client's default.
            transaction: For coordinators, the id of the transaction that this commit decides. The commit then waits
                only briefly for older undecided transactions.

        Returns:
            The revision of the commit, and a result for each write.

        Raises:
            ConflictError: A condition does not hold. Nothing was written.
            RequestRejectedError: The commit is empty.
            KvError: As for ``put``.
        """
        if not conditions and not writes:
            raise RequestRejectedError("a commit needs at least one condition or write")
        return await self._commit("commit", conditions, writes, timeout, transaction.encode())

    async def _commit(
        self,
        operation: str,
        conditions: Iterable[Condition],
        writes: Sequence[Write],
        timeout: float | None,
        own_intent: bytes = b"",
    ) -> Committed:
        deadline, seconds = self._deadline(timeout)
        return await self._requests.commit(
            operation, tuple(conditions), writes, deadline, seconds, own_intent=own_intent
        )

    async def compact(self, revision: int, *, timeout: float | None = None) -> int:
        """Discard the history before a revision.

        Args:
            revision: The oldest revision that must stay readable.
            timeout: The time limit in seconds, or None for the client's default.

        Returns:
            The oldest revision that can still be read.

        Raises:
            RequestRejectedError: The store has not reached ``revision`` yet.
            DeadlineExceededError: No response arrived in time.
            OutcomeUnknownError: The session expired.
            UsageError: ``revision`` is negative or does not fit in 63 bits.
        """
        if not 0 <= revision < 1 << 63:
            raise UsageError(f"a compaction at revision {revision}, expected a number of 63 bits")
        deadline, seconds = self._deadline(timeout)
        body = commands.numbers_body([revision])
        return (await self._requests.session.write("compact", commands.COMPACT, body, deadline, seconds)).numbers[0]

    # ---- Optimistic transactions

    async def transact(
        self, function: Callable[[AsyncTransaction], Awaitable[Value]], *, timeout: float | None = None
    ) -> Value:
        """Run a function as a serializable transaction, and retry it on conflicts.

        The method uses optimistic concurrency control (Kung and Robinson, 1981). Retries back off exponentially with
        full jitter. After three failed attempts, the client requests a *turn*: a short period in which the leader holds
        back competing commits on the same keys.

        Args:
            function: An async function that reads and writes through the transaction that it is given. It may run
                several times, so it must have no other side effects.
            timeout: The time limit for all attempts in seconds, or None for the client's default.

        Returns:
            The function's result from the attempt that committed.

        Raises:
            DeadlineExceededError: No attempt committed in time.
            UsageError: ``function`` did not await a call of the transaction. Nothing is written.
            Exception: Any exception of ``function`` is passed on, and nothing is written.
        """
        deadline, seconds = self._deadline(timeout)
        metrics = self._requests.metrics
        conflicts = 0
        turn = 0
        while True:
            metrics.attempts += 1
            # In a retry, even a read-only transaction validates its reads with a commit, so the reads need no quorum.
            transaction = AsyncTransaction(self._requests, deadline, seconds, local=conflicts > 0)
            try:
                value = await function(transaction)
                transaction.check_awaited()
                if transaction.writes or (transaction.revision and transaction.local):
                    await transaction.finish(turn)
                metrics.committed += 1
                return value
            except CompactedError:
                """A key has changed, and its earlier value is no longer available. Start again."""
            except ConflictError:
                metrics.conflicts += 1
            conflicts += 1
            loop = asyncio.get_running_loop()
            if loop.time() >= deadline:
                metrics.timed_out += 1
                raise DeadlineExceededError("transaction", seconds, False, f"{conflicts} attempts failed") from None
            turn = 0
            if conflicts >= _CONFLICTS_BEFORE_TURN:
                turn = await self._turn(transaction, deadline, seconds)
            if not turn:
                # Full jitter spreads the conflicting clients over the whole pause.
                pause = random.random() * min(_BACK_OFF / SECOND * 2**conflicts, _BACK_OFF_MAX / SECOND)
                await asyncio.sleep(min(pause, max(deadline - loop.time(), 0)))

    async def _turn(self, transaction: AsyncTransaction, deadline: float, seconds: float) -> int:
        """Wait for a turn on the transaction's keys. Return the turn's id, or 0 if none was granted."""
        keys = transaction.keys()[: commands.PARTS_MAX]
        channel = self._router.leading() if keys else None
        if channel is None:
            return 0
        id_ = channel.new_id()
        body = commands.keys_body(keys)
        try:
            status, _ = await channel.request(wire.TURN, body, deadline, id_)
        except ConnectionLostError, TimeoutError:
            return 0
        if status != wire.DONE:
            return 0
        self.metrics.turns += 1
        return id_

    # ---- Leases

    async def lease(self, ttl: float, *, timeout: float | None = None) -> Lease:
        """Create a lease. It is renewed for as long as the client is open and its event loop runs.

        Args:
            ttl: The time to live, in seconds.
            timeout: The time limit in seconds, or None for the client's default.

        Raises:
            DeadlineExceededError: No response arrived in time.
            OutcomeUnknownError: The session expired.
        """
        deadline, seconds = self._deadline(timeout)
        body = commands.grant_lease_body(0, int(ttl * 1000))
        sent = asyncio.get_running_loop().time()
        result = await self._requests.session.write("lease", commands.GRANT_LEASE, body, deadline, seconds)
        lease = Lease(self, result.numbers[0], ttl)
        self._requests.keep_alive.track(lease.id, ttl, sent, lease.lost.set)
        return lease

    async def revoke(self, lease: Lease, timeout: float | None = None) -> None:
        """Revoke a lease, delete its keys, and set ``lease.lost``. The errors are those of ``Client.lease``."""
        deadline, seconds = self._deadline(timeout)
        self._requests.keep_alive.untrack(lease.id)
        body = commands.numbers_body([lease.id])
        await self._requests.session.write("revoke", commands.REVOKE_LEASES, body, deadline, seconds)
        lease.lost.set()

    # ---- Watches

    async def watch(
        self, prefix: Key = b"", *, key: Key = b"", start: Key = b"", end: Key = b"", after: int | None = None
    ) -> AsyncIterator[Event]:
        """Watch a key, a prefix or a range.

        Every change is delivered once and in order, also across reconnects and leader changes.

        Args:
            prefix: The prefix to watch.
            key: A single key to watch. It takes precedence over the other selectors.
            start: The first key of the range, used if there is no key or prefix.
            end: The key after the range (exclusive), or empty for no upper bound.
            after: Deliver the changes after this revision. None means the current revision.

        Yields:
            An event for each change.

        Raises:
            CompactedError: The changes after ``after`` have been compacted.
            RequestRejectedError: The store rejected the watch.
        """
        if key:
            first = key_bytes(key)
            last = first + b"\0"
        else:
            first, last = _range(prefix, start, end)
        await self._router.ready(*self._deadline(None))
        restart_until = self._deadline(None)[0] if after is None else 0.0
        while True:
            if after is None:
                deadline, seconds = self._deadline(None)
                after = (await self._requests.page(first, first + b"\0", deadline, seconds, limit=1)).revision
            events: asyncio.Queue[tuple[int, bytes]] = asyncio.Queue()
            try:
                opened = await self._open_watch(after, first, last, events)
            except CompactedError:
                if asyncio.get_running_loop().time() >= restart_until:
                    raise
                after = None
                continue
            restart_until = 0.0
            if opened is None:
                continue
            channel, id_ = opened
            try:
                async for revision, event in _events(channel, events):
                    if event is not None:
                        yield event
                    after = max(after, revision)
            except ConnectionLostError:
                """Resume after the last revision that was delivered."""
            finally:
                channel.unwatch(id_)

    async def _open_watch(
        self, after: int, first: bytes, last: bytes, events: asyncio.Queue[tuple[int, bytes]]
    ) -> tuple[Channel, int] | None:
        """Open a watch on the leader. Return None if the caller should retry."""
        body = wire.U64.pack(after) + wire.pack_range(first, last)
        try:
            channel = await self._router.leader()
            id_ = channel.new_id()
            channel.watch(id_, lambda status, body: events.put_nowait((status, body)))
            status, response = await channel.request(
                wire.WATCH, body, asyncio.get_running_loop().time() + self.timeout, id_
            )
        except ConnectionLostError, TimeoutError:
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
        """Return the status of a connected member: its id, the cluster's members, and the store's counters."""
        deadline, seconds = self._deadline(timeout)
        _, response = await self._router.call("status", wire.STATUS, b"", deadline, seconds, write=False, leader=False)
        found: dict[str, Any] = json.loads(response)
        return found


async def _events(
    channel: Channel, events: asyncio.Queue[tuple[int, bytes]]
) -> AsyncIterator[tuple[int, Event | None]]:
    """Yield (last fully delivered revision, event). The event is None for a progress notification.

    Raises ConnectionLostError or CompactedError.
    """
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
    # A revision is complete only after its last event. A partly delivered revision is delivered again in full.
    found: list[tuple[int, Event | None]] = [(item.modified - 1, Event(item)) for item in items]
    found.append((revision, None))
    return found


def _range(prefix: Key, start: Key, end: Key) -> tuple[bytes, bytes]:
    if prefix:
        first = key_bytes(prefix)
        return first, prefix_end(first)
    return (key_bytes(start) if start else b"", key_bytes(end) if end else b"")
