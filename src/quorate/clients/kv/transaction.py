"""Optimistic transactions: reads are recorded with their revisions, and writes are buffered until the commit.

The commit succeeds only if nothing that was read has changed. All reads use one revision, that of the first read. So a
transaction sees a consistent snapshot, and a read-only transaction needs no commit.

If that revision is compacted, the transaction repeats its reads at the current one, and continues at that revision if
the results are unchanged. This is called *extending* the snapshot. So a transaction fails only if it has a conflict, no
matter how many other keys are written in the meantime.

Source: Kung and Robinson, "On Optimistic Methods for Concurrency Control" (1981). Riegel, Felber and Fetzer,
"A Lazy Snapshot Algorithm with Eager Validation" (2006), for the extension of a snapshot.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TypeVar

from quorate.clients.awaiting import Calls, must_await
from quorate.clients.kv.errors import CompactedError, ConflictError
from quorate.clients.kv.records import Item, Key, delete, key_bytes, prefix_end, put
from quorate.clients.kv.requests import Requests
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.commands import Condition, Write

Value = TypeVar("Value")
UNBOUNDED = 10**9 * SECOND
"""A staleness that is so large that any state satisfies it."""


class AsyncTransaction:
    """The transaction that ``Client.transact`` passes to its function. Writes apply after the function returns."""

    def __init__(self, requests: Requests, deadline: float, seconds: float, local: bool = False) -> None:
        """Create a transaction.

        Args:
            requests: The client's internals.
            deadline: The end of the time limit, in loop time.
            seconds: The time limit, for error messages.
            local: If true, the first read may be stale. The caller must then validate the reads with a commit, even if
                nothing is written.
        """
        self.revision = 0
        """The revision at which the transaction reads, or 0 before the first read."""
        self.local = local
        self._staleness = UNBOUNDED / SECOND if local else 0.0
        self._calls = Calls()
        self._requests = requests
        self._deadline = deadline
        self._seconds = seconds
        self._reads: dict[bytes, int] = {}
        self._ranges: dict[tuple[bytes, bytes], tuple[int, int]] = {}
        """The ``_summary`` of each range that was read."""
        self._writes: dict[bytes, Write] = {}

    @must_await("tx")
    async def get(self, key: Key) -> Item | None:
        """Read a key at the transaction's revision.

        Returns:
            The item, or None if the key did not exist.

        Raises:
            UsageError: This transaction has written the key, which has no version before the commit.
        """
        data = key_bytes(key)
        if data in self._writes:
            raise UsageError(f"the key {key!r} was written by this transaction: it has no version before the commit")
        item = await self._read(partial(self._get_at, data))
        self._reads[data] = 0 if item is None else item.modified
        return item

    @must_await("tx")
    async def list(self, prefix: Key) -> Sequence[Item]:
        """Read all keys with a prefix at the transaction's revision.

        A key that another client adds under the prefix before the commit also causes a conflict.

        Returns:
            The items, in key order.
        """
        start = key_bytes(prefix)
        end = prefix_end(start)
        found = await self._read(partial(self._list_at, start, end))
        self._ranges[start, end] = _summary(found)
        return found

    @must_await("tx")
    async def put(self, key: Key, value: bytes, *, lease: int = 0) -> None:
        """Set the key when the transaction commits.

        Args:
            key: The key, 1 to 4,096 bytes. Text is encoded as UTF-8.
            value: The value, at most 1 MiB.
            lease: The id of the lease to attach the key to, or 0 for none.

        Raises:
            UsageError: The key or the value has an invalid size.
        """
        write = put(key, value, lease=lease)
        self._writes[write.key] = write

    @must_await("tx")
    async def delete(self, key: Key) -> None:
        """Delete the key when the transaction commits. The errors are those of ``put``."""
        write = delete(key)
        self._writes[write.key] = write

    # ---- The snapshot

    async def _read(self, read_at: Callable[[int], Awaitable[tuple[Value, int]]]) -> Value:
        """Read at the transaction's revision. Read again if a concurrent read has changed that revision meanwhile."""
        while True:
            try:
                value, revision = await read_at(self.revision)
            except CompactedError:
                if not await self._extend():
                    raise
                value, revision = await read_at(self.revision)
            self.revision = self.revision or revision
            if revision == self.revision:
                return value

    async def _extend(self) -> bool:
        """Move to the current revision if nothing that was read has changed, and return whether it moved."""
        reads, ranges, revision = self._reads.copy(), self._ranges.copy(), 0
        for key in reads:
            item, revision = await self._get_at(key, revision)
            reads[key] = 0 if item is None else item.modified
        for start, end in ranges:
            items, revision = await self._list_at(start, end, revision)
            ranges[start, end] = _summary(items)
        if reads != self._reads or ranges != self._ranges:
            return False
        self.revision = revision
        return True

    async def _get_at(self, key: bytes, revision: int) -> tuple[Item | None, int]:
        """Read a key at a revision, where 0 means the current one. Also return the revision that was read."""
        item, current = await self._requests.read(
            key, revision, self._deadline, self._seconds, staleness=self._staleness, leader=True
        )
        return item, revision or current

    async def _list_at(self, start: bytes, end: bytes, revision: int) -> tuple[Sequence[Item], int]:
        """Read a range, as ``_get_at`` reads a key."""
        found: list[Item] = []
        while True:
            page = await self._requests.page(
                start, end, self._deadline, self._seconds, revision=revision, staleness=self._staleness, leader=True
            )
            revision = revision or page.revision
            found += page.items
            if not page.next:
                return found, revision
            start = page.next

    # ---- For the client

    async def _commit(self, turn: int) -> None:
        await self._requests.commit(
            "transaction", self.conditions(), self.writes, self._deadline, self._seconds, turn=turn
        )

    async def finish(self, turn: int) -> None:
        """Validate the reads and apply the writes.

        ``turn`` is the id of a granted turn (see ``kv.server.fair_queue``), or 0. Raises ConflictError.
        """
        try:
            await self._commit(turn)
        except ConflictError as error:
            # The store cannot validate a range at a compacted revision, and reports its start as a missing key. If
            # there is no other conflict, extend the snapshot and commit again.
            starts = {start for start, _ in self._ranges}
            if any(one.version or one.key not in starts for one in error.conflicts) or not await self._extend():
                raise
            await self._commit(0)

    def check_awaited(self) -> None:
        """Raise UsageError if the function has returned without awaiting one of its calls."""
        if forgotten := self._calls.not_awaited():
            raise UsageError(f"the transaction has written nothing, because {forgotten}")

    @property
    def writes(self) -> Sequence[Write]:
        """The buffered writes."""
        return tuple(self._writes.values())

    def conditions(self) -> Sequence[Condition]:
        """Return the conditions that nothing in the read set has changed."""
        found = [Condition(commands.MODIFIED, key, modified) for key, modified in self._reads.items()]
        found += [Condition(commands.UNCHANGED, start, self.revision, end) for start, end in self._ranges]
        return found

    def keys(self) -> Sequence[bytes]:
        """Return the keys on which the transaction may conflict."""
        return tuple(dict.fromkeys([*self._reads, *self._writes]))


def _summary(items: Sequence[Item]) -> tuple[int, int]:
    """Return the number of a range's items and their highest revision.

    Together they reveal any change of the range: a deletion lowers the number, and a put raises the revision.
    """
    return len(items), max((item.modified for item in items), default=0)
