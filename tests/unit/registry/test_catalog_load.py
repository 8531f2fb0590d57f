"""A member that starts builds its catalog in steps, and acts on it only when it is complete."""

import pytest
from tests.support.virtual_agents import Cluster, Server

from quorate.registry import curator
from quorate.registry.catalog import catalog_updater
from quorate.registry.catalog.records import CRITICAL, PASSING, TTL, Check, Instance, Node
from quorate.registry.registry import Registry
from quorate.simulation.zookeeper.member import CLIENT_PORT
from quorate.zookeeper.client import requests

STEP = 3
COUNT = 10


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """A cluster with instances of "web" that have a TTL, and whose node's record is newer than they are."""
    for module in (catalog_updater, curator):
        monkeypatch.setattr(module, "STEP_RECORDS", STEP)
    cluster = Cluster()
    server = cluster.servers[0]
    results: list[str] = []

    def register() -> None:
        for number in range(COUNT):
            check = Check("ttl", kind=TTL, status=PASSING, ttl_ms=5000)
            server.registry.register(Instance("web", str(number), "a", "10.0.0.1", 80, checks=(check,)), results.append)

    server.run(register)
    cluster.world.until(lambda: len(results) == COUNT)
    server.run(lambda: server.registry.change_node("a", lambda _: Node("a", "10.0.0.1"), results.append))
    cluster.world.until(lambda: len(results) > COUNT)
    assert not any(results)
    return cluster


def restart(cluster: Cluster) -> Server:
    server = cluster.servers[0]
    server.kill()
    server.start()
    return server


def sizes_until_loaded(cluster: Cluster, registry: Registry) -> list[int]:
    """Return the number of instances after each event, and check that no health check is tracked meanwhile."""
    sizes = [0]

    def loaded() -> bool:
        sizes.append(len(registry.catalog))
        assert registry.loaded or not registry.health._deadlines
        return registry.loaded

    cluster.world.until(loaded)
    return sizes


def test_the_catalog_is_built_in_steps_and_checks_start_afterwards(cluster: Cluster) -> None:
    registry = restart(cluster).registry
    sizes = sizes_until_loaded(cluster, registry)
    assert max(map(int.__sub__, sizes[1:], sizes)) <= STEP
    assert sizes[-1] == COUNT
    assert registry.catalog.index_of("web") == cluster.servers[1].registry.catalog.index_of("web")
    assert len(registry.health._deadlines) == COUNT
    cluster.world.until(lambda: all(one.health == CRITICAL for one in registry.catalog.instances("web")))


def test_a_load_starts_again_after_a_connection_loss(cluster: Cluster) -> None:
    server, other = restart(cluster), cluster.servers[1]
    registry = server.registry
    cluster.world.until(lambda: len(registry.catalog))
    server.run(registry._ensemble._caches[0].close)
    key = next(iter(registry.catalog.all()))
    other.run(lambda: other.registry.deregister(key, lambda _: None))
    cluster.world.advance(1)
    assert not registry.loaded
    assert len(registry.catalog) < COUNT
    cluster.ensemble.kill()
    cluster.ensemble.start()
    cluster.world.until(lambda: registry.loaded)
    assert len(registry.catalog) == COUNT - 1
    assert registry.catalog.instance(key) is None


def test_curator_instances_are_imported_in_steps(cluster: Cluster) -> None:
    server, other = cluster.servers[:2]
    znodes = {"/services": b"", "/services/db": b""}
    znodes |= {f"/services/db/{one}": b'{"id":"%d","address":"10.0.0.2","port":80}' % one for one in range(COUNT)}
    creates = requests.multi([requests.create(path, data) for path, data in znodes.items()])
    other.run(lambda: other.registry._ensemble.submit(creates, lambda _: None))
    cluster.world.advance(0.1)
    registry = Registry(server.env, [(cluster.ensemble.address, CLIENT_PORT)], "new", curator="/services")
    server.run(registry.start)
    sizes = sizes_until_loaded(cluster, registry)
    assert max(map(int.__sub__, sizes[1:], sizes)) <= 2 * STEP  # One step of each tree.
    assert sizes[-1] == 2 * COUNT
