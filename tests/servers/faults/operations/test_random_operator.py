"""The random operator with real processes (tests/support/random_operator).

To repeat a failure, add the sequence from its note to ``SEQUENCES``.
"""

import contextlib
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from random import Random

import pytest
from tests.support import kafka, processes, soaking
from tests.support.random_operator.clusters import CLUSTERS
from tests.support.random_operator.machine import explore, possible_step
from tests.support.random_operator.model import Observer, Operator, Step, parse
from tests.support.random_operator.servers import Servers
from tests.support.random_operator.system import System

pytestmark = pytest.mark.slow

WITH_ORIGINAL = [name for name in CLUSTERS if name.startswith(("zookeeper", "kafka"))]

SHORT = {
    "store": "wipe 1; repair",
    "consul": "restore 1; repair",
    "zookeeper": "unmount 1 log; unmount 2 log; start 1; start 2; repair",
    "kafka-static": "unmount 1 second; start 1; repair",
}
ROWS = (
    "restore 1; repair; outage; restore 1; start 1; repair; restore 1; restore 2; repair; "
    "kill 2; write; kill 3; restore 1; start 1; repair; "
    "kill 1; kill 2; kill 3; start 1; kill 1; start 2; kill 2; start 3; kill 3; repair"
)
"""The rows of the matrix with old snapshots, and with members that start alone.

A member that is down may miss entries that are not items, such as a new leader's first. The model tracks only items, so
the ``write`` tells it that member 2 is behind, and can begin a second history together with the restored member.
"""
SEQUENCES = [
    *[(cluster, ROWS) for cluster in ("store", "consul", "zookeeper", "kafka-static")],
    ("store", "wipe 1; repair; wipe 2; repair; wipe 3; repair; wipe 1; wipe 2; repair"),
    ("store", "copy; readdress 1; readdress 2; readdress 3; repair; edit; repair"),
    ("consul", "copy; grow; shrink 1; wipe 2; wipe 3; repair"),
    ("zookeeper", "unmount 1 log; unmount 2 log; unmount 3 log; start 1; start 2; start 3; repair"),
    ("zookeeper", "kill 3; restore 1; restore 2; start 1; start 2; write; repair"),
    ("zookeeper", "copy; grow; shrink 1; readdress 2; wipe 3; repair"),
    ("zookeeper-standalone", "edit; start 2; start 3; repair"),
    ("kafka-static", "unmount 1; unmount 2; start 1; start 2; write; repair; wipe 1; wipe 2; repair"),
    ("kafka-dynamic", "readdress 1; repair; readdress 2; repair; readdress 3; repair; grow; shrink 1"),
    ("kafka-image", "kill 3; unmount 1; unmount 2; start 1; start 2; write; repair"),
    ("kafka-defaults", "outage; wipe 3; repair; move 2; start 2; repair; rewind 3; start 3; write; repair"),
    ("kafka-single", "edit; start 2; start 3; repair"),
    # If members 1 and 2 elect a leader before member 3 has started, member 3 may stop, which the liveness
    # check exempts. The originals keep it running. See ``old_and_behind_by_an_election`` in test_originals.py.
    *[
        (cluster, "restore 1; repair; kill 2; kill 3; restore 1; start 1; repair")
        for cluster in ("store", "consul", "zookeeper", "kafka-static")
    ],
]
STEPS = 8
SEQUENCE_S = 90.0
"""The usual duration of a random sequence."""


def compare_with_original(cluster: str, ours: Operator, root: Path) -> None:
    """Replay a sequence on Apache's servers. Where they keep an item or recover by themselves, ours must have too."""
    if reason := (kafka if cluster.startswith("kafka") else processes).why_no_apache():
        pytest.skip(reason)
    # The comparison ends with the first repair that Apache's servers fail.
    with Observer(CLUSTERS[cluster](root, System(), apache=True)) as theirs, contextlib.suppress(AssertionError):
        theirs.replay(ours.sequence)
    for our, their in zip(ours.repairs, theirs.repairs, strict=False):
        # Apache's servers discard the committed entries that a quorum lacks, which may be no items. Ours refuse.
        needed_help = our.remedies and not our.had_two_histories
        assert their.remedies or not needed_help, f"Apache's servers recover by themselves after: {ours.sequence}"
        assert not our.lost & their.served, f"Apache's servers keep more after: {ours.sequence}"


@pytest.mark.parametrize(
    "cluster", [name if name == "zookeeper" else pytest.param(name, marks=pytest.mark.soak) for name in SHORT]
)
def test_short_sequence(cluster: str, tmp_path: Path) -> None:
    system = System()
    system.settle_s = 0.1
    with Operator(CLUSTERS[cluster](tmp_path, system)) as operator:
        operator.replay(SHORT[cluster])


@pytest.mark.soak
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(("cluster", "sequence"), SEQUENCES)
def test_long_sequence(cluster: str, sequence: str, tmp_path_factory: pytest.TempPathFactory) -> None:
    with Operator(CLUSTERS[cluster](tmp_path_factory.mktemp("ours"), System())) as operator:
        operator.replay(sequence)
    if cluster in WITH_ORIGINAL:
        compare_with_original(cluster, operator, tmp_path_factory.mktemp("apache"))


@pytest.mark.soak
@pytest.mark.chaos
@pytest.mark.parametrize("cluster", CLUSTERS)
def test_random_sequences(cluster: str, tmp_path_factory: pytest.TempPathFactory) -> None:
    passed: list[Operator] = []
    compared = cluster in WITH_ORIGINAL
    sequences = soaking.rounds(2, SEQUENCE_S * (3 if compared else 1))
    explore(lambda root: CLUSTERS[cluster](root, System()), sequences, STEPS, finished=passed.append)
    for operator in passed if compared else ():
        compare_with_original(cluster, operator, tmp_path_factory.mktemp("apache"))


ELECTION_STEPS = ("stop", "kill", "start", "outage", "boot", "write", "wipe", "restore")
ELECTIONS = [
    ("kafka-defaults", "outage; start 1; start 2; write"),
    ("kafka-defaults", "stop 3; write; kill 2; start 3; kill 1; start 2; write"),
    ("kafka-image", "stop 3; write; kill 1; kill 2; restore 3; start 3; start 2; write"),
    ("kafka-image", "kill 3; write; kill 2; wipe 1; boot; write"),
]
FENCED_S = 12.0
"""The time within which Apache's controller has fenced a dead broker. Ours needs a fraction of a second."""
SERVES_S = 40.0
"""The time for which Apache's servers are given to serve after a step."""


def serves_all_records(operator: Operator) -> bool:
    driver, records = operator.driver, {item for item in operator.acknowledged if item.startswith("item")}
    return any(
        driver.read(node, records) == dict.fromkeys(records, True) for node in filter(driver.running, driver.members)
    )


def compare_elections(cluster: str, steps: Callable[[Operator], Iterable[Step]], root: Path) -> None:
    """Apply the steps to Apache's servers, and then to ours. Whenever they serve all records, ours must too."""
    if reason := kafka.why_no_apache():
        pytest.skip(reason)
    served = []
    with Observer(CLUSTERS[cluster](root / "apache", System(), apache=True)) as theirs:
        assert isinstance(theirs.driver, Servers)
        for step in steps(theirs):
            theirs.apply(step)
            time.sleep(FENCED_S if step.kind in ("kill", "wipe", "restore") else 0)
            # Without a controller, the outcome depends on where the leaders happen to be.
            has_controller = theirs.driver.may_have_a_quorum([*filter(theirs.driver.running, theirs.driver.members)])
            served.append(has_controller and theirs.driver.wait(lambda: serves_all_records(theirs), SERVES_S))
        with contextlib.suppress(AssertionError):
            theirs.replay("repair")
    print(cluster, *(f"{step}: {is_served};" for step, is_served in zip(theirs.steps, served, strict=False)))  # noqa: T201
    with Operator(CLUSTERS[cluster](root / "ours", System())) as ours:
        for step, is_served in zip(theirs.steps, served, strict=False):
            ours.apply(step)
            serves = not is_served or ours.driver.wait(lambda: serves_all_records(ours))
            assert serves, f"only Apache's servers serve all records after: {ours.sequence}"
        ours.replay("repair")
    for our, their in zip(ours.repairs, theirs.repairs, strict=False):
        assert not our.lost & their.served, f"Apache's servers keep more after: {ours.sequence}"


@pytest.mark.soak
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(("cluster", "sequence"), ELECTIONS)
def test_elections_serve_whenever_apache_kafka_does(cluster: str, sequence: str, tmp_path: Path) -> None:
    compare_elections(cluster, lambda _: parse(sequence), tmp_path)


@pytest.mark.soak
@pytest.mark.chaos
@pytest.mark.parametrize("cluster", ["kafka-defaults", "kafka-image"])
def test_random_elections(cluster: str, tmp_path_factory: pytest.TempPathFactory) -> None:
    choice = Random(soaking.seed())

    def steps(operator: Operator) -> Iterator[Step]:
        for _ in range(STEPS):
            yield possible_step([step for step in operator.possible() if step.kind in ELECTION_STEPS], choice)

    for _ in range(soaking.rounds(1, 3 * SEQUENCE_S)):
        compare_elections(cluster, steps, tmp_path_factory.mktemp("elections"))
