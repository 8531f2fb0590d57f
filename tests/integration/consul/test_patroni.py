"""Patroni keeps one PostgreSQL writable by a session in the store. Its leader is cut off from everybody: there must never be two that take writes.

The leader gives up when it has not reached the store for its TTL. It asks for sessions of half its TTL, because Consul's live twice as long as they say.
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
from tests.support.consul import Consul, why_no_consul
from tests.support.kvcluster import KvCluster
from tests.support.namespaces import Network, network_or_skip
from tests.support.patroni import LOOP_WAIT, PATIENCE, SCOPE, PatroniCluster, Writers, why_no_patroni
from tests.support.processes import wait_until

STORE = 3
"""Members of the store; PostgreSQL's namespaces come after theirs."""
ROUNDS = 10
ROUND_SECONDS = 45.0
"""About as long as it takes to cut a leader off and to have both again."""


@contextmanager
def network_of(servers: int) -> Iterator[Network]:
    if reason := why_no_patroni():
        pytest.skip(reason)
    with network_or_skip(STORE + servers) as network:
        yield network


def renewed(store: str) -> None:
    """Wait until the leader has just renewed its session: it writes its position next."""
    url, index = f"http://{store}/v1/kv/service/{SCOPE}/status", "0"
    for _ in range(2):
        with urllib.request.urlopen(f"{url}?index={index}&wait=60s", timeout=PATIENCE) as answer:
            json.loads(answer.read())
            index = answer.headers["X-Consul-Index"]


def cut_off(cluster: PatroniCluster, store: str, delay: float) -> tuple[float, float]:
    """Cut the leader off, ``delay`` seconds after it renewed its session. Seconds from then to its last write, and to the first write elsewhere."""
    old = cluster.primary()
    (new,) = [member for member in cluster.members if member is not old]
    with Writers(cluster) as writers:
        renewed(store)
        time.sleep(delay)
        cluster.network.isolate(old.index)
        cut = time.monotonic()
        wait_until(lambda: writers.first(new, cut) > 0, PATIENCE, "the other one takes writes")
        wait_until(
            lambda: old.asked("select not pg_is_in_recovery()") is not True, PATIENCE, "the old one has given up"
        )
    last, first = writers.last(old), writers.first(new, cut)
    assert last > cut - 1, "it was writable until it was cut off"
    assert last < first, f"two took writes for {last - first:.1f} s"
    return last - cut, first - cut


@pytest.mark.timeout(1200)
def test_a_leader_that_is_cut_off_stops_before_another_one_begins(tmp_path: Path) -> None:
    with (
        network_of(2) as network,
        KvCluster(tmp_path, STORE, network=network) as store,
        PatroniCluster(network, dict.fromkeys((STORE, STORE + 1), store.http(1))) as cluster,
    ):
        # at the worst time: it will not look at the store for as long as it can
        cut_off(cluster, store.http(1), 0)
        # one that reaches the store ends at once
        network.heal()


@pytest.mark.soak
@pytest.mark.chaos
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("kind", ["ours", "beside", "consul"])
def test_leaders_are_cut_off_again_and_again(kind: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """``beside``: each PostgreSQL has a member of the store on its own machine and uses that one, which is cut off with it, leader or not."""
    seed = soaking.seed("QUORATE_CHAOS_SEED")
    stream = random.Random(seed)

    def tell(text: str) -> None:
        with capsys.disabled():
            sys.stdout.write(f"\n{kind}: {text}")

    tell(f"seed {seed}")
    with ExitStack() as stack:
        network = stack.enter_context(network_of(2))
        members = (STORE, STORE + 1)
        if kind == "consul":
            if reason := why_no_consul():
                pytest.skip(reason)
            consul = stack.enter_context(Consul(tmp_path / "consul", network.host(0), network.prefix(0)))
            stores = dict.fromkeys(members, consul.http)
        else:
            ours = stack.enter_context(KvCluster(tmp_path, STORE, network=network))
            stores = {0: ours.http(1), 1: ours.http(2)} if kind == "beside" else dict.fromkeys(members, ours.http(1))
        cluster = stack.enter_context(PatroniCluster(network, stores))
        for number in range(soaking.rounds(ROUNDS, ROUND_SECONDS)):
            delay = 0 if number % 2 == 0 else stream.uniform(0, LOOP_WAIT)
            last, first = cut_off(cluster, stores[cluster.primary().index], delay)
            tell(
                f"cut {delay:4.1f} s after a renewal: the old one wrote until {last:4.1f} s, the new one from {first:4.1f} s"
            )
            network.heal()
            cluster.wait()
