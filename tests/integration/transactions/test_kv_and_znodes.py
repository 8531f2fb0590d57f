"""One transaction over the key-value store and a znode tree, Apache's and ours: the tree carries the decision, the store's keys wait for it as intents."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import count

import pytest
from kazoo.client import KazooClient
from tests.support.bank import until
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.kv_cluster import KvCluster

from quorate.kv.client.sync import Client
from quorate.transactions import AbortedError, Kv
from quorate.transactions.executors.aio import StepHook
from quorate.transactions.logs.zookeeper import ZooKeeperLog
from quorate.transactions.sync import Coordinator, Transaction

PATIENCE = 60.0
"""Seconds for an answer or a transaction that is not meant to time out. On a busy machine Apache's server was silent for over five."""

_numbers = count()


class Died(BaseException):
    """What a process that is killed does not catch."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    with KvCluster(tmp_path_factory.mktemp("kv"), 1) as running:
        yield running


@pytest.fixture(scope="module", params=[OURS, THEIRS], ids=["ours", "theirs"])
def ensemble(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ensemble]:
    with Ensemble([request.param], tmp_path_factory.mktemp("ensemble")) as made:
        yield made


class Both:
    """Ten apples at a znode, and none under a key."""

    def __init__(self, cluster: KvCluster, ensemble: Ensemble, kv: Client, zk: KazooClient) -> None:
        self.kv, self.zk = kv, zk
        self.znode, self.key = f"/apples-{next(_numbers)}", f"apples-{next(_numbers)}"
        zk.create(self.znode, b"10")
        self._decisions = f"zookeeper://{ensemble.addresses}"
        self._members = ",".join(cluster.addresses)

    @contextmanager
    def coordinator(self, watch: StepHook = lambda when, point: None) -> Iterator[Coordinator]:
        inventory = Kv("inventory", self._members)
        with (
            closing(ZooKeeperLog(self._decisions, timeout=PATIENCE)) as log,
            Coordinator(log, [inventory], timeout=PATIENCE, sweep_every=None, watch=watch) as made,
        ):
            yield made

    def move(self, tx: Transaction, apples: int) -> None:
        inventory = tx.enlist("inventory")
        have = int(inventory.get(self.key) or b"0")
        inventory.put(self.key, b"%d" % (have + apples))
        left = int(tx.znodes.get(self.znode) or b"0")
        tx.znodes.set(self.znode, b"%d" % (left - apples))

    def found(self) -> tuple[int, int]:
        item = self.kv.get(self.key)
        value, _ = self.zk.get(self.znode)
        return int(value), 0 if item is None else int(item.value)

    def prepared(self) -> int:
        return sum(len(self.kv.held(group)) for group in self.kv.groups())


@pytest.fixture
def both(cluster: KvCluster, ensemble: Ensemble) -> Iterator[Both]:
    client = KazooClient(ensemble.addresses)
    client.start()
    with cluster.client() as kv:
        made = Both(cluster, ensemble, kv, client)
        yield made
        assert made.prepared() == 0
    client.stop()
    client.close()


def test_both_or_neither(both: Both) -> None:
    with both.coordinator() as coordinator:
        with coordinator.transaction() as tx:
            both.move(tx, 3)
        assert both.found() == (7, 3)
        tx = coordinator.transaction()
        both.move(tx, 3)
        tx.rollback()
    assert both.found() == (7, 3)


def test_what_was_read_of_either_has_to_hold(both: Both) -> None:
    with both.coordinator() as coordinator:
        tx = coordinator.transaction()
        both.move(tx, 3)
        both.zk.set(both.znode, b"9")
        with pytest.raises(AbortedError):
            tx.commit()
        tx = coordinator.transaction()
        both.move(tx, 3)
        both.kv.put(both.key, b"1")
        with pytest.raises(AbortedError):
            tx.commit()
    assert both.found() == (9, 1)


@pytest.mark.parametrize(
    ("strike", "moved"), [("inventory: prepare", 0), ("log: decide", 0), ("inventory: commit", 3)], ids=lambda value: str(value)
)  # fmt: skip
def test_the_coordinator_dies(both: Both, strike: str, moved: int) -> None:
    """Another one finishes what it has decided, and aborts what it has not."""

    def watch(when: str, point: str) -> None:
        if (when, point) == ("before", strike):
            raise Died

    with both.coordinator(watch) as dying, both.coordinator() as other:
        tx = dying.transaction(timeout=4.0)
        both.move(tx, 3)
        with pytest.raises(Died):
            tx.commit()

        def swept() -> bool:
            report = other.sweep()
            return not report.in_doubt and not report.unknown and not report.unreachable

        until(swept, "recovery", 2 * PATIENCE)
    assert both.found() == (10 - moved, moved)
