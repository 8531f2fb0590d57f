"""A member's copy of the replicated history: a window of committed entries, and the uncommitted tail.

Everything up to ``base`` exists only in the service's state. The window holds the committed entries after it, for
learners that lack only those. The tail holds the entries that are logged, or about to be, and not known to be
committed.

Invariants: base <= committed <= last. Zxids strictly increase. Within an epoch they are consecutive, and an epoch's
first entry has counter 1.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final

from quorate.errors import LocalProtocolError
from quorate.servers.consensus.zab.messages import ZabEntry

WINDOW_BYTES: Final = 64 << 20
"""The limit on the payloads in the window. Without it, 500 entries of 1 MB would stay in memory."""


def follows(previous: int, zxid: int) -> bool:
    """Return whether ``zxid`` can directly follow ``previous`` in a history without gaps."""
    if zxid >> 32 == previous >> 32:
        return zxid == previous + 1
    return zxid > previous and zxid & 0xFFFFFFFF == 1


class History:
    """The entries that a member holds in memory."""

    __slots__ = ("_limit", "_tail", "_window", "_window_bytes", "base", "committed", "last")

    def __init__(self, base: int, tail: list[ZabEntry], limit: int) -> None:
        """Create a history from the zxid of the service's state and the entries after it.

        ``limit`` is the number of committed entries to keep, as long as they fit into ``WINDOW_BYTES``.
        """
        self.base = base
        self.committed = base
        self.last = tail[-1].zxid if tail else base
        self._limit = limit
        self._window: deque[ZabEntry] = deque()
        self._window_bytes = 0
        self._tail = list(tail)

    def append(self, entry: ZabEntry) -> None:
        zxid = entry.zxid
        # Fast path: the next zxid in the same epoch.
        if (zxid != self.last + 1 or not zxid & 0xFFFFFFFF) and not follows(self.last, zxid):
            raise LocalProtocolError(f"entry {zxid:#x} does not follow {self.last:#x}")
        self.last = zxid
        self._tail.append(entry)

    def commit(self, zxid: int) -> list[ZabEntry]:
        """Commit the tail up to ``zxid``. Return the newly committed entries, in order."""
        if zxid <= self.committed:
            return []
        assert zxid <= self.last, f"commit of {zxid:#x} beyond the last entry {self.last:#x}"
        tail, window = self._tail, self._window
        if zxid == self.last:
            committed, self._tail = tail, []
        else:
            count = 0
            while tail[count].zxid <= zxid:
                count += 1
            committed = tail[:count]
            del tail[:count]
        self.committed = zxid
        window.extend(committed)
        size = self._window_bytes
        for entry in committed:
            size += len(entry.payload)
        while len(window) > self._limit or size > WINDOW_BYTES:
            dropped = window.popleft()
            size -= len(dropped.payload)
            self.base = dropped.zxid
        self._window_bytes = size
        return committed

    def truncate(self, zxid: int) -> int:
        """Drop the tail after ``zxid``. Return the last remaining zxid, which is ``zxid`` if the history has it."""
        if zxid < self.committed:
            raise LocalProtocolError(
                f"cannot truncate committed entries: TRUNC to {zxid:#x}, committed {self.committed:#x}"
            )
        tail = self._tail
        while tail and tail[-1].zxid > zxid:
            tail.pop()
        self.last = tail[-1].zxid if tail else self.committed
        return self.last

    def replacement(self, base: int) -> History:
        """Return an empty history with the same limit that starts after ``base``."""
        return History(base, [], self._limit)

    def tail(self) -> list[ZabEntry]:
        return list(self._tail)

    def __contains__(self, zxid: int) -> bool:
        return zxid == self.base or any(entry.zxid == zxid for entry in self._all())

    def after(self, zxid: int) -> list[ZabEntry]:
        """Return all entries after ``zxid``, which must not be before ``base``."""
        assert zxid >= self.base
        return [entry for entry in self._all() if entry.zxid > zxid]

    def before(self, zxid: int) -> int:
        """Return the greatest zxid in the history that is less than ``zxid``, or ``base``."""
        previous = self.base
        for entry in self._all():
            if entry.zxid >= zxid:
                break
            previous = entry.zxid
        return previous

    def _all(self) -> Iterator[ZabEntry]:
        yield from self._window
        yield from self._tail
