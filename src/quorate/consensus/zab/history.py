"""A member's copy of the replicated history: a window of committed entries and the uncommitted tail.

The service's state alone holds everything up to ``base``. Then come the committed entries that the member still keeps,
for learners that lack only those. The tail follows: entries that are logged or about to be, and not known to be
committed.

Invariant: base <= committed <= last; zxids strictly grow; within an epoch they are consecutive, and an epoch's first
entry has counter 1.
"""

from collections import deque
from collections.abc import Hashable, Iterator

from quorate.consensus.zab.messages import ZabEntry
from quorate.errors import LocalProtocolError


def follows(previous: int, zxid: int) -> bool:
    """Whether ``zxid`` is the one after ``previous`` in an unbroken history."""
    if zxid >> 32 == previous >> 32:
        return zxid == previous + 1
    return zxid > previous and zxid & 0xFFFFFFFF == 1


class History:
    __slots__ = ("_limit", "_tail", "_window", "base", "committed", "last")

    def __init__(self, base: int, tail: list[ZabEntry], limit: int) -> None:
        """``base``: zxid of the service's state; ``tail``: entries after it; ``limit``: committed entries to keep."""
        self.base = base
        self.committed = base
        self.last = tail[-1].zxid if tail else base
        self._limit = limit
        self._window: deque[ZabEntry] = deque(maxlen=limit)
        self._tail = list(tail)

    def append(self, entry: ZabEntry) -> None:
        zxid = entry.zxid
        # the usual one goes on by one within its epoch
        if (zxid != self.last + 1 or not zxid & 0xFFFFFFFF) and not follows(self.last, zxid):
            raise LocalProtocolError(f"entry {zxid:#x} does not follow {self.last:#x}")
        self.last = zxid
        self._tail.append(entry)

    def commit(self, zxid: int) -> list[ZabEntry]:
        """Commit the tail up to ``zxid``; the entries newly committed, in order."""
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
        # the last entry that falls out of the window
        index = len(committed) - self._limit - 1
        if index >= 0:
            self.base = committed[index].zxid
        elif index + len(window) >= 0:
            self.base = window[index].zxid
        window.extend(committed)
        return committed

    def truncate(self, zxid: int) -> int:
        """Drop the tail after ``zxid``; the last zxid left (``zxid`` itself if the history holds it)."""
        if zxid < self.committed:
            raise LocalProtocolError(
                f"cannot forget committed entries: TRUNC to {zxid:#x}, committed {self.committed:#x}"
            )
        tail = self._tail
        while tail and tail[-1].zxid > zxid:
            tail.pop()
        self.last = tail[-1].zxid if tail else self.committed
        return self.last

    def replacement(self, base: int) -> "History":
        """An empty history, of the same settings, that goes on from the service's state as of ``base``."""
        return History(base, [], self._limit)

    def tail(self) -> list[ZabEntry]:
        return list(self._tail)

    def __contains__(self, zxid: int) -> bool:
        return zxid == self.base or any(entry.zxid == zxid for entry in self._all())

    def after(self, zxid: int) -> list[ZabEntry]:
        """All entries after ``zxid``, which must not be before ``base``."""
        assert zxid >= self.base
        return [entry for entry in self._all() if entry.zxid > zxid]

    def before(self, zxid: int) -> int:
        """The last zxid held (or base) that is less than ``zxid``."""
        previous = self.base
        for entry in self._all():
            if entry.zxid >= zxid:
                break
            previous = entry.zxid
        return previous

    def _all(self) -> Iterator[ZabEntry]:
        yield from self._window
        yield from self._tail

    def state(self) -> Hashable:
        return self.base, self.committed, self.last, (*self._window, *self._tail)
