"""Optimistic transactions: reads are recorded with their revisions, and writes are buffered until the commit.

The commit succeeds only if nothing that was read has changed. All reads use one revision, that of the first read. So a
transaction sees a consistent snapshot, and a read-only transaction needs no commit.

Source: Kung and Robinson, "On Optimistic Methods for Concurrency Control" (1981).
"""

from collections.abc import Sequence

from quorate.common.awaiting import Calls, must_await
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.kv.client.records import Item, Key, delete, key_bytes, prefix_end, put
from quorate.kv.client.requests import Requests
from quorate.kv.protocol import commands
from quorate.kv.protocol.commands import Condition, Write

UNBOUNDED = 10**9 * SECOND
"""A staleness that is so large that any state satisfies it."""


class AsyncTransaction:
    """The transaction that ``Client.transact`` passes to its function. Nothing is written until that returns."""

    def __init__(self, requests: Requests, deadline: float, seconds: float, local: bool = False) -> None:
        """Create a transaction.

        Args:
            requests: The client's internals.
            deadline: The end of the time limit, in loop time.
            seconds: The time limit, for error messages.
            local: If true, the first read need not be linearizable, because the commit validates all reads even if
                nothing is written.
        """
        self.revision = 0
        """The revision at which the transaction reads, or 0 before the first read."""
        self.local = local
        self._calls = Calls()
        self._requests = requests
        self._deadline = deadline
        self._seconds = seconds
        self._reads: dict[bytes, int] = {}
        self._ranges: dict[tuple[bytes, bytes], None] = {}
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
        staleness = UNBOUNDED / SECOND if self.local else 0.0
        item, revision = await self._requests.read(
            data, self.revision, self._deadline, self._seconds, staleness=staleness, leader=True
        )
        self.revision = self.revision or revision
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
        found: list[Item] = []
        at = start
        while True:
            staleness = UNBOUNDED / SECOND if self.local else 0.0
            page = await self._requests.page(
                at, end, self._deadline, self._seconds, revision=self.revision, staleness=staleness, leader=True
            )
            self.revision = self.revision or page.revision
            found += page.items
            if not page.next:
                break
            at = page.next
        self._ranges[start, end] = None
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

    # ---- For the client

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
