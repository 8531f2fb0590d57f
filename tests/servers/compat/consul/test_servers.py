"""``quorate consul agent -server`` and ``-dev`` as real processes: bootstrap, crashes, replacement and security."""

import contextlib
import gzip
import json
import shutil
import signal
import socket
import ssl
import subprocess
import threading
import time
from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from http.client import HTTPConnection, HTTPException
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trustme
from kazoo.client import KazooClient
from tests.support import consul
from tests.support.consul_agents import QUORATE, Agent, Agents, Reply
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.limits import TIMEOUT_S
from tests.support.processes import WaitTimeoutError, wait_until

from quorate.servers.consul.server.multiplexer import Channel

KEY = "cg8StVXbQJ0gPvMd9o7yrg=="
"""A gossip key for tests."""


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    with Agents(tmp_path, QUORATE) as started:
        yield started


def address(server: Agent) -> str:
    return f"{server.host}:{server.ports['server']}"


def log_tail(server: Agent) -> str:
    """Return the end of the log, newest line first, because CI keeps only the first line of a failure."""
    return "\n".join(reversed(server.output().splitlines()[-30:]))


def succeed(
    server: Agent, method: str, target: str, body: object = None, until: Callable[[Any], object] | None = None
) -> Reply:
    """Repeat an idempotent request until it succeeds and ``until`` accepts its JSON. There may be no leader yet."""
    replies: list[Reply] = []
    outcome = ""

    def attempt() -> bool:
        nonlocal outcome
        assert server.alive, f"{server.name} has exited: {log_tail(server)}"
        try:
            reply = server.request(method, target, body)
        except OSError as error:
            outcome = repr(error)
            return False
        replies[:], outcome = [reply], f"{reply.status} {reply.body[:2000]!r}"
        return reply.status == 200 and (until is None or bool(until(reply.json)))

    try:
        wait_until(attempt, TIMEOUT_S, f"{server.name}: {method} {target}")
    except WaitTimeoutError as error:
        raise WaitTimeoutError(f"{error}: {outcome}; {log_tail(server)}") from None
    return replies[0]


def wait_for_servers(servers: Sequence[Agent]) -> None:
    """Wait until each server has a leader, and lists exactly these addresses. A replaced server may still have one."""
    expected = sorted(map(address, servers))
    for server in servers:
        succeed(server, "GET", "/v1/status/peers", until=lambda peers: sorted(peers) == expected)
        succeed(server, "GET", "/v1/status/leader", until=lambda leader: leader in expected)


def wait_for(server: Agent, condition: Callable[[], bool], what: str) -> None:
    """Like ``wait_until``, with the server's log in the failure."""
    try:
        wait_until(condition, TIMEOUT_S, f"{server.name}: {what}")
    except WaitTimeoutError as error:
        raise WaitTimeoutError(f"{error}: {log_tail(server)}") from None


def wait_for_exit(server: Agent) -> None:
    wait_for(server, lambda: not server.alive, "it exits")


def write(server: Agent, name: str) -> str:
    """Write a key, a service and a session, and return the session's ID."""
    succeed(server, "PUT", f"/v1/kv/data/{name}", name.encode())
    succeed(server, "PUT", "/v1/catalog/register", {"Node": name, "Address": "10.0.0.1", "Service": {"Service": "web"}})
    return str(succeed(server, "PUT", "/v1/session/create", {"Checks": []}).json["ID"])


def assert_has(server: Agent, written: dict[str, str]) -> None:
    assert succeed(server, "GET", "/v1/kv/data/?keys").json == sorted(f"data/{name}" for name in written)
    assert {one["Node"] for one in succeed(server, "GET", "/v1/catalog/service/web").json} == set(written)
    assert {one["ID"] for one in succeed(server, "GET", "/v1/session/list").json} >= set(written.values())


def cli(server: Agent, *arguments: str) -> str:
    """Run Consul's own command against a server."""
    environment = {"CONSUL_HTTP_ADDR": server.http, "CONSUL_HTTP_TOKEN": server.token}
    done = subprocess.run(
        [consul.program(), *arguments], env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_dev_mode_serves_from_memory(agents: Agents, tmp_path: Path) -> None:
    temporary = tmp_path / "tmp"
    temporary.mkdir()
    server = agents.start("dev", "-dev", prefix=["sh", "-c", f'cd {temporary} && TMPDIR=. exec "$@"', "sh"])
    wait_for_servers([server])
    node_id = server.get("/v1/agent/self")["Config"]["NodeID"]
    assert [node["ID"] for node in succeed(server, "GET", "/v1/catalog/nodes").json] == [node_id]
    assert_has(server, {"a": write(server, "a")})
    (service,) = succeed(server, "GET", "/v1/catalog/service/consul").json
    assert (service["Node"], service["ServicePort"]) == ("dev", server.ports["server"])
    for number in range(12):  # more than a snapshot's worth
        succeed(server, "PUT", "/v1/kv/large", bytes([number]) * 500_000)
    assert succeed(server, "GET", "/v1/kv/large?raw").body == bytes([11]) * 500_000
    assert list(temporary.iterdir()) == []
    server.signal(signal.SIGINT)
    wait_for_exit(server)
    assert " ERROR " not in server.output()


def test_three_servers_keep_their_writes_through_crashes_and_a_lost_disk(agents: Agents) -> None:
    servers = [agents.create(f"s{n}", "-server", "-bootstrap-expect=3", settings={"encrypt": KEY}) for n in (1, 2, 3)]
    first, second, third = servers
    for server in servers:
        server.configure("join", {"retry_join": [first.lan], "performance": {"rpc_hold_timeout": "1s"}})
    for server in (second, third):
        server.start()
    second.wait_for_http()
    assert second.get("/v1/status/leader") == ""
    assert second.request("PUT", "/v1/kv/early", b"")[:2] == (500, b"No cluster leader")
    second.put("/v1/agent/service/register", {"Name": "early"})
    first.start()
    wait_for_servers(servers)
    succeed(third, "GET", "/v1/catalog/service/early", until=bool)
    written = {"start": write(first, "start")}

    for victim, other in ((first, second), (second, third), (third, first)):
        written[f"at-{victim.name}"] = write(victim, f"at-{victim.name}")
        victim.kill()
        written[f"without-{victim.name}"] = write(other, f"without-{victim.name}")
        victim.start()
        assert_has(victim, written)

    for server in servers:
        server.kill()
        server.configure("join", {})
    for server in servers:
        server.start()
    wait_for_servers(servers)
    assert_has(second, written)

    third.kill()
    shutil.rmtree(third.data_dir)
    third.start()
    # The old server has the same name and address, and the cluster is healthy with two voters after its removal.
    node_id = succeed(third, "GET", "/v1/agent/self").json["Config"]["NodeID"]

    def has_new_voter(health: Any) -> bool:
        return any(one["ID"] == node_id and one["Voter"] for one in health["Servers"])

    assert succeed(first, "GET", "/v1/operator/autopilot/health", until=has_new_voter).json["FailureTolerance"] == 1
    first.kill()
    written["replaced"] = write(third, "replaced")
    assert_has(third, written)
    assert not any("Traceback" in server.output() for server in servers)


@pytest.mark.soak
@pytest.mark.skipif(bool(consul.why_no_consul()), reason="Consul is not installed")
def test_a_cluster_grows_and_shrinks(agents: Agents) -> None:
    first = agents.start("s1", "-server", "-bootstrap").wait_for_catalog()
    written = {"alone": write(first, "alone")}
    second, third = (agents.start(name, "-server", f"-retry-join={first.lan}") for name in ("s2", "s3"))
    wait_for_servers([first, second, third])
    assert succeed(third, "GET", "/v1/operator/autopilot/health").json["FailureTolerance"] == 1
    succeed(second, "GET", "/v1/operator/raft/configuration")
    rows = [line.split() for line in cli(second, "operator", "raft", "list-peers", "-stale").splitlines()[1:]]
    assert "CleanupDeadServers = true" in cli(second, "operator", "autopilot", "get-config", "-stale")
    assert b"\nconsul_raft_peers 3" in succeed(second, "GET", "/v1/agent/metrics?format=prometheus").body
    assert sorted((row[0], row[2], row[4]) for row in rows) == [(one.name, address(one), "true") for one in agents.all]

    first.kill()
    written["two"] = write(second, "two")

    def sees_failure(server: Agent) -> bool:
        listed = server.request("GET", "/v1/operator/autopilot/health?stale").json["Servers"]
        return any((one["Name"], one["SerfStatus"]) == ("s1", "failed") for one in listed)

    wait_for(second, lambda: sees_failure(second) and sees_failure(third), "s1 is shown as failed")

    def is_critical(entries: Any) -> bool:
        found = [(one["Node"]["Node"], one["Service"]["Port"], one["Checks"][0]["Status"]) for one in entries]
        return ("s1", first.ports["server"], "critical") in found

    succeed(second, "GET", "/v1/health/service/consul", until=is_critical)
    refused = second.request("DELETE", f"/v1/operator/raft/peer?address={address(third)}")
    assert refused.status == 500, "the removal would leave no quorum"

    def is_removed() -> bool:
        second.request("DELETE", f"/v1/operator/raft/peer?address={address(first)}")
        return address(first) not in second.get("/v1/status/peers")

    wait_for(second, is_removed, "s1 is removed")
    wait_for_servers([second, third])
    succeed(second, "GET", "/v1/catalog/node/s1", until=lambda node: node is None)
    assert succeed(second, "GET", f"/v1/session/info/{written['alone']}").json == [], "the node's session has ended"
    written["alone"] = write(second, "alone")
    first.start()
    wait_for_servers([first, second, third])
    assert_has(first.wait_for_catalog(), written)

    third.put("/v1/agent/leave")
    wait_for_exit(third)

    def is_gone() -> bool:
        # A server that cannot reach the leader in time exits without being removed.
        first.request("PUT", "/v1/agent/force-leave/s3")
        return address(third) not in first.get("/v1/status/peers")

    wait_for(first, is_gone, "s3 is removed")
    wait_for_servers([first, second])
    assert_has(first, written)


@pytest.mark.soak
def test_no_write_is_lost_while_servers_crash_leave_and_are_replaced(agents: Agents) -> None:
    random = Random()
    servers = [agents.create(f"s{number}", "-server") for number in range(1, 5)]
    acknowledged: set[str] = set()
    stopping = threading.Event()

    def keep_writing() -> None:
        for number in count():
            server, name = servers[number % len(servers)], f"n{number}"
            node = {"Node": name, "Address": "10.0.0.1", "Service": {"Service": "web"}}
            with contextlib.suppress(OSError, HTTPException):
                writes = ((f"/v1/kv/data/{name}", b""), ("/v1/catalog/register", node))
                if all(server.request("PUT", *one).status == 200 for one in writes):
                    acknowledged.add(name)
            if stopping.wait(0.01):
                return

    def is_healthy() -> bool:
        for server in servers:
            if not server.alive:
                server.start()
        with contextlib.suppress(OSError, HTTPException):
            replies = [server.request("GET", "/v1/operator/autopilot/health") for server in servers]
            return all(one.status == 200 and len(one.json["Servers"]) == len(servers) for one in replies)
        return False

    servers[0].configure("join", {"bootstrap": True})
    servers[0].start()
    wait_for_servers(servers[:1])
    for server in servers:
        server.configure("join", {"retry_join": [one.lan for one in servers]})
    writer = threading.Thread(target=keep_writing)
    writer.start()
    try:
        for _ in range(12):
            wait_until(is_healthy, TIMEOUT_S, "all servers are healthy")
            victim = random.choice(servers)
            if random.random() < 0.5:
                victim.put("/v1/agent/leave")
                wait_until(lambda: not all(one.alive for one in servers), TIMEOUT_S, "the server exits")
            else:
                victim.kill()
                shutil.rmtree(victim.data_dir)
            victim.start()
            time.sleep(random.uniform(0.3, 1.2))
            random.choice(servers).kill()
        wait_until(is_healthy, TIMEOUT_S, "all servers are healthy")
    finally:
        stopping.set()
        writer.join()
    assert acknowledged
    for server in servers:
        assert {key.removeprefix("data/") for key in succeed(server, "GET", "/v1/kv/data/?keys").json} >= acknowledged
        assert {one["Node"] for one in succeed(server, "GET", "/v1/catalog/service/web").json} >= acknowledged
        assert "Traceback" not in server.output()


@pytest.mark.soak
@pytest.mark.timeout(1200)
def test_ten_replacements_need_no_operator(agents: Agents) -> None:
    """A client agent keeps writing while an autoscaling group replaces each server by one with another name."""
    servers = [agents.create(f"s{number}", "-server", "-bootstrap-expect=3") for number in range(13)]
    running = servers[:3]
    for server in running:
        server.configure("join", {"retry_join": [running[0].lan]})
        server.start()
    wait_for_servers(running)
    client = agents.client("a", running[0])
    session = succeed(client, "PUT", "/v1/session/create").json["ID"]
    acknowledged: set[str] = set()
    stopping = threading.Event()

    def keep_writing() -> None:
        for name in map("n{}".format, count()):
            node = {"Node": name, "Address": "10.0.0.1", "Service": {"Service": "web"}}
            writes = ((f"/v1/kv/data/{name}?acquire={session}", b""), ("/v1/catalog/register", node))
            if all(client.request("PUT", *one)[:2] == (200, b"true") for one in writes):
                acknowledged.add(name)
            if stopping.wait(0.05):
                return

    writer = threading.Thread(target=keep_writing)
    writer.start()
    try:
        for new in servers[3:]:
            running.pop(0).kill()
            new.configure("join", {"retry_join": [one.lan for one in running]})
            new.start()
            running.append(new)
            wait_for_servers(running)
            goal = len(acknowledged) + 10
            wait_until(lambda: len(acknowledged) >= goal, TIMEOUT_S, "further writes")  # noqa: B023
    finally:
        stopping.set()
        writer.join()
    locks = succeed(client, "GET", "/v1/kv/data/?recurse").json
    assert {one["Key"].removeprefix("data/") for one in locks if one.get("Session") == session} >= acknowledged
    assert {one["Node"] for one in succeed(client, "GET", "/v1/catalog/service/web").json} >= acknowledged
    names = {one.name for one in running}
    succeed(client, "GET", "/v1/catalog/service/consul", until=lambda listed: {one["Node"] for one in listed} == names)
    assert not any("Traceback" in agent.output() for agent in agents.all)


@pytest.mark.skipif(bool(consul.why_no_consul()), reason="Consul is not installed")
def test_acl_bootstrap_works_once(agents: Agents) -> None:
    server = agents.start("s1", "-server", "-bootstrap", settings={"acl": {"enabled": True, "default_policy": "deny"}})
    wait_for_servers([server])
    assert server.request("PUT", "/v1/kv/a", b"").status == 403
    server.token = cli(server, "acl", "bootstrap").split("SecretID:")[1].split()[0]
    policy = server.put("/v1/acl/policy", {"Name": "a", "Rules": 'key "a" { policy = "write" }'})
    token = server.put("/v1/acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]
    server.put("/v1/acl/policy", {"Name": "c", "Rules": 'key "c" { policy = "write" }'})
    cli(server, "acl", "token", "update", "-id=anonymous", "-policy-name=c")
    server.kill()
    server.start()
    wait_for_servers([server])
    assert [server.request("PUT", f"/v1/kv/{key}", b"", "").status for key in "ac"] == [403, 200]
    assert [server.request("PUT", f"/v1/kv/{key}", b"", token).status for key in "ab"] == [200, 403]
    again = server.request("PUT", "/v1/acl/bootstrap")
    assert (again.status, again.body.partition(b" (")[0]) == (
        403,
        b"Permission denied: ACL bootstrap no longer allowed",
    )


def test_initial_management_closes_the_bootstrap_for_good(agents: Agents) -> None:
    acl = {"enabled": True, "default_policy": "deny"}
    server = agents.create("s1", "-server", "-bootstrap", settings={"acl": acl}, token="root")
    server.configure("token", {"acl": {"tokens": {"initial_management": "root"}}})
    server.start()
    server.wait_for_catalog()
    wait_for(
        server,
        lambda: b"bootstrap acl" in gzip.decompress(succeed(server, "GET", "/v1/snapshot").body),
        "the server has written the ACL record",
    )
    for path, status in (("/v1/catalog/nodes", 200), ("/metrics", 404), ("/v1/agent/services", 501)):
        with contextlib.closing(HTTPConnection(server.lan, timeout=TIMEOUT_S)) as agent_port:
            agent_port.request("GET", f"{path}?stale")
            assert agent_port.getresponse().status == status
    server.kill()
    server.configure("token", {})
    server.start()

    def is_refused() -> bool:
        status = server.wait_for_http().request("PUT", "/v1/acl/bootstrap", token="").status
        assert status != 200
        return status == 403

    wait_for(server, is_refused, "the server refuses the bootstrap")


def test_a_server_that_has_lost_a_part_of_its_files_does_not_start(agents: Agents, tmp_path: Path) -> None:
    server = agents.server("s")
    folder = server.data_dir / "server"
    wait_for(server, lambda: json.loads((folder / "state.json").read_bytes())["served"], "the stored state")
    server.kill()
    (store,) = folder.glob("*/store")
    for lost in (folder / "state.json", store):
        lost.rename(tmp_path / "aside")
        if lost.parent != folder:
            lost.mkdir()
        server.start()
        wait_for_exit(server)
        assert f"quorate: {lost}: " in server.output()
        shutil.rmtree(lost, ignore_errors=True)
        (tmp_path / "aside").rename(lost)
    server.start()
    server.wait_for_catalog()


def test_the_server_port_admits_only_the_certificates_of_servers(agents: Agents, tmp_path: Path) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    for role in ("server", "client"):
        authority.issue_cert(f"{role}.dc1.consul").private_key_and_cert_chain_pem.write_to_path(tmp_path / role)
    files = {"ca_file": "ca.pem", "cert_file": "server", "key_file": "server"}
    settings: dict[str, Any] = {name: str(tmp_path / file) for name, file in files.items()}
    settings |= dict.fromkeys(("verify_incoming", "verify_outgoing", "verify_server_hostname"), True)
    first = agents.start("s1", "-server", "-bootstrap-expect=2", settings=settings)
    second = agents.start("s2", "-server", "-bootstrap-expect=2", f"-retry-join={first.lan}", settings=settings)
    wait_for_servers([first, second])
    assert_has(first, {"a": write(second, "a")})

    def is_served(role: str) -> bool:
        context = ssl.create_default_context(cafile=tmp_path / "ca.pem")
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
            sock = stack.enter_context(socket.create_connection((first.host, first.ports["server"]), TIMEOUT_S))
            if role:
                context.load_cert_chain(tmp_path / role)
                sock = stack.enter_context(context.wrap_socket(sock, server_hostname="server.dc1.consul"))
            sock.sendall(bytes((Channel.DISCOVERY, 0)) + b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            return sock.recv(100).startswith(b"HTTP")
        return False

    assert [is_served(role) for role in ("server", "client", "")] == [True, False, False]

    def reload(verify: bool) -> None:
        first.configure("tls", {"verify_server_hostname": verify})
        first.put("/v1/agent/reload")

    reload(verify=False)
    assert is_served("client")
    first.kill()
    first.start()
    first.wait_for_http()
    reload(verify=True)
    wait_for(first, lambda: is_served("server"), "the server port is open")
    assert not is_served("client")


@pytest.mark.parametrize("kind", [OURS, pytest.param(THEIRS, marks=pytest.mark.soak)])
def test_an_ensemble_turns_the_curator_bridge_on(agents: Agents, tmp_path: Path, kind: str) -> None:
    with Ensemble([kind], tmp_path / "ensemble") as ensemble:
        server = agents.server("s1", settings={"zookeeper": {"ensemble": ensemble.addresses}})
        written = {"a": write(server, "a")}
        server.put("/v1/agent/service/register", {"Name": "api", "Port": 80})
        curator = KazooClient(ensemble.addresses, timeout=30)
        curator.start(TIMEOUT_S)
        try:
            instance = {"name": "db", "id": "db1", "address": "10.0.0.2", "port": 5432, "serviceType": "DYNAMIC"}
            curator.create("/services/db/db1", json.dumps(instance).encode(), ephemeral=True, makepath=True)
            succeed(server, "GET", "/v1/catalog/service/db", until=bool)
            wait_for(
                server,
                lambda: curator.exists("/services/api") and curator.get_children("/services/api"),
                "api is published",
            )
        finally:
            curator.stop()
            curator.close()
        succeed(server, "GET", "/v1/catalog/service/db", until=lambda instances: not instances)
        ensemble.members[0].kill()
        written["b"] = write(server, "b")
        assert_has(server, written)


def test_agents_serve_eureka_and_the_console(agents: Agents) -> None:
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"agent": "root"}}
    managed = acl | {"tokens": {"initial_management": "root", "agent": "root"}}
    server = agents.server("s1", settings={"acl": managed}, token="root")
    client = agents.client("a", server, settings={"acl": acl}, token="root")

    def send(agent: Agent, method: str, path: str, body: object = None, password: str = "root") -> Reply:
        headers = {"Accept": "application/json", "Content-Type": "application/json"}
        headers |= {"Authorization": f"Basic {b64encode(f'user:{password}'.encode()).decode()}"} if password else {}
        with contextlib.closing(HTTPConnection(agent.http, timeout=TIMEOUT_S)) as connection:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return Reply(response.status, response.read(), response.headers)

    for agent in (server, client):
        app = f"/eureka/apps/APP-{agent.name.upper()}"
        center = {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn"}
        instance = {"instanceId": "i", "hostName": "h", "ipAddr": "10.0.0.3", "status": "UP", "dataCenterInfo": center}
        body = {"instance": instance | {"app": app.rpartition("/")[2]}}
        assert send(agent, "POST", app, body, password="").status == 401
        assert send(agent, "POST", app, body).status == 204
        assert send(agent, "PUT", f"{app}/i").status == 200
        assert send(agent, "GET", f"{app}/i").json["instance"]["ipAddr"] == "10.0.0.3"
        wait_until(partial(agent.get, f"/v1/catalog/service/app-{agent.name}"), TIMEOUT_S, "the catalog has it")
        # Consul's endpoints do not accept a body of this size.
        batch = {"replicationList": [], "padding": " " * (1 << 20)}
        assert send(agent, "POST", "/eureka/peerreplication/batch", batch).status == 200
        with socket.create_connection((agent.host, agent.ports["http"]), TIMEOUT_S) as sock:
            sock.sendall(f"POST {app} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {9 << 20}\r\n\r\n".encode())
            assert sock.recv(100).startswith(b"HTTP/1.1 413")

        redirect = send(agent, "GET", "/", password="")
        assert (redirect.status, redirect.headers["Location"]) == (301, "/ui/")
        assert send(agent, "GET", "/ui/", password="").headers["WWW-Authenticate"].startswith("Basic")
        assert send(agent, "GET", "/ui/").status == 200
        assert f"app-{agent.name}".encode() in send(agent, "GET", "/ui/consul/services").body
        assert send(agent, "GET", "/metrics").status == 404


def test_the_data_of_consuls_server_is_refused(agents: Agents) -> None:
    server = agents.create("s1", "-server", "-bootstrap")
    (server.data_dir / "raft").mkdir(parents=True)
    (server.data_dir / "raft" / "raft.db").touch()
    server.start()
    wait_for_exit(server)
    assert "consul kv export" in server.output()
    assert [path.name for path in server.data_dir.iterdir()] == ["raft"]
