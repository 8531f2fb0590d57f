"""kazoo's own read-only test, unmodified, and Apache's Java client, against a Quorate ensemble."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.servers.compat.zookeeper.mixed_ensemble import SETTINGS, write
from tests.servers.integration.zookeeper.java_cli import command_line
from tests.support.ensembles import OURS, Ensemble
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until, why_no_apache

with pytest.MonkeyPatch.context() as loading:
    # This module starts Apache servers and needs extra packages for their key stores.
    loading.setitem(sys.modules, "kazoo.testing.common", SimpleNamespace(ZookeeperCluster=None))
    from kazoo.testing import harness
    from kazoo.tests.test_connection import TestReadOnlyMode

__all__ = ["TestReadOnlyMode"]

_KEYS = ("readonlymode.enabled", "localSessionsEnabled", "localSessionsUpgradingEnabled")


@pytest.fixture(scope="module", autouse=True)
def _no_cluster_to_terminate() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(harness, "get_global_cluster", lambda: None)
        yield


@pytest.fixture(autouse=True)
def ensemble(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Ensemble]:
    settings = {**SETTINGS, "maxSessionTimeout": "30000", **dict.fromkeys(_KEYS, "true")}
    with Ensemble([OURS] * 3, tmp_path, settings) as members:
        wait_until(
            lambda: all(member.mode in ("leader", "follower") for member in members.members), TIMEOUT_S, "a quorum"
        )
        cluster = [
            SimpleNamespace(address=member.address, running=True, stop=member.stop, run=member.start)
            for member in members.members
        ]
        monkeypatch.setattr(harness, "get_global_cluster", lambda: cluster)
        yield members


@pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())
def test_java_client_reads_from_a_restarted_member_until_the_quorum_returns(ensemble: Ensemble, tmp_path: Path) -> None:
    first, second, _ = ensemble.members
    write(first, "/before", 1)
    for member in ensemble.members:
        member.stop()
    first.start()
    first.wait_serving()
    command = [sys.executable, "-m", "quorate", "status", first.address]
    status = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (status.returncode, "read-only (not serving)" in status.stdout) == (1, True), status
    with command_line(first.address, tmp_path / "cli.log", arguments=["-r"]) as cli:
        cli.wait_for("state:ConnectedReadOnly")
        cli.type("get /before/0", "set /before/0 new")
        cli.wait_for("set 0$")
        cli.wait_for("Not a read-only call")
        second.start()
        cli.wait_for("state:SyncConnected")
        cli.type("create -e /after")
        cli.wait_for("Created /after")
        assert not any("Expired" in line for line in cli.lines)
        cli.quit()
