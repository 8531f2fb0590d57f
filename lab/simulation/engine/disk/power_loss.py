"""Chooses the unsynced changes of one file that survive a power loss or a failed sync.

The model is a journaling file system, such as ext4 with ``data=ordered``, on a drive that writes 512-byte sectors
atomically:

- Data waits in the page cache and reaches the drive at any time, by sector or by page, in any order. A sector on the
  drive shows its content at one moment: a later write to it never survives without an earlier one.
- A write may be interrupted while it is copied into the cache, so the surviving data may end at any byte.
- The file size is journaled. It may have grown less than the data, which is then invisible. It may also have grown
  more, and the gap reads as zeros (never as old blocks of another file, which ``data=ordered`` rules out).
- The journal is ordered: if a truncation is lost, so is everything written after it.

ZooKeeper's transaction log relies on exactly this model (see ``zookeeper.persistence.txn_log``).
"""

from typing import Final

from lab.simulation.engine.scheduler import RandomStream

WRITE: Final = 0
EXTEND: Final = 1
RESIZE: Final = 2

Change = tuple[int, int, bytes]
"""``(WRITE, offset, data)``, ``(RESIZE, size, b"")``, or ``(EXTEND, size, b"")``, which sets a minimum size."""

SECTOR: Final = 512
PAGE: Final = 4096


def survivors(changes: list[Change], size: int, stream: RandomStream) -> list[Change]:
    """Return the surviving changes, in the order in which to apply them.

    Args:
        changes: the unsynced changes, oldest first.
        size: the file size before the changes, in bytes.
        stream: the source of randomness.
    """
    mode = stream.between(0, 7)
    if mode == 0:
        return []
    if mode == 1:
        return changes
    if mode <= 4:
        return _prefix(changes, size, stream)
    return _sectors(changes, size, stream)


def _prefix(changes: list[Change], size: int, stream: RandomStream) -> list[Change]:
    """Keep a prefix of the changes, which may end at any byte."""
    count = stream.between(0, len(changes) - 1)
    kept = changes[:count]
    kind, offset, data = changes[count]
    if kind == WRITE:
        kept.append((WRITE, offset, data[: stream.between(0, len(data))]))
        if stream.chance(0.5):
            kept.append((EXTEND, offset + len(data), b""))
    return kept


def _sectors(changes: list[Change], size: int, stream: RandomStream) -> list[Change]:
    """Keep a random set of sectors or pages, each as it was at some moment."""
    unit = stream.choice((SECTOR, SECTOR, PAGE))
    probability = stream.choice((0.1, 0.5, 0.9))
    last = len(changes) - 1
    moments: dict[int, int] = {}
    """For each sector, the index of the last change that it shows; -1 for none."""
    result: list[Change] = []
    kept: list[Change] = []
    """The surviving changes since the last truncation."""
    base = end = size
    for index, (kind, offset, data) in enumerate(changes):
        if kind == RESIZE:
            if not stream.chance(0.5):
                break
            result += kept
            kept = []
            result.append((RESIZE, offset, b""))
            base = end = offset
        elif kind == EXTEND:
            end = max(end, offset)
        else:
            stop = offset + len(data)
            end = max(end, stop)
            at = offset
            while at < stop:
                sector = at // unit
                after = min((sector + 1) * unit, stop)
                moment = moments.get(sector)
                if moment is None:
                    moment = -1
                    if stream.chance(probability):
                        moment = last if stream.chance(0.75) else stream.between(index, last)
                    moments[sector] = moment
                if index <= moment:
                    kept.append((WRITE, at, data[at - offset : after - offset]))
                at = after
    if kept and stream.chance(0.25):
        _tear(kept, stream)
    result += kept
    if end > base and stream.chance(0.25):
        end = stream.between(base, end)
        result.append((RESIZE, end, b""))
    elif end > base and stream.chance(0.9):
        result.append((EXTEND, end, b""))
    return result


def _tear(kept: list[Change], stream: RandomStream) -> None:
    """Simulate a torn write: cut the write that reaches furthest at a random byte."""
    furthest = len(kept) - 1
    for index in range(len(kept) - 2, -1, -1):
        if kept[index][1] + len(kept[index][2]) > kept[furthest][1] + len(kept[furthest][2]):
            furthest = index
    kind, offset, data = kept[furthest]
    kept[furthest] = (kind, offset, data[: stream.between(0, len(data))])
