"""A three-member ensemble for real clients. QUORATE_TEST_KIND=apache validates the tests against Apache ZooKeeper."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from tests.support.ensembles import OURS, Ensemble

Connect = Callable[..., KazooClient]


@pytest.fixture(scope="session")
def ensemble(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ensemble]:
    kind = os.environ.get("QUORATE_TEST_KIND", OURS)
    folder: Path = tmp_path_factory.mktemp("clients")
    settings = {"extendedTypesEnabled": "true"}
    properties = {"zookeeper.extendedTypesEnabled": "true"}
    with Ensemble([kind] * 3, folder, settings=settings, properties=properties) as members:
        yield members


@pytest.fixture
def connect(ensemble: Ensemble) -> Iterator[Connect]:
    """A factory of started kazoo clients, which are stopped at the end of the test."""
    clients: list[KazooClient] = []

    def make() -> KazooClient:
        client = KazooClient(hosts=ensemble.addresses, timeout=30.0)
        clients.append(client)
        client.start(timeout=60)
        return client

    yield make
    for client in clients:
        client.stop()
        client.close()
