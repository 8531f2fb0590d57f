"""The blocking client of the key-value store.

Example::

    with Client("127.0.0.1:7002") as kv:
        kv.put("greeting", b"hello")
        print(kv.get("greeting").value)

The client has the same methods as ``aio.Client``, which it runs on a background thread. It is thread-safe.

A forked child can use the client too, and opens its own connections. Leases and watches stay with the process that
created them.
"""

import asyncio
import os
import ssl
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, TypeVar

from quorate.clients.awaiting import refuse_coroutine
from quorate.clients.kv import aio
from quorate.clients.kv.coordinator import CoordinatorClient
from quorate.clients.kv.errors import RequestRejectedError
from quorate.clients.kv.records import Committed, Event, Item, Key
from quorate.clients.kv.requests import TransactMetrics
from quorate.clients.kv.transaction import AsyncTransaction
from quorate.runtime.loop_thread import LoopThread
from quorate.servers.kv.protocol.commands import Condition, Write

Value = TypeVar("Value")


class Transaction:
    """The transaction that ``Client.transact`` passes to its function. See ``transaction.AsyncTransaction``.

    Examples:
        >>> def sell(tx):
        ...     units = int(tx.get("stock/apples").value)
        ...     tx.put("stock/apples", b"%d" % (units - 1))
        >>> store.transact(sell)
        >>> store.get("stock/apples").value
        b'9'
    """

    def __init__(self, thread: LoopThread, inner: AsyncTransaction) -> None:
        self._thread = thread
        self._inner = inner

    @property
    def revision(self) -> int:
        """The revision at which the transaction reads, or 0 before the first read."""
        return self._inner.revision

    def get(self, key: Key) -> Item | None:
        """Return the key's item, or None. See ``AsyncTransaction.get``."""
        return self._thread.run(self._inner.get(key))

    def list(self, prefix: Key) -> Sequence[Item]:
        """Return the items with this prefix. See ``AsyncTransaction.list``."""
        return self._thread.run(self._inner.list(prefix))

    def put(self, key: Key, value: bytes, *, lease: int = 0) -> None:
        """Set the key when the transaction commits. See ``AsyncTransaction.put``."""
        self._thread.run(self._inner.put(key, value, lease=lease))

    def delete(self, key: Key) -> None:
        """Delete the key when the transaction commits."""
        self._thread.run(self._inner.delete(key))


class Lease:
    """A lease: its keys exist for as long as the client keeps it alive. See ``aio.Lease``.

    Use it with ``with`` to revoke it at the end of the block.

    Examples:
        >>> with store.lease(ttl=30) as lease:
        ...     result = store.put("workers/1", b"ready", lease=lease)
        >>> store.get("workers/1") is None
        True
    """

    def __init__(self, thread: LoopThread, inner: aio.Lease) -> None:
        self.id = inner.id
        self.ttl = inner.ttl
        self._inner = inner
        self._thread = thread

    @property
    def lost(self) -> bool:
        """True once the lease has ended. It becomes true before another client can take the keys."""
        return self._inner.lost.is_set()

    def revoke(self, timeout: float | None = None) -> None:
        """Revoke the lease and delete its keys."""
        self._thread.run(self._inner.revoke(timeout))

    def __enter__(self) -> Lease:
        return self

    def __exit__(self, *exc: object) -> None:
        self._thread.run(self._inner.__aexit__())


class Client:
    """A blocking client of the key-value store. Use it with ``with``, or call ``close``.

    See ``aio.Client`` for the arguments, results and errors of the constructor and of all methods.

    Examples:
        >>> from quorate.clients.kv.sync import Client
        >>> with Client(cluster.kv.hosts) as client:
        ...     result = client.put("greeting", b"hello")
        ...     print(client.get("greeting").value)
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
        self._inner = aio.Client(addresses, timeout=timeout, tls=tls, key=key, name=name)
        self._thread = LoopThread("quorate-kv-client", partial(RequestRejectedError, "this client is closed"))
        self.coordinator = CoordinatorClient(self._inner.coordinator, self._thread)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    @property
    def metrics(self) -> TransactMetrics:
        """The counters of ``transact``."""
        return self._inner.metrics

    def close(self) -> None:
        """Close the session and connections, and stop the background thread."""
        self._thread.close(self._inner.close)

    def get(self, key: Key, *, revision: int = 0, staleness: float = 0.0, timeout: float | None = None) -> Item | None:
        """Return the key's item, or None if it does not exist. See ``aio.Client.get``."""
        return self._thread.run(self._inner.get(key, revision=revision, staleness=staleness, timeout=timeout))

    def list(self, prefix: Key = b"", **options: Any) -> Sequence[Item]:
        """Return the items with a prefix or in a range, in key order. See ``aio.Client.list``."""
        return self._thread.run(self._inner.list(prefix, **options))

    def put(
        self,
        key: Key,
        value: bytes,
        *,
        version: int | None = None,
        revision: int | None = None,
        lease: Lease | int = 0,
        timeout: float | None = None,
    ) -> int:
        """Set a key, and return its new version. See ``aio.Client.put``."""
        id_ = lease.id if isinstance(lease, Lease) else lease
        return self._thread.run(
            self._inner.put(key, value, version=version, revision=revision, lease=id_, timeout=timeout)
        )

    def delete(
        self, key: Key, *, version: int | None = None, revision: int | None = None, timeout: float | None = None
    ) -> bool:
        """Delete a key, and return True if it existed. See ``aio.Client.delete``."""
        return self._thread.run(self._inner.delete(key, version=version, revision=revision, timeout=timeout))

    def commit(
        self,
        conditions: Sequence[Condition],
        writes: Sequence[Write],
        *,
        timeout: float | None = None,
        transaction: str = "",
    ) -> Committed:
        """Apply all writes atomically if all conditions hold. See ``aio.Client.commit``."""
        return self._thread.run(self._inner.commit(conditions, writes, timeout=timeout, transaction=transaction))

    def compact(self, revision: int, *, timeout: float | None = None) -> int:
        """Discard the history before a revision. See ``aio.Client.compact``."""
        return self._thread.run(self._inner.compact(revision, timeout=timeout))

    def transact(self, function: Callable[[Transaction], Value], *, timeout: float | None = None) -> Value:
        """Run a function as a serializable transaction, and return its result. See ``aio.Client.transact``.

        ``function`` blocks, so it runs in a worker thread. An async function raises ``UsageError``.
        """

        async def attempt(transaction: AsyncTransaction) -> Value:
            value = await asyncio.to_thread(function, Transaction(self._thread, transaction))
            refuse_coroutine(value, function, "quorate.clients.kv.aio.Client")
            return value

        return self._thread.run(self._inner.transact(attempt, timeout=timeout))

    def lease(self, ttl: float, *, timeout: float | None = None) -> Lease:
        """Create a lease of ``ttl`` seconds, which is renewed until the client is closed. See ``aio.Client.lease``."""
        return Lease(self._thread, self._thread.run(self._inner.lease(ttl, timeout=timeout)))

    def watch(self, prefix: Key = b"", **options: Any) -> Iterator[Event]:
        """Yield the changes of a key, a prefix or a range. See ``aio.Client.watch``.

        The iterator blocks between events. Closing it cancels the watch.
        """
        events = self._inner.watch(prefix, **options)
        process = os.getpid()
        try:
            while True:
                if os.getpid() != process:
                    raise RequestRejectedError(
                        "this watch belongs to the process that this one was forked from; start a new watch"
                    )
                try:
                    yield self._thread.run(_next(events))
                except StopAsyncIteration:
                    return
        finally:
            if os.getpid() == process and not self._thread.closed:
                self._thread.run(_close(events))

    def status(self, timeout: float | None = None) -> dict[str, Any]:
        """Return the status of a connected member. See ``aio.Client.status``."""
        return self._thread.run(self._inner.status(timeout))


async def _next(events: Any) -> Event:
    event: Event = await anext(events)
    return event


async def _close(events: Any) -> None:
    await events.aclose()
