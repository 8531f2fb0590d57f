"""After a crash, a member removes incomplete files and torn writes but keeps its data."""

from pathlib import Path

import pytest
from tests.support.kv_cluster import KvCluster

pytestmark = pytest.mark.slow


def test_unfinished_files_are_removed(tmp_path: Path) -> None:
    with KvCluster(tmp_path, 1) as cluster:
        with cluster.client() as store:
            store.put("key", b"value")
        cluster.kill(1)
        data = tmp_path / "kv" / "1" / "data"
        newest = max((data / "journal").iterdir())
        empty_segment = newest.with_name(f"{int(newest.name, 16) + 1:08x}")
        unfinished = [data / "snapshots" / name for name in ("writing", "coming")]
        for path in (empty_segment, *unfinished):
            path.touch()
        cluster.start(1)
        with cluster.client() as store:
            assert store.get("key") is not None
        assert not [path for path in unfinished if path.exists()]
        assert not empty_segment.exists() or empty_segment.stat().st_size, "the empty segment must be removed or reused"


def test_torn_journal_tail_is_truncated(tmp_path: Path) -> None:
    with KvCluster(tmp_path, 1) as cluster:
        with cluster.client() as store:
            store.put("key", b"value")
        cluster.kill(1)
        newest = max((tmp_path / "kv" / "1" / "data" / "journal").iterdir())
        with newest.open("r+b") as file:
            file.seek(len(file.read().rstrip(b"\0")) + 4096)
            file.write(b"a sector of a write that was never acknowledged")
        cluster.start(1)
        with cluster.client() as store:
            assert store.get("key") is not None
        assert b"never acknowledged" not in newest.read_bytes()
