"""The history is bounded by revisions, and by the size of the decision log's values."""

import pytest

from quorate.kv.protocol.items import StoredItem
from quorate.kv.server.retention import DECISION_LOG_BYTES, Retention
from quorate.kv.store.mvcc import MvccStore

LARGE = bytes(DECISION_LOG_BYTES // 128)


@pytest.mark.parametrize(
    ("history", "key", "value", "least", "most"),
    [
        (300, b"quorate/txn/shop/d/1", b"small", 300, 601),
        (300, b"picture", LARGE, 300, 601),
        (300, b"quorate/txn/shop/r/events/1", LARGE, 128, 256),
        (0, b"quorate/txn/shop/r/events/1", LARGE, 1000, 2000),
    ],
    ids=["decisions", "large values of a user", "large registers", "no compaction"],
)
def test_revisions_kept(history: int, key: bytes, value: bytes, least: int, most: int) -> None:
    store, retention = MvccStore(), Retention(history)
    for revision in range(1, 2001):
        store.revision = revision
        store.set(StoredItem(key, value, 1, revision, revision))
        store.compact(retention.due(store))
        assert revision < 1000 or least <= revision - store.compacted <= most
