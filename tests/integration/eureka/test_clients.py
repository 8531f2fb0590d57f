"""Eureka's clients, unmodified, on different members of the registry; what Consul's clients register is there as well."""

import json
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType

import consul
import pytest
from tests.support.ensembles import THEIRS, THEIRS_IN_SOAK
from tests.support.eureka import FOLDER, why_no_eureka
from tests.support.processes import QUICK_JAVA, wait_until
from tests.support.registry_nodes import RegistryNodes

PATIENCE = 60
WORKER = Path(__file__).with_name("python_client.py")
PROGRAM = Path(__file__).parent / "eurekajava" / "Discovery.java"


@pytest.fixture(scope="module", params=THEIRS_IN_SOAK)
def nodes(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RegistryNodes]:
    with RegistryNodes(tmp_path_factory.mktemp("registry"), 2, kind=request.param) as running:
        yield running


class Client:
    """A process of ``eurekaclient.py``."""

    def __init__(self, address: str, what: str, name: str) -> None:
        command = [sys.executable, str(WORKER), f"http://{address}/eureka/", what, name]
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
        )

    def __enter__(self) -> "Client":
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
        """Wait until it says so."""
        assert self._process.stdout is not None
        said = []
        for found in self._process.stdout:
            said.append(found.strip())
            if said[-1] == line:
                return
        raise AssertionError(f"expected {line!r}, found {said}")

    def say(self, line: str) -> None:
        assert self._process.stdin is not None
        print(line, file=self._process.stdin, flush=True)

    def goodbye(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()
        assert self._process.wait(PATIENCE) == 0


class Spring:
    """Spring Cloud's client: an instance of the service ``spring`` that looks for others."""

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
            # as in a program without Jersey, which is here for the server
            "eureka.client.jersey.enabled": "false",
            "eureka.client.restclient.enabled": "true",
            "eureka.client.registry-fetch-interval-seconds": "1",
            "eureka.client.service-url.defaultZone": f"http://{address}/eureka/",
        }
        command = ["java", "-Xmx200m", *QUICK_JAVA, "-cp", f"{FOLDER}/lib/*", str(PROGRAM)]
        self._process = subprocess.Popen(
            [*command, *(f"--{name}={value}" for name, value in settings.items())],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def __enter__(self) -> "Spring":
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

    def sees(self, service: str, instances: str) -> None:
        """Wait until it does."""

        def look() -> bool:
            print(service, file=self._process.stdin, flush=True)
            return self._line() == instances

        wait_until(look, PATIENCE, f"{service} is at {instances or 'no address'}")

    def goodbye(self) -> None:
        self._process.terminate()
        self._process.wait(PATIENCE)


def consul_at(nodes: RegistryNodes, member: int) -> consul.Consul:
    return consul.Consul(port=int(nodes.http[member].rpartition(":")[2]))


def test_the_client_for_python(nodes: RegistryNodes) -> None:
    """It registers, lives longer than its lease, has its status set, and leaves; another one at another member sees all of it."""
    health = consul_at(nodes, 1).health
    with ExitStack() as both:
        looking = both.enter_context(Client(nodes.http[1], "look", "py-web"))
        looking.until("")
        web = both.enter_context(Client(nodes.http[0], "register", "py-web"))
        web.until("registered")
        looking.until("127.0.0.1:8080/py-web/UP")
        index, (entry,) = health.service("py-web", passing=True)
        assert (entry["Service"]["Port"], entry["Service"]["Meta"]["zone"]) == (8080, "a")
        assert health.service("py-web", index=index, wait="6s") == (index, [entry])
        web.say("OUT_OF_SERVICE")
        looking.until("127.0.0.1:8080/py-web/OUT_OF_SERVICE")
        assert health.service("py-web", passing=True)[1] == []
        web.say("")
        looking.until("127.0.0.1:8080/py-web/UP")
        web.goodbye()
        looking.until("")
        assert health.service("py-web")[1] == []


@pytest.mark.skipif(bool(why_no_eureka()), reason=why_no_eureka())
def test_spring_clouds_client(nodes: RegistryNodes) -> None:
    other = consul_at(nodes, 1)
    with Spring(nodes.http[0]) as spring:
        spring.sees("spring", "http://127.0.0.1:8081")
        assert [entry["Service"]["Port"] for entry in other.health.service("spring", passing=True)[1]] == [8081]
        other.agent.service.register("bills", service_id="b1", address="127.0.0.9", port=81)
        spring.sees("bills", "http://127.0.0.9:81")
        other.agent.service.maintenance("b1", "true")
        spring.sees("bills", "")
        other.agent.service.maintenance("b1", "false")
        spring.sees("bills", "http://127.0.0.9:81")
        other.agent.service.deregister("b1")
        spring.sees("bills", "")
        spring.goodbye()
        assert other.health.service("spring")[1] == []


def test_a_service_of_consuls_client(nodes: RegistryNodes) -> None:
    agent = consul_at(nodes, 0).agent
    with Client(nodes.http[1], "look", "orders") as looking:
        looking.until("")
        agent.service.register("orders", service_id="o1", address="127.0.0.9", port=81, check=consul.Check.ttl("60s"))
        looking.until("127.0.0.9:81/orders/DOWN")
        agent.check.ttl_pass("service:o1")
        looking.until("127.0.0.9:81/orders/UP")
        agent.service.maintenance("o1", "true", "for a test")
        looking.until("127.0.0.9:81/orders/OUT_OF_SERVICE")
        agent.service.deregister("o1")
        looking.until("")


def register(address: str, id: str, seconds: int, status: str = "UP") -> None:
    """An instance of the application DYING, with a lease of so long."""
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
    with urllib.request.urlopen(urllib.request.Request(url, json.dumps(body).encode(), headers)) as answer:
        assert answer.status == 204


def test_both_front_ends_on_an_ensemble_of_apache(tmp_path: Path) -> None:
    """`make soak` runs the other tests on it."""
    with RegistryNodes(tmp_path, 2, kind=THEIRS) as nodes:
        test_a_service_of_consuls_client(nodes)


def test_an_instance_that_dies_without_goodbye(nodes: RegistryNodes) -> None:
    """Its lease ends after its duration, which Eureka itself doubles after the first heartbeat."""
    one, two = nodes.nodes
    register(one.address, "d", 5)
    two.request("PUT", "/eureka/apps/DYING/d")
    index, found = consul_at(nodes, 1).health.service("dying")
    assert len(found) == 1
    assert two.request("GET", f"/v1/health/service/dying?index={index}&wait=60s") == []


def test_an_instance_that_fails_after_it_was_put_back_into_service(nodes: RegistryNodes) -> None:
    """Eureka keeps an override to UP; an instance that says DOWN is down all the same, for all clients."""
    one, health = nodes.nodes[0], consul_at(nodes, 0).health

    def passing() -> int:
        return len(health.service("dying", passing=True)[1])

    register(one.address, "f", 60)
    assert passing() == 1
    one.request("PUT", "/eureka/apps/DYING/f/status?value=OUT_OF_SERVICE")
    assert passing() == 0
    one.request("PUT", "/eureka/apps/DYING/f/status?value=UP")
    assert passing() == 1
    register(one.address, "f", 60, "DOWN")
    assert passing() == 0
    register(one.address, "f", 60)
    assert passing() == 1
    one.request("DELETE", "/eureka/apps/DYING/f")


def test_self_preservation(tmp_path: Path) -> None:
    """One of two instances is too many to end."""
    with RegistryNodes(tmp_path, extra="[registry.eureka]\nself_preservation = true\n") as nodes:
        consul_ = consul_at(nodes, 0)
        health = consul_.health
        register(nodes.http[0], "lost", 1)
        register(nodes.http[0], "well", 60)
        consul_.agent.service.register("other", check={"TTL": "2s", "Status": "passing"})
        index = health.service("other")[0]
        # its time is twice as long as that of the lost one
        while health.service("other", passing=True)[1]:
            index = health.service("other", index=index, wait="60s")[0]
        assert len(health.service("dying")[1]) == 2
