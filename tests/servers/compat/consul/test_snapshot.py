"""``consul snapshot``, the real CLI, against three members and against a client agent."""

import gzip
import http.client
import json
import os
import random
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import pytest
from tests.support import consul
from tests.support.clusters import http_addresses, running_cluster, zookeeper_spec
from tests.support.consul_agents import QUORATE, Agents, Consul, Reply
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.registry_nodes import RegistryNodes

from quorate.cluster.services.consul import STATUS_PATH
from quorate.servers.consul.http.limits import CLIENT_SNAPSHOT_MAX
from quorate.testing import Member, Registry

ROOT = "30a5b1f0-0000-4000-8000-000000000001"
STATE = ("kv/?recurse", "session/list", "catalog/node/n1", "health/service/web", "query", "acl/tokens", "acl/policies")

pytestmark = pytest.mark.skipif(bool(consul.why_no_consul()), reason="Consul is not installed")


def send(address: str, method: str, path: str, body: object = None, token: str = ROOT) -> Reply:
    data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    with closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
        connection.request(method, f"/v1/{path}", data, {"X-Consul-Token": token})
        response = connection.getresponse()
        return Reply(response.status, response.read(), response.headers)


def call(address: str, method: str, path: str, body: object = None) -> Reply:
    """Send a request until no election or restore fails it."""
    replies: list[Reply] = []

    def is_served() -> bool:
        with suppress(OSError):
            replies.append(send(address, method, path, body))
            text = replies[-1].body.lower()
            return replies[-1].status != 500 or not (b"leader" in text or b"in progress" in text)
        return False

    wait_until(is_served, TIMEOUT_S, f"{method} {path}")
    assert replies[-1].status in (200, 404), replies[-1]
    return replies[-1]


def cli(address: str, *arguments: object, token: str = ROOT) -> subprocess.CompletedProcess[str]:
    env = {**os.environ, "CONSUL_HTTP_ADDR": address, "CONSUL_HTTP_TOKEN": token}
    command = [consul.program(), "snapshot", *map(str, arguments)]
    return subprocess.run(command, env=env, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def succeed(address: str, *arguments: object) -> None:
    """Run the CLI until no election fails it."""

    def is_done() -> bool:
        result = cli(address, *arguments)
        retriable = ("leader", "in progress", "cannot be reached", "another member", "No known Consul servers")
        assert result.returncode == 0 or any(text in result.stderr for text in retriable), result.stderr
        return result.returncode == 0

    wait_until(is_done, TIMEOUT_S, f"consul snapshot {arguments}")


def state(address: str) -> dict[str, Any]:
    def without_indexes(entry: dict[str, Any]) -> dict[str, Any]:
        return {name: value for name, value in entry.items() if name not in ("CreateIndex", "ModifyIndex")}

    return {path: json.loads(call(address, "GET", path).body or "null", object_hook=without_indexes) for path in STATE}


def index(address: str, path: str) -> int:
    return int(call(address, "GET", path).headers["X-Consul-Index"])


def fill(address: str) -> str:
    """Create something of each kind, and return the secret of a token that may write keys."""
    check = {"CheckID": "alive", "Name": "alive", "Status": "passing", "ServiceID": "web"}
    node = {"Node": "n1", "Address": "10.0.0.1", "Service": {"Service": "web", "Port": 80}, "Check": check}
    call(address, "PUT", "catalog/register", node)
    session = call(address, "PUT", "session/create", {"Node": "n1", "NodeChecks": ["alive"]}).json["ID"]
    call(address, "PUT", "kv/a/config?flags=7", b"\0\xff")
    assert call(address, "PUT", f"kv/z/lock?acquire={session}", b"holder").json
    call(address, "POST", "query", {"Session": session, "Service": {"Service": "web"}})
    call(address, "PUT", "acl/policy", {"Name": "keys", "Rules": 'key_prefix "" { policy = "write" }'})
    return str(call(address, "PUT", "acl/token", {"Policies": [{"Name": "keys"}]}).json["SecretID"])


@pytest.fixture
def members() -> Iterator[dict[str, Member]]:
    """Three members by their HTTP address."""
    spec = Registry(3, token=ROOT)
    with running_cluster(registry=spec, zookeeper=zookeeper_spec()) as cluster:
        found = dict(zip(http_addresses(cluster.registry), cluster.registry, strict=True))
        for address in found:
            state(address)
        yield found


@pytest.fixture
def single() -> Iterator[str]:
    with running_cluster(registry=Registry(token=ROOT)) as cluster:
        yield cluster.registry.consul


def test_restore_replaces_the_state(members: dict[str, Member], single: str, tmp_path: Path) -> None:
    first, second, third = members
    secret, file = fill(first), tmp_path / "backup.snap"
    for number in range(30):
        call(first, "PUT", "event/fire/raises-the-index", number)
    saved, catalog_index = state(first), index(first, "catalog/nodes")
    succeed(second, "save", file)
    assert "Index" in cli(second, "inspect", file).stdout

    call(first, "PUT", "kv/a/config", b"newer")
    call(first, "PUT", "kv/n/added", b"newer")
    call(first, "PUT", "catalog/deregister", {"Node": "n1"})
    call(first, "PUT", "catalog/register", {"Node": "n2", "Address": "10.0.0.2", "Service": {"Service": "web"}})
    call(first, "PUT", "session/create", {"Node": "n2", "Checks": []})
    call(first, "PUT", "acl/token", {})
    assert not call(first, "GET", "query").json, "the session and its query end with the node"
    indexes = {path: index(first, path) for path in ("kv/a/config", "kv/z/lock", "session/list", "health/service/web")}
    with ExitStack() as stack:
        parked = [stack.enter_context(closing(http.client.HTTPConnection(first, timeout=TIMEOUT_S))) for _ in indexes]
        for connection, (path, last) in zip(parked, indexes.items(), strict=True):
            connection.request("GET", f"/v1/{path}?index={last}&token={ROOT}")
        succeed(third, "restore", file)
        for connection, last in zip(parked, indexes.values(), strict=True):
            assert int(connection.getresponse().headers["X-Consul-Index"]) > last
    assert [state(address) for address in members] == [saved] * 3

    # A new cluster continues above the indexes and fencing tokens of the old one.
    succeed(single, "restore", file)
    assert state(single) == saved
    assert index(single, "health/service/web") > catalog_index
    assert all(index(single, path) > last for path, last in indexes.items() if path.startswith("kv/"))
    assert send(single, "PUT", "kv/new", token=secret).status == 200
    # The restored session depends on the restored check.
    call(single, "PUT", "catalog/deregister", {"Node": "n1", "CheckID": "alive"})
    assert "Session" not in call(single, "GET", "kv/z/lock").json[0]

    succeed(first, "save", "-stale", file)
    succeed(single, "restore", file)
    assert index(single, "kv/z/lock") > index(first, "kv/z/lock")


@pytest.mark.soak
def test_restore_whose_member_dies_is_complete_or_absent(members: dict[str, Member], tmp_path: Path) -> None:
    first, second, _ = members
    call(first, "PUT", "catalog/register", {"Node": "n1", "Address": "10.0.0.1", "Service": {"Service": "web"}})
    for number in range(20):
        call(first, "PUT", f"kv/{number}", random.Random(number).randbytes(400_000))
    saved, file = state(first), tmp_path / "backup.snap"
    succeed(first, "save", file)
    call(first, "DELETE", "kv/?recurse")
    call(first, "PUT", "catalog/deregister", {"Node": "n1"})
    emptied = state(second)

    def applied() -> int:
        with urllib.request.urlopen(f"http://{second}{STATUS_PATH}", timeout=TIMEOUT_S) as response:
            return int(json.load(response)["applied"])

    before = applied()
    with closing(http.client.HTTPConnection(first, timeout=TIMEOUT_S)) as connection:
        connection.request("PUT", f"/v1/snapshot?token={ROOT}", file.read_bytes())
        wait_until(lambda: applied() > before + 2, TIMEOUT_S, "the first pieces are in the log")
        members[first].kill()
    # This write follows the last entry that the dead member has sent.
    call(second, "DELETE", "kv/none")
    assert state(second) in (emptied, saved)
    succeed(second, "restore", file)
    assert state(second) == saved


def test_refused_restores_change_nothing(single: str, tmp_path: Path) -> None:
    secret, file, foreign = fill(single), tmp_path / "backup.snap", tmp_path / "consul.snap"
    succeed(single, "save", file)
    call(single, "PUT", "kv/newer")
    before = state(single)
    for command in ("save", "restore"):
        assert "403 (Permission denied)" in cli(single, command, file, token=secret).stderr
    with Consul(tmp_path / "consul") as original:
        succeed(original.http, "save", foreign)
        assert "unsupported snapshot version" in cli(original.http, "restore", file).stderr
    assert "written by Consul" in cli(single, "restore", foreign).stderr
    good = file.read_bytes()
    for damaged in (b"", b"text", good[:-20], gzip.compress(gzip.decompress(good).replace(b"holder", b"HOLDER"))):
        reply = send(single, "PUT", "snapshot", damaged)
        assert (reply.status, b"damaged, and nothing was restored" in reply.body) == (400, True)
    assert state(single) == before


def test_a_snapshot_needs_acl_write(single: str, tmp_path: Path) -> None:
    for policy in ("read", "write"):
        call(single, "PUT", "acl/policy", {"Name": f"acl-{policy}", "Rules": f'acl = "{policy}"'})
        secret = call(single, "PUT", "acl/token", {"Policies": [{"Name": f"acl-{policy}"}]}).json["SecretID"]
        for command in ("save", "restore") if policy == "write" else ("save",):
            ended = cli(single, command, tmp_path / "backup.snap", token=secret)
            assert ("403" in ended.stderr, ended.returncode == 0) == (policy == "read", policy == "write"), ended.stderr


def test_save_and_restore_through_a_client_agent(tmp_path: Path) -> None:
    values = {f"kv/{number}": random.Random(number).randbytes(400_000) for number in range(4)}
    file = tmp_path / "backup.snap"
    with RegistryNodes(tmp_path, token=ROOT) as nodes, Agents(tmp_path, QUORATE) as agents:
        single, lan = nodes.http[0], nodes.nodes[0].process.lan
        for path, value in values.items():
            call(single, "PUT", path, value)
        settings = {"acl": {"enabled": True, "default_policy": "deny", "tokens": {"agent": ROOT}}}
        agent = agents.start("a", f"-retry-join={lan}", settings=settings, token=ROOT).wait_for_catalog()
        succeed(agent.http, "save", file)
        call(single, "DELETE", "kv/?recurse")
        succeed(agent.http, "restore", file)
        assert {path: call(agent.http, "GET", f"{path}?raw").body for path in values} == values

        # The file does not have this server's node, so its agent registers it again.
        server = agents.start("server", "-dev").wait_for_catalog()
        succeed(server.http, "restore", file)
        assert server.request("GET", "/v1/kv/0?raw").body == values["kv/0"]
        server.wait_for_catalog()

        with closing(http.client.HTTPConnection(agent.http, timeout=TIMEOUT_S)) as connection:
            connection.request(
                "PUT", f"/v1/snapshot?token={ROOT}", headers={"Content-Length": str(CLIENT_SNAPSHOT_MAX + 1)}
            )
            assert f"max size: {CLIENT_SNAPSHOT_MAX} bytes".encode() in connection.getresponse().read()
