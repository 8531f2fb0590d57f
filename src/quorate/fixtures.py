"""Fixtures for pytest, which finds them by itself: ``zookeeper``, ``kv``, ``registry``, ``redis_sentinel`` and ``kafka``.

The first test that takes one starts its cluster, which all tests of the session share. Each test gets it empty and whole: data is removed, and faults are healed,
before the test begins. In pyproject.toml or pytest.ini ``quorate_nodes`` says how many members a service has (default: 3).

When a test fails, its report has what was done to the members, and what they logged meanwhile.
"""

import time
from collections.abc import Generator
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from quorate.testing.cluster import Cluster
    from quorate.testing.kafka import Kafka
    from quorate.testing.redis import Sentinel
    from quorate.testing.store import Kv, Registry
    from quorate.testing.zookeeper import ZooKeeper

_LINES: Final = 30
"""Of each member's log that a report has at most."""
_CLUSTERS: Final = pytest.StashKey[dict[str, "Cluster"]]()
_MARKS: Final = pytest.StashKey[list[tuple["Cluster", float, dict[str, int]]]]()
"""Of a test: its clusters, when it got them, and how long their logs were."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("quorate_nodes", "members of each service in quorate's fixtures: 1, 3 or 5", default="3")


def _cluster(request: pytest.FixtureRequest, service: str) -> "Cluster":
    """Running, empty and whole."""
    from quorate.testing.cluster import Cluster

    clusters = request.config.stash.setdefault(_CLUSTERS, {})
    cluster = clusters.get(service)
    if cluster is None:
        nodes = int(request.config.getini("quorate_nodes"))
        choice: dict[str, Any] = {service: nodes}
        clusters[service] = cluster = Cluster(**choice).start()
    else:
        cluster.heal()
        cluster.reset()
    sizes = {name: path.stat().st_size for name, path in cluster.logs().items()}
    request.node.stash.setdefault(_MARKS, []).append((cluster, time.time(), sizes))
    return cluster


def pytest_unconfigure(config: pytest.Config) -> None:
    for cluster in config.stash.get(_CLUSTERS, {}).values():
        cluster.close()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
    report = (yield).get_result()
    if report.failed and (marks := item.stash.get(_MARKS, [])):
        began = marks[0][1]
        faults = sorted([fault for cluster, since, _ in marks for fault in cluster.faults if fault[0] >= since])
        lines = [f"{at - began:8.3f} s  {what}" for at, what in faults]
        report.sections.append(("what was done to the members", "\n".join(lines) or "nothing"))
        for cluster, _, sizes in marks:
            for name, path in cluster.logs().items():
                with path.open("rb") as file:
                    file.seek(sizes.get(name, 0))
                    said = file.read().decode("utf-8", "replace").splitlines()
                if said:
                    report.sections.append((f"log of {name}", "\n".join(said[-_LINES:])))


@pytest.fixture
def zookeeper(request: pytest.FixtureRequest) -> "ZooKeeper":
    """An ensemble; ``zookeeper.hosts`` is for its clients."""
    return _cluster(request, "zookeeper").zookeeper


@pytest.fixture
def kv(request: pytest.FixtureRequest) -> "Kv":
    """The key-value store, also with Consul's API."""
    return _cluster(request, "kv").kv


@pytest.fixture
def registry(request: pytest.FixtureRequest) -> "Registry":
    """The service registry: ``consul.catalog``, ``eureka``."""
    return _cluster(request, "registry").registry


@pytest.fixture
def redis_sentinel(request: pytest.FixtureRequest) -> "Sentinel":
    """Sentinels over a real Redis or Valkey master and its replicas."""
    return _cluster(request, "sentinel").sentinel


@pytest.fixture
def kafka(request: pytest.FixtureRequest) -> "Kafka":
    """Brokers; ``kafka.hosts`` is what clients call bootstrap servers."""
    return _cluster(request, "kafka").kafka
