"""The pytest plugin with the fixtures ``zookeeper``, ``kv``, ``registry``, ``redis_sentinel`` and ``kafka``.

The first test that uses a fixture starts its cluster, which the whole session then shares. Before each test, all data
is removed and all faults are healed. ``quorate_nodes`` in pyproject.toml or pytest.ini sets the number of members per
service (default: 3).

The report of a failed test lists the injected faults and what the members logged during the test.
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
"""The maximum number of lines from each member's log in a report."""
_CLUSTERS: Final = pytest.StashKey[dict[str, "Cluster"]]()
_MARKS: Final = pytest.StashKey[list[tuple["Cluster", float, dict[str, int]]]]()
"""For each cluster that a test uses: the cluster, the time when the test got it, and the sizes of its logs then."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register the ini option ``quorate_nodes``, the number of members per service (pytest hook)."""
    parser.addini("quorate_nodes", "number of members per service in quorate's fixtures: 1, 3 or 5", default="3")


def _cluster(request: pytest.FixtureRequest, service: str) -> "Cluster":
    """Return the service's cluster, running, empty and without faults."""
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
    """Close the clusters that the fixtures started (pytest hook)."""
    for cluster in config.stash.get(_CLUSTERS, {}).values():
        cluster.close()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
    """Add the injected faults and the members' logs to the report of a failed test (pytest hook).

    Fault times are in seconds since the test first used a cluster. Of each log, only the last lines written during the
    test are shown.
    """
    report = (yield).get_result()
    if report.failed and (marks := item.stash.get(_MARKS, [])):
        began = marks[0][1]
        faults = sorted([fault for cluster, since, _ in marks for fault in cluster.faults if fault[0] >= since])
        lines = [f"{at - began:8.3f} s  {what}" for at, what in faults]
        report.sections.append(("injected faults", "\n".join(lines) or "nothing"))
        for cluster, _, sizes in marks:
            for name, path in cluster.logs().items():
                with path.open("rb") as file:
                    file.seek(sizes.get(name, 0))
                    logged = file.read().decode("utf-8", "replace").splitlines()
                if logged:
                    report.sections.append((f"log of {name}", "\n".join(logged[-_LINES:])))


@pytest.fixture
def zookeeper(request: pytest.FixtureRequest) -> "ZooKeeper":
    """Return a ZooKeeper ensemble. Clients connect to ``zookeeper.hosts``."""
    return _cluster(request, "zookeeper").zookeeper


@pytest.fixture
def kv(request: pytest.FixtureRequest) -> "Kv":
    """Return the key-value store, which also serves Consul's API."""
    return _cluster(request, "kv").kv


@pytest.fixture
def registry(request: pytest.FixtureRequest) -> "Registry":
    """Return the service registry. Clients connect to ``registry.consul`` or ``registry.eureka``."""
    return _cluster(request, "registry").registry


@pytest.fixture
def redis_sentinel(request: pytest.FixtureRequest) -> "Sentinel":
    """Return sentinels that monitor a real Redis or Valkey master and its replicas."""
    return _cluster(request, "sentinel").sentinel


@pytest.fixture
def kafka(request: pytest.FixtureRequest) -> "Kafka":
    """Return Kafka brokers. ``kafka.hosts`` is the value for ``bootstrap.servers``."""
    return _cluster(request, "kafka").kafka
