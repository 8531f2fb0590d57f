"""Backups and migrations copy only a member's newest snapshot, without logs, after a start or an election.

At these moments, Quorate's newest snapshot must contain everything that Apache's does. Both servers are tested.
"""

import shutil
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from tests.support.ensembles import OURS, THEIRS, THEIRS_IN_SOAK, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

NODES = {f"n{number}": b"data of %d" % number for number in range(10)}


def create(ensemble: Ensemble) -> int:
    """Create the nodes and return the last zxid."""
    client = KazooClient(ensemble.addresses, timeout=10)
    client.start(timeout=TIMEOUT_S)
    try:
        for name, data in NODES.items():
            client.create(f"/app/{name}", data, makepath=True)
    finally:
        client.stop()
        client.close()
    ensemble.wait_converged()
    return ensemble.members[0].zxid


def newest(member: Member, zxid: int) -> Path:
    """Wait for a snapshot at or after ``zxid`` and return the newest. It is complete once the member serves."""
    found: list[tuple[int, Path]] = []

    def poll() -> bool:
        files = (member.folder / "version-2").glob("snapshot.*")
        found[:] = sorted((int(file.name.split(".")[1], 16), file) for file in files)
        return found[-1][0] >= zxid

    member.wait_serving()
    wait_until(poll, TIMEOUT_S, f"a snapshot of {zxid:#x} at member {member.sid} ({member.kind})")
    return found[-1][1]


def seeded(snapshot: Path, kinds: list[str], folder: Path) -> dict[str, bytes]:
    """Start a new ensemble from only this snapshot and return its nodes."""
    ensemble = Ensemble(kinds, folder)
    for member in ensemble.members:
        (member.folder / "version-2").mkdir()
        shutil.copy(snapshot, member.folder / "version-2")
    with ensemble:
        client = KazooClient(ensemble.addresses, timeout=10)
        client.start(timeout=TIMEOUT_S)
        try:
            return {name: client.get(f"/app/{name}")[0] for name in client.get_children("/app")}
        finally:
            client.stop()
            client.close()


@pytest.mark.parametrize(
    ("kind", "compression"),
    [
        pytest.param(OURS, "", marks=pytest.mark.soak),
        pytest.param(THEIRS, "", marks=pytest.mark.soak),
        (OURS, "gz"),
        pytest.param(OURS, "snappy", marks=pytest.mark.soak),
        (THEIRS, "snappy"),
    ],
)
def test_snapshot_is_current_after_start(kind: str, compression: str, tmp_path: Path) -> None:
    """The new server is the other implementation, and its configuration does not name the compression method."""
    with Ensemble([kind], tmp_path / "old", {"snapshot.compression.method": compression}) as old:
        (server,) = old.members
        last = create(old)
        server.stop()
        server.start()
        snapshot = newest(server, last)
    assert snapshot.name == f"snapshot.{last:x}" + (f".{compression}" if compression else "")
    other = THEIRS if kind == OURS else OURS
    assert seeded(snapshot, [other], tmp_path / "new") == NODES


@pytest.mark.parametrize("kind", THEIRS_IN_SOAK)
def test_snapshot_is_current_after_election(kind: str, tmp_path: Path) -> None:
    with Ensemble([kind] * 3, tmp_path / "old") as old:
        last = create(old)
        old.leader().kill()
        snapshot = newest(old.leader(), last)
    assert seeded(snapshot, [OURS] * 3, tmp_path / "new") == NODES
