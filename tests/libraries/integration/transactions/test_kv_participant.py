"""Tests of Quorate's key-value store as a participant, and of ``tx.kv``, whose keys commit with the decision.

A coordinator crash is simulated by abandoning the transaction. Recovery then resolves it.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from typing import Any

import pytest
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.libraries.support.deadlines import SLACK, slow_coordinator_clock
from tests.libraries.support.decisions import decide_only, stored_records
from tests.libraries.support.intents import SPACE, Steps, no_wait_for_locks
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support import snippets
from tests.support.clusters import http_addresses, running_cluster, store_client
from tests.support.kv_status import group_status
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.clients.kv import LockedError, put
from quorate.clients.kv.errors import DeadlineExceededError
from quorate.clients.kv.sync import Client
from quorate.errors import QuorateError, UsageError
from quorate.optimistic import retry
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.commands import Write
from quorate.testing import KvService
from quorate.transactions import AbortedError, HeuristicOutcomeError, Kv, Outcome
from quorate.transactions.aio import Coordinator as AsyncCoordinator
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.gtid import parse
from quorate.transactions.kv_log import KvLog
from quorate.transactions.participants.kv import SyncKv
from quorate.transactions.protocol.participant import Branch
from quorate.transactions.protocol.records import Decision
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow

KEYS = ("a", "n", "z")
STORE = "store"
"""The store as a participant. The tests write KEYS through it."""
ATTACHED_KEY = "other"
"""A key that the tests write through ``tx.kv``."""


class SimulatedCrash(BaseException):
    """A simulated process crash, which ``except Exception`` does not catch."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[KvService]:
    with running_cluster(kv=3) as running:
        yield running.kv


@pytest.fixture
def kv(cluster: KvService) -> Iterator[Client]:
    """Yield a client of a store that has only KEYS, set to ``old``. Check afterwards that nothing is prepared."""
    with store_client(cluster) as client:
        for item in client.list():
            if not item.key.startswith("quorate/txn/"):
                client.delete(item.key)
        for key in KEYS:
            client.put(key, b"old")
        yield client
        assert client.coordinator.held() == []


def values(kv: Client, *keys: str) -> list[bytes | None]:
    return [None if item is None else item.value for item in map(kv.get, keys or KEYS)]


def coordinator(cluster: KvService, **options: Any) -> Coordinator:
    options.setdefault("participants", [Kv(STORE, cluster.hosts)])
    return Coordinator(cluster.hosts, space=SPACE, sweep_every=None, timeout=TRANSACTION_TIMEOUT, **options)


def crash_at(point: str, when: str = "before") -> Callable[[str, str], None]:
    def watch(at: str, name: str) -> None:
        if (at, name) == (when, point):
            raise SimulatedCrash

    return watch


def outcome(kv: Client, gtid: str) -> int:
    return kv.coordinator.outcome(f"{gtid}/{STORE}")[0]


# ---- The store that holds the decisions


def test_conflicting_transactions_are_retried(kv: Client, cluster: KvService, bank: Bank) -> None:
    """Run the example of docs/fix/transactions-participants.md in several threads."""
    bank.pg_run("drop table if exists orders")
    bank.pg_run("create table orders (item text, amount int)")
    kv.put("stock/pears", b"100")
    orders = bank.participants()[0]
    with coordinator(cluster, participants=[orders]) as co:
        sell = snippets.run("fix/transactions-participants.md", "@retry", coordinator=co, orders=orders, retry=retry)[
            "sell"
        ]
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(sell, ["pears"] * 20))
    assert values(kv, "stock/pears") == [b"80"]
    assert bank.pg_run("select count(*) from orders") == [(20,)]


def test_keys_commit_with_the_decision(kv: Client, cluster: KvService) -> None:
    points: list[str] = []
    with coordinator(cluster, watch=lambda when, point: points.append(point) if when == "before" else None) as co:
        with co.transaction() as tx:
            assert [tx.kv.get(key) for key in KEYS] == [b"old"] * 3
            for key in KEYS:
                tx.kv.put(key, b"new")
        assert tx.state == "committed"
    assert not any("prepare" in point for point in points)
    assert points.count("log: commit") == 1
    assert values(kv) == [b"new"] * 3


def test_keys_that_two_threads_write_at_once_are_both_committed(
    kv: Client, cluster: KvService, monkeypatch: pytest.MonkeyPatch
) -> None:
    both_have_arrived = threading.Barrier(2)

    class Slow(SyncKv):
        def __init__(self, client: Client) -> None:
            with suppress(threading.BrokenBarrierError):
                both_have_arrived.wait(0.2)
            super().__init__(client)

    monkeypatch.setattr("quorate.transactions.sync.SyncKv", Slow)
    with coordinator(cluster) as co, co.transaction() as tx, ThreadPoolExecutor(2) as threads:
        list(threads.map(lambda key: tx.kv.put(key, b"new"), ("a", "n")))
    assert values(kv) == [b"new", b"new", b"old"]


def test_keys_commit_with_asyncio(kv: Client, cluster: KvService) -> None:
    async def work() -> None:
        async with AsyncCoordinator(cluster.hosts, space=SPACE, sweep_every=None, timeout=TRANSACTION_TIMEOUT) as co:
            async with co.transaction() as tx:
                assert [await tx.kv.get(key) for key in KEYS] == [b"old"] * 3
                for key in KEYS:
                    tx.kv.put(key, b"new")
                tx.kv.delete("z")
            forgetful = co.transaction()
            _ = forgetful.kv.get("a")
            with pytest.raises(UsageError, match=r"kv\.get\(\) at .* was not awaited"):
                await forgetful.commit()
            lost = co.transaction()
            lost.kv.put("n", b"newest")
            lost.kv.put("a", b"newest", version=1)
            with pytest.raises(AbortedError, match="conflict: a is at version 2"):
                await lost.commit()

    asyncio.run(work())
    assert values(kv) == [b"new", b"new", None]


@pytest.mark.parametrize("key", ["a", ATTACHED_KEY])
def test_reads_are_validated(kv: Client, cluster: KvService, key: str) -> None:
    with coordinator(cluster) as co:
        tx = co.transaction()
        tx.kv.get(ATTACHED_KEY)
        tx.enlist(STORE).get("a")
        tx.kv.put("b", b"mine")
        tx.enlist(STORE).put("y", b"mine")
        kv.put(key, b"theirs")
        with pytest.raises(AbortedError, match="conflict"):
            tx.commit()
    assert values(kv, "b", "y", key) == [None, None, b"theirs"]


def test_read_keys_are_locked_until_completion(kv: Client, cluster: KvService) -> None:
    """This prevents write skew between two transactions that each read the key that the other writes."""
    refused: list[LockedError] = []

    def between(when: str, point: str) -> None:
        if (when, point) == ("before", "log: commit"):
            with no_wait_for_locks(), pytest.raises(LockedError) as raised:
                kv.put("n", b"theirs")
            refused.append(raised.value)

    with coordinator(cluster, watch=between) as co, co.transaction() as tx:
        tx.enlist(STORE).get("n")
        tx.kv.put("a", b"mine")
    assert refused
    assert values(kv, "a", "n") == [b"mine", b"old"]


def test_rolled_back_or_empty_transaction_writes_nothing(kv: Client, cluster: KvService) -> None:
    def applied() -> int:
        """Ask all members, because a follower may not have applied the fixture's writes yet."""
        return int(max((group_status(address) or {}).get("applied", 0) for address in http_addresses(cluster)))

    before = applied()
    with coordinator(cluster) as co:
        tx = co.transaction()
        tx.kv.put("a", b"new")
        tx.enlist(STORE).put("n", b"new")
        tx.rollback()
        with co.transaction() as nothing:
            assert nothing.kv is not None
    assert nothing.state == "committed"
    assert values(kv) == [b"old"] * 3
    assert outcome(kv, tx.gtid) == commands.UNDECIDED
    assert applied() == before != 0


# ---- Coordinator crashes


@pytest.mark.parametrize(
    ("when", "point", "committed"),
    [
        ("after", f"{STORE}: prepare", False),
        ("before", "log: commit", False),
        ("after", "log: commit", True),
        ("before", f"{STORE}: commit", True),
        ("after", f"{STORE}: commit", True),
    ],
)
def test_transaction_of_a_crashed_coordinator_is_resolved(
    kv: Client, cluster: KvService, when: str, point: str, committed: bool
) -> None:
    dead = coordinator(cluster, watch=crash_at(point, when))
    # An undecided transaction is aborted only after its deadline.
    with nullcontext() if committed else slow_coordinator_clock():
        tx = dead.transaction(timeout=SLACK)
        tx.kv.put(ATTACHED_KEY, b"new")
        for key in KEYS:
            tx.enlist(STORE).put(key, b"new")
        with pytest.raises(SimulatedCrash):
            tx.commit()
    if (when, point) != ("after", f"{STORE}: commit"):
        assert outcome(kv, tx.gtid) == commands.PREPARED
    with coordinator(cluster) as other:

        def swept() -> bool:
            report = other.sweep()
            assert not report.heuristic
            assert not report.foreign
            return outcome(kv, tx.gtid) != commands.PREPARED

        wait_until(swept, TIMEOUT_S, "recovery finishes it")
    assert values(kv, *KEYS, ATTACHED_KEY) == ([b"new"] * 4 if committed else [b"old", b"old", b"old", None])
    assert outcome(kv, tx.gtid) == (commands.COMMITTED if committed else commands.ABORTED)
    dead.close()


def test_prepare_after_abort_is_rejected(kv: Client, cluster: KvService) -> None:
    """The coordinator stalls before it prepares, and recovery runs in the meantime."""
    with coordinator(cluster) as co:
        tx = co.transaction(timeout=30)
        with coordinator(cluster) as other:
            branch = Branch(parse(tx.gtid), STORE)  # type: ignore[arg-type]  # the ID is valid
            tx.kv.put("a", b"new")
            tx.enlist(STORE).put("n", b"new")
            # Recovery does this for a transaction that it decided to abort.
            other.executor.run(other.engine.participants[STORE].rollback(branch))
        with pytest.raises(AbortedError, match="aborted before it was prepared"):
            tx.commit()
    assert values(kv) == [b"old"] * 3


def test_deadlock_aborts_the_younger_transaction(kv: Client, cluster: KvService) -> None:
    """Each transaction holds the key that the other needs. The younger one fails, and the older one continues."""
    older, younger = sorted((Steps(kv), Steps(kv)), key=lambda steps: steps.id)
    older.prepare("a")
    younger.prepare("n")
    began = time.monotonic()
    younger.id += "2"
    with pytest.raises(LockedError):
        younger.prepare("a")
    assert time.monotonic() - began < 20.0
    younger.id = younger.id[:-1]
    younger.finish(commit=False)
    older.finish()
    assert values(kv, "a", "n") == [b"new", b"old"]


def test_locked_key_of_the_decision_aborts(kv: Client, cluster: KvService) -> None:
    """The decision cannot be written while an older transaction locks a key of its write set."""
    other = Steps(kv, timeout=30.0)
    other.prepare(ATTACHED_KEY, value=b"theirs")
    with coordinator(cluster) as co:
        tx = co.transaction(timeout=20)
        tx.kv.put(ATTACHED_KEY, b"mine")
        tx.kv.put("a", b"mine")
        with pytest.raises(AbortedError, match=f"locked by transaction {other.gtid.text}"):
            tx.commit()
    other.finish()
    assert values(kv, ATTACHED_KEY, "a") == [b"theirs", b"old"]


def _put(key: str) -> Write:
    return put(key, b"theirs")


# ---- External decision log


def test_store_participant_with_an_external_log(kv: Client, cluster: KvService) -> None:
    addresses = cluster.hosts
    with Coordinator(
        MemoryLog(), [Kv("inventory", addresses)], space="external", sweep_every=None, timeout=TRANSACTION_TIMEOUT
    ) as co:
        with co.transaction() as tx:
            store = tx.enlist("inventory")
            assert tx.enlist("inventory") is store
            assert [store.get(key) for key in KEYS] == [b"old"] * 3
            for key in KEYS:
                store.put(key, b"new")
            tx.prepare()
        lost = co.transaction()
        store = lost.enlist("inventory")
        store.put("a", b"no", version=7)
        store.put("n", b"no")
        with pytest.raises(AbortedError, match="conflict"):
            lost.commit()
        with co.transaction() as one, pytest.raises(UsageError, match="not in the key-value store"):
            one.kv.put("a", b"")
        with co.transaction() as one:
            one.enlist("inventory").put("a", b"one")
        report = co.sweep()
        assert (report.unreachable, report.heuristic, report.in_doubt, report.foreign) == ({}, [], [], [])
        (record,) = [found for found in stored_records(co) if found.gtid.text == tx.gtid]
    assert {branch.participant: branch.token for branch in record.branches} == {"inventory": ""}
    assert values(kv) == [b"one", b"new", b"new"]


def test_two_store_participants_with_asyncio(kv: Client, cluster: KvService) -> None:
    async def work() -> None:
        stores = [Kv("one", cluster.addresses), Kv("two", cluster.hosts)]
        async with AsyncCoordinator(
            MemoryLog(), stores, space="external", sweep_every=None, timeout=TRANSACTION_TIMEOUT
        ) as co:
            async with co.transaction() as tx:
                one, two = await tx.enlist("one"), await tx.enlist(stores[1])
                assert await one.get("a") == b"old"
                one.put("a", b"new")
                two.put("n", b"new")
                two.put("z", b"new")
            forgetful = co.transaction()
            (await forgetful.enlist("one")).get("a")
            with pytest.raises(UsageError, match=r"kv\.get\(\) at .* was not awaited"):
                await forgetful.commit()
            lost = co.transaction()
            for name in ("one", "two"):
                (await lost.enlist(name)).put("a", b"no")
            with no_wait_for_locks(), pytest.raises(AbortedError, match="locked by transaction"):
                await lost.commit()
            assert (await co.sweep()).in_doubt == []

    asyncio.run(work())
    assert values(kv) == [b"new"] * 3


def test_recovery_commits_intents_whose_decision_is_stored_elsewhere(
    kv: Client, cluster: KvService, decisions: MemoryLog
) -> None:
    for point, when, expected in (("log: ", "", b"new"), ("inventory: commit", "before", b"newer")):
        dead = Coordinator(
            decisions, [Kv("inventory", cluster.addresses)], space="external", sweep_every=None,
            watch=crash_at(point, when) if when else crash_at("log: decide", "after"),
        )  # fmt: skip
        tx = dead.transaction(timeout=30.0)
        store = tx.enlist("inventory")
        for key in KEYS:
            store.put(key, expected)
        tx.prepare()
        with pytest.raises(SimulatedCrash):
            tx.commit()
        with no_wait_for_locks(), pytest.raises(LockedError, match=f"{tx.gtid}"):
            kv.put("a", b"mine")
        with Coordinator(
            decisions,
            [Kv("inventory", cluster.addresses)],
            space="external",
            sweep_every=None,
            timeout=TRANSACTION_TIMEOUT,
        ) as co:
            report = co.sweep()
        assert report.committed == [(tx.gtid, "inventory")]
        assert values(kv) == [expected] * 3
        dead.close()


def test_recovery_aborts_and_fences(kv: Client, cluster: KvService, decisions: MemoryLog) -> None:
    dead = Coordinator(
        decisions, [Kv("inventory", cluster.addresses)], space="external", sweep_every=None,
        watch=crash_at("inventory: prepare", "after"),
    )  # fmt: skip
    with slow_coordinator_clock():
        tx = dead.transaction(timeout=SLACK)
        store = tx.enlist("inventory")
        for key in KEYS:
            store.put(key, b"new")
        with pytest.raises(SimulatedCrash):
            tx.prepare()
    with Coordinator(
        decisions,
        [Kv("inventory", cluster.addresses)],
        space="external",
        sweep_every=None,
        timeout=TRANSACTION_TIMEOUT,
    ) as co:
        wait_until(lambda: co.sweep().aborted == [(tx.gtid, "inventory")], TIMEOUT_S, "recovery aborts it")
    dead.close()
    with pytest.raises(QuorateError, match="aborted before it was prepared"):
        kv.coordinator.prepare(f"{tx.gtid}/inventory", 0.0, [], [_put("a")])
    assert values(kv) == [b"old"] * 3


def test_manual_rollback_is_a_heuristic_outcome(kv: Client, cluster: KvService) -> None:
    def operator(when: str, point: str) -> None:
        if (when, point) == ("after", "log: commit"):
            (held,) = kv.coordinator.held()
            kv.coordinator.finish(held.id, False, held.deadline)

    with coordinator(cluster, watch=operator) as co:
        tx = co.transaction()
        tx.kv.put("a", b"new")
        tx.enlist(STORE).put("n", b"new")
        with pytest.raises(HeuristicOutcomeError, match=f"decided to commit, but {STORE} rolled back"):
            tx.commit()
    assert values(kv) == [b"new", b"old", b"old"]


# ---- One-phase commit and lost responses


class LossyClient:
    """A client that loses the response to a prepare. If ``done`` is true, the prepare is still executed."""

    def __init__(self, client: Client, done: bool) -> None:
        self._client = client
        self.coordinator = self
        self._done = done

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client if hasattr(self._client, name) else self._client.coordinator, name)

    def prepare(self, *arguments: Any, **named: Any) -> Any:
        if self._done:
            self._client.coordinator.prepare(*arguments, **named)
        raise DeadlineExceededError("prepare", 0.1, maybe_done=True)


@pytest.mark.parametrize("done", [True, False])
def test_outcome_is_queried_after_a_lost_one_phase_response(kv: Client, cluster: KvService, done: bool) -> None:
    lossy: Any = LossyClient(kv, done)
    with Coordinator(
        MemoryLog(), [Kv("inventory", lossy)], space="external", sweep_every=None, timeout=TRANSACTION_TIMEOUT
    ) as co:
        tx = co.transaction()
        participant = co.engine.participants["inventory"]
        co.executor.run(tx._txn.begin(participant, None)).handle.put("n", b"new")
        if done:
            tx.commit()
        else:
            with pytest.raises(AbortedError):
                tx.commit()
    assert values(kv) == [b"old", b"new" if done else b"old", b"old"]
    # The outcome is final.
    with nullcontext() if done else pytest.raises(QuorateError):
        assert (
            kv.coordinator.prepare(f"{tx.gtid}/inventory", 0.0, [], [_put("n")], at_once=True)[0] == commands.COMMITTED
        )
    assert values(kv)[1] == (b"new" if done else b"old")


def test_outcomes_are_kept_until_cleanup(kv: Client, cluster: KvService) -> None:
    with coordinator(cluster, keep=0.001) as co:
        tx = co.transaction(timeout=30.0)
        for key in KEYS:
            tx.enlist(STORE).put(key, b"new")
        tx.commit()
        branch = Branch(parse(tx.gtid), STORE)  # type: ignore[arg-type]  # the ID is valid
        participant = co.engine.participants[STORE]
        assert co.executor.run(participant.outcome(branch)) is Outcome.COMMITTED
        co.executor.run(participant.tidy(branch.gtid.deadline + 120, SPACE))
        assert co.executor.run(participant.outcome(branch)) is Outcome.UNKNOWN
        with pytest.raises(QuorateError, match="aborted before it was prepared"):
            kv.coordinator.prepare(f"{tx.gtid}/{STORE}", branch.gtid.deadline, [], [_put("a")])


def test_usage_errors(kv: Client, cluster: KvService) -> None:
    with pytest.raises(UsageError, match="'nowhere' is not a valid member address"):
        Coordinator(MemoryLog(), [Kv("inventory", "nowhere")])
    with pytest.raises(
        UsageError, match="inventory: its client and the coordinator must both be asyncio or both be blocking"
    ):
        AsyncCoordinator(MemoryLog(), [Kv("inventory", kv)])
    with pytest.raises(UsageError, match="is not registered with a coordinator"):
        assert Kv("inventory", "127.0.0.1:1").client
    with pytest.raises(UsageError, match=f"there are two participants named '{STORE}'"):
        coordinator(cluster, participants=[Kv(STORE, kv), Kv(STORE, kv)])


def test_decision_written_while_the_horizon_advances_is_found(kv: Client) -> None:
    """The reader stalls between reading the record and the horizon.

    A missing record below the horizon would wrongly count as an abort.
    """
    steps = Steps(kv, timeout=0.5)
    horizon = steps.log.prefix + "horizon"

    def sleep(when: str, point: str) -> None:
        if (when, point) == ("before", "log: horizon") and kv.coordinator.decisions(kv.get, horizon) is None:
            assert Steps.decide(steps).decision is Decision.COMMIT
            kv.coordinator.decisions(kv.put, horizon, repr(time.time() + 60).encode())

    kv.coordinator.decisions(kv.delete, horizon)
    log = KvLog(kv, SPACE)
    record = BlockingExecutor(sleep).run(log.read(steps.gtid))
    kv.coordinator.decisions(kv.delete, horizon)
    assert record is not None
    assert record.decision is Decision.COMMIT


def test_a_sweep_leaves_a_running_commit_to_its_own_process() -> None:
    """It would otherwise log a recovery although nothing has crashed."""
    with (
        running_cluster(kv=1) as stock,
        Coordinator(MemoryLog(), [Kv("stock", stock.kv.hosts)], sweep_every=None) as coordinator,
    ):
        tx = coordinator.transaction(TRANSACTION_TIMEOUT)
        tx.enlist("stock").put("a", b"new")
        tx.prepare()
        finish = decide_only(tx)
        assert coordinator.sweep().committed == []
        finish()


def test_a_participant_with_addresses_is_enlisted_by_its_name(kv: Client, cluster: KvService) -> None:
    kv.put("apples", b"7")
    with (
        Coordinator(MemoryLog(), [Kv("inventory", cluster.hosts)], timeout=TRANSACTION_TIMEOUT) as co,
        co.transaction() as tx,
    ):
        inventory = tx.enlist("inventory")
        inventory.put("apples", b"%d" % (int(inventory.get("apples")) - 1))
    assert values(kv, "apples") == [b"6"]
