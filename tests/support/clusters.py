"""Clusters from ``quorate.testing``, which tests use with the exceptions in docs/internals/development.md."""

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from tests.support.ensembles import OURS, SETTINGS, Ensemble
from tests.support.kv_status import agreed_leader
from tests.support.limits import TIMEOUT_S

from quorate.clients.kv.sync import Client
from quorate.cluster.child import DOWN
from quorate.cluster.control_client import ControlClient
from quorate.common.address import split_host_port
from quorate.testing import Cluster, KvService, Registry, RegistryService, ZooKeeper


@contextmanager
def running_cluster(**services: Any) -> Iterator[Cluster]:
    """Run a ``Cluster``, and fail if a member exits by itself. The supervisor would hide that by restarting it.

    The members sync their files, so that the tests run the disk code of production.

    Args:
        services: The arguments of ``Cluster``.
    """
    with Cluster(**{"fsync": True, **services}) as cluster:
        try:
            yield cluster
        finally:
            _assert_no_crash(cluster)


def _assert_no_crash(cluster: Cluster) -> None:
    with closing(ControlClient(cluster.data_dir)) as control:
        events = control.events()
    exits = Counter(event.member for event in events if event.what == DOWN)
    injected = Counter(event.member for event in events if event.what in ("kill", "stop"))
    for name in exits - injected:
        raise AssertionError(f"{name} exited by itself:\n{cluster.logs()[name].read_text(errors='replace')[-4000:]}")


def steady_registry_spec(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments for three servers that keep their leader when the machine stalls.

    Consul's clients do not retry a write.
    """
    return {"registry": Registry(3, config={"performance.raft_multiplier": 10, **settings}), "zookeeper": 1}


def zookeeper_spec(nodes: int = 1, settings: Mapping[str, str] | None = None) -> ZooKeeper:
    """Return an ensemble with Apache's usual timeouts. With the shorter default ones, a busy machine causes elections.

    It has no limit on connections, because many tests share it.

    Args:
        nodes: The number of members.
        settings: Further keys of zoo.cfg.
    """
    return ZooKeeper(nodes, config={**SETTINGS, "maxClientCnxns": "0", **(settings or {})})


@contextmanager
def running_ensemble(
    kind: str,
    folder: Path,
    nodes: int = 1,
    settings: Mapping[str, str] | None = None,
    properties: dict[str, str] | None = None,
) -> Iterator[str]:
    """Run Quorate's or Apache's ensemble for a test that needs only the connect string, and yield that string.

    Args:
        kind: OURS or THEIRS.
        folder: The directory for the configuration, data and logs.
        nodes: The number of members.
        settings: Further keys of zoo.cfg.
        properties: Java system properties for Apache's members.
    """
    if kind == OURS:
        with running_cluster(zookeeper=zookeeper_spec(nodes, settings), data_dir=folder / "data") as cluster:
            yield cluster.zookeeper.hosts
    else:
        with Ensemble([kind] * nodes, folder, dict(settings or {}), properties=properties) as ensemble:
            yield ensemble.addresses


def servers_of(ensemble: str) -> list[tuple[str, int]]:
    """Return the host and port of each server in a connect string."""
    return [split_host_port(address) for address in ensemble.split(",")]


def http_addresses(service: KvService | RegistryService) -> list[str]:
    """Return each member's HTTP address, as ``host:port``."""
    return [f"127.0.0.1:{member.ports['http']}" for member in service.members]


def store_client(store: KvService) -> Client:
    """Return a blocking client whose timeout suits a busy machine."""
    return Client(store.hosts, timeout=TIMEOUT_S)


def steady_leader(store: KvService) -> int:
    """Wait until all members of the store agree on the leader, and return its number."""
    return agreed_leader(dict(enumerate(http_addresses(store), 1)))
