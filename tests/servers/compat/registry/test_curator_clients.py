"""Real Curator clients and the registry see each other's instances, on Quorate's ensemble and on Apache's."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.limits import TIMEOUT_S
from tests.support.matrices import sliced
from tests.support.processes import QUICK_JAVA, ROOT, wait_until
from tests.support.registry_nodes import RegistryNode, RegistryNodes

LIBRARY = ROOT / ".deps" / "curator"
DUBBO = ROOT / ".deps" / "dubbo"
PROGRAMS = Path(__file__).parent / "curator"

pytestmark = pytest.mark.skipif(not LIBRARY.exists(), reason="no Curator: scripts/deps/curator fetches it")


class Curator:
    """A Curator client process. ``payload`` is "plain", "spring" or "dubbo"."""

    def __init__(self, ensemble: Ensemble, payload: str) -> None:
        program, path = "Discovery.java", f"{LIBRARY}/*"
        if payload == "dubbo":
            program, path = "DubboDiscovery.java", f"{path}:{DUBBO}/*"
        # Dubbo would log to standard output, and keep a cache in the home folder.
        options = ["-Ddubbo.application.logger=slf4j", f"-Duser.home={ensemble.folder}", "-cp", path]
        command = ["java", "-Xmx128m", *QUICK_JAVA, *options, str(PROGRAMS / program), ensemble.addresses, payload]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self._line() == "ready"

    def _line(self) -> str:
        assert self.process.stdout is not None
        return self.process.stdout.readline().strip()

    def execute(self, command: str) -> str:
        assert self.process.stdin is not None
        self.process.stdin.write(f"{command}\n")
        self.process.stdin.flush()
        return self._line()

    def close(self) -> None:
        self.process.kill()
        self.process.communicate()


@contextmanager
def bridged(kind: str, folder: Path, spring: bool = False) -> Iterator[tuple[Ensemble, RegistryNode]]:
    """Run a ZooKeeper server of this kind, and a registry node with the bridge to it."""
    with (
        Ensemble([kind], folder / "ensemble") as ensemble,
        RegistryNodes(folder, settings={"zookeeper": {"ensemble": ensemble.addresses, "spring": spring}}) as nodes,
    ):
        yield ensemble, nodes.nodes[0]


@pytest.fixture
def servers(kind: str, tmp_path: Path) -> Iterator[tuple[Ensemble, RegistryNode]]:
    with bridged(kind, tmp_path) as running:
        yield running


@sliced(kind=[OURS, THEIRS], payload=["plain", "spring"])
def test_curator_and_consul_clients_see_each_other(servers: tuple[Ensemble, RegistryNode], payload: str) -> None:
    ensemble, node = servers
    curator = Curator(ensemble, payload)
    try:
        body = {"ID": "w1", "Name": "web", "Address": "10.0.0.5", "Port": 80}
        node.request("PUT", "/v1/agent/service/register", body)
        shown = "node-1:w1=http://10.0.0.5:80"
        wait_until(lambda: curator.execute("find web") == shown, TIMEOUT_S, "Curator finds the instance")
        wait_until(lambda: curator.execute("cached web") == shown, TIMEOUT_S, "Curator's cache has the instance")
        assert curator.execute("names") == "web"

        def seen() -> list[tuple[str, int]]:
            entries = node.request("GET", "/v1/health/service/web?passing")
            return sorted((entry["Service"]["ID"], entry["Service"]["Port"]) for entry in entries)

        assert curator.execute("register web c1 10.0.0.7 81") == "done"
        wait_until(lambda: seen() == [("c1", 81), ("w1", 80)], TIMEOUT_S, "the registry has Curator's instance")
        wait_until(
            lambda: curator.execute("cached web") == f"c1=http://10.0.0.7:81 {shown}", TIMEOUT_S, "the cache has both"
        )
        assert curator.execute("unregister c1") == "done"
        wait_until(lambda: seen() == [("w1", 80)], TIMEOUT_S, "the registry forgets Curator's instance")

        node.request("PUT", "/v1/agent/service/deregister/w1")
        wait_until(lambda: curator.execute("cached web") == "", TIMEOUT_S, "the cache forgets the registry's instance")
    finally:
        curator.close()


def test_spring_clients_see_metadata(tmp_path: Path) -> None:
    with bridged(OURS, tmp_path, spring=True) as (ensemble, node):
        curator = Curator(ensemble, "spring")
        try:
            instance = {"ID": "m1", "Name": "meta", "Port": 80, "Meta": {"zone": "a"}}
            node.request("PUT", "/v1/agent/service/register", instance)
            wait_until(
                lambda: curator.execute("find meta").startswith("node-1:m1="),
                TIMEOUT_S,
                "Curator finds the instance",
            )
            assert curator.execute("metadata meta") == "{instance_status=UP, zone=a}"
        finally:
            curator.close()


@pytest.mark.skipif(not DUBBO.exists(), reason="no Dubbo: scripts/deps/dubbo fetches it")
def test_dubbo_finds_its_instances_beside_a_service_of_the_same_name(tmp_path: Path) -> None:
    with bridged(OURS, tmp_path) as (ensemble, node):
        dubbo = Curator(ensemble, "dubbo")

        def register(name: str) -> None:
            node.request("PUT", "/v1/agent/service/register", {"Name": name, "Address": "10.0.0.5", "Port": 80})

        try:
            assert dubbo.execute("register first 10.0.0.7 20880") == "done"
            register("first")
            register("later")
            wait_until(lambda: dubbo.execute("find later") != "", TIMEOUT_S, "the later registration is published")
            wait_until(lambda: dubbo.execute("find first") == "10.0.0.7:20880", TIMEOUT_S, "only Dubbo's znode is left")

            assert dubbo.execute("register later 10.0.0.8 20880") == "done"
            wait_until(lambda: dubbo.execute("find later") == "10.0.0.8:20880", TIMEOUT_S, "our znode is withdrawn")
            for name in ("first", "later"):
                assert f"/services/{name} is not updated" in node.process.output()
                assert [one["ServicePort"] for one in node.request("GET", f"/v1/catalog/service/{name}")] == [80]
            assert "org.apache.dubbo.registry.zookeeper.ZookeeperInstance" in node.process.output()
        finally:
            dubbo.close()
