"""Patroni uses a session in the store to keep one PostgreSQL primary. A partition must never cause two primaries.

The primary demotes itself when it has not reached the store for one TTL. It requests sessions of half its TTL, because
Consul's sessions live for twice their TTL.
"""

import json
import random
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from tests.support import soaking
from tests.support.consul import why_no_consul
from tests.support.consul_agents import Consul
from tests.support.namespaces import Network, network_or_skip
from tests.support.patroni import LOOP_WAIT, SCOPE, TIMEOUT, PatroniCluster, Writers, why_no_patroni
from tests.support.processes import wait_until
from tests.support.registry_nodes import RegistryNodes

STORE = 3
"""The number of store members. The PostgreSQL namespaces follow theirs."""
ROUNDS = 10
ROUND_SECONDS = 45.0
"""The approximate time to partition the primary and to recover both servers."""


@contextmanager
def network_of(servers: int) -> Iterator[Network]:
    if reason := why_no_patroni():
        pytest.skip(reason)
    with network_or_skip(STORE + servers) as network:
        yield network


def wait_for_renewal(store: str) -> None:
    """Wait until the primary has just renewed its session. It writes its WAL position right afterwards."""
    url, index = f"http://{store}/v1/kv/service/{SCOPE}/status", "0"
    for _ in range(2):
        with urllib.request.urlopen(f"{url}?index={index}&wait=60s", timeout=TIMEOUT) as response:
            json.loads(response.read())
            index = response.headers["X-Consul-Index"]


def partition_primary(cluster: PatroniCluster, store: str, delay: float) -> tuple[float, float]:
    """Partition the primary ``delay`` seconds after it renewed its session.

    Returns:
        The seconds from the partition to the old primary's last write, and to the new primary's first write.
    """
    old = cluster.primary()
    (new,) = [member for member in cluster.members if member is not old]
    with Writers(cluster) as writers:
        wait_for_renewal(store)
        time.sleep(delay)
        cluster.network.isolate(old.index)
        cut = time.monotonic()
        wait_until(lambda: writers.first(new, cut) > 0, TIMEOUT, "the new primary accepts writes")
        wait_until(
            lambda: old.query_value("select not pg_is_in_recovery()") is not True,
            TIMEOUT,
            "the old primary is demoted",
        )
    last, first = writers.last(old), writers.first(new, cut)
    assert last > cut - 1, "the old primary was writable until the partition"
    assert last < first, f"two primaries accepted writes for {last - first:.1f} s"
    return last - cut, first - cut


def servers_in(network: Network, folder: Path) -> RegistryNodes:
    """Return servers in the first namespaces."""
    hosts, prefixes = [network.host(at) for at in range(STORE)], [network.prefix(at) for at in range(STORE)]
    return RegistryNodes(folder, STORE, hosts=hosts, prefixes=prefixes)


@pytest.mark.timeout(1200)
def test_partitioned_primary_stops_before_a_new_one_starts(tmp_path: Path) -> None:
    with (
        network_of(2) as network,
        servers_in(network, tmp_path) as store,
        PatroniCluster(network, dict.fromkeys((STORE, STORE + 1), store.http[0])) as cluster,
    ):
        # This is the worst moment, because the primary's next poll of the store is furthest away.
        partition_primary(cluster, store.http[0], 0)
        # Patroni shuts down at once if it can reach the store.
        network.heal()


@pytest.mark.soak
@pytest.mark.chaos
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("kind", ["ours", "beside", "consul"])
def test_repeated_partitions_of_the_primary(kind: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """With ``beside``, each PostgreSQL server uses a store member on its own machine.

    That member is partitioned together with the server, whether or not it leads the store.
    """
    seed = soaking.seed("QUORATE_CHAOS_SEED")
    rng = random.Random(seed)

    def log(text: str) -> None:
        with capsys.disabled():
            sys.stdout.write(f"\n{kind}: {text}")

    log(f"seed {seed}")
    with ExitStack() as stack:
        network = stack.enter_context(network_of(2))
        members = (STORE, STORE + 1)
        if kind == "consul":
            if reason := why_no_consul():
                pytest.skip(reason)
            consul = stack.enter_context(Consul(tmp_path / "consul", network.host(0), network.prefix(0)))
            stores = dict.fromkeys(members, consul.http)
        else:
            ours = stack.enter_context(servers_in(network, tmp_path))
            stores = {0: ours.http[0], 1: ours.http[1]} if kind == "beside" else dict.fromkeys(members, ours.http[0])
        cluster = stack.enter_context(PatroniCluster(network, stores))
        for number in range(soaking.rounds(ROUNDS, ROUND_SECONDS)):
            delay = 0 if number % 2 == 0 else rng.uniform(0, LOOP_WAIT)
            last, first = partition_primary(cluster, stores[cluster.primary().index], delay)
            log(
                f"cut {delay:4.1f} s after a renewal: "
                f"the old primary wrote until {last:4.1f} s, the new one from {first:4.1f} s"
            )
            network.heal()
            cluster.wait()
