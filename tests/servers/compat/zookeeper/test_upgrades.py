"""Upgrades: on the data directories of an old ZooKeeper, Quorate recovers the same tree as Apache ZooKeeper 3.10."""

import shutil
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from tests.servers.compat.zookeeper.make_old_data_dirs import TESTDATA
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.limits import TIMEOUT_S
from tests.support.recordings import Recording
from tests.support.zookeeper_trees import Tree, assert_equal_trees

OLD = "3.4.14"
SNAPSHOTS = [TESTDATA / f"{OLD}-snapshots" / str(sid) for sid in (1, 2, 3)]
LOG_ONLY = [TESTDATA / f"{OLD}-log"] * 3


def upgraded(kind: str, old: list[Path], folder: Path, settings: dict[str, str]) -> tuple[Tree, list[list[str]]]:
    """Start an ensemble on old data. Return the common tree and each member's children of /zookeeper."""
    ensemble = Ensemble([kind] * len(old), folder, settings)
    for member, files in zip(ensemble.members, old, strict=True):
        shutil.copytree(files, member.folder / "version-2")
    system: list[list[str]] = []
    with ensemble:
        # These sessions are the first transactions. Apache's members report the same zxid only after them.
        for member in ensemble.members:
            client = KazooClient(member.address, timeout=10)
            client.start(TIMEOUT_S)
            system.append(sorted(client.get_children("/zookeeper")))
            if "config" in system[-1]:
                assert b"server.1=" in client.get("/zookeeper/config")[0]
            client.stop()
            client.close()
        tree = assert_equal_trees(ensemble)
        if settings:
            for member in ensemble.members:
                # The setting is needed only once, because a snapshot exists from now on.
                assert list((member.folder / "version-2").glob("snapshot.*")), member.sid
    return tree, system


@pytest.mark.parametrize(
    ("old", "settings"),
    [(SNAPSHOTS, {}), (LOG_ONLY, {"snapshot.trust.empty": "true"})],
    ids=["snapshots", "a log alone"],
)
def test_ensemble_upgrade(old: list[Path], settings: dict[str, str], recording: Recording, tmp_path: Path) -> None:
    tree, system = upgraded(OURS, old, tmp_path / "ours", settings)
    assert system == [["config", "quota"]] * 3
    assert tree == recording.responses(lambda: upgraded(THEIRS, old, tmp_path / "theirs", settings)[0])
    assert tree["/app/n1"].data == b"changed"


def test_standalone_upgrade(recording: Recording, tmp_path: Path) -> None:
    """A standalone server has no membership, so Apache adds no /zookeeper/config node."""
    ours = upgraded(OURS, SNAPSHOTS[:1], tmp_path / "ours", {})
    assert ours == recording.responses(lambda: upgraded(THEIRS, SNAPSHOTS[:1], tmp_path / "theirs", {}))
    assert ours[1] == [["quota"]]


def test_log_without_snapshot_requires_trust_empty(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match=r"no snapshot that they continue from; .*, or snapshot\.trust"):
        upgraded(OURS, LOG_ONLY[:1], tmp_path, {})
