"""Members with a low file descriptor limit keep serving under many idle clients. Files and peers have priority."""

import contextlib
import socket
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest
from tests.support.ensembles import OURS, Ensemble
from tests.support.kv_cluster import KvCluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.zookeeper_wire import RawClient, create_body, set_body

from quorate.servers.zookeeper.protocol.constants import Op

IDLE = 300
LIMITS = (64, 128, 256)
IDLE_HOST = "127.0.0.2"
"""The source address of the idle connections.

A member reserves connections for other addresses, which the test's client needs if the leader changes.
"""


def limited(files: int) -> list[str]:
    return ["sh", "-c", f'ulimit -n {files}; exec "$@"', "sh"]


@contextlib.contextmanager
def idle_connections(addresses: Sequence[tuple[str, int]], log: Callable[[], str]):  # type: ignore[no-untyped-def]
    """Hold IDLE connections to each address. The block is entered after the member has refused some of them."""
    with contextlib.ExitStack() as opened:
        for address in addresses:
            for _ in range(IDLE):
                opened.enter_context(socket.create_connection(address, TIMEOUT_S, (IDLE_HOST, 0)))
        wait_until(
            lambda: f"connections, the last one from {IDLE_HOST}" in log(), TIMEOUT_S, "refused clients are logged"
        )
        yield


def cpu(pid: int) -> float:
    """Return the CPU time of the process in seconds."""
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / 100


@pytest.mark.parametrize("files", [LIMITS[0], pytest.param(LIMITS[-1], marks=pytest.mark.soak)])
def test_store_can_open_new_journal_segments(tmp_path: Path, files: int) -> None:
    with (
        KvCluster(tmp_path, prefix=limited(files), settings="snapshot_mib = 16") as cluster,
        cluster.client() as client,
    ):
        cluster.steady()  # Wait until all three members listen.
        client.put("first", b"")
        ports = [(host, int(port)) for sid in cluster.processes for host, port in [cluster.http(sid).split(":")]]
        ports += [(host, int(port)) for address in cluster.addresses for host, port in [address.split(":")]]
        with idle_connections(ports, lambda: cluster.log(1)):
            for number in range(66):
                client.put(f"large/{number % 4}", bytes(1 << 20))
            # A lost peer connection can be reestablished.
            cluster.kill(3)
            cluster.start(3)
            wait_until(lambda: "lost member 3" in cluster.log(1), TIMEOUT_S, "member 1 logs the loss of member 3")
            client.put("last", b"")
        for sid, process in cluster.processes.items():
            assert process.poll() is None, cluster.log(sid)[-2000:]
        cluster.steady()
        with cluster.client() as another:
            assert another.get("last") is not None


@pytest.mark.parametrize("files", [LIMITS[0], *[pytest.param(files, marks=pytest.mark.soak) for files in LIMITS[1:]]])
def test_ensemble_can_open_new_logs_and_snapshots(tmp_path: Path, files: int) -> None:
    settings = {"snapCount": "40", "maxClientCnxns": "0"}
    with Ensemble([OURS] * 3, tmp_path, settings, prefixes=[limited(files)] * 3) as ensemble:
        leader = ensemble.leader()
        with RawClient(leader.host, leader.client_port, timeout_ms=40_000) as client:
            assert client.call(Op.CREATE, create_body("/a", b""))[-1].err == 0
            ports = [(member.host, member.client_port) for member in ensemble.members]
            with idle_connections(ports, leader.process.output):
                before = cpu(leader.process.pid)
                for _ in range(500):
                    assert client.call(Op.SET_DATA, set_body("/a", b"x"))[-1].err == 0
                assert cpu(leader.process.pid) - before < 5, "refused clients use little CPU time"
            logs = list((tmp_path / str(leader.sid) / "version-2").glob("log.*"))
            assert len(logs) > 2
        for member in ensemble.members:
            assert member.process.alive, member.process.output()[-2000:]
            member.wait_serving()
