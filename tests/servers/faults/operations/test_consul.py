"""The operator matrix for the servers of ``quorate consul agent``.

A server with an empty volume is a new one, and no longer votes. So the rows with such volumes differ from the store's.
"""

import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from http.client import HTTPException
from pathlib import Path
from typing import Any

import pytest
from tests.servers.faults.corruption.matrix import REPLICAS
from tests.servers.faults.operations.matrix import CURRENT, FOREIGN, ROWS, OperatedService, rows
from tests.support.consul_agents import QUORATE, Agent
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

IN_CI = ("empty on two while one runs",)


class Servers(OperatedService):
    waiting = "no quorum: 1 of 3 servers.*peers.info"
    conflict = "two histories.*set-aside"

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self._agents = {one: Agent(QUORATE, root / f"s{one}", "-server", "-bootstrap-expect=3") for one in REPLICAS}
        for agent in self._agents.values():
            agent.configure("join", {"retry_join": [one.lan for one in self._agents.values()]})

    def folder(self, replica: int) -> Path:
        return self._agents[replica].data_dir

    def process(self, replica: int) -> Agent:
        return self._agents[replica]

    def _call(self, replica: int, method: str, target: str, body: object = None) -> Any:
        """Return the JSON of a request, or None if it fails."""
        with contextlib.suppress(OSError, HTTPException):
            reply = self._agents[replica].request(method, target, body)
            return reply.json if reply.status == 200 else None
        return None

    def listens(self, replica: int) -> bool:
        return self._call(replica, "GET", "/v1/status/peers") is not None

    def serves(self, replica: int) -> bool:
        has_leader = bool(self._call(replica, "GET", "/v1/status/leader"))
        return has_leader and json.loads((self.folder(replica) / "server/state.json").read_bytes())["served"]

    def put(self, replica: int, names: list[str]) -> None:
        for name in names:
            wait_until(lambda: self._call(replica, "PUT", f"/v1/kv/{name}", b""), TIMEOUT_S, "a write")  # noqa: B023

    def names(self, replica: int) -> set[str]:
        return set(self._call(replica, "GET", "/v1/kv/item-?keys&stale") or ())

    def file(self, name: str) -> Path:
        raise NotImplementedError

    def records(self, log: Path) -> list[int]:
        raise NotImplementedError

    def wait_logged(self, replica: int, pattern: str) -> None:
        wait_until(lambda: self.logged(replica, pattern), TIMEOUT_S, f"server {replica} logs {pattern!r}")

    def recover_alone(self, replica: int) -> None:
        """Restart a server with a ``peers.json`` that lists only itself."""
        self.stop(replica)
        agent, folder = self._agents[replica], self.folder(replica)
        peer = {"id": (folder / "node-id").read_text(), "address": f"{agent.host}:{agent.ports['server']}"}
        (folder / "raft/peers.json").write_text(json.dumps([peer]))
        self.start(replica)

    def give_up(self, *replicas: int) -> None:
        for replica in replicas:
            (self.folder(replica) / "server").rename(self.folder(replica) / "server.set-aside")
        if len(replicas) > 1:
            self.recover_alone(*set(REPLICAS) - set(replicas))


def empty_on_two_while_one_runs(servers: Servers) -> None:
    servers.empty(1, 2)
    for replica in (3, 1, 2):
        servers.launch(replica)
    for replica in (1, 2):
        servers.wait_logged(replica, "joining an existing cluster")
    wait_until(lambda: servers.listens(3), TIMEOUT_S, "the server listens")
    assert not any(map(servers.serves, REPLICAS))
    servers.recover_alone(3)
    servers.recover()


def empty_on_two_while_one_is_down(servers: Servers) -> None:
    servers.empty(1, 2)
    for replica in (1, 2):
        assert servers.starts(replica)
        servers.wait_logged(replica, "cannot join")
    assert not any(map(servers.serves, (1, 2)))
    servers.launch(3)
    servers.wait_logged(3, servers.waiting)
    servers.stop(1, 2)
    servers.mount(CURRENT, 1, 2)
    servers.recover()


def empty_on_all(servers: Servers) -> None:
    servers.empty(*REPLICAS)
    with servers.given_up():
        servers.start(*REPLICAS)
        servers.write(1, 20)
    servers.stop(1)
    servers.mount(CURRENT, 1)
    servers.launch(1)
    servers.wait_logged(1, "belongs to another cluster")
    assert not servers.serves(1)
    servers.stop(2, 3)
    servers.mount(CURRENT, 2, 3)
    servers.recover()


def swapped(servers: Servers) -> None:
    parked = servers.root / "parked"
    servers.folder(1).rename(parked)
    servers.folder(2).rename(servers.folder(1))
    parked.rename(servers.folder(2))
    servers.recover()


def from_another_cluster(servers: Servers) -> None:
    servers.start(2, 3)
    servers.mount(FOREIGN, 1)
    servers.launch(1)
    servers.wait_logged(1, "belongs to another cluster")
    assert not servers.serves(1)
    servers.check(2, 3)
    servers.stop(1)
    servers.give_up(1)
    servers.recover()


OWN_ROWS: dict[str, Callable[[Servers], None]] = {
    row.__name__.replace("_", " "): row
    for row in (
        empty_on_two_while_one_runs,
        empty_on_two_while_one_is_down,
        empty_on_all,
        swapped,
        from_another_cluster,
    )
}


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    with Servers(tmp_path_factory.mktemp("consul")).prepared() as service:
        yield service


@pytest.mark.parametrize("row", rows(IN_CI))
def test_no_acknowledged_write_is_lost(servers: Servers, row: str) -> None:
    servers.run_steps(OWN_ROWS.get(row, ROWS[row]))


@pytest.mark.soak
def test_server_from_before_a_recovery_stops(servers: Servers) -> None:
    def steps(servers: Servers) -> None:
        servers.empty(2)
        servers.recover_alone(3)
        servers.launch(1)
        wait_until(lambda: not servers.process(1).alive, TIMEOUT_S, "the old server stops")
        assert servers.logged(1, "has recovered the cluster without this server")
        servers.give_up(1)
        servers.recover()

    servers.run_steps(steps)


@pytest.mark.soak
@pytest.mark.parametrize("days", [8, -8])
def test_wrong_clock_changes_nothing(servers: Servers, days: int, monkeypatch: pytest.MonkeyPatch) -> None:
    program = f"""if True:
        import runpy, time
        now = time.time_ns
        time.time_ns = lambda: now() + {days} * 86_400 * 10**9
        runpy.run_module("quorate", run_name="__main__")"""
    process = servers.process(1)
    monkeypatch.setattr(process, "command", [sys.executable, "-c", program, *process.command[3:]])

    def steps(servers: Servers) -> None:
        for up in ((1, 2), (2, 3), (1, 3)):
            servers.start(*up)
            servers.check(*up)
            servers.kill_all()

    servers.run_steps(steps)


@pytest.mark.soak
@pytest.mark.skipif(os.geteuid() != 0, reason="mounting a tmpfs needs root")
def test_server_with_a_full_disk_stops_and_returns(servers: Servers) -> None:
    def has_stopped() -> bool:
        servers.process(1).request("PUT", "/v1/kv/filler", b"f" * (256 << 10))
        return not servers.process(3).alive

    servers.restore(*REPLICAS)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=20m", "tmpfs", servers.folder(3)], check=True)
    try:
        servers.start(*REPLICAS)
        wait_until(has_stopped, TIMEOUT_S, "the disk is full")
        assert servers.logged(3, "(?i)no space left")
        servers.check(1, 2)
        subprocess.run(["mount", "-o", "remount,size=128m", servers.folder(3)], check=True)
        servers.recover()
    finally:
        servers.kill_all()
        subprocess.run(["umount", "--lazy", servers.folder(3)], check=True)
