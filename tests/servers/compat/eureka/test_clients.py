"""Unmodified Eureka clients on different members of the registry. They also see Consul clients' services."""

import json
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType

import consul
import pytest
from tests.support.eureka import FOLDER, why_no_eureka
from tests.support.limits import TIMEOUT_S
from tests.support.processes import QUICK_JAVA, wait_until
from tests.support.registry_nodes import PROMPT_EVICTION, RegistryNodes

WORKER = Path(__file__).with_name("python_client.py")
PROGRAM = Path(__file__).parent / "discovery" / "Discovery.java"


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RegistryNodes]:
    with RegistryNodes(tmp_path_factory.mktemp("registry"), 2, settings=PROMPT_EVICTION) as running:
        yield running


def service_url(addresses: str) -> str:
    """Return the ``defaultZone`` for addresses that are separated by commas."""
    return ",".join(f"http://{address}/eureka/" for address in addresses.split(","))


class Client:
    """A process that runs ``python_client.py``."""

    def __init__(self, address: str, mode: str, name: str) -> None:
        command = [sys.executable, str(WORKER), service_url(address), mode, name]
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
        )

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe is not None
            pipe.close()

    def until(self, line: str) -> None:
        """Wait until the process prints ``line``."""
        assert self._process.stdout is not None
        lines = []
        for found in self._process.stdout:
            lines.append(found.strip())
            if lines[-1] == line:
                return
        raise AssertionError(f"expected {line!r}, found {lines}")

    def next_line(self) -> str:
        assert self._process.stdout is not None
        return self._process.stdout.readline().strip()

    def send_line(self, line: str) -> None:
        assert self._process.stdin is not None
        print(line, file=self._process.stdin, flush=True)

    def shut_down(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()
        assert self._process.wait(TIMEOUT_S) == 0


class Spring:
    """A Spring Cloud client that registers the service ``spring`` and discovers other services."""

    def __init__(self, address: str) -> None:
        settings = {
            "spring.application.name": "spring",
            "spring.main.web-application-type": "none",
            "spring.main.banner-mode": "off",
            "logging.level.root": "off",
            "server.port": "8081",
            "eureka.instance.hostname": "127.0.0.1",
            "eureka.instance.lease-renewal-interval-in-seconds": "1",
            "eureka.instance.lease-expiration-duration-in-seconds": "5",
            # Behave like a program without Jersey, which is on the class path only for the server.
            "eureka.client.jersey.enabled": "false",
            "eureka.client.restclient.enabled": "true",
            "eureka.client.registry-fetch-interval-seconds": "1",
            "eureka.client.service-url.defaultZone": service_url(address),
        }
        command = ["java", "-Xmx200m", *QUICK_JAVA, "-cp", f"{FOLDER}/lib/*", str(PROGRAM)]
        self._process = subprocess.Popen(
            [*command, *(f"--{name}={value}" for name, value in settings.items())],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def __enter__(self) -> Spring:
        assert self._line() == "ready"
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._process.poll() is None:
            self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe is not None
            pipe.close()

    def _line(self) -> str:
        assert self._process.stdout is not None
        return self._process.stdout.readline().strip()

    def instances(self, service: str) -> str:
        print(service, file=self._process.stdin, flush=True)
        return self._line()

    def wait_for(self, service: str, instances: str) -> None:
        """Wait until the client reports these instances of the service."""
        wait_until(
            lambda: self.instances(service) == instances, TIMEOUT_S, f"{service} is at {instances or 'no address'}"
        )

    def shut_down(self) -> None:
        self._process.terminate()
        self._process.wait(TIMEOUT_S)


def consul_at(nodes: RegistryNodes, member: int) -> consul.Consul:
    return consul.Consul(port=int(nodes.http[member].rpartition(":")[2]))


def test_python_client(nodes: RegistryNodes) -> None:
    """A client registers, outlives its lease, changes its status and leaves. A client on another member sees it all."""
    health = consul_at(nodes, 1).health
    with ExitStack() as stack:
        watcher = stack.enter_context(Client(nodes.http[1], "watch", "py-web"))
        watcher.until("")
        web = stack.enter_context(Client(nodes.http[0], "register", "py-web"))
        web.until("registered")
        watcher.until("127.0.0.1:8080/py-web/UP")
        wait_until(lambda: bool(health.service("py-web", passing=True)[1]), TIMEOUT_S, "the catalog has the instance")
        index, (entry,) = health.service("py-web", passing=True)
        assert (entry["Service"]["Port"], entry["Service"]["Meta"]["zone"]) == (8080, "a")
        assert health.service("py-web", index=index, wait="6s") == (index, [entry])
        web.send_line("OUT_OF_SERVICE")
        watcher.until("127.0.0.1:8080/py-web/OUT_OF_SERVICE")
        wait_until(lambda: not health.service("py-web", passing=True)[1], TIMEOUT_S, "it is critical")
        web.send_line("")
        watcher.until("127.0.0.1:8080/py-web/UP")
        web.shut_down()
        watcher.until("")
        wait_until(lambda: not health.service("py-web")[1], TIMEOUT_S, "it leaves the catalog")


@pytest.mark.skipif(bool(why_no_eureka()), reason=why_no_eureka())
def test_spring_cloud_client(nodes: RegistryNodes) -> None:
    other = consul_at(nodes, 1)
    with Spring(nodes.http[0]) as spring:
        spring.wait_for("spring", "http://127.0.0.1:8081")
        wait_until(lambda: bool(other.health.service("spring", passing=True)[1]), TIMEOUT_S, "the catalog has it")
        assert [entry["Service"]["Port"] for entry in other.health.service("spring", passing=True)[1]] == [8081]
        other.agent.service.register("bills", service_id="b1", address="127.0.0.9", port=81)
        spring.wait_for("bills", "http://127.0.0.9:81")
        other.agent.service.maintenance("b1", "true")
        spring.wait_for("bills", "")
        other.agent.service.maintenance("b1", "false")
        spring.wait_for("bills", "http://127.0.0.9:81")
        other.agent.service.deregister("b1")
        spring.wait_for("bills", "")
        spring.shut_down()
        wait_until(lambda: not other.health.service("spring")[1], TIMEOUT_S, "it leaves the catalog")


def test_eureka_client_sees_a_consul_service(nodes: RegistryNodes) -> None:
    agent = consul_at(nodes, 0).agent
    with Client(nodes.http[1], "watch", "orders") as watcher:
        watcher.until("")
        agent.service.register("orders", service_id="o1", address="127.0.0.9", port=81, check=consul.Check.ttl("60s"))
        watcher.until("127.0.0.9:81/orders/DOWN")
        agent.check.ttl_pass("service:o1")
        watcher.until("127.0.0.9:81/orders/UP")
        agent.service.maintenance("o1", "true", "for a test")
        watcher.until("127.0.0.9:81/orders/OUT_OF_SERVICE")
        agent.service.deregister("o1")
        watcher.until("")


def register(address: str, id: str, seconds: int, status: str = "UP") -> None:
    """Register an instance of the application DYING with a lease of ``seconds``."""
    center = {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn"}
    fields = {
        "instanceId": id,
        "app": "DYING",
        "hostName": "h",
        "ipAddr": "127.0.0.1",
        "dataCenterInfo": center,
        "status": status,
    }
    body = {"instance": fields | {"leaseInfo": {"durationInSecs": seconds}}}
    url, headers = f"http://{address}/eureka/apps/DYING", {"Content-Type": "application/json"}
    with urllib.request.urlopen(urllib.request.Request(url, json.dumps(body).encode(), headers)) as response:
        assert response.status == 204


def test_lease_expires_when_an_instance_dies(nodes: RegistryNodes) -> None:
    one, two = nodes.nodes
    register(one.address, "d", 3)
    one.request("PUT", "/eureka/apps/DYING/d")
    wait_until(lambda: bool(two.request("GET", "/v1/health/service/dying")), TIMEOUT_S, "the catalog has the instance")
    wait_until(lambda: not two.request("GET", "/v1/health/service/dying"), TIMEOUT_S, "the lease expires")


def test_instance_can_fail_after_an_override_to_up(nodes: RegistryNodes) -> None:
    """Eureka keeps an override to UP, but all clients see an instance that reports DOWN as down."""
    one, health = nodes.nodes[0], consul_at(nodes, 0).health

    def until_passing(count: int) -> None:
        wait_until(lambda: len(health.service("dying", passing=True)[1]) == count, TIMEOUT_S, f"{count} are passing")

    register(one.address, "f", 60)
    until_passing(1)
    one.request("PUT", "/eureka/apps/DYING/f/status?value=OUT_OF_SERVICE")
    until_passing(0)
    one.request("PUT", "/eureka/apps/DYING/f/status?value=UP")
    until_passing(1)
    register(one.address, "f", 60, "DOWN")
    until_passing(0)
    register(one.address, "f", 60)
    until_passing(1)
    one.request("DELETE", "/eureka/apps/DYING/f")


def test_self_preservation(tmp_path: Path) -> None:
    """By default, no lease is evicted while too few heartbeats arrive."""
    with RegistryNodes(tmp_path, settings={"eureka": {"eviction_interval": "100ms"}}) as nodes:
        consul_ = consul_at(nodes, 0)
        health = consul_.health
        register(nodes.http[0], "lost", 1)
        register(nodes.http[0], "well", 60)
        consul_.agent.service.register("other", check={"TTL": "2s", "Status": "passing"})
        index = health.service("other")[0]
        # This check's TTL is twice the lease of the instance ``lost``.
        while health.service("other", passing=True)[1]:
            index = health.service("other", index=index, wait="60s")[0]
        assert len(health.service("dying")[1]) == 2


@pytest.mark.soak
@pytest.mark.skipif(bool(why_no_eureka()), reason=why_no_eureka())
@pytest.mark.parametrize("fault", ["killed", "paused"])
def test_clients_work_without_a_majority(fault: str, tmp_path: Path) -> None:
    with RegistryNodes(tmp_path, 3, settings=PROMPT_EVICTION) as nodes, ExitStack() as stack:
        survivor = nodes.leader()
        majority = [node for node in nodes.nodes if node is not survivor]
        addresses = ",".join(node.address for node in (survivor, *majority))
        spring = stack.enter_context(Spring(addresses))
        register(survivor.address, "dead", 5)
        for node in majority:
            node.process.signal(signal.SIGSTOP) if fault == "paused" else node.process.kill()
        web = stack.enter_context(Client(addresses, "register", "py-web"))
        web.until("registered")
        known = {"spring": "http://127.0.0.1:8081", "py-web": "http://127.0.0.1:8080", "dying": ""}
        for service, instances in known.items():
            spring.wait_for(service, instances)
        # This lasts for three leases.
        for _ in range(15):
            time.sleep(1)
            assert {service: spring.instances(service) for service in known} == known

        for node in majority:
            node.process.signal(signal.SIGCONT)
        nodes.start()
        services = {"consul", "spring", "py-web"}
        wait_until(
            lambda: set(majority[0].request("GET", "/v1/catalog/services")) == services, TIMEOUT_S, "it converges"
        )
