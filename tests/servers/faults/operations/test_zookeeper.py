"""The operator matrix for ZooKeeper: three real members, and kazoo as the client."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.servers.faults.corruption.matrix import REPLICAS
from tests.servers.faults.corruption.test_zookeeper import ZooKeeper
from tests.servers.faults.operations.matrix import OLD, ROWS, OperatedService, rows
from tests.support import corruption
from tests.support.clock import time_option
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ServerProcess, wait_until
from tests.tools.integration.cli.test_backup import connected, quorate

from quorate.cli.main import main

IN_CI = ("empty on two while one is down",)
AS_APACHE = "empty on one while one is down"
"""The row in which the members form a quorum, so that a replaced host helps during another failure."""


class OperatedZooKeeper(OperatedService, ZooKeeper):
    swapped = "belongs to member"

    def rejoin_arguments(self, replica: int) -> list[str]:
        return ["zookeeper", str(self.ensemble.member(replica).config)]

    def launch(self, replica: int) -> None:
        """Write ``myid`` first, as the entry point of a container does."""
        (self.folder(replica) / "myid").write_text(f"{replica}\n")
        super().launch(replica)


@pytest.fixture(scope="module")
def prepared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OperatedZooKeeper]:
    with OperatedZooKeeper(tmp_path_factory.mktemp("zookeeper")).prepared() as service:
        yield service


@pytest.fixture
def zookeeper(prepared: OperatedZooKeeper) -> Iterator[OperatedZooKeeper]:
    """The stopped members with their current volumes."""
    prepared.restore(*REPLICAS)
    yield prepared
    prepared.kill_all()
    for member in prepared.ensemble.members:
        prepared.ensemble.replace(member, OURS)


@pytest.mark.parametrize("row", [row for name, row in zip(ROWS, rows(IN_CI), strict=True) if name != AS_APACHE])
def test_no_acknowledged_write_is_lost(prepared: OperatedZooKeeper, row: str) -> None:
    prepared.run_row(row)


@pytest.mark.soak
def test_third_member_stops_beside_an_empty_and_an_old_one(zookeeper: OperatedZooKeeper) -> None:
    zookeeper.empty(1)
    zookeeper.mount(OLD, 2)
    with zookeeper.given_up():
        zookeeper.start(1, 2)
        zookeeper.write(1, 20)
    assert zookeeper.refusing() == [3]
    zookeeper.recover(1, 2)


def test_old_member_does_not_join_a_restored_ensemble(zookeeper: OperatedZooKeeper, tmp_path: Path) -> None:
    corruption.copy(zookeeper.folder(3), tmp_path / "backup")
    zookeeper.empty(1, 2)
    when = time_option()
    for replica in (1, 2):
        (zookeeper.folder(replica) / "myid").write_text(f"{replica}\n")
        quorate("restore", "zookeeper", zookeeper.ensemble.member(replica).config, tmp_path / "backup", when)
    zookeeper.start(1, 2)
    assert zookeeper.refusing() == [3]
    zookeeper.check(1, 2)
    zookeeper.recover(3)


@pytest.mark.soak
def test_standalone_history_is_set_aside_under_an_apache_leader(tmp_path: Path) -> None:
    with Ensemble([OURS], tmp_path / "alone") as alone, connected(alone) as client:
        client.create("/order", b"kept")
    ensemble = Ensemble([OURS, THEIRS, THEIRS], tmp_path / "grown")
    first, *others = ensemble.members
    corruption.copy(alone.member(1).folder / "version-2", first.folder / "version-2")
    try:
        for started in (others, [first]):
            for member in started:
                member.start()
            for member in started:
                member.wait_serving()
        (kept,) = first.folder.glob("set-aside-*")
        assert main(["status", "--timeout", "60", first.address]) == 1
        (kept / "UNREVIEWED").unlink()
        assert main(["status", "--timeout", "60", "--wait", "120", ensemble.addresses]) == 0
    finally:
        for member in ensemble.members:
            member.stop()
    restored = Ensemble([OURS], tmp_path / "restored")
    quorate("restore", "zookeeper", restored.member(1).config, kept)
    with restored, connected(restored) as client:
        assert client.get("/order")[0] == b"kept"


@pytest.mark.soak
def test_files_before_the_newest_snapshot_are_deleted(zookeeper: OperatedZooKeeper) -> None:
    zookeeper.start(*REPLICAS)
    folder = zookeeper.ensemble.leader().folder / "version-2"
    zookeeper.check(*REPLICAS)

    def numbered(prefix: str) -> list[tuple[int, Path]]:
        return sorted((int(path.suffix[1:], 16), path) for path in folder.glob(f"{prefix}.*"))

    wait_until(lambda: numbered("snapshot")[-1][0] >> 32 > 1, TIMEOUT_S, "the leader takes a snapshot")
    *snapshots, (newest, _) = numbered("snapshot")
    for _, path in (*snapshots, *[log for log in numbered("log") if log[0] <= newest][:-1]):
        path.unlink()
    zookeeper.check(*REPLICAS)
    zookeeper.stop(*REPLICAS)
    zookeeper.recover()


@pytest.mark.soak
@pytest.mark.parametrize("days", [8, -8])
def test_wrong_clock(zookeeper: OperatedZooKeeper, days: int) -> None:
    """The member leads, follows, and then gets the right time again."""
    member = zookeeper.ensemble.member(3)
    right = member.process
    shift = f"import runpy, time; now = time.time_ns; time.time_ns = lambda: now() + {days} * 86_400 * 10**9"
    program = f"{shift}; runpy.run_module('quorate', run_name='__main__')"
    member.process = ServerProcess([sys.executable, "-c", program, "zookeeper", str(member.config)], right.log)
    assert zookeeper.starts(3)
    zookeeper.start(1, 2)
    with connected(zookeeper.ensemble) as client:
        client.create("/lock", ephemeral=True)
        for _ in range(2):
            zookeeper.check(*REPLICAS)
            zookeeper.stop(3)
            zookeeper.wait_serving(1, 2)
            zookeeper.start(3)
        zookeeper.stop(3)
        member.process = right
        zookeeper.recover()
        assert client.retry(client.exists, "/lock")


@pytest.mark.soak
@pytest.mark.skipif(os.geteuid() != 0, reason="mounting a tmpfs needs root")
def test_full_disk(zookeeper: OperatedZooKeeper) -> None:
    folder = zookeeper.folder(1)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2m", "tmpfs", folder], check=True)
    try:
        zookeeper.start(2, 3)
        zookeeper.start(1)
        with pytest.raises(OSError, match="No space"):
            (folder / "filler").write_bytes(bytes(2 << 20))
        while zookeeper.process(1).alive:
            zookeeper.write(2, 50)
        assert zookeeper.logged(1, "the disk failed; no further writes are acknowledged"), zookeeper.process(1).output()
        (folder / "filler").unlink()
        zookeeper.recover()
    finally:
        zookeeper.kill_all()
        subprocess.run(["umount", "--lazy", folder], check=True)


@pytest.mark.soak
def test_move_to_apache_and_back(zookeeper: OperatedZooKeeper) -> None:
    """Member 3 stays down meanwhile, so it keeps its terms."""
    for kind in (THEIRS, OURS):
        for replica in (1, 2):
            zookeeper.ensemble.replace(zookeeper.ensemble.member(replica), kind)
        zookeeper.start(1, 2)
        zookeeper.check(1, 2)
        zookeeper.stop(1, 2)
    zookeeper.start(*REPLICAS)
    zookeeper.check(*REPLICAS)
