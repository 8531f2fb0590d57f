"""Tests of one transaction over the key-value store and a ZooKeeper ensemble, both Apache's and Quorate's.

The ensemble holds the decision. The store holds its writes as intents until then.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import count

import pytest
from kazoo.client import KazooClient
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, until
from tests.libraries.support.deadlines import SLACK, slow_coordinator_clock
from tests.support.clusters import running_cluster, store_client
from tests.support.limits import TIMEOUT_S

from quorate.clients.kv.sync import Client
from quorate.testing import KvService
from quorate.transactions import AbortedError, Kv
from quorate.transactions.executors.aio import StepHook
from quorate.transactions.logs.zookeeper import ZooKeeperLog
from quorate.transactions.sync import Coordinator, Transaction

_numbers = count()


class SimulatedCrash(BaseException):
    """A simulated process crash, which ``except Exception`` does not catch."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[KvService]:
    with running_cluster(kv=1) as running:
        yield running.kv


class Stores:
    """A znode that starts with ten apples, and a key that starts with none."""

    def __init__(self, cluster: KvService, ensemble: str, kv: Client, zk: KazooClient) -> None:
        self.kv, self.zk = kv, zk
        self.znode, self.key = f"/apples-{next(_numbers)}", f"apples-{next(_numbers)}"
        zk.create(self.znode, b"10")
        self._decisions = f"zookeeper://{ensemble}"
        self._members = cluster.hosts

    @contextmanager
    def coordinator(self, watch: StepHook = lambda when, point: None) -> Iterator[Coordinator]:
        inventory = Kv("inventory", self._members)
        with (
            closing(ZooKeeperLog(self._decisions, timeout=TRANSACTION_TIMEOUT)) as log,
            Coordinator(log, [inventory], timeout=TRANSACTION_TIMEOUT, sweep_every=None, watch=watch) as made,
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
        return len(self.kv.coordinator.held())


@pytest.fixture
def stores(cluster: KvService, ensemble: str) -> Iterator[Stores]:
    client = KazooClient(ensemble)
    client.start()
    with store_client(cluster) as kv:
        made = Stores(cluster, ensemble, kv, client)
        yield made
        assert made.prepared() == 0
    client.stop()
    client.close()


def test_key_and_znode_change_atomically(stores: Stores) -> None:
    with stores.coordinator() as coordinator:
        with coordinator.transaction() as tx:
            stores.move(tx, 3)
        assert stores.found() == (7, 3)
        tx = coordinator.transaction()
        stores.move(tx, 3)
        tx.rollback()
    assert stores.found() == (7, 3)


def test_conflict_in_either_store_aborts(stores: Stores) -> None:
    with stores.coordinator() as coordinator:
        tx = coordinator.transaction()
        stores.move(tx, 3)
        stores.zk.set(stores.znode, b"9")
        with pytest.raises(AbortedError):
            tx.commit()
        tx = coordinator.transaction()
        stores.move(tx, 3)
        stores.kv.put(stores.key, b"1")
        with pytest.raises(AbortedError):
            tx.commit()
    assert stores.found() == (9, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("crash_point", "moved"),
    [("inventory: prepare", 0), ("log: decide", 0), ("inventory: commit", 3)],
    ids=lambda value: str(value),
)
def test_recovery_after_coordinator_crash(stores: Stores, crash_point: str, moved: int) -> None:
    """A second coordinator commits the transaction if it was decided, and aborts it otherwise."""

    def watch(when: str, point: str) -> None:
        if (when, point) == ("before", crash_point):
            raise SimulatedCrash

    with stores.coordinator(watch) as dying, stores.coordinator() as other:
        with slow_coordinator_clock():
            tx = dying.transaction(timeout=SLACK)
            stores.move(tx, 3)
            with pytest.raises(SimulatedCrash):
                tx.commit()

        def swept() -> bool:
            report = other.sweep()
            return not report.in_doubt and not report.unknown and not report.unreachable

        until(swept, "recovery", TIMEOUT_S)
    assert stores.found() == (10 - moved, moved)
