"""The leader's choice of when to compact the store's history, and up to which revision."""

from typing import Final

from quorate.kv.protocol.commands import RESERVED
from quorate.kv.store.mvcc import MvccStore

DECISION_LOG_BYTES: Final = 32 << 20
"""The history keeps between one and two times this size of the decision log's values, however few revisions that is.

Each transaction with Kafka writes its events there, and nothing reads them at a past revision.
"""
_SCAN_MIN: Final = 16
_SCAN_MAX: Final = 1000
"""The bounds on the revisions whose sizes are added up at a time. A new leader does not count the whole history."""


class Retention:
    """Keeps between one and two times ``history`` revisions, or all of them if ``history`` is 0."""

    def __init__(self, history: int) -> None:
        self._history = history
        self._scanned = 0
        self._mark = 0
        """The revision since which ``_bytes`` were written to the decision log."""
        self._bytes = 0

    def due(self, store: MvccStore) -> int:
        """Return the revision to compact to now, or 0."""
        if not self._history:
            return 0
        revision = store.revision
        if revision - store.compacted > 2 * self._history:
            return revision - self._history
        if abs(revision - self._scanned) < _SCAN_MIN:
            return 0
        changes = store.changes_after(max(self._scanned, store.compacted, revision - _SCAN_MAX))
        self._bytes += sum([len(item.value) for item in changes if item.key.startswith(RESERVED)])
        self._scanned = revision
        if self._bytes < DECISION_LOG_BYTES:
            return 0
        mark, self._mark, self._bytes = self._mark, revision, 0
        return mark if store.compacted < mark < revision else 0
