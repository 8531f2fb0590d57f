"""A three-member ensemble for real clients. QUORATE_TEST_KIND=apache validates the tests against Apache ZooKeeper."""

import os
from collections.abc import Callable, Iterator

import pytest
from kazoo.client import KazooClient
from tests.support.clusters import running_ensemble
from tests.support.ensembles import OURS
from tests.support.limits import TIMEOUT_S

Connect = Callable[..., KazooClient]


@pytest.fixture(scope="session")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    kind = os.environ.get("QUORATE_TEST_KIND", OURS)
    properties = {"zookeeper.extendedTypesEnabled": "true"}
    with running_ensemble(kind, tmp_path_factory.mktemp("clients"), 3, properties=properties) as addresses:
        yield addresses


@pytest.fixture
def connect(hosts: str) -> Iterator[Connect]:
    """A factory of started kazoo clients, which are stopped at the end of the test."""
    clients: list[KazooClient] = []

    def make() -> KazooClient:
        client = KazooClient(hosts=hosts, timeout=30.0)
        clients.append(client)
        client.start(timeout=TIMEOUT_S)
        return client

    yield make
    for client in clients:
        client.stop()
        client.close()
