"""Three nodes of Kafka, acks=all, two in-sync replicas at least: no acknowledged record is lost, none is there twice, and everybody sees one order, whatever happens to one node.

``make test`` runs each fault once, ``make soak`` in any order for as long as it has. QUORATE_TEST_KIND=apache puts the original in our place, to test the tests.
"""

import json
import os
import random
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.faults.chaos.kafka.workload import PATIENCE, JavaLoad, Load
from tests.support import soaking
from tests.support.kafka import OURS, Cluster, Node, Tools, why_no_apache
from tests.support.namespaces import Network, network_or_skip
from tests.support.processes import wait_until

NODES = 3
SECONDS = float(os.environ.get("QUORATE_CHAOS_SECONDS", "60"))
QUICK = {
    # a node that hangs counts as dead after four seconds, not nine; less would make a machine that is busy with other tests look dead
    "broker.session.timeout.ms": "4000",
    "broker.heartbeat.interval.ms": "500",
    "replica.lag.time.max.ms": "5000",
    "controller.quorum.election.timeout.ms": "2000",
    "min.insync.replicas": "2",
}


class Scene:
    def __init__(self, cluster: Cluster, network: Network, load: Load) -> None:
        self.cluster = cluster
        self.network = network
        self.load = load

    def leader(self) -> Node:
        return self.cluster.node(self.load.leader())

    def back(self, node: Node) -> None:
        """The node starts again and gets all its replicas in sync."""
        node.start()
        self.load.whole()


def crash(scene: Scene) -> None:
    node = scene.leader()
    node.kill()
    scene.load.going()
    scene.back(node)


def pause(scene: Scene) -> None:
    """It hangs for longer than its session lasts, and then goes on as if nothing had been."""
    node = scene.leader()
    node.pause()
    scene.load.going()
    node.resume()
    scene.load.whole()


def cut(scene: Scene) -> None:
    """The leader and its clients no longer hear the other nodes, which go on without it."""
    index = scene.load.leader() - 1
    scene.network.cut(index, [other for other in range(NODES) if other != index])
    wait_until(lambda: scene.load.leader() != index + 1, PATIENCE, "another node leads")
    scene.load.going()
    scene.network.heal()
    scene.load.whole()


def half_cut(scene: Scene) -> None:
    """Two nodes do not hear one another; both hear the third."""
    index = scene.load.leader() - 1
    scene.network.cut(index, [(index + 1) % NODES])
    scene.load.going()
    scene.network.heal()
    scene.load.whole()


def wipe(scene: Scene) -> None:
    node = scene.leader()
    node.kill()
    node.wipe()
    scene.load.going()
    scene.back(node)


def roll(scene: Scene) -> None:
    """Each node is stopped in order, and started again."""
    for node in scene.cluster.nodes:
        node.stop()
        scene.load.going()
        scene.back(node)


def outage(scene: Scene) -> None:
    """All nodes die at once, in the middle of their work."""
    for node in scene.cluster.nodes:
        node.process.signal(signal.SIGKILL)
    for node in scene.cluster.nodes:
        node.kill()
    scene.cluster.start()
    scene.load.going()
    scene.load.whole()


def mute(scene: Scene) -> None:
    """The leader hears nobody, clients neither, while another node dies; it comes back to a cluster of two that may have gone on."""
    index = scene.load.leader() - 1
    other = scene.cluster.nodes[(index + 1) % NODES]
    scene.network.isolate(index)
    scene.load.going()
    other.kill()
    scene.network.heal()
    scene.load.going()
    scene.back(other)


FAULTS = (crash, pause, cut, half_cut, mute, wipe, outage, roll)


@pytest.fixture
def scene(tmp_path: Path) -> Iterator[Scene]:
    kind = os.environ.get("QUORATE_TEST_KIND", OURS)
    with network_or_skip(NODES) as network:
        hosts = [(network.host(index), network.prefix(index)) for index in range(NODES)]
        with Cluster(kind, tmp_path, settings=QUICK, hosts=hosts) as cluster, Load(cluster) as load:
            yield Scene(cluster, network, load)


@pytest.mark.timeout(900)
def test_each_fault(scene: Scene, tmp_path: Path, report: list[str]) -> None:
    if reason := why_no_apache():
        pytest.skip(reason)
    java = JavaLoad(scene.load, tmp_path)
    try:
        for fault in FAULTS:
            began = time.monotonic()
            fault(scene)
            whole = time.monotonic() - began
            report.append(f"kafka, {fault.__name__}: {whole:.1f} s until all replicas were in sync again")
        move(scene, tmp_path)
        assert scene.load.judge() == []
        assert java.judge() == []
    finally:
        java.close()


def move(scene: Scene, folder: Path) -> None:
    """Under load, every partition loses a replica, and then gets it back as its leader: all its records are copied."""
    plan = folder / "plan.json"
    command = ("reassign.ReassignPartitionsCommand", "--reassignment-json-file", str(plan))
    with Tools(scene.cluster) as tools:
        for shifts in ((0, 1), (2, 0, 1)):
            partitions = [
                {
                    "topic": scene.load.topic,
                    "partition": partition,
                    "replicas": [(partition + shift) % NODES + 1 for shift in shifts],
                }
                for partition in range(scene.load.partitions)
            ]
            plan.write_text(json.dumps({"version": 1, "partitions": partitions}))
            tools.admin(*command, "--execute")
            wait_until(
                lambda: tools.admin(*command, "--verify").count("is completed") == scene.load.partitions,
                PATIENCE,
                "the reassignment is completed",
            )
            scene.load.going()
        tools.admin("LeaderElectionCommand", "--election-type", "preferred", "--all-topic-partitions")
    scene.load.going()


@pytest.mark.soak
@pytest.mark.chaos
@pytest.mark.timeout(3600)
def test_faults_in_any_order(scene: Scene, report: list[str]) -> None:
    seed = soaking.seed("QUORATE_CHAOS_SEED")
    stream = random.Random(seed)
    deadline = time.monotonic() + soaking.seconds(SECONDS)
    done = []
    while time.monotonic() < deadline:
        fault = stream.choice(FAULTS)
        done.append(fault.__name__)
        fault(scene)
    wrong = scene.load.judge()
    report.append(f"kafka, seed {seed}: {len(done)} faults, {scene.load.history.acknowledged():,} operations succeeded")
    assert wrong == [], f"after {' '.join(done)}"
