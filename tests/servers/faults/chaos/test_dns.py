"""Real processes whose system resolver hangs, because their resolv.conf names an unresponsive name server."""

import socket
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from tests.servers.compat.zookeeper.dynamic_ensemble import server_line, set_members
from tests.support.dns import name_server
from tests.support.ensembles import OURS, Ensemble
from tests.support.processes import wait_until
from tests.support.redis import MASTER_NAME, DataServer, SentinelNode
from tests.support.registry_nodes import RegistryNodes

TIMEOUT = 25
"""In seconds. It is below the resolver's timeout, so no test can pass because a lookup timed out."""


def watching(folder: Path, master: DataServer, prefix: list[str]) -> SentinelNode:
    lines = [
        "sentinel resolve-hostnames yes",
        f"sentinel monitor {MASTER_NAME} master.test {master.port} 1",
        f"sentinel down-after-milliseconds {MASTER_NAME} 3000",
    ]
    return SentinelNode(folder / "sentinel", OURS, lines, prefix=prefix)


def wait_connected(master: DataServer) -> None:
    def connected() -> bool:
        with master.client() as client:
            return len([found for found in client.client_list() if found["name"].endswith(("-cmd", "-pubsub"))]) == 2

    wait_until(connected, TIMEOUT, "the sentinel has its command connection and its subscription")


def drop_clients(master: DataServer) -> None:
    for kind in ("normal", "pubsub"):
        master.execute("CLIENT", "KILL", "TYPE", kind)


def test_sentinel_reconnects_while_lookup_hangs(tmp_path: Path) -> None:
    with name_server(tmp_path) as names, ExitStack() as stack:
        names.records["master.test"] = "127.0.0.1"
        master = DataServer(tmp_path / "master")
        sentinel = watching(tmp_path, master, names.prefix)
        for node in (master, sentinel):
            stack.callback(node.stop)
            node.start()
        wait_connected(master)
        names.silent.add("master.test")
        names.queried.clear()
        for _ in range(3):
            drop_clients(master)
            wait_connected(master)
        assert 1 <= len(names.queried) <= 2, "one lookup, for IPv4 and IPv6"
        assert "+sdown" not in sentinel.log()
        assert sentinel.stop() == 0, "the lookup must not delay the shutdown"


def test_sentinel_resolves_new_address_after_dns_outage(tmp_path: Path) -> None:
    with name_server(tmp_path, timeout_s=1) as names, ExitStack() as stack:
        names.records["master.test"] = "127.0.0.1"
        old = DataServer(tmp_path / "old")
        new = DataServer(tmp_path / "new", host="127.0.0.2", settings={"port": str(old.port)})
        new.port = old.port
        sentinel = watching(tmp_path, old, names.prefix)
        for node in (old, new, sentinel):
            stack.callback(node.stop)
            node.start()
        wait_connected(old)
        names.silent.add("master.test")
        names.queried.clear()
        drop_clients(old)
        wait_until(lambda: len(names.queried) > 2, TIMEOUT, "a lookup has failed and is repeated")
        wait_connected(old)
        names.records["master.test"] = "127.0.0.2"
        names.silent.clear()
        wait_connected(new)
        assert sentinel.master_address() == new.address
        assert "+sdown" not in sentinel.log()


def test_hanging_lookups_do_not_fail_other_health_checks(tmp_path: Path) -> None:
    with ExitStack() as stack:
        names = stack.enter_context(name_server(tmp_path))
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=socket.SOMAXCONN))
        (node,) = stack.enter_context(RegistryNodes(tmp_path, prefixes=[names.prefix])).nodes

        def register(name: str, host: str) -> None:
            check = {"TCP": f"{host}:{listener.getsockname()[1]}", "Interval": "1s", "Timeout": "20s"}
            node.request("PUT", "/v1/agent/service/register", {"Name": name, "Check": check})

        def wait_for(name: str, output: str) -> None:
            def check() -> Any:
                return node.request("GET", "/v1/agent/checks")[f"service:{name}"]

            wait_until(lambda: output in check()["Output"], TIMEOUT, f"check {name} says {output}")

        hanging = {f"hangs-{number}.test" for number in range(40)}
        names.silent |= hanging
        for host in hanging:
            register(host, host)
        wait_until(lambda: hanging <= set(names.queried), TIMEOUT, "all these lookups run")
        names.records |= {"web.test": "127.0.0.1", "gone.test": "127.0.0.1"}
        for name in ("web", "gone"):
            register(name, f"{name}.test")
            wait_for(name, "Success")
        names.silent.add("web.test")
        register("by-the-last-address", "web.test")
        wait_for("by-the-last-address", "Success")
        del names.records["gone.test"]
        wait_for("gone", "not known")
        assert node.process.stop() == 0


def test_ensemble_elects_leader_while_lookups_hang(tmp_path: Path) -> None:
    with (
        name_server(tmp_path) as names,
        closing(Ensemble([OURS] * 3, tmp_path, prefixes=[names.prefix] * 3)) as ensemble,
    ):
        for member in ensemble.members:
            names.records[f"zk{member.sid}.test"] = "127.0.0.1"
            text = member.config.read_text()
            for sid in (1, 2, 3):
                text = text.replace(f"server.{sid}=127.0.0.1", f"server.{sid}=zk{sid}.test")
            member.config.write_text(text)
        ensemble.start()
        names.silent |= names.records.keys()
        ensemble.leader().kill()
        wait_until(lambda: any(member.mode == "leader" for member in ensemble.members), TIMEOUT, "a new leader")


def test_hanging_lookup_does_not_time_out_status_of_other_servers(tmp_path: Path) -> None:
    with name_server(tmp_path, timeout_s=3) as names, Ensemble([OURS], tmp_path / "ensemble") as ensemble:
        names.silent.add("hangs.test")
        status = [sys.executable, "-m", "quorate", "status", "--timeout", "2", ensemble.addresses, "hangs.test:2181"]
        shown = subprocess.run([*names.prefix, *status], capture_output=True, text=True, check=False)
        assert "standalone" in shown.stdout, shown.stdout


def test_zookeeper_members_wait_for_their_own_names(tmp_path: Path) -> None:
    """One lookup fails and one hangs, as while the pods of a StatefulSet start."""
    settings = {"electionPortBindRetry": "0", "tickTime": "500"}
    with (
        name_server(tmp_path, timeout_s=1) as names,
        closing(Ensemble([OURS] * 2, tmp_path, settings, prefixes=[names.prefix] * 2)) as ensemble,
    ):
        names.silent.add("zk2.test")
        for member in ensemble.members:
            set_members(member, [server_line(one, host=f"zk{one.sid}.test") for one in ensemble.members])
            member.start()
        for member in ensemble.members:
            line = f"cannot listen on zk{member.sid}.test:{member.election_port}: the name does not resolve"
            wait_until(lambda member=member, line=line: line in member.process.output(), 60, line)  # type: ignore[misc]
        names.records |= {"zk1.test": "127.0.0.1", "zk2.test": "127.0.0.1"}
        names.silent.clear()
        for member in ensemble.members:
            member.wait_serving()
