"""A real member of the key-value store removes what a crash has left behind, and nothing else."""

from pathlib import Path

from tests.support.kv_cluster import KvCluster


def test_unfinished_files_are_removed(tmp_path: Path) -> None:
    with KvCluster(tmp_path, 1) as cluster:
        with cluster.client() as store:
            store.put("key", b"value")
        cluster.kill(1)
        data = tmp_path / "kv" / "1" / "data"
        newest = max((data / "journal").iterdir())
        empty_segment = newest.with_name(f"{int(newest.name, 16) + 1:08x}")
        unfinished = [data / "groups" / "1" / name for name in ("writing", "coming")]
        for path in (empty_segment, *unfinished):
            path.touch()
        cluster.start(1)
        with cluster.client() as store:
            assert store.get("key") is not None
        assert not [path for path in unfinished if path.exists()]
        assert not empty_segment.exists() or empty_segment.stat().st_size, "removed, or begun again"


def test_a_torn_tail_of_the_journal_is_cut(tmp_path: Path) -> None:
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
