"""No acknowledged write is lost while servers join, leave and are replaced under faults.

All sides of a partition get writes. So if two leaders commit, one of them loses what it has acknowledged.
"""

import json
import time
from typing import Any

import pytest
from tests.support import soaking
from tests.support.virtual_cluster import VirtualCluster

from quorate.common.time_units import SECOND

pytestmark = pytest.mark.slow

ACTIONS = ("split", "heal", "block", "crash", "pause", "slow", "wipe", *("start", "leave", "remove") * 2)


def may_wipe(cluster: VirtualCluster) -> bool:
    """Return whether all servers run and vote, so that the cluster survives a lost disk and a removal under way."""
    ids = {server.state.id for server in cluster.servers}
    return all({voter.id for voter in server.state.voters} == ids for server in cluster.servers)


def disturb(cluster: VirtualCluster) -> None:
    random, servers = cluster.random, cluster.servers
    server, other = random.sample(servers, 2)
    action = random.choice(ACTIONS)
    if action == "start":
        for one in servers:
            one.start()
    elif action in ("heal", "split"):
        cluster.network.heal()
        if action == "split":
            side = random.sample(servers, random.randint(1, 2))
            cluster.split(side, [one for one in servers if one not in side])
    elif action == "block":
        cluster.network.block(server.machine, other.machine)
    elif action == "crash":
        server.crash(power_lost=random.random() < 0.5)
    elif action == "pause":
        server.machine.pause(cluster.scheduler.now + random.randrange(6 * SECOND))
    elif action == "slow" and server.component is not None:
        server.state_disk.slowdown = random.choice([1, 100, 1000])
    elif action == "wipe" and may_wipe(cluster):
        server.wipe()
    elif action == "leave":
        server.leave()
    elif action == "remove":
        server.send("DELETE", f"operator/raft/peer?id={other.name}")


def run(seed: int, steps: int) -> VirtualCluster:
    cluster = VirtualCluster(seed, 1 + seed % 4, 4 - seed % 4)
    for _ in range(steps):
        disturb(cluster)
        for _ in range(cluster.random.choice([1, 1, 2, 6])):
            cluster.write(cluster.random.choice(cluster.servers))
            cluster.run(cluster.random.choice([0.005, 0.05, 0.3, 1]))
    cluster.network.heal()
    # A server may still be leaving.
    for _ in range(20):
        for server in cluster.servers:
            server.start()
            server.state_disk.restore_speed()
        cluster.run(1)
    cluster.await_voters(cluster.servers)
    cluster.assert_nothing_is_lost(cluster.servers)
    return cluster


def test_no_write_is_lost_under_random_faults() -> None:
    assert run(seed=1, steps=20).written


@pytest.mark.soak
@pytest.mark.chaos
def test_no_write_is_lost_for_fresh_seeds(report: list[str]) -> None:
    first = seed = soaking.seed()
    end = time.monotonic() + soaking.seconds(200)
    while time.monotonic() < end:
        try:
            run(seed, steps=60)
        except Exception as error:
            error.add_note(f"QUORATE_SEED={seed} repeats this run")
            raise
        seed += 1
    report.append(f"changes of Consul servers: {seed - first} seeds from {first}")


def test_a_voter_that_no_server_knows_is_removed() -> None:
    """Only the leader has seen a new server. It crashes during the admission, and the new server loses its disk."""
    cluster = VirtualCluster(1, 3, 1)
    *founders, joiner = cluster.servers
    leader = cluster.leader()
    others = [one for one in founders if one is not leader]
    leader.state_disk.slowdown = 10**6
    cluster.split([joiner], others)
    joiner.start()
    assert cluster.run(20, lambda: all(len(one.state.voters) == 4 for one in others))
    joiner.wipe()
    leader.crash()
    leader.start()
    assert cluster.run(30, lambda: all(one.healthy and len(one.state.voters) == 3 for one in others))


def test_a_joiner_that_dies_does_not_delay_the_next_one() -> None:
    cluster = VirtualCluster(1, 1, 2)
    founder, dying, joiner = cluster.servers
    dying.start()
    assert cluster.run(10, lambda: founder.is_changing)
    dying.crash()
    joiner.start()
    assert cluster.run(15, lambda: joiner.healthy)


def test_a_server_expects_files_of_the_store_only_after_it_has_written_one() -> None:
    """Otherwise a crash during its first write would make it refuse to start."""
    cluster = VirtualCluster(1, 3, 0, wait=False)
    server = cluster.servers[-1]
    assert cluster.run(20, lambda: server.component is not None and server.component._store is not None)
    component: Any = server.component
    journal = component._store.disks[0]
    journal.slowdown = 10**6
    assert cluster.run(20, lambda: cluster.servers[0].healthy)
    assert not cluster.run(2, lambda: server.state.served)
    journal.restore_speed()
    assert cluster.run(20, lambda: server.state.served)


def test_the_cluster_is_not_healthy_until_the_replacement_of_a_server_votes() -> None:
    """The old server is removed first. An operator who stops another one before the addition loses the quorum."""
    cluster = VirtualCluster(1, 3, 0)
    leader = cluster.leader()
    replaced = next(one for one in cluster.servers if one is not leader)
    replaced.wipe()
    replaced.start()
    assert cluster.run(10, lambda: len(leader.state.voters) == 2)
    while (response := leader.call("GET", "operator/autopilot/health")).status != 200:
        assert cluster.scheduler.now < 60 * SECOND, response.body
        cluster.run(0.001)
    assert json.loads(response.body)["FailureTolerance"] == 1
    leader.crash()
    replaced.succeed("PUT", "kv/a", 1)
