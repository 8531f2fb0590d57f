"""The sync and async coordinators with in-memory participants: outcomes, hooks, concurrency and shutdown."""

import asyncio
import inspect
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from fractions import Fraction

import pytest
from tests.libraries.unit.transactions.coordinators import Async, Pair, Sync
from tests.libraries.unit.transactions.memory import Memory, MemoryLog, Store

from quorate.clients.kv.transaction import AsyncTransaction
from quorate.common.time_units import MINUTE
from quorate.errors import UsageError
from quorate.transactions import Branch, Transaction, Vote
from quorate.transactions.errors import AbortedError, ConnectionBrokenError
from quorate.transactions.gtid import parse
from quorate.transactions.participants.database import BranchOptions
from quorate.transactions.participants.kv import AsyncKv
from quorate.transactions.protocol.flow import Flow, call
from quorate.transactions.sync import Coordinator


@pytest.fixture(params=[Sync, Async])
def pair(request: pytest.FixtureRequest) -> Iterator[Pair]:
    made = request.param()
    yield made
    made.close()


def counts(pair: Pair) -> tuple[int, int, int, int, int]:
    """Return the counts of begun, committed, aborted and unresolved transactions, and of heuristic branches."""
    found = pair.metrics
    ended = found.ended_total
    doubt = ended["in doubt"] + ended["not yet applied"]
    return found.begun_total, ended["committed"], ended["aborted"], doubt, sum(found.heuristic_total.values())


def test_commit_applies_to_all_participants(pair: Pair) -> None:
    assert pair.transact() == "committed"
    assert counts(pair) == (1, 1, 0, 0, 0)
    assert [list(store.branches.values()) for store in pair.stores.values()] == [["committed"], ["committed"]]


def divide_by_zero(pair: Pair) -> None:
    Fraction(1, 0)


def test_application_exception_rolls_back(pair: Pair) -> None:
    assert pair.transact(divide_by_zero) == "aborted"
    assert counts(pair) == (1, 0, 1, 0, 0)
    assert [list(store.branches.values()) for store in pair.stores.values()] == [["rolled back"], ["rolled back"]]
    assert pair.log.calls == []


def test_rollback_does_not_keep_the_exception(pair: Pair) -> None:
    """Its traceback refers to the application's sessions, whose connections must be able to return to their pool."""

    class ApplicationError(ZeroDivisionError):
        def __init__(self) -> None:
            alive.add(self)

    def fails(pair: Pair) -> None:
        raise ApplicationError

    alive: weakref.WeakSet[Exception] = weakref.WeakSet()
    assert pair.transact(fails) == "aborted"
    assert not alive


def test_no_vote_aborts(pair: Pair) -> None:
    pair.b.vote = Vote.NO
    assert pair.transact() == "aborted"
    assert counts(pair) == (1, 0, 1, 0, 0)


def test_not_yet_applied_transaction_is_committed(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.transactions.protocol.commit.APPLY_TIMEOUT", -1 * MINUTE)
    pair.b.fails["commit"] = ConnectionBrokenError("lost")
    assert pair.transact() == "committed"
    assert counts(pair) == (1, 0, 0, 1, 0)


def test_state_follows_decision_despite_heuristic_outcome(pair: Pair) -> None:
    def end_manually(what: str, at: str) -> Callable[[str], None]:
        def inject(method: str) -> None:
            if method == at:
                pair.a.hook = lambda method: None
                # these IDs always parse
                pair.a.store.end_manually(next(parse(text) for text in reversed(pair.a.store.branches)), what)  # type: ignore[arg-type]

        return inject

    pair.a.hook = end_manually("rolled back", "commit")
    assert pair.transact() == "committed"
    pair.b.vote = Vote.NO
    pair.a.hook = end_manually("committed", "rollback")
    assert pair.transact() == "aborted"
    assert counts(pair) == (2, 0, 0, 0, 2)
    assert [record.heuristic for record in pair.log.kept.values()] == [{"a": "rolled back"}, {"a": "committed"}]


# ---- hooks


def test_hooks_run_in_order_after_commit(pair: Pair, caplog: pytest.LogCaptureFixture) -> None:
    called: list[str] = []

    def committed(number: int) -> Callable[[], None]:
        return lambda: called.append(f"{number} {pair.tx.state} {[*pair.stores['a'].branches.values()]}")

    def hooked(pair: Pair) -> None:
        pair.tx.on_commit(committed(1))
        pair.tx.on_commit(lambda: Fraction(1, 0))
        pair.tx.on_commit(committed(2))

    assert pair.transact(hooked) == "committed"
    assert called == ["1 committed ['committed']", "2 committed ['committed']"]
    (logged,) = [record for record in caplog.records if record.levelname == "ERROR"]
    assert "is committed, but its on_commit hook" in logged.message
    assert logged.exc_info
    assert logged.exc_info[0] is ZeroDivisionError
    with pytest.raises(UsageError, match="is committed: it accepts no further operations"):
        pair.tx.on_commit(committed(3))


def test_hooks_run_only_if_committed(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    called: list[str] = []

    def hooked(pair: Pair) -> None:
        pair.tx.on_commit(lambda: called.append(pair.tx.state))

    def fails(pair: Pair) -> None:
        hooked(pair)
        divide_by_zero(pair)

    assert pair.transact(fails) == "aborted"
    pair.b.vote = Vote.NO
    assert pair.transact(hooked) == "aborted"
    pair.b.vote = Vote.YES
    monkeypatch.setattr("quorate.transactions.protocol.commit.DECISION_TIMEOUT", -1 * MINUTE)
    pair.log.loses = ["before"]
    assert pair.transact(hooked) == "in doubt"
    assert called == []
    monkeypatch.setattr("quorate.transactions.protocol.commit.APPLY_TIMEOUT", -1 * MINUTE)
    pair.b.fails["commit"] = ConnectionBrokenError("lost")
    assert pair.transact(hooked) == "committed"
    assert called == ["committed"]


def test_coroutine_hooks_require_async_coordinator() -> None:
    async def hook() -> None:
        await asyncio.sleep(0)
        called.append("awaited")

    called: list[str] = []
    pair = Async()
    assert pair.transact(lambda pair: pair.tx.on_commit(hook)) == "committed"
    assert called == ["awaited"]
    pair.close()
    blocking = Sync()
    with pytest.raises(UsageError, match="needs an event loop"):
        blocking.coordinator.transaction().on_commit(hook)
    with pytest.raises(UsageError, match="on_commit takes a function, not 7"):
        # the wrong type is the case under test
        blocking.coordinator.transaction().on_commit(7)  # type: ignore[arg-type]
    blocking.close()


def test_blocking_coordinator_reports_a_hook_that_returns_a_coroutine(caplog: pytest.LogCaptureFixture) -> None:
    pair = Sync()
    assert pair.transact(lambda pair: pair.tx.on_commit(lambda: asyncio.sleep(0))) == "committed"
    pair.close()
    assert "needs an event loop" in caplog.text


# ---- forgotten awaits


@pytest.mark.parametrize("end", ["commit", "prepare"])
@pytest.mark.parametrize("method", ["enlist", "prepare", "commit", "rollback"])
def test_commit_after_a_forgotten_await_rolls_back(method: str, end: str) -> None:
    pair = Async()

    async def main() -> None:
        tx = pair.coordinator.transaction()
        await tx.enlist("a")
        getattr(tx, method)(*["b"] * (method == "enlist"))
        with pytest.raises(UsageError, match=rf"{tx.gtid}.*tx\.{method}\(\) at .*test_engine.py:\d+ was not awaited"):
            await getattr(tx, end)()
        assert (tx.state, pair.stores["a"].branches) == ("aborted", {tx.gtid: "rolled back"})

    pair.loop.run_until_complete(main())
    pair.close()


def test_every_coroutine_of_a_transaction_is_tracked() -> None:
    """A new coroutine method needs ``must_await``. The exceptions are called only by the integrations."""
    for kind in (Transaction, AsyncKv, AsyncTransaction):
        untracked = {name for name, _ in inspect.getmembers(kind, inspect.iscoroutinefunction) if name[0] != "_"}
        assert untracked <= {"end_by_commit", "end_by_rollback", "finish"}


def test_call_may_be_made_outside_the_loop_that_awaits_it() -> None:
    """The callers of ``run_until_complete`` and ``run_coroutine_threadsafe`` do that."""
    pair = Async()
    tx = pair.coordinator.transaction()
    pair.loop.run_until_complete(tx.enlist("a"))
    pair.loop.run_until_complete(tx.commit())
    assert tx.state == "committed"
    pair.close()


def test_enlist_that_is_still_running_prevents_the_commit_and_leaves_no_branch() -> None:
    pair = Async()

    async def main() -> None:
        gate, beginning = asyncio.Event(), asyncio.Event()
        original = pair.b.begin

        async def begin(branch: Branch) -> str:
            beginning.set()
            await gate.wait()
            return original(branch)

        pair.b.begin = begin  # type: ignore[method-assign,assignment]  # patches this instance
        tx = pair.coordinator.transaction()
        enlisting = asyncio.create_task(tx.enlist("b"))
        await beginning.wait()
        with pytest.raises(UsageError, match="was not awaited"):
            await tx.commit()
        gate.set()
        with pytest.raises(UsageError, match="is aborted"):
            await enlisting
        assert pair.stores["b"].branches == {tx.gtid: "rolled back"}

    pair.loop.run_until_complete(main())
    pair.close()


# ---- concurrency


def test_coordinator_is_thread_safe() -> None:
    pair = Sync()
    with ThreadPoolExecutor(32) as threads:
        states = [future.result() for future in [threads.submit(pair.transact) for _ in range(320)]]
    pair.close()
    assert set(states) == {"committed"}
    assert counts(pair) == (320, 320, 0, 0, 0)
    assert len(pair.log.kept) == 320
    assert all(record.done for record in pair.log.kept.values())


def test_only_one_of_concurrent_commit_and_rollback_wins() -> None:
    """If both ran, the rollback could undo branches whose votes the commit has already counted."""

    async def main() -> None:
        pair = Async()
        for first, second in (("commit", "rollback"), ("rollback", "commit"), ("commit", "commit")):
            tx = pair.coordinator.transaction()
            await tx.enlist("a")
            await tx.enlist("b")
            results = await asyncio.gather(getattr(tx, first)(), getattr(tx, second)(), return_exceptions=True)
            assert [type(result) for result in results].count(UsageError) == 1
            ends = {store.branches[tx.gtid] for store in pair.stores.values()}
            assert ends == {"committed" if tx.state == "committed" else "rolled back"}
        await pair.coordinator.close()

    asyncio.run(main())


# ---- cancellation and interrupts


def test_commit_completes_after_caller_is_cancelled() -> None:
    async def main() -> None:
        pair = Async()
        gate = asyncio.Event()
        original = pair.a.prepare

        preparing = asyncio.Event()

        async def prepare(branch: Branch) -> Vote:
            preparing.set()
            await gate.wait()
            return original(branch)

        pair.a.prepare = prepare  # type: ignore[method-assign,assignment]  # patches this instance
        tx = pair.coordinator.transaction()
        await tx.enlist("a")
        await tx.enlist("b")
        hooks: list[str] = []
        tx.on_commit(lambda: hooks.append(tx.state))
        task = asyncio.create_task(tx.commit())
        await preparing.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        gate.set()
        await pair.coordinator.close()
        assert tx.state == "committed"
        assert hooks == ["committed"]
        assert {store.branches[tx.gtid] for store in pair.stores.values()} == {"committed"}

    asyncio.run(main())


@pytest.mark.parametrize("in_time", [True, False])
def test_cancellation_during_prepare_leaves_nothing_prepared(in_time: bool) -> None:
    """With ``in_time``, cancel before the last vote. Otherwise cancel after it, but before the caller resumes."""

    async def main() -> None:
        pair = Async()
        gate, preparing = asyncio.Event(), asyncio.Event()
        original = pair.b.prepare

        async def prepare(branch: Branch) -> Vote:
            preparing.set()
            await gate.wait()
            return original(branch)

        pair.b.prepare = prepare  # type: ignore[method-assign,assignment]  # patches this instance
        tx = pair.coordinator.transaction()

        async def works() -> None:
            async with tx:
                await tx.enlist("a")
                await tx.enlist("b")
                await tx.prepare()

        task = asyncio.create_task(works())
        await preparing.wait()
        if not in_time:
            gate.set()
            for _ in range(100):
                if tx.state != "prepared":
                    await asyncio.sleep(0)
            assert (tx.state, task.done()) == ("prepared", False)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        gate.set()
        await pair.coordinator.close()
        assert tx.state == "aborted"
        assert {store.branches[tx.gtid] for store in pair.stores.values()} == {"rolled back"}
        assert [record.settled for record in pair.log.kept.values()] == [True]

    asyncio.run(main())


class Interrupted(BaseException):
    """Stands in for KeyboardInterrupt."""


@pytest.mark.parametrize("at", ["prepare", "decide", "commit"])
def test_interrupt_during_commit_leaves_transaction_in_doubt(at: str) -> None:
    pair = Sync()

    def inject(method: str) -> None:
        if method == at:
            pair.a.hook = pair.log.hook = lambda method: None
            raise Interrupted

    pair.a.hook = pair.log.hook = inject
    tx = pair.coordinator.transaction(timeout=0.001)
    tx._txn.gtid.deadline += 5.0
    tx.enlist("a")
    tx.enlist("b")
    with pytest.raises(Interrupted):
        tx.commit()
    assert tx.state == "in doubt"
    pair.close()


# ---- caller-owned connections


class Session:
    def __init__(self, connection: object) -> None:
        self.connection = connection


class Bound(Memory):
    """A participant whose branches run on the caller's connection."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self.held: dict[str, Session] = {}
        self.warnings: list[str] = []

    def check_protection(self, session: Session) -> Flow[None]:
        yield from ()

    def begin_on(self, branch: Branch, session: Session, seconds: float, modes: BranchOptions) -> Flow[None]:
        yield from call("begin", lambda: None)
        self.store.branches[branch.gtid.text] = "active"
        self.held[branch.gtid.text] = session

    def reads(self, branch: Branch) -> bool:
        return False

    def let_go(self, branch: Branch) -> None:
        self.held.pop(branch.gtid.text, None)


@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_ending_a_transaction_releases_its_sessions(end: str) -> None:
    store = Store("a")
    participant = Bound(store)
    coordinator = Coordinator(MemoryLog(), [participant], sweep_every=None)
    for _ in range(10):
        tx = coordinator.transaction()
        # a minimal fake session
        coordinator.executor.run(tx._txn.begin(participant, Session("mine")))  # type: ignore[arg-type]
        getattr(tx, end)()
    assert participant.held == {}
    coordinator.close()


class LosesResponses(Memory):
    """A participant that assigns a token, and then loses the responses to prepare and rollback."""

    def prepare(self, branch: Branch) -> Vote:
        branch.token = "7"
        raise ConnectionBrokenError("lost")

    def rollback(self, branch: Branch) -> None:
        raise ConnectionBrokenError("lost")


def test_token_of_unconfirmed_prepare_is_not_recorded() -> None:
    """The prepare may not be durable. After a crash, the token can belong to another transaction that commits."""
    participant, log = LosesResponses(Store("a")), MemoryLog()
    with Coordinator(log, [participant, Memory(Store("b"))], sweep_every=None) as coordinator:
        tx = coordinator.transaction()
        tx.enlist("a")
        tx.enlist("b")
        with pytest.raises(AbortedError):
            tx.commit()
    (record,) = log.kept.values()
    assert [(branch.participant, branch.token) for branch in record.branches] == [("a", "")]
