"""One agent as a process, beside Consul's: its data directory, checks, ports, reloads and signals."""

import http.client
import json
import os
import resource
import signal
import socket
import ssl
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme
from tests.support import consul
from tests.support.certificates import issue
from tests.support.consul_agents import CONSUL, CONSUL_IN_SOAK, QUORATE, Agent, Agents
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until

pytestmark = pytest.mark.skipif(bool(consul.why_no_consul()), reason=consul.why_no_consul() or "-")

REGISTER = "/v1/agent/service/register"


@pytest.fixture(params=CONSUL_IN_SOAK)
def agents(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Agents]:
    with Agents(tmp_path, request.param) as running:
        yield running


@pytest.fixture
def ours(tmp_path: Path) -> Iterator[Agents]:
    with Agents(tmp_path, QUORATE) as running:
        yield running


def statuses(agent: Agent) -> dict[str, str]:
    return {id_: check["Status"] for id_, check in agent.get("/v1/agent/checks").items()}


def register_examples(agent: Agent) -> None:
    service = {"Name": "web", "Address": "10.0.0.1", "Port": 80, "Tags": ["a"], "Meta": {"k": "v"}}
    agent.put(REGISTER, service | {"Checks": [{"TTL": "1h", "Notes": "n"}, {"TTL": "1h"}]})
    agent.put(REGISTER, {"Name": "gone"})
    agent.put("/v1/agent/service/deregister/gone")
    agent.put("/v1/agent/check/register", {"Name": "disk", "TTL": "1h"})
    agent.put("/v1/agent/check/warn/service:web:1?note=slow")
    agent.put("/v1/agent/service/maintenance/web?enable=true&reason=upgrade")
    agent.put("/v1/agent/maintenance?enable=true")


def local_state(agent: Agent) -> list[Any]:
    node_id = agent.get("/v1/agent/self")["Config"]["NodeID"]
    return [node_id, agent.get("/v1/agent/services"), agent.get("/v1/agent/checks")]


def run_cli(address: str, command: str, *arguments: str) -> str:
    words = [consul.program(), command, f"-http-addr={address}", *arguments]
    return subprocess.run(words, capture_output=True, text=True, timeout=TIMEOUT_S, check=True).stdout


# ---- the data directory


def test_registrations_without_a_server_survive_a_kill(agents: Agents) -> None:
    agent = agents.start("a")
    register_examples(agent)
    before = local_state(agent)
    agent.kill()
    agent.start()
    assert local_state(agent.wait_for_http()) == before
    assert statuses(agent)["service:web:1"] == "warning"


def test_consuls_data_directory_is_taken_over_once(ours: Agents, tmp_path: Path) -> None:
    with Agents(tmp_path / CONSUL, CONSUL) as originals:
        original = originals.start("a")
        register_examples(original)
        before = local_state(original)
    agent = ours.start("a", f"-data-dir={original.data_dir}")
    assert local_state(agent) == before
    agent.put("/v1/agent/service/deregister/web")
    agent.kill()
    agent.start()
    assert agent.wait_for_http().get("/v1/agent/services") == {}


def test_the_journal_is_private_and_damage_stops_the_start(ours: Agents) -> None:
    agent = ours.start("a")
    agent.put(REGISTER, {"Name": "web"})
    assert agent.stop() == 0
    journal = agent.data_dir / "agent" / "journal"
    assert [stat.S_IMODE(path.stat().st_mode) for path in (journal.parent, journal)] == [0o700, 0o600]
    journal.write_bytes(journal.read_bytes().replace(b"web", b"wob"))
    agent.start()
    wait_until(lambda: not agent.alive, TIMEOUT_S, "the agent exits")
    assert f"{journal}: offset " in agent.output()
    assert "Traceback" not in agent.output()


@pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit")
def test_an_agent_outlives_a_full_disk(agents: Agents) -> None:
    agent = agents.start("a")
    agent.put(REGISTER, {"Name": "web"})
    limits = resource.prlimit(agent.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(agent.pid, resource.RLIMIT_FSIZE, (0, limits[1]))
    assert agent.request("PUT", REGISTER, {"Name": "db"}).status == 500
    assert "web" in agent.get("/v1/agent/services")
    resource.prlimit(agent.pid, resource.RLIMIT_FSIZE, limits)
    wait_until(lambda: agent.request("PUT", REGISTER, {"Name": "db"}).status == 200, TIMEOUT_S, "a registration")
    agent.kill()
    agent.start()
    assert sorted(agent.wait_for_http().get("/v1/agent/services")) == ["db", "web"]


def test_a_busy_port_changes_nothing_on_disk(ours: Agents) -> None:
    agent = ours.create("a")
    with socket.create_server((agent.host, agent.ports["http"])):
        agent.start()
        wait_until(lambda: not agent.alive, TIMEOUT_S, "the agent exits")
    assert f"cannot listen on {agent.http}" in agent.output()
    assert not agent.data_dir.exists()


# ---- checks


def test_checks_run_on_the_agents_host(agents: Agents) -> None:
    agent = agents.create("a", "-enable-local-script-checks")
    script = {"name": "script", "args": ["sh", "-c", "echo 0123456789; exit 1"], "interval": "1s"}
    agent.configure("checks", {"check": script, "check_output_max_size": 5})
    agent.start()
    probes = [{"HTTP": f"http://{agent.http}/v1/agent/checks"}, {"TCP": agent.http}]
    agent.wait_for_http().put(REGISTER, {"Name": "web", "Checks": [one | {"Interval": "1s"} for one in probes]})
    agent.put(REGISTER, {"Name": "job", "Check": {"TTL": "100ms", "Status": "passing"}})
    expected = {"service:web:1": "passing", "service:web:2": "passing", "service:job": "critical"}
    wait_until(lambda: statuses(agent) == expected | {"script": "warning"}, TIMEOUT_S, "the checks have run")
    # The alias includes the node's checks. It comes last, because Consul's may need a minute to notice a change.
    agent.put(REGISTER, {"Name": "proxy", "Check": {"AliasService": "web"}})
    wait_until(lambda: statuses(agent)["service:proxy"] == "warning", TIMEOUT_S, "the alias has run")
    assert agent.get("/v1/agent/checks")["script"]["Output"] == "Captured 5 of 11 bytes\n...\n6789\n"
    agent.put("/v1/agent/check/register", {"Name": "long", "TTL": "1h"})
    agent.put("/v1/agent/check/pass/long?note=0123456789")
    assert agent.get("/v1/agent/checks")["long"]["Output"] == "01234 ... (captured 5 of 10 bytes)"
    refused = agent.request("PUT", "/v1/agent/check/register", script | {"name": "remote"})
    assert (refused.status, b"Scripts are disabled" in refused.body) == (500, True)


# ---- reloads


def test_a_reload_applies_definitions_and_metadata(agents: Agents) -> None:
    agent = agents.start("a")
    agent.put(REGISTER, {"Name": "api"})
    agent.configure("more", {"service": {"name": "web"}, "node_meta": {"rack": "2"}})
    run_cli(agent.http, "reload")
    assert sorted(agent.get("/v1/agent/services")) == ["api", "web"]
    assert agent.get("/v1/agent/self")["Meta"] == {"consul-network-segment": "", "rack": "2"}
    agent.configure("more", {"service": {"name": "db"}})
    if agents.kind == QUORATE:
        agent.signal(signal.SIGHUP)
    else:
        # Consul serves HTTP before it handles signals.
        agent.put("/v1/agent/reload")
    wait_until(lambda: sorted(agent.get("/v1/agent/services")) == ["api", "db"], TIMEOUT_S, "the reload")


def test_a_failed_reload_changes_nothing(ours: Agents) -> None:
    agent = ours.start("a")
    agent.configure("more", {"service": {"name": "web"}, "check": {"name": "c", "ttl": "1s", "service_id": "db"}})
    reply = agent.request("PUT", "/v1/agent/reload")
    assert (reply.status, b"more.json:1: check" in reply.body, agent.get("/v1/agent/services")) == (500, True, {})
    (agent.config_dir / "more.json").write_text("{")
    agent.signal(signal.SIGHUP)
    wait_until(lambda: "was not reloaded" in agent.output(), TIMEOUT_S, "the error")
    agent.configure("more", {"datacenter": "dc2", "log_level": "debug"})
    agent.put("/v1/agent/reload")
    agent.put(REGISTER, {"Name": "web"})
    assert agent.get("/v1/agent/self")["Config"]["Datacenter"] == "dc1"
    assert "the change of datacenter takes effect only after a restart" in agent.output()
    assert "registered service 'web'" in agent.output()


# ---- ports


def test_https_verifies_clients_and_reloads_its_certificate(agents: Agents, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    old, new, trusted = trustme.CA(), trustme.CA(), tmp_path / "ca.pem"
    old.cert_pem.write_to_path(str(trusted))
    cert, key = issue(old, tmp_path, "agent")
    files = {"ca_file": str(trusted), "cert_file": cert, "key_file": key}
    agent = agents.start("a", settings=files | {"ports": {"https": port}, "verify_incoming_https": True})

    def request(authority: trustme.CA, identified: bool) -> int:
        context = ssl.create_default_context()
        authority.configure_trust(context)
        if identified:
            old.issue_cert("client").configure_cert(context)
        connection = http.client.HTTPSConnection(agent.host, port, timeout=TIMEOUT_S, context=context)
        try:
            connection.request("GET", "/v1/agent/self")
            return connection.getresponse().status
        except OSError:
            return 0
        finally:
            connection.close()

    assert (request(old, identified=True), request(old, identified=False)) == (200, 0)
    issue(new, tmp_path, "agent")
    agent.put("/v1/agent/reload")
    assert (request(new, identified=True), request(old, identified=True)) == (200, 0)


def test_several_addresses_a_unix_socket_and_http_config(agents: Agents) -> None:
    # The path of a socket may have about 100 bytes.
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        path = f"{folder}/http.sock"
        http_config = {
            "response_headers": {"X-Site": "1"},
            "block_endpoints": ["/v1/agent/host"],
            "allow_write_http_from": ["10.0.0.0/8"],
        }
        addresses = {"http": f"127.0.0.1 127.0.0.2 unix://{path}"}
        settings = {"addresses": addresses, "unix_sockets": {"mode": "660"}, "http_config": http_config}
        agent = agents.start("a", settings=settings)
        assert "services = 0" in run_cli(f"unix://{path}", "info")
        assert stat.S_IMODE(os.stat(path).st_mode) == 0o660
    agent.host = "127.0.0.2"
    assert agent.request("GET", "/v1/agent/self").headers["X-Site"] == "1"
    assert agent.request("GET", "/v1/agent/host").status == 403
    assert agent.request("PUT", REGISTER, {"Name": "web"})[:2] == (403, b"Access is restricted")


def test_the_agent_describes_itself_and_streams_its_log(ours: Agents) -> None:
    agent = ours.start("a", settings={"log_level": "error", "acl": {"tokens": {"agent": "a-secret"}}})
    connection = http.client.HTTPConnection(agent.http, timeout=TIMEOUT_S)
    connection.request("GET", "/v1/agent/monitor?loglevel=debug&logjson")
    with connection.getresponse() as stream:
        agent.put(REGISTER, {"Name": "web"})
        assert any(json.loads(line)["@message"] == "registered service 'web'" for line in stream)
    assert "registered service" not in agent.output()
    assert "a-secret" not in json.dumps(agent.get("/v1/agent/self"))
    assert {"Name": "consul.agent.services", "Value": 1, "Labels": {}} in agent.get("/v1/agent/metrics")["Gauges"]
    assert b"\nconsul_agent_services 1.0\n" in agent.request("GET", "/v1/agent/metrics?format=prometheus").body
    assert agent.get("/v1/agent/host")["Host"]["hostname"] == os.uname().nodename
    connection.request("GET", "/v1/agent/version", headers={"Host": "consul:8500"})
    with connection.getresponse() as response:
        assert json.load(response)["HumanVersion"] == agent.get("/v1/agent/self")["Config"]["Version"]
        assert response.headers["X-Consul-Default-ACL-Policy"] == "allow"
    connection.request("GET", "/v1/agent/self", headers={"Host": "unknown.example", "User-Agent": "Mozilla/5.0"})
    assert connection.getresponse().status == 403
    connection.close()


# ---- with a server


def test_signals_decide_whether_a_client_leaves(ours: Agents, monkeypatch: pytest.MonkeyPatch) -> None:
    server = ours.server("s")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("")
        manager.settimeout(TIMEOUT_S)
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + manager.getsockname()[1:].decode())
        agent = ours.client("a", server, settings={"skip_leave_on_interrupt": True})
        assert manager.recv(100).startswith(b"READY=1")
    agent.signal(signal.SIGINT)
    wait_until(lambda: not agent.alive, TIMEOUT_S, "the agent exits")
    assert server.get("/v1/catalog/node/a") is not None
    agent.start()
    agent.wait_for_catalog().put(REGISTER, {"Name": "web", "Check": {"AliasNode": "s"}})
    wait_until(lambda: bool(server.get("/v1/health/service/web?passing")), TIMEOUT_S, "the alias passes")
    assert server.get("/v1/agent/self")["Stats"]["consul"]["server"] == "true"
    assert agent.stop() == 0
    wait_until(lambda: server.get("/v1/catalog/node/a") is None, TIMEOUT_S, "the node has left")


def test_a_token_from_the_api_persists(agents: Agents) -> None:
    acl = {"enabled": True, "default_policy": "deny", "enable_token_persistence": True}
    tokens = {"master": "root", "agent": "root"}
    server = agents.server("s", settings={"primary_datacenter": "dc1", "acl": acl | {"tokens": tokens}}, token="root")
    assert server.request("PUT", "/v1/agent/token/default", {"Token": "root"}, token="").status == 403
    assert server.request("PUT", "/v1/agent/token/other", {"Token": "root"}).status == 404
    server.put("/v1/agent/token/default", {"Token": "root"})
    server.put("/v1/agent/reload")
    assert server.request("GET", "/v1/agent/self", token="").status == 200
    server.kill()
    server.start()
    server.token = ""
    server.wait_for_catalog()


def test_the_agent_applies_the_size_limits(agents: Agents) -> None:
    agent = agents.start("a", settings={"limits": {"kv_max_value_size": 10}})
    reply = agent.request("PUT", "/v1/kv/key", b"x" * 11)
    assert (reply.status, b"too large, max size: 10 bytes" in reply.body) == (413, True)
    agent.put(REGISTER, {"Name": "web"})


def test_a_client_imports_no_server_code() -> None:
    program = "import sys, quorate.cli.commands.consul, quorate.node.consul.process; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=TIMEOUT_S).split()
    servers = ["zookeeper", "kv", "kafka", "eureka", "consensus.zab", "consensus.paxos.host"]
    servers += ["registry.registry", "consul.server", "consul.kv", "consul.catalog.backend"]
    unwanted = tuple(
        f"{name}." for name in ("dns", "quorate.console", *(f"quorate.servers.{name}" for name in servers))
    )
    assert [name for name in modules if f"{name}.".startswith(unwanted)] == []


def test_a_client_without_tls_settings_runs_https_checks(ours: Agents, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    cert, key = issue(trustme.CA(), tmp_path, "server")
    server = ours.server("s", settings={"cert_file": cert, "key_file": key, "ports": {"https": port}})
    client = ours.client("a", server)

    def check(name: str, url: str, **fields: object) -> None:
        definition = {"Name": name, "HTTP": f"{url}/v1/status/leader", "Interval": "1s", **fields}
        client.put("/v1/agent/check/register", definition)

    client.put(REGISTER, {"Name": "web"})
    check("plain", f"http://{server.http}")
    wait_until(lambda: statuses(client)["plain"] == "passing", TIMEOUT_S, "the HTTP check passes")
    wait_until(lambda: b"web" in client.request("GET", "/v1/catalog/services").body, TIMEOUT_S, "web is synced")

    check("unverified", f"https://{server.host}:{port}", TLSSkipVerify=True)
    check("verified", f"https://{server.host}:{port}")
    wait_until(lambda: statuses(client)["unverified"] == "passing", TIMEOUT_S, "the HTTPS check passes")
    wait_until(
        lambda: "the certificate is not accepted" in client.get("/v1/agent/checks")["verified"]["Output"],
        TIMEOUT_S,
        "the unknown CA is rejected",
    )
