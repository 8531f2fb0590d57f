"""Follows "Moving from Consul" in docs/servers/consul.md, from a cluster of Consul's agents to ours and back."""

import os
import shutil
import subprocess
import sys
import time
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trustme
from tests.support import consul
from tests.support.certificates import issue
from tests.support.consul_agents import CONSUL, QUORATE, Agent, Agents, Reply
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, free_ports, wait_until
from tests.support.snippets import snippet

pytestmark = pytest.mark.skipif(bool(consul.why_no_consul()), reason=consul.why_no_consul() or "-")

MANAGEMENT, AGENT, WEB = (f"{digit * 8}-0000-4000-8000-000000000000" for digit in "123")
LEGACY = "legacy-secret"
COPY = [sys.executable, str(ROOT / "examples" / "copy_consul.py")]


def run(server: Agent, command: list[str], **environment: str) -> str:
    """Run a command until it succeeds, because a cluster that has just formed may still change its leader."""
    variables = os.environ | {"CONSUL_HTTP_ADDR": server.http, "CONSUL_HTTP_TOKEN": MANAGEMENT} | environment
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        ended = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
        if ended.returncode == 0:
            return ended.stdout
        assert time.monotonic() < deadline, f"{command}: {ended.stderr}"


def run_step(server: Agent, mark: str) -> None:
    """Run a listing of the page in the server's folder."""
    folder = server.data_dir.parent
    shutil.copy(COPY[1], folder)
    script = snippet("servers/consul.md", mark, "sh").replace("…", MANAGEMENT)
    path = os.pathsep.join((os.path.dirname(sys.executable), os.path.dirname(consul.program()), os.environ["PATH"]))
    run(server, ["env", "-C", str(folder), "bash", "-e", "-c", script], PATH=path)


def settled(agent: Agent, method: str, target: str, body: object = None, token: str | None = None) -> Reply:
    """Repeat a request while it fails with status 500, as it does without a leader."""
    replies: list[Reply] = []

    def is_settled() -> bool:
        replies.append(agent.request(method, target, body, token))
        return replies[-1].status != 500

    wait_until(is_settled, TIMEOUT_S, f"{agent.name}: {method} {target}")
    return replies[-1]


def eventually(agent: Agent, target: str, accept: Callable[[Any], object] = bool, token: str | None = None) -> Any:
    def accepted() -> bool:
        replies.append(agent.request("GET", target, token=token))
        return replies[-1].status == 200 and bool(accept(replies[-1].json))

    replies: list[Reply] = []
    wait_until(accepted, TIMEOUT_S, f"{agent.name}: {target}")
    return replies[-1].json


def start_servers(servers: list[Agent]) -> None:
    for server in servers:
        server.start()
    for server in servers:
        server.wait_for_http()
        eventually(server, "/v1/acl/token/self")


def populate(server: Agent, client: Agent) -> None:
    """Create one of everything that has to move."""
    rules = {
        "agents": 'node_prefix "" { policy = "write" } service_prefix "" { policy = "read" }',
        "web": 'key_prefix "web/" { policy = "write" } session_prefix "" { policy = "write" }',
        "dns": 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }',
    }
    for name, text in rules.items():
        # Consul rejects policies until it has left its legacy ACL mode.
        assert settled(server, "PUT", "/v1/acl/policy", {"Name": name, "Rules": text}).status == 200
    server.put("/v1/acl/role", {"Name": "web", "Policies": [{"Name": "web"}]})
    server.put("/v1/acl/token", {"SecretID": AGENT, "Policies": [{"Name": "agents"}]})
    identities = [{"ServiceName": "web"}]
    server.put("/v1/acl/token", {"SecretID": WEB, "Roles": [{"Name": "web"}], "ServiceIdentities": identities})
    server.put("/v1/acl/token/00000000-0000-0000-0000-000000000002", {"Policies": [{"Name": "dns"}]})
    server.put("/v1/acl/create", {"ID": LEGACY, "Rules": 'key "web/" { policy = "read" }'})
    external = {"Node": "rds", "Address": "10.0.0.9", "NodeMeta": {"external-node": "true"}}
    check = {"CheckID": "up", "Name": "up", "Status": "warning", "ServiceID": "db"}
    server.put("/v1/catalog/register", external | {"Service": {"Service": "db", "Port": 5432}, "Check": check})
    assert server.request("POST", "/v1/query", {"Name": "database", "Service": {"Service": "db"}}).status == 200
    client.start()
    client.wait_for_catalog()
    service = {"Name": "web", "Port": 80, "Check": {"TTL": "1h"}}
    assert client.request("PUT", "/v1/agent/service/register", service, WEB).status == 200
    client.put("/v1/agent/check/pass/service:web")
    client.put("/v1/kv/web/config?flags=7", b"\0\xff")


def move(servers: list[Agent], client: Agent, program: list[str], folder: str) -> None:
    """Run the documented steps. ``folder`` is where the servers that stop keep the cluster's data."""
    first = servers[0]
    run_step(first, "consul kv export")
    for agent in (client, *servers):
        agent.stop()
        agent.command = [*program, *agent.command[agent.command.index("agent") :]]
    for server in servers:
        (server.data_dir / folder).rename(server.data_dir / f"{folder}.old")
    start_servers(servers)
    run_step(first, "consul kv import")
    run_step(first, "consul kv import")  # An import can be repeated.
    client.start()
    client.wait_for_catalog()


def verify(client: Agent) -> None:
    for token in (WEB, LEGACY):
        (pair,) = eventually(client, "/v1/kv/web/config", token=token)
        assert (pair["Value"], pair["Flags"]) == (b64encode(b"\0\xff").decode(), 7)
    eventually(client, "/v1/health/service/web?passing", token="")
    (found,) = eventually(client, "/v1/query/database/execute", token="")["Nodes"]
    assert (found["Node"]["Meta"], found["Service"]["Port"]) == ({"external-node": "true"}, 5432)
    assert [check["Status"] for check in found["Checks"]] == ["warning"]
    assert settled(client, "GET", "/v1/kv/web/config", token="").status == 403
    # Sessions do not move, so the lock of the former cluster is free.
    assert eventually(client, "/v1/session/list", lambda sessions: True) == []
    session = settled(client, "PUT", "/v1/session/create", {"Checks": []}).json["ID"]
    assert settled(client, "PUT", f"/v1/kv/web/leader?acquire={session}").json is True


@pytest.mark.timeout(900)
@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.soak)])
def test_moving_from_consul_and_back(size: int, tmp_path: Path) -> None:
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": MANAGEMENT, "agent": AGENT}}
    settings = {"acl": acl, "primary_datacenter": "dc1", "encrypt": b64encode(os.urandom(32)).decode()}
    options: dict[str, Any] = {"settings": settings, "token": MANAGEMENT}
    with Agents(tmp_path, CONSUL) as agents:
        servers = [agents.create(f"s{one}", "-server", f"-bootstrap-expect={size}", **options) for one in range(size)]
        client = agents.create("a", **options)
        for agent in agents.all:
            agent.configure("join", {"retry_join": [server.lan for server in servers], "retry_interval": "1s"})
        start_servers(servers)
        populate(servers[0], client)
        verify(client)
        node_id = client.get("/v1/agent/self")["Config"]["NodeID"]

        move(servers, client, [sys.executable, "-m", "quorate", "consul"], "raft")
        verify(client)
        assert "quorate" in client.get("/v1/agent/self")["Config"]["Version"]
        eventually(client, "/v1/catalog/node/a", lambda entry: entry["Node"]["ID"] == node_id)
        assert settled(client, "PUT", "/v1/kv/later", b"x").json is True

        move(servers, client, [consul.program()], "server")
        verify(client)
        eventually(client, "/v1/kv/later")


def test_the_script_uses_the_tls_variables_of_consuls_cli(tmp_path: Path) -> None:
    authority, ca_file, (port,) = trustme.CA(), str(tmp_path / "ca.pem"), free_ports(1)
    authority.cert_pem.write_to_path(ca_file)
    cert, key = issue(authority, tmp_path, "agent")
    tls = {"ca_file": ca_file, "cert_file": cert, "key_file": key, "verify_incoming_https": True}
    with Agents(tmp_path, QUORATE) as agents:
        agent = agents.start("a", "-dev", settings=tls | {"ports": {"https": port}}).wait_for_catalog()
        files = {"CONSUL_CACERT": ca_file, "CONSUL_CLIENT_CERT": cert, "CONSUL_CLIENT_KEY": key}
        address = {"CONSUL_HTTP_ADDR": f"127.0.0.1:{port}", "CONSUL_HTTP_SSL": "true"}
        assert '"nodes"' in run(agent, [*COPY, "export"], **files, **address)
