"""The leader's choice of when to compact the store's history, and up to which revision."""

from typing import Final

from quorate.kv.store.mvcc import MvccStore

HISTORY_BYTES: Final = 32 << 20
"""The default limit on the memory of replaced and deleted values."""
_REVISIONS_MIN: Final = 8
"""The revisions that are kept whatever their size, so that one large deletion does not end every lagging watch."""


def compaction_due(store: MvccStore, revisions: int, size: int) -> int:
    """Return the revision to compact to now, or 0.

    Args:
        store: The leader's store.
        revisions: Between one and two times this many revisions are kept. With 0, nothing is compacted.
        size: While the history has more bytes than this, the older half of its revisions is compacted.
    """
    kept = store.revision - store.compacted
    if not revisions:
        return 0
    if kept > 2 * revisions:
        return store.revision - revisions
    # The size says nothing about the readable history until the last compaction has freed its items.
    if store.history_bytes > size and kept >= 2 * _REVISIONS_MIN and store.reclaimed:
        return store.revision - kept // 2
    return 0
