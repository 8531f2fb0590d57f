"""The leader's choice of when to compact the store's history, and up to which revision."""

from typing import Final

from quorate.servers.kv.store.mvcc import MvccStore

HISTORY_BYTES: Final = 32 << 20
"""The default limit on the memory of replaced and deleted values."""
_CHANGES_PER_REVISION: Final = 10
"""If revisions change more keys than this on average, fewer revisions are kept. Each change takes about 200 bytes."""


def compaction_due(store: MvccStore, revisions: int) -> int:
    """Return the revision to compact to now, or 0.

    Args:
        store: The leader's store.
        revisions: The number of revisions that a compaction keeps. The next compaction is due when the history is
            twice as long. With 0, nothing is compacted.
    """
    if revisions and horizon(store, 2 * revisions) > store.compacted:
        return horizon(store, revisions)
    return 0


def horizon(store: MvccStore, revisions: int) -> int:
    """Return the oldest revision of a history that is ``revisions`` long."""
    return max(store.revision - revisions, store.revision_before(revisions * _CHANGES_PER_REVISION))
