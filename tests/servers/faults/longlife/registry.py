"""The long-life workload of the registry: three members, the Curator bridge, py-consul and py-eureka-client."""

import asyncio
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import consul
from kazoo.client import KazooClient
from py_eureka_client import eureka_basic as eureka
from tests.servers.faults.longlife import zookeeper
from tests.servers.faults.longlife.harness import TIMEOUT, Server, Workload
from tests.support.ensembles import OURS, Ensemble
from tests.support.registry_nodes import PROMPT_EVICTION, RegistryNodes

_TTL_SECONDS = 2
_STEADY_SECONDS = 120
_DEREGISTER_SECONDS = 60
"""Consul's minimum."""
_SERVICES = 10
_BANNER = r"^==> Consul agent running!$|^ +[A-Z][\w ]+: "


class _Target(ThreadingHTTPServer):
    """The target of the HTTP and TCP checks."""

    healthy = True
    request_queue_size = 128


class _Health(BaseHTTPRequestHandler):
    server: _Target

    def do_GET(self) -> None:
        self.send_response(200 if self.server.healthy else 503)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, format: str, *args: Any) -> None: ...


class Registry(Workload):
    JOBS = ("TTL check expiry", "Eureka lease expiry", "HTTP check", "TCP check", "service znode removal")
    SLOW_JOBS = ("critical service removal", "event trimming")
    EXPECTED = (r"check 'service:[\w-]+' is now critical",)
    EXPECTED_AT_START = (zookeeper.OPEN_PORT, _BANNER, "cannot join ", "no contact with the server at ")

    def start(self) -> None:
        self.ensemble = self.stack.enter_context(Ensemble([OURS], self.folder / "ensemble", zookeeper.SETTINGS))
        settings = {"zookeeper": {"ensemble": self.ensemble.addresses}, **PROMPT_EVICTION}
        self.cluster = RegistryNodes(self.folder, 3, settings=settings)
        self.nodes = self.stack.enter_context(self.cluster).nodes
        self.agents = [consul.Consul("127.0.0.1", int(node.address.rpartition(":")[2])) for node in self.nodes]
        self.urls = [f"http://{node.address}/eureka" for node in self.nodes]
        self.loop = self.stack.enter_context(asyncio.Runner())
        self.znodes = KazooClient(self.ensemble.addresses, timeout=TIMEOUT)
        self.znodes.start(TIMEOUT)
        self.stack.callback(self.znodes.close)
        self.stack.callback(self.znodes.stop)
        self.znodes.ensure_path("/services")
        self.target = self.stack.enter_context(_Target(("127.0.0.1", 0), _Health))
        threading.Thread(target=self.target.serve_forever, daemon=True).start()
        self.stack.callback(self.target.shutdown)
        self.model = {"probed": 1, "steady": 2, "steady-eureka": 3}
        """The port of each service that must be registered."""
        register = self.agents[0].agent.service.register
        register("probed", port=1, check=consul.Check.http(f"http://127.0.0.1:{self.target.server_port}/", "1s"))
        register("steady", port=2, check=consul.Check.ttl(f"{_STEADY_SECONDS}s"))
        self._register_eureka(self.urls[0], "steady-eureka", 3, _STEADY_SECONDS)
        self.oldest_event = ""

    def servers(self) -> dict[str, Server]:
        nodes = {f"registry {sid}": Server(one.process.pid, one.process.log) for sid, one in enumerate(self.nodes, 1)}
        return nodes | zookeeper.servers_of(self.ensemble)

    def _register_eureka(self, url: str, name: str, port: int, seconds: int) -> None:
        instance = eureka.Instance(
            instanceId=name,
            app=name.upper(),
            hostName="127.0.0.1",
            ipAddr="127.0.0.1",
            port=eureka.PortWrapper(port, True),
            vipAddress=name,
            status="UP",
            overriddenstatus="UNKNOWN",
            leaseInfo=eureka.LeaseInfo(renewalIntervalInSecs=1, durationInSecs=seconds),
            lastDirtyTimestamp=1,
        )
        self.loop.run(eureka.register(url, instance))

    def round(self, number: int) -> None:
        agent, url = self.agents[number % 3], self.urls[number % 3]
        assert self.agents[0].agent.check.ttl_pass("service:steady")
        self.loop.run(eureka.send_heartbeat(url, "STEADY-EUREKA", "steady-eureka", 1))
        self._register(number, agent, url)
        self._observe(self.agents[(number + 1) % 3])
        # The other nodes must drop old changes even if no client requests their delta.
        self.loop.run(eureka.get_delta(self.urls[0]))
        # Run a blocking query that times out.
        name = f"never-{number}"
        assert not agent.health.service(name, index=agent.health.service(name)[0], wait="10ms")[1]
        if self.slow:
            for _ in range(2):
                agent.event.fire("round", str(number))
            oldest = agent.event.list()[1][0]["ID"]
            self.jobs["event trimming"] += self.oldest_event not in ("", oldest)
            self.oldest_event = oldest
        if number % 20 == 0:
            self.verify()

    def _register(self, number: int, agent: consul.Consul, url: str) -> None:
        """Register services under new names, so that any state that outlives a service accumulates."""
        service = agent.agent.service
        name = f"tcp-{number}"
        assert service.register(
            name, port=number + 1, check=consul.Check.tcp("127.0.0.1", self.target.server_port, "1s")
        )
        self.model[name] = number + 1
        self.expect_expiry("TCP check", name, time.monotonic())
        began = time.monotonic()
        check = {"TTL": f"{_TTL_SECONDS}s", "Status": "passing"}
        assert service.register(f"ttl-{number}", check=check)
        self.expect_expiry("TTL check expiry", f"ttl-{number}", began + _TTL_SECONDS)
        self._register_eureka(url, f"lease-{number}", 80, _TTL_SECONDS)
        self.expect_expiry("Eureka lease expiry", f"lease-{number}", began + _TTL_SECONDS)
        if self.slow and number % 10 == 0:
            check["DeregisterCriticalServiceAfter"] = f"{_DEREGISTER_SECONDS}s"
            assert service.register(f"dead-{number}", check=check)
            self.expect_expiry("critical service removal", f"dead-{number}", began + _DEREGISTER_SECONDS)

    def _observe(self, agent: consul.Consul) -> None:
        checks = agent.health.state("any")[1]
        passing = {check["ServiceName"] for check in checks if check["Status"] == "passing"}
        assert "steady" in passing, "a check with heartbeats has expired"
        if ("probed" in passing) == self.target.healthy:
            self.jobs["HTTP check"] += 1
            self.target.healthy = not self.target.healthy
        # A new TCP check is critical until its first probe.
        self.observe_expiry("TCP check", self.model.keys() - passing)
        services = agent.catalog.services()[1]
        self.observe_expiry("critical service removal", services)
        gone = self.observe_expiry("Eureka lease expiry", services)
        done = [name for name in self.model if name.startswith("tcp-") and name in passing][:-_SERVICES]
        for name in [*self.observe_expiry("TTL check expiry", passing), *done]:
            owner = self.agents[int(str(name).rpartition("-")[2]) % 3]
            assert owner.agent.service.deregister(name)
            self.model.pop(str(name), None)
            gone.append(name)
        for name in gone:
            self.expect_expiry("service znode removal", name, time.monotonic())
        self.observe_expiry("service znode removal", self.znodes.get_children("/services"))

    def verify(self) -> None:
        def lasting(ports: dict[str, int]) -> dict[str, int]:
            return {name: port for name, port in ports.items() if not name.startswith(("ttl-", "lease-", "dead-"))}

        for agent, url in zip(self.agents, self.urls, strict=True):
            names = agent.catalog.services()[1].keys() - {"consul"}
            entries = [entry for name in names for entry in agent.catalog.service(name)[1]]
            assert lasting({entry["ServiceName"]: entry["ServicePort"] for entry in entries}) == self.model
            applications = self.loop.run(eureka.get_applications(url)).applications
            ports = {one.name.lower(): instance.port.port for one in applications for instance in one.instances}
            assert lasting(ports) == self.model

    def before_crash(self) -> None:
        self.znodes.stop()

    def restart(self) -> None:
        for node in self.nodes:
            node.process.kill()
        zookeeper.restart_all(self.ensemble)
        self.cluster.start()
