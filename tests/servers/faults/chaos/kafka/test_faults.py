"""Three Kafka nodes under faults, with acks=all and min.insync.replicas=2.

No acknowledged record may be lost or duplicated, and all consumers must see the same order. CI injects the faults of
``IN_CI``. ``make soak`` injects each fault once, and then in random order for its time budget. QUORATE_TEST_KIND=apache
runs Apache Kafka instead, to validate the tests.
"""

import json
import os
import random
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest
from tests.servers.faults.chaos.kafka.workload import JavaLoad, Load
from tests.support import soaking
from tests.support.kafka import OURS, Cluster, Node, Tools, why_no_apache
from tests.support.limits import TIMEOUT_S
from tests.support.namespaces import Network, network_or_skip
from tests.support.processes import wait_until

NODES = 3
SECONDS = float(os.environ.get("QUORATE_CHAOS_SECONDS", "60"))
SETTINGS = {
    # A hung node is fenced after four seconds instead of nine. Less would fence healthy nodes on a busy machine.
    "broker.session.timeout.ms": "4000",
    "broker.heartbeat.interval.ms": "500",
    "replica.lag.time.max.ms": "5000",
    "controller.quorum.election.timeout.ms": "2000",
    "min.insync.replicas": "2",
}


class Environment:
    def __init__(self, cluster: Cluster, network: Network, load: Load) -> None:
        self.cluster = cluster
        self.network = network
        self.load = load

    def leader(self) -> Node:
        return self.cluster.node(self.load.leader())

    def restart(self, node: Node) -> None:
        """Restart the node, and wait until all replicas are in sync."""
        node.start()
        self.load.wait_in_sync()


def crash(env: Environment) -> None:
    node = env.leader()
    node.kill()
    env.load.wait_for_write()
    env.restart(node)


def pause(env: Environment) -> None:
    """Pause the leader for longer than its session timeout, then resume it."""
    node = env.leader()
    node.pause()
    env.load.wait_for_write()
    node.resume()
    env.load.wait_in_sync()


def cut(env: Environment) -> None:
    """Partition the leader from the other nodes, which elect a new leader."""
    index = env.load.leader() - 1
    env.network.cut(index, [other for other in range(NODES) if other != index])
    wait_until(lambda: env.load.leader() != index + 1, TIMEOUT_S, "another node leads")
    env.load.wait_for_write()
    env.network.heal()
    env.load.wait_in_sync()


def half_cut(env: Environment) -> None:
    """Cut the link between two nodes. Both still reach the third."""
    index = env.load.leader() - 1
    env.network.cut(index, [(index + 1) % NODES])
    env.load.wait_for_write()
    env.network.heal()
    env.load.wait_in_sync()


def wipe(env: Environment) -> None:
    node = env.leader()
    node.kill()
    node.wipe()
    env.load.wait_for_write()
    env.restart(node)


def roll(env: Environment) -> None:
    """Restart each node gracefully, one at a time."""
    for node in env.cluster.nodes:
        node.stop()
        env.load.wait_for_write()
        env.restart(node)


def outage(env: Environment) -> None:
    """Kill all nodes at once under load."""
    for node in env.cluster.nodes:
        node.process.signal(signal.SIGKILL)
    for node in env.cluster.nodes:
        node.kill()
    env.cluster.start()
    env.load.wait_for_write()
    env.load.wait_in_sync()


def isolate_and_crash(env: Environment) -> None:
    """Isolate the leader from nodes and clients, and kill a second node before the leader returns."""
    index = env.load.leader() - 1
    other = env.cluster.nodes[(index + 1) % NODES]
    env.network.isolate(index)
    env.load.wait_for_write()
    other.kill()
    env.network.heal()
    env.load.wait_for_write()
    env.restart(other)


FAULTS = (crash, pause, cut, half_cut, isolate_and_crash, wipe, outage, roll)
IN_CI = (pause, isolate_and_crash, wipe, roll)
"""A pause, a partition, a crash, a lost disk and a graceful restart."""


@pytest.fixture
def env(tmp_path: Path) -> Iterator[Environment]:
    kind = os.environ.get("QUORATE_TEST_KIND", OURS)
    with network_or_skip(NODES) as network:
        hosts = [(network.host(index), network.prefix(index)) for index in range(NODES)]
        with Cluster(kind, tmp_path, settings=SETTINGS, hosts=hosts) as cluster, Load(cluster) as load:
            yield Environment(cluster, network, load)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("faults", [IN_CI, pytest.param(FAULTS, marks=pytest.mark.soak)], ids=["some", "all"])
def test_each_fault_loses_no_record(
    env: Environment, faults: Sequence[Callable[[Environment], None]], tmp_path: Path, report: list[str]
) -> None:
    if reason := why_no_apache():
        pytest.skip(reason)
    java = JavaLoad(env.load, tmp_path)
    try:
        for fault in faults:
            began = time.monotonic()
            fault(env)
            whole = time.monotonic() - began
            report.append(f"kafka, {fault.__name__}: {whole:.1f} s until all replicas were in sync again")
        move(env, tmp_path)
        assert env.load.verify() == []
        assert java.verify() == []
    finally:
        java.close()


def move(env: Environment, folder: Path) -> None:
    """Under load, remove a replica from each partition and add it back as leader, which copies all records."""
    plan = folder / "plan.json"
    command = ("reassign.ReassignPartitionsCommand", "--reassignment-json-file", str(plan))
    with Tools(env.cluster) as tools:
        for shifts in ((0, 1), (2, 0, 1)):
            partitions = [
                {
                    "topic": env.load.topic,
                    "partition": partition,
                    "replicas": [(partition + shift) % NODES + 1 for shift in shifts],
                }
                for partition in range(env.load.partitions)
            ]
            plan.write_text(json.dumps({"version": 1, "partitions": partitions}))
            tools.admin(*command, "--execute")
            wait_until(
                lambda: tools.admin(*command, "--verify").count("is completed") == env.load.partitions,
                TIMEOUT_S,
                "the reassignment is completed",
            )
            env.load.wait_for_write()
        tools.admin("LeaderElectionCommand", "--election-type", "preferred", "--all-topic-partitions")
    env.load.wait_for_write()


@pytest.mark.soak
@pytest.mark.chaos
@pytest.mark.timeout(3600)
def test_random_faults_lose_no_record(env: Environment, report: list[str]) -> None:
    seed = soaking.seed("QUORATE_CHAOS_SEED")
    stream = random.Random(seed)
    deadline = time.monotonic() + soaking.seconds(SECONDS)
    done = []
    while time.monotonic() < deadline:
        fault = stream.choice(FAULTS)
        done.append(fault.__name__)
        fault(env)
    wrong = env.load.verify()
    report.append(f"kafka, seed {seed}: {len(done)} faults, {env.load.history.acknowledged():,} operations succeeded")
    assert wrong == [], f"after {' '.join(done)}"
