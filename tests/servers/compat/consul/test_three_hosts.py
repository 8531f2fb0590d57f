"""Three hosts in network namespaces, with an agent on each: one server, and the clients A and B.

Every test leaves all three agents running and connected. ``make soak`` runs the tests on Consul too.
"""

import http.client
import json
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
from tests.support.consul import why_no_consul
from tests.support.consul_agents import CONSUL, CONSUL_IN_SOAK, Agent, Agents
from tests.support.limits import TIMEOUT_S
from tests.support.namespaces import Network, network_or_skip
from tests.support.processes import ROOT, ServerProcess

APPS = ROOT / ".deps" / "consul-apps" / "bin"
SERVER, A, B = range(3)
WEB_PORT, PROXY_PORT, NOMAD_PORT = 18080, 18000, 14646
"""The ports are fixed, because each host has its own namespace. They lie above those that the agents can get."""


def fetch(host: str, port: int, target: str, body: object = None) -> tuple[int, bytes]:
    """Return the status and body of a GET, or of a POST if there is a ``body``. The status is 0 without a response."""
    connection = http.client.HTTPConnection(host, port, timeout=TIMEOUT_S)
    try:
        connection.request("GET" if body is None else "POST", target, None if body is None else json.dumps(body))
        response = connection.getresponse()
        return response.status, response.read()
    except OSError, http.client.HTTPException:
        return 0, b""
    finally:
        connection.close()


def eventually(read: Callable[[], object], expected: object) -> None:
    """Wait until ``read`` returns ``expected``."""
    deadline = time.monotonic() + TIMEOUT_S
    while (found := read()) != expected and time.monotonic() < deadline:
        time.sleep(0.05)
    assert found == expected


class Site:
    """The three hosts and their agents."""

    def __init__(self, folder: Path, network: Network, agents: Agents) -> None:
        self.folder, self.network = folder, network
        self.server = agents.server("server", **self._on(SERVER))
        self.a = agents.client("a", self.server, **self._on(A))
        self.b = agents.client("b", self.server, **self._on(B))

    def _on(self, host: int) -> dict[str, Any]:
        return {"host": self.network.host(host), "prefix": self.network.prefix(host)}

    def read(self, target: str) -> Any:
        """Return the server's JSON for a GET request, or an empty list while it has no leader."""
        reply = self.server.request("GET", target)
        return reply.json if reply.status == 200 else []

    def nodes_of(self, service: str, query: str = "") -> list[str]:
        """Return the nodes of a service's instances."""
        return sorted(entry["Node"]["Node"] for entry in self.read(f"/v1/health/service/{service}?{query}"))

    @contextmanager
    def program(self, host: int, name: str, command: Sequence[str]) -> Iterator[ServerProcess]:
        """Run a program on a host."""
        process = ServerProcess(list(command), self.folder / f"{name}-{host}.log", self.network.prefix(host))
        process.start()
        try:
            yield process
        finally:
            process.stop()

    @contextmanager
    def web_server(self, host: int, name: str) -> Iterator[ServerProcess]:
        """Run a web server on a host. Its page ``/health`` contains ``name``."""
        pages = self.folder / f"pages-{host}"
        pages.mkdir(exist_ok=True)
        (pages / "health").write_text(name)
        command = [sys.executable, "-m", "http.server", "--directory", str(pages), str(WEB_PORT)]
        with self.program(host, "web", command) as process:
            eventually(lambda: fetch(self.network.host(host), WEB_PORT, "/health"), (200, name.encode()))
            yield process


@pytest.fixture(scope="module", params=CONSUL_IN_SOAK)
def shared_site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    if request.param == CONSUL and (reason := why_no_consul()):
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("hosts")
    with network_or_skip(3) as network, Agents(folder, request.param) as agents:
        yield Site(folder, network, agents)


@pytest.fixture
def site(shared_site: Site) -> Iterator[Site]:
    yield shared_site
    shared_site.network.heal()
    for agent in (shared_site.server, shared_site.a, shared_site.b):
        if not agent.alive:
            agent.start()
        agent.wait_for_catalog()


def app(name: str) -> str:
    """Return the path of Traefik or Nomad, or skip the test."""
    if not (APPS / name).exists():
        pytest.skip(f"{name} is not installed")
    return str(APPS / name)


def register(agent: Agent, name: str, **fields: object) -> None:
    agent.put("/v1/agent/service/register", {"Name": name, "Port": WEB_PORT, **fields})


def lock(agent: Agent, key: str) -> str:
    """Acquire ``key`` with a new session that has no TTL, and return the session."""
    session: str = agent.put("/v1/session/create", {"LockDelay": "0s"})["ID"]
    assert agent.put(f"/v1/kv/{key}?acquire={session}", b"")
    return session


def holder(site: Site, key: str) -> str | None:
    """Return the session that holds ``key``, an empty string if it is free, or None without a leader."""
    return next((entry.get("Session", "") for entry in site.read(f"/v1/kv/{key}")), None)


def test_traefik_routes_to_the_host_that_is_left(site: Site) -> None:
    rule = "traefik.http.routers.web.rule=PathPrefix(`/`)"
    check = {"HTTP": f"http://localhost:{WEB_PORT}/health", "Interval": "1s", "Timeout": "60s"}
    traefik = [
        app("traefik"),
        "--global.checknewversion=false",
        f"--entrypoints.web.address=:{PROXY_PORT}",
        "--entrypoints.web.transport.lifecycle.gracetimeout=1s",
        "--providers.providersthrottleduration=100ms",
        f"--providers.consulcatalog.endpoint.address={site.server.http}",
        "--providers.consulcatalog.exposedbydefault=false",
        "--providers.consulcatalog.refreshinterval=200ms",
    ]

    def responses() -> set[tuple[int, bytes]]:
        return {fetch(site.server.host, PROXY_PORT, "/health") for _ in range(10)}

    with site.web_server(A, "A"), site.web_server(B, "B") as on_b, site.program(SERVER, "traefik", traefik):
        for agent in (site.a, site.b):
            register(agent, "web", Tags=["traefik.enable=true", rule], Check=check)
        eventually(responses, {(200, b"A"), (200, b"B")})
        on_b.kill()
        eventually(responses, {(200, b"A")})


@contextmanager
def nomad(site: Site, host: int, agent: Agent) -> Iterator[None]:
    """Run Nomad's server or one of its clients. The clients find the server through their agents."""
    role = {"server": {"enabled": True, "bootstrap_expect": 1}}
    # Each of these would wait for a cloud's metadata service.
    skipped = "env_aws,env_gce,env_azure,env_digitalocean"
    client = {
        "enabled": True,
        "cpu_total_compute": 1000,
        "network_interface": "eth0",
        "options": {"fingerprint.denylist": skipped},
    }
    settings = {
        "name": agent.name,
        "data_dir": str(site.folder / f"nomad-{host}"),
        "bind_addr": agent.host,
        "ports": {"http": NOMAD_PORT, "rpc": NOMAD_PORT + 1, "serf": NOMAD_PORT + 2},
        "disable_update_check": True,
        "consul": {"address": agent.http},
        **(role if host == SERVER else {"client": client}),
    }
    file = site.folder / f"nomad-{host}.json"
    file.write_text(json.dumps(settings))
    with site.program(host, "nomad", [app("nomad"), "agent", f"-config={file}"]):
        yield


def test_nomad_clients_keep_their_own_services(site: Site) -> None:
    def ready_clients() -> list[str]:
        status, body = fetch(site.server.host, NOMAD_PORT, "/v1/nodes")
        return sorted(node["Name"] for node in json.loads(body) if node["Status"] == "ready") if status == 200 else []

    def registrations(agent: Agent) -> list[tuple[str, str]]:
        found = agent.get("/v1/agent/services")
        return [(one["Service"], one["Address"]) for id_, one in found.items() if id_.startswith("_nomad")]

    with ExitStack() as stack:
        stack.enter_context(nomad(site, SERVER, site.server))
        eventually(lambda: site.nodes_of("nomad", "tag=rpc"), ["server"])
        # A client that registers before the server has a signing key waits up to 30 s for its next attempt.
        eventually(lambda: b'"kid"' in fetch(site.server.host, NOMAD_PORT, "/.well-known/jwks.json")[1], True)
        for host, agent in ((A, site.a), (B, site.b)):
            stack.enter_context(nomad(site, host, agent))
        eventually(ready_clients, ["a", "b"])
        eventually(lambda: site.nodes_of("nomad-client", "passing"), ["a", "b"])
        # A client deregisters every service of Nomad that its agent lists and that is not its own.
        for agent in (site.a, site.b):
            assert registrations(agent) == [("nomad-client", agent.host)]


def test_calls_on_one_host_do_not_reach_another(site: Site) -> None:
    register(site.b, "queue", Check={"TTL": "1h"})
    eventually(lambda: site.nodes_of("queue"), ["b"])
    site.a.request("PUT", "/v1/agent/service/deregister/queue")
    assert site.a.request("PUT", "/v1/agent/check/pass/service:queue").status != 200
    assert "queue" not in site.a.get("/v1/agent/services")
    # Once this is in the catalog, so is anything that the calls changed.
    register(site.a, "later")
    eventually(lambda: site.nodes_of("later"), ["a"])
    assert (site.nodes_of("queue"), site.nodes_of("queue", "passing")) == (["b"], [])


def test_loopback_check_probes_the_agents_host(site: Site) -> None:
    def results() -> dict[str, tuple[str, bool]]:
        checks = site.read("/v1/health/checks/local")
        return {check["Node"]: (check["Status"], "refused" in check["Output"]) for check in checks}

    check = {"HTTP": f"http://localhost:{WEB_PORT}/health", "Interval": "1s", "Timeout": "60s", "Status": "warning"}
    with site.web_server(SERVER, "server"), site.web_server(A, "A"):
        for agent in (site.a, site.b):
            register(agent, "local", Check=check)
        eventually(results, {"a": ("passing", False), "b": ("critical", True)})


@pytest.mark.parametrize("fault", ["killed", "partitioned"])
def test_lost_host_turns_critical_and_releases_its_lock(site: Site, fault: str) -> None:
    for agent in (site.a, site.b):
        register(agent, fault)
    eventually(lambda: site.nodes_of(fault, "passing"), ["a", "b"])
    session = lock(site.b, fault)
    if fault == "killed":
        site.b.kill()
    else:
        site.network.cut(B, [SERVER, A])
    eventually(lambda: (site.nodes_of(fault, "passing"), holder(site, fault)), (["a"], ""))
    assert site.nodes_of(fault) == ["a", "b"]
    assert not site.read(f"/v1/session/info/{session}")
    lock(site.a, fault)

    if fault == "killed":
        site.b.start()
    else:
        site.network.heal()
    eventually(lambda: site.nodes_of(fault, "passing"), ["a", "b"])
    assert not site.read(f"/v1/session/info/{session}")


def test_restarted_agent_restores_its_registrations(site: Site) -> None:
    register(site.a, "kept", Tags=["v1"], Check={"TTL": "1h"})
    register(site.a, "removed")
    site.a.put("/v1/agent/check/pass/service:kept")
    site.a.put("/v1/agent/service/deregister/removed")
    eventually(lambda: site.nodes_of("kept", "passing"), ["a"])
    site.a.kill()
    site.server.put("/v1/catalog/deregister", {"Node": "a", "ServiceID": "kept"})
    site.a.start()
    eventually(lambda: site.nodes_of("kept", "passing&tag=v1"), ["a"])
    assert "removed" not in site.a.get("/v1/agent/services")


def test_registrations_during_a_server_outage_reach_the_catalog(site: Site) -> None:
    register(site.a, "before")
    site.a.put("/v1/kv/outage", b"kept")
    eventually(lambda: site.nodes_of("before"), ["a"])
    site.server.kill()
    assert site.a.request("GET", "/v1/kv/outage").status == 500
    register(site.a, "during")
    site.a.put("/v1/agent/service/deregister/before")
    site.server.start()
    site.server.wait_for_http()
    eventually(lambda: (site.nodes_of("before"), site.nodes_of("during", "passing")), ([], ["a"]))
    eventually(lambda: site.a.request("GET", "/v1/kv/outage?raw").body, b"kept")
