"""A client agent and its server as real processes, beside Consul: the commands for membership, TLS and ``encrypt``."""

import base64
import json
import os
import stat
import subprocess
from pathlib import Path
from typing import Any

import pytest
import trustme
from tests.support import consul
from tests.support.certificates import issue
from tests.support.consul_agents import CONSUL_IN_SOAK, QUORATE, Agent, Agents
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until


def command(agent: Agent, name: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    line = [consul.program(), name, f"-http-addr={agent.http}", *arguments]
    return subprocess.run(line, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def members(agent: Agent) -> dict[str, tuple[str, ...]]:
    """Return the address, status and type that ``consul members`` prints for each node."""
    rows = [line.split() for line in command(agent, "members").stdout.splitlines()[1:]]
    return {row[0]: tuple(row[1:4]) for row in rows}


def key() -> str:
    return base64.b64encode(os.urandom(32)).decode()


@pytest.mark.parametrize("kind", CONSUL_IN_SOAK)
def test_join_members_leave_and_force_leave(tmp_path: Path, kind: str) -> None:
    with Agents(tmp_path, kind) as agents:
        server, client = agents.server("s1"), agents.start("a", host="127.0.0.2")
        for target in ("/v1/status/leader", "/v1/kv/a"):
            assert client.request("GET", target)[:2] == (500, b"No known Consul servers")
        client.put("/v1/agent/service/register", {"Name": "web"})
        wait_until(lambda: command(client, "join", server.lan).returncode == 0, TIMEOUT_S, "the client joins")
        wait_until(lambda: server.get("/v1/catalog/service/web"), TIMEOUT_S, "the service is synced")
        client.wait_for_catalog()
        (serf,) = server.get("/v1/health/node/a")
        assert (serf["Name"], serf["Output"], serf["Type"]) == ("Serf Health Status", "Agent alive and reachable", "")
        expected = {"s1": (server.lan, "alive", "server"), "a": (client.lan, "alive", "client")}
        wait_until(lambda: members(client) == expected, TIMEOUT_S, "both are members")

        assert command(client, "leave").returncode == 0
        wait_until(lambda: not client.alive, TIMEOUT_S, "the client exits")
        wait_until(lambda: members(server)["a"][1] == "left", TIMEOUT_S, "the client has left")
        wait_until(lambda: server.get("/v1/catalog/node/a") is None, TIMEOUT_S, "the node is removed")
        assert "No node found with name 'b'" in command(server, "force-leave", "b").stderr
        assert command(server, "force-leave", "-prune", "a").returncode == 0
        wait_until(lambda: "a" not in members(server), TIMEOUT_S, "the member is pruned")


@pytest.mark.parametrize("kind", CONSUL_IN_SOAK)
def test_a_client_joins_through_another_client(tmp_path: Path, kind: str) -> None:
    settings = {"encrypt": key()}
    with Agents(tmp_path, kind) as agents:
        first = agents.client("a", agents.server("s1", settings=settings), settings=settings)
        agents.client("b", first, settings=settings)
        for name, other in (("other-key", {"encrypt": key()}), ("other-datacenter", settings | {"datacenter": "dc2"})):
            outsider = agents.start(name, settings=other)
            outsider.request("PUT", f"/v1/agent/join/{first.lan}")
            assert outsider.request("GET", "/v1/kv/a")[:2] == (500, b"No known Consul servers")


@pytest.mark.parametrize("kind", CONSUL_IN_SOAK)
def test_the_stored_key_outlasts_the_setting(tmp_path: Path, kind: str) -> None:
    current, retired = key(), key()
    with Agents(tmp_path, kind) as agents:
        server = agents.create("s1", "-server", "-bootstrap-expect=1")
        server.configure("key", {"encrypt": current})
        server.start()
        server.wait_for_catalog().kill()
        stored = server.data_dir / "serf" / "local.keyring"
        assert (json.loads(stored.read_text()), stat.S_IMODE(stored.stat().st_mode)) == ([current], 0o600)
        server.configure("key", {})
        server.start()

        rotated = agents.create("a", f"-retry-join={server.lan}", "-retry-interval=1s", f"-encrypt={retired}")
        keyless = agents.create("b", "-disable-keyring-file")
        for agent in (rotated, keyless):
            (agent.data_dir / "serf").mkdir(parents=True)
            (agent.data_dir / "serf" / "local.keyring").write_text(json.dumps([current, retired]))
            agent.start()
        server.wait_for_catalog()
        assert keyless.wait_for_http().request("PUT", f"/v1/agent/join/{server.lan}").status == 500
        rotated.wait_for_catalog()


def test_a_damaged_keyring_stops_the_start(tmp_path: Path) -> None:
    with Agents(tmp_path, QUORATE) as agents:
        agent = agents.create("a")
        (agent.data_dir / "serf").mkdir(parents=True)
        (agent.data_dir / "serf" / "local.keyring").write_text('["s3cret"]')
        agent.start()
        wait_until(lambda: not agent.alive, TIMEOUT_S, "the agent exits")
        assert "local.keyring: expected a JSON list" in agent.output()
        assert "s3cret" not in agent.output()


def test_only_an_agent_with_the_key_and_a_certificate_joins_a_verified_server(tmp_path: Path) -> None:
    authority, ca_file = trustme.CA(), str(tmp_path / "ca.pem")
    authority.cert_pem.write_to_path(ca_file)
    shared = {"encrypt": key(), "ca_file": ca_file, "verify_outgoing": True, "verify_server_hostname": True}

    def with_certificate(name: str) -> dict[str, Any]:
        return shared | dict(zip(("cert_file", "key_file"), issue(authority, tmp_path, name, name), strict=True))

    with Agents(tmp_path, QUORATE) as agents:
        server = agents.server("s1", settings=with_certificate("server.dc1.consul") | {"verify_incoming_rpc": True})
        good = with_certificate("client.dc1.consul")
        client = agents.client("a", server, settings=good)
        value = os.urandom(400_000)
        wait_until(lambda: client.request("PUT", "/v1/kv/large", value).status == 200, TIMEOUT_S, "a write")
        wait_until(lambda: client.request("GET", "/v1/kv/large?raw").body == value, TIMEOUT_S, "a read")
        outsiders = {
            "other-key": good | {"encrypt": key()},
            "no-certificate": shared,
            "other-name": good | {"domain": "x"},
        }
        for name, settings in outsiders.items():
            outsider = agents.start(name, settings=settings)
            assert outsider.request("PUT", f"/v1/agent/join/{server.lan}").status == 500
            assert outsider.request("GET", "/v1/kv/large")[:2] == (500, b"No known Consul servers")
            assert server.get(f"/v1/catalog/node/{name}") is None
