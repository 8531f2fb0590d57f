"""The Curator bridge across changes of the leader and of the ensemble. The clusters are simulated."""

import pytest
from tests.support.virtual_agents import Cluster

from lab.simulation.zookeeper.member import CLIENT_PORT
from quorate.clients.zookeeper import Client, requests

ZNODE = b'{"id":"one","address":"10.0.0.2","port":80}'


@pytest.fixture
def cluster() -> Cluster:
    """A cluster that has imported one instance of "db"."""
    cluster = Cluster(bridge=True)
    ensemble = cluster.ensemble
    assert ensemble is not None
    znodes = {"/services": b"", "/services/db": b"", "/services/db/one": ZNODE}
    creates = requests.multi([requests.create(path, data) for path, data in znodes.items()])

    def connect() -> None:
        client = Client(ensemble.env, [(ensemble.address, CLIENT_PORT)], lambda _: client.send(creates, lambda _: None))
        client.start()

    ensemble.run(connect)
    cluster.world.until(lambda: all(one.registry.catalog.instances("db") for one in cluster.servers))
    return cluster


def test_an_imported_instance_keeps_its_index_when_the_leader_changes(cluster: Cluster) -> None:
    other = cluster.others(cluster.leader)[0]
    before = other.registry.catalog.instances("db")
    cluster.leader.kill()
    cluster.world.advance(10)
    assert other.registry.catalog.instances("db") == before


def test_an_instance_that_a_follower_deregisters_does_not_return(cluster: Cluster) -> None:
    seen: list[object] = []
    cluster.leader.registry.catalog.listeners.append(lambda key, before, after: seen.append(after))
    cluster.others(cluster.leader)[0].put("/v1/catalog/deregister", {"Node": "addr-10-0-0-2"})
    cluster.world.advance(5)
    assert seen == [None]


def test_an_emptied_ensemble_loses_only_the_instances_of_curators_clients(cluster: Cluster) -> None:
    server, ensemble = cluster.servers[0], cluster.ensemble
    assert ensemble is not None
    ensemble.kill()
    server.put("/v1/catalog/register", {"Node": "host", "Address": "10.0.0.5", "Service": {"Service": "web"}})
    ensemble.disk = ensemble.new_disk()
    ensemble.start()
    cluster.world.until(lambda: not server.registry.catalog.instances("db"), 90)
    assert server.registry.catalog.instances("web")


def test_servers_without_the_bridge_drop_what_it_imported(cluster: Cluster) -> None:
    cluster.kill()
    cluster.ensemble = None
    cluster.start()
    cluster.world.until(lambda: not cluster.leader.registry.catalog.instances("db"))
