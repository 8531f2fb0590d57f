"""Consul's service API through unmodified clients, on different members of the registry."""

import json
import os
import signal
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import consul
import pytest
from tests.support.clusters import running_cluster
from tests.support.go import CONSUL_TEMPLATE, build_go_program
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, wait_until
from tests.support.registry_nodes import RegistryNodes

PYTHON_CONSUL = ROOT / ".deps" / "python-consul"


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RegistryNodes]:
    with RegistryNodes(tmp_path_factory.mktemp("registry"), 2) as running:
        yield running


@pytest.fixture
def members(nodes: RegistryNodes) -> list[consul.Consul]:
    return [consul.Consul(port=int(address.rpartition(":")[2])) for address in nodes.http]


@pytest.mark.compat
def test_go_client(nodes: RegistryNodes) -> None:
    """Run Consul's Go client: registration, heartbeats, filters, watches, maintenance, external nodes and events."""
    folder = Path(__file__).with_name("consulgo")
    program = build_go_program("consulservices", ["go", "install", "./consulservices"], folder)
    ended = subprocess.run([program, *nodes.http], capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert (ended.stderr, ended.returncode) == ("", 0)
    assert ended.stdout.split() == ["register", "watching", "maintenance", "catalog", "events", "ending"]


def test_change_wakes_a_blocking_query_on_another_member(members: list[consul.Consul]) -> None:
    one, two = members
    one.agent.service.register("py-web", service_id="p1", port=80, tags=["a"], check=consul.Check.ttl("60s"))
    index, found = two.health.service("py-web")
    assert [entry["Service"]["ID"] for entry in found] == ["p1"]
    assert two.health.service("py-web", passing=True)[1] == []
    results: list[tuple[str, list[object]]] = []
    reader = threading.Thread(
        target=lambda: results.append(two.health.service("py-web", passing=True, index=index, wait="60s"))
    )
    reader.start()
    one.agent.check.ttl_pass("service:p1")
    reader.join()
    assert len(results[0][1]) == 1
    assert int(results[0][0]) > int(index)
    one.agent.service.deregister("p1")
    assert two.health.service("py-web")[1] == []
    assert "py-web" not in one.catalog.services()[1]


def test_names_that_differ_in_case_are_one_service(members: list[consul.Consul]) -> None:
    one, two = members

    def listed(name: str, index: int = 0) -> tuple[int, list[str]]:
        found_index, found = two.health.service(name, index=index or None, wait="60s")
        return int(found_index), sorted(entry["Service"]["ID"] for entry in found)

    one.agent.service.register("cased", service_id="lower")
    one.agent.service.register("Cased", service_id="upper")
    index, found = listed("cased")
    assert found == ["lower", "upper"]
    assert listed("Cased") == listed("CASED") == (index, found)
    assert len(two.catalog.service("cased")[1]) == 2
    one.agent.service.deregister("upper")
    later, found = listed("cased", index)
    assert (found, later > index) == (["lower"], True)
    one.agent.service.deregister("lower")
    assert listed("Cased", later)[1] == []


@pytest.mark.compat
@pytest.mark.skipif(not PYTHON_CONSUL.exists(), reason="no python-consul: scripts/deps/python-consul fetches it")
def test_python_consul(nodes: RegistryNodes) -> None:
    program = Path(__file__).with_name("python_consul.py")
    environment = {**os.environ, "PYTHONPATH": str(PYTHON_CONSUL)}
    ended = subprocess.run(
        [sys.executable, program, nodes.http[1]], capture_output=True, text=True, timeout=TIMEOUT_S, env=environment
    )
    assert (ended.stderr, ended.returncode) == ("", 0)


@pytest.mark.slow
def test_lock_is_released_when_its_service_check_fails() -> None:
    """A session can depend on a service's check."""
    with running_cluster(registry=1) as cluster:
        agent = consul.Consul(**cluster.registry.py_consul_config())
        agent.agent.service.register("worker", check=consul.Check.ttl("600s"))
        with pytest.raises(consul.ConsulException, match="Check 'service:worker' is in critical state"):
            agent.session.create(checks=["serfHealth", "service:worker"], lock_delay=0)
        agent.agent.check.ttl_pass("service:worker")
        session = agent.session.create(checks=["serfHealth", "service:worker"], lock_delay=0)
        assert agent.kv.put("lock", "mine", acquire=session)
        index, held = agent.kv.get("lock")
        assert held["Session"] == session
        agent.agent.check.ttl_fail("service:worker")
        _, free = agent.kv.get("lock", index=index, wait="60s")
        assert "Session" not in free


def test_write_is_visible_on_the_next_member(members: list[consul.Consul]) -> None:
    """An agent responds once the catalog has the change."""
    one, two = members
    for number in range(20):
        one.agent.service.register("next", service_id=f"n{number}")
        assert [entry["ServiceID"] for entry in two.catalog.service("next")[1]] == [f"n{number}"]
        one.agent.service.deregister(f"n{number}")
        assert two.catalog.service("next")[1] == []
        one, two = two, one


@pytest.mark.compat
@pytest.mark.soak
def test_consul_template_follows_a_service(members: list[consul.Consul], nodes: RegistryNodes, tmp_path: Path) -> None:
    """The real consul-template lists services and watches the healthy instances of one."""
    program = build_go_program("consul-template", ["go", "install", CONSUL_TEMPLATE])
    source, target = tmp_path / "in", tmp_path / "out"
    source.write_text(
        '{{ range service "ct-web" }}{{ .Address }}:{{ .Port }} {{ end }}|{{ range services }}{{ if eq .Name '
        '"ct-web" }}{{ .Tags | join "," }}{{ end }}{{ end }}'
    )
    two = members[1]
    command = [program, f"-consul-addr={nodes.http[0]}", f"-template={source}:{target}"]
    with open(tmp_path / "log", "wb") as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:

        def wait_for_output(text: str) -> None:
            wait_until(lambda: target.exists() and target.read_text() == text, TIMEOUT_S, f"{target} is {text!r}")

        wait_for_output("|")
        passing = {**consul.Check.ttl("600s"), "Status": "passing"}
        two.agent.service.register("ct-web", service_id="ct1", address="10.0.0.1", port=80, tags=["a"], check=passing)
        wait_for_output("10.0.0.1:80 |a")
        two.agent.service.register("ct-web", service_id="ct2", address="10.0.0.2", port=80, check=passing)
        wait_for_output("10.0.0.1:80 10.0.0.2:80 |a")
        two.agent.check.ttl_fail("service:ct1")
        wait_for_output("10.0.0.2:80 |a")
        two.agent.service.deregister("ct1")
        two.agent.service.deregister("ct2")
        wait_for_output("|")
    finally:
        # consul-template ignores SIGTERM.
        process.send_signal(signal.SIGINT)
        process.wait(TIMEOUT_S)


@pytest.mark.compat
@pytest.mark.parametrize("api", ["consul", "eureka"])
@pytest.mark.soak
def test_prometheus_discovers_targets(
    api: str, members: list[consul.Consul], nodes: RegistryNodes, tmp_path: Path
) -> None:
    """Prometheus's own discovery finds, through either API, the services that a Consul client registers."""
    program = build_go_program("prometheussd", ["go", "install", "."], Path(__file__).with_name("prometheussd"))
    address = nodes.http[0] if api == "consul" else f"http://{nodes.http[0]}/eureka"
    label = {"consul": "__meta_consul_service", "eureka": "__meta_eureka_app_name"}[api]
    out = tmp_path / "targets"
    with out.open("wb") as lines, (tmp_path / "log").open("wb") as log:
        process = subprocess.Popen([program, api, address], stdin=subprocess.DEVNULL, stdout=lines, stderr=log)

    def targets() -> list[str]:
        """Return the addresses of the service's instances after the last change."""
        whole = out.read_text().rpartition("\n")[0].splitlines()
        found = json.loads(whole[-1]) if whole else {}
        return sorted(target for target, labels in found.items() if labels.get(label, "").lower() == "prom-web")

    try:
        passing = {**consul.Check.ttl("600s"), "Status": "passing"}
        members[1].agent.service.register("prom-web", service_id="t1", address="10.0.0.1", port=80, check=passing)
        wait_until(lambda: targets() == ["10.0.0.1:80"], TIMEOUT_S, "one target")
        members[1].agent.service.register("prom-web", service_id="t2", address="10.0.0.2", port=81, check=passing)
        wait_until(lambda: targets() == ["10.0.0.1:80", "10.0.0.2:81"], TIMEOUT_S, "two targets")
        members[1].agent.service.deregister("t1")
        wait_until(lambda: targets() == ["10.0.0.2:81"], TIMEOUT_S, "the other target")
    finally:
        members[1].agent.service.deregister("t2")
        process.terminate()
        process.wait(TIMEOUT_S)


@pytest.mark.slow
def test_stale_reads_work_without_a_leader(tmp_path: Path) -> None:
    """Stale reads still succeed and report that there is no leader. All other reads fail."""
    with RegistryNodes(tmp_path, 2) as nodes:
        client = consul.Consul(port=int(nodes.http[0].rpartition(":")[2]))
        client.agent.service.register("left", port=80)
        nodes.nodes[1].process.kill()

        def known_leader() -> str:
            with urllib.request.urlopen(
                f"http://{nodes.http[0]}/v1/health/service/left?stale", timeout=TIMEOUT_S
            ) as response:
                assert len(json.loads(response.read())) == 1
                return str(response.headers["X-Consul-KnownLeader"])

        wait_until(lambda: known_leader() == "false", TIMEOUT_S, "the member reports that it has no leader")
        with pytest.raises(consul.ConsulException, match="No cluster leader"):
            client.health.service("left")
        nodes.start()
        assert len(client.health.service("left")[1]) == 1
