"""The random operator in virtual time (tests/support/random_operator).

To repeat a failure, add the sequence from its note to ``SEQUENCES``.
"""

from pathlib import Path
from random import Random

import pytest
from tests.support import soaking
from tests.support.random_operator.clusters import CLUSTERS
from tests.support.random_operator.machine import choose, explore
from tests.support.random_operator.model import Operator
from tests.support.random_operator.store import Store
from tests.support.random_operator.virtual import VirtualSystem

pytestmark = pytest.mark.slow

SEQUENCES = [
    ("store", "edit; readdress 1; repair"),
    ("store", "grow; restore 2; readdress 2; repair"),
    ("store", "shrink 1; restore 3; readdress 3; repair"),
    ("store", "readdress 3; repair; restore 1; repair"),
    ("consul", "copy"),
    ("roles-dynamic", "wipe 1; repair"),
    ("kafka-image", "unmount 2; start 2; repair"),
    ("kafka-single", "omit 1 second; start 1; write; repair"),
    ("kafka-single", "delete 1 offsets; start 1; repair; delete 1 records; start 1; repair"),
    pytest.param("slow-kafka", "replace", marks=pytest.mark.soak),
    ("zookeeper-standalone", "edit; start 3; start 2; repair"),
    ("kafka-defaults", "outage; wipe 3; repair"),
    ("kafka-defaults", "stop 2; stop 3; write; unmount 1; boot; repair"),
    ("kafka-static", "rewind 3; start 3; write; repair"),
    ("store", "rewind 3; start 3; write; repair"),
    ("roles-static", "move 2; start 2; repair"),
]
"""The shrunk sequences of the faults that random runs have found."""
SEEDS = {"store": 2, "consul": 1, "zookeeper": 2, "kafka-static": 1, "kafka-dynamic": 1, "kafka-defaults": 4}
"""The number of sequences with fixed seeds. CI runs the first of each cluster."""
STEPS = 8
SEQUENCE_S = 10.0
"""The usual duration of a random sequence."""
WITHOUT_THE_THIRD = "restore 1; repair; kill 2; kill 3; restore 1; start 1; start 2"
"""A restored member and one that is behind form a quorum, which lacks entries that member 3 has committed."""


def replay(cluster: str, sequence: str, root: Path) -> None:
    with Operator(CLUSTERS[cluster](root, VirtualSystem())) as operator:
        operator.replay(sequence)


def test_status_is_red_until_a_replaced_disk_has_the_data(tmp_path: Path) -> None:
    replay("store", "wipe 1; repair", tmp_path)


def test_store_is_founded_only_once(tmp_path: Path) -> None:
    store = Store(tmp_path, VirtualSystem())
    with Operator(store) as operator:
        operator.replay("stop 1; stop 2; stop 3")
        for node in (1, 2):
            for path in store.machine(node).rglob("*"):
                if path.is_file() and path.name != "quorate.identity":
                    path.unlink()
        operator.replay("start 1; start 2")
        assert store.wait(lambda: "the cluster that it joins" in store.output(1))


def test_moved_member_learns_of_a_move_that_its_file_lacks(tmp_path: Path) -> None:
    store = Store(tmp_path, VirtualSystem())
    with Operator(store) as operator:
        outdated, old = store.file(1).read_text(), store.address(1, "http")
        operator.replay("readdress 2")
        store.execute("quorate", "member", "move", store.file(2))
        operator.replay("start 2; write; stop 1")
        store.file(1).write_text(outdated.replace(old, store.address(1, "other")))
        store.execute("quorate", "member", "move", store.file(1))
        operator.replay("start 1")
        assert store.wait(lambda: "differs from the cluster in member 2," in store.output(1))
        listed = store.system.run(["quorate", "member", "list", "--file", str(store.file(1))])
        assert store.address(2) in listed.stdout


def test_edited_file_is_judged_by_the_cluster(tmp_path: Path) -> None:
    store = Store(tmp_path, VirtualSystem())
    with Operator(store) as operator:
        operator.replay("grow; stop 2; start 2; stop 3; start 3")
        outdated = store.file(3).read_text()
        operator.stop(2)
        operator.shrink(4)
        operator.replay("stop 1; stop 3")
        store.file(3).write_text(outdated)
        operator.replay("start 1; start 2; start 3")
        assert store.wait(store.green), "member 2 has missed the change, and member 3 has an outdated file"
        assert store.wait(lambda: "so it is outdated" in store.output(3))

        store.stop(1)
        store.file(1).write_text(store.file(1).read_text().rpartition("[[kv.members]]")[0])
        store.start(1)
        assert store.wait(lambda: "`quorate member remove 3 " in store.output(1))
        assert not store.green()

        store.stop(1)
        store.file(1).write_text(store.file(1).read_text().replace(store.address(1, "http"), store.address(1, "other")))
        store.execute("quorate", "member", "move", store.file(1))
        store.start(1)
        assert store.wait(lambda: "has new addresses, but lacks member 3" in store.output(1))
        assert not store.running(1)


def test_zookeeper_reports_the_writes_that_a_late_mount_hides(tmp_path: Path) -> None:
    with Operator(CLUSTERS["zookeeper-standalone"](tmp_path, VirtualSystem())) as operator:
        operator.replay("stop 1; unmount 1 log; start 1; write; repair")
        assert operator.repairs[-1].remedies == ["recover"]


@pytest.mark.parametrize(
    "cluster",
    ["zookeeper", *[pytest.param(name, marks=pytest.mark.soak) for name in ("store", "consul", "kafka-static")]],
)
def test_late_member_stops_and_the_others_keep_their_writes(cluster: str, tmp_path: Path) -> None:
    with Operator(CLUSTERS[cluster](tmp_path, VirtualSystem())) as operator:
        operator.replay(f"{WITHOUT_THE_THIRD}; write; start 3")
        assert not operator.driver.running(3)
        operator.replay("repair")
        assert operator.repairs[-1].had_two_histories
        # Kafka's partition may be waiting for member 3 during the third write, but the topic is created.
        assert {"item-0003", "topic-0003"} & operator.repairs[-1].served


def test_late_member_is_not_exempt_without_the_refusal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Operator(CLUSTERS["zookeeper"](tmp_path, VirtualSystem())) as operator:
        operator.replay(WITHOUT_THE_THIRD)
        monkeypatch.setattr(operator.driver, "messages", lambda _: "another error")
        with pytest.raises(AssertionError, match="member 3 has exited"):
            operator.replay("start 3")


def test_refusal_is_not_exempt_if_no_member_was_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Operator(CLUSTERS["zookeeper"](tmp_path, VirtualSystem())) as operator:
        operator.replay("outage; restore 1; start 1; start 2")
        monkeypatch.setattr(operator.driver, "start", lambda _: None)
        monkeypatch.setattr(operator.driver, "messages", lambda _: "the ensemble has two histories")
        with pytest.raises(AssertionError, match="member 3 has exited"):
            operator.replay("start 3")


def test_others_must_serve_after_a_late_member_stops(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Operator(CLUSTERS["zookeeper"](tmp_path, VirtualSystem())) as operator:
        operator.replay(WITHOUT_THE_THIRD)
        monkeypatch.setattr(operator.driver, "read", lambda *_: {})
        with pytest.raises(AssertionError, match="only the late member may stop, but member 1 does not serve"):
            operator.replay("start 3")


@pytest.mark.parametrize(("cluster", "sequence"), SEQUENCES)
def test_sequence_of_a_known_fault(cluster: str, sequence: str, tmp_path: Path) -> None:
    replay(cluster, sequence, tmp_path)


@pytest.mark.parametrize(
    ("cluster", "seed"),
    [
        pytest.param(name, seed, marks=pytest.mark.soak if seed else ())
        for name, count in SEEDS.items()
        for seed in range(count)
    ],
)
def test_fixed_seed(cluster: str, seed: int, tmp_path: Path) -> None:
    """Hypothesis does not choose here, because its choices depend on the modules that other tests have imported."""
    choice = Random(f"{cluster} {seed}")
    with Operator(CLUSTERS[cluster](tmp_path, VirtualSystem(seed))) as operator:
        for _ in range(STEPS // 2):
            choose(operator, choice)
        operator.replay("repair; write")


@pytest.mark.soak
@pytest.mark.chaos
@pytest.mark.parametrize("cluster", CLUSTERS)
def test_random_sequences(cluster: str) -> None:
    explore(lambda root: CLUSTERS[cluster](root, VirtualSystem()), soaking.rounds(2, SEQUENCE_S), STEPS, shrink=True)
