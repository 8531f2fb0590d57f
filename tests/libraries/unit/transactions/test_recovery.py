"""Recovery sweeps with in-memory participants and log: how and when branches are resolved, and what is recorded."""

from typing import Any

import pytest
from tests.libraries.unit.transactions.memory import EPOCH, Memory, MemoryLog, Store, World

from quorate.common.time_units import SECOND
from quorate.errors import QuorateError, RemoteProtocolError
from quorate.transactions.errors import TransactionError
from quorate.transactions.gtid import Gtid, new
from quorate.transactions.protocol import decision_log
from quorate.transactions.protocol.commit import EnlistedBranch, commit
from quorate.transactions.protocol.flow import Flow, now
from quorate.transactions.protocol.participant import Branch, IncompleteListError, Prepared, Vote
from quorate.transactions.protocol.records import Decision, DecisionRecord, Resolution
from quorate.transactions.protocol.recovery import SweepReport, sweep
from quorate.transactions.protocol.timings import RESOLVED_RETENTION, RETENTION


class Scene:
    """Two participants, ``a`` and ``b``, and a decision log. Each simulated process gets its own views of them."""

    def __init__(self, *, reports_outcomes: bool = True) -> None:
        self.world = World()
        self.log = MemoryLog()
        self.stores = {name: Store(name, reports_outcomes) for name in "ab"}

    def views(self, names: str = "ab") -> dict[str, Memory]:
        return {name: Memory(self.stores[name]) for name in names}

    def prepared(self, gtid: Gtid, names: str = "ab") -> None:
        for name in names:
            self.stores[name].branches[gtid.text] = "prepared"

    def decided(self, gtid: Gtid, decision: Decision = Decision.COMMIT, names: str = "ab") -> DecisionRecord:
        record = DecisionRecord(gtid, decision, [Branch(gtid, name, "7") for name in names], self.world.time, "dead")
        self.log.kept[gtid.text] = record
        return record

    def state(self, gtid: Gtid) -> str:
        return " ".join(store.branches.get(gtid.text, "-") for store in self.stores.values())

    def sweep(self, views: dict[str, Memory] | None = None, skew: float = 0.0) -> SweepReport:
        self.world.time += skew
        try:
            report: SweepReport = self.world.run(sweep(views or self.views(), self.log, "unit", "sweeper"))
        finally:
            self.world.time -= skew
        return report

    def commits(self, gtid: Gtid) -> str:
        """Run the commit of a coordinator whose branches are all prepared, and return its outcome."""
        parts = [EnlistedBranch(Branch(gtid, name, "7"), view) for name, view in self.views().items()]
        for part in parts:
            part.participant.prepare = lambda branch: Vote.YES  # type: ignore[method-assign]  # patches this instance
        try:
            self.world.run(commit(gtid, parts, self.log, "slow"))
        except TransactionError as error:
            return type(error).__name__
        return "committed"


@pytest.fixture
def scene() -> Scene:
    return Scene()


# ---- resolving branches


def test_undecided_transaction_is_aborted_only_after_deadline(scene: Scene) -> None:
    gtid = scene.world.gtid(5.0)
    scene.prepared(gtid)
    scene.world.time += 6.0
    report = scene.sweep()
    assert scene.state(gtid) == "prepared prepared"
    assert scene.log.kept == {}
    assert [(of, at) for of, at, _ in report.in_doubt] == [(gtid.text, "a"), (gtid.text, "b")]
    scene.world.time += 2.0
    report = scene.sweep()
    assert scene.state(gtid) == "rolled back rolled back"
    assert scene.log.kept[gtid.text].decision is Decision.ABORT
    assert sorted(report.aborted) == [(gtid.text, "a"), (gtid.text, "b")]


@pytest.mark.parametrize(("decision", "end"), [(Decision.COMMIT, "committed"), (Decision.ABORT, "rolled back")])
def test_decided_transaction_is_resolved_immediately(scene: Scene, decision: Decision, end: str) -> None:
    gtid = scene.world.gtid(3600.0)
    scene.prepared(gtid)
    scene.decided(gtid, decision)
    scene.sweep()
    assert scene.state(gtid) == f"{end} {end}"


@pytest.mark.parametrize(("decision", "end"), [(Decision.COMMIT, "committed"), (Decision.ABORT, "rolled back")])
def test_branch_ended_by_coordinator_during_sweep_is_not_reported(
    scene: Scene, decision: Decision, end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    gtid = scene.world.gtid(3600.0)
    scene.prepared(gtid)
    scene.decided(gtid, decision)
    views = scene.views()
    # The coordinator ends the branch after recovery has listed it, but before recovery ends it.
    monkeypatch.setattr(views["a"], "fence", lambda _: scene.stores["a"].branches.update({gtid.text: end}))
    report = scene.sweep(views)
    assert scene.state(gtid) == f"{end} {end}"
    assert report.committed + report.aborted == [(gtid.text, "b")]
    assert (report.in_doubt, report.heuristic) == ([], [])


def test_participant_is_recovered_after_long_outage(scene: Scene) -> None:
    gtid = scene.world.gtid()
    scene.prepared(gtid)
    scene.decided(gtid)
    for _ in range(60):
        views = scene.views()
        views["b"].down = True
        report = scene.sweep(views)
        assert "b" in report.unreachable
        scene.world.time += 60.0
    assert scene.state(gtid) == "committed prepared"
    assert not scene.log.kept[gtid.text].done
    report = scene.sweep()
    assert report.committed == [(gtid.text, "b")]
    scene.sweep()
    assert scene.state(gtid) == "committed committed"
    assert scene.log.kept == {}


def test_foreign_branches_are_reported_and_left_alone(scene: Scene) -> None:
    gtid = scene.world.gtid(space="other")
    scene.prepared(gtid)
    scene.stores["a"].branches["by hand"] = "prepared"
    scene.world.time += 1000.0
    report = scene.sweep()
    assert scene.state(gtid) == "prepared prepared"
    assert sorted(report.foreign) == [("a", "by hand"), ("a", gtid.text), ("b", gtid.text)]


def test_commit_with_unknown_participant_is_reported_and_kept(scene: Scene) -> None:
    gtid = scene.world.gtid()
    scene.prepared(gtid)
    scene.decided(gtid)
    scene.world.time += 1000.0
    report = scene.sweep(scene.views("a"))
    assert report.unknown == [(gtid.text, "b")]
    scene.sweep(scene.views("a"))
    assert scene.state(gtid) == "committed prepared"
    assert gtid.text in scene.log.kept
    scene.sweep()
    assert scene.state(gtid) == "committed committed"


def test_next_sweep_completes_a_crashed_sweep() -> None:
    """The sweep crashes at each call to a participant or the log in turn."""
    for decision in (None, Decision.COMMIT, Decision.ABORT):
        at = 0
        while True:
            scene = Scene()
            gtid = scene.world.gtid()
            scene.prepared(gtid)
            if decision is not None:
                scene.decided(gtid, decision)
            scene.world.time += 100.0
            if not _crashes(scene, at):
                break
            at += 1
            for _ in range(3):
                scene.sweep()
            end = "committed" if decision is Decision.COMMIT else "rolled back"
            assert scene.state(gtid) == f"{end} {end}", at
            assert scene.log.kept == {}, at
        assert at > 8


class _Crash(BaseException):
    pass


def _crashes(scene: Scene, at: int) -> bool:
    left = at

    def inject(method: str) -> None:
        nonlocal left
        left -= 1
        if left < 0:
            raise _Crash

    views = scene.views()
    scene.log.hook = inject
    for view in views.values():
        view.hook = inject
    try:
        scene.sweep(views)
    except _Crash:
        return True
    finally:
        scene.log.hook = lambda method: None
    return False


def test_concurrent_sweeps_reach_the_same_outcome() -> None:
    """A second, complete sweep runs at each call of the first one in turn."""
    for decision in (None, Decision.COMMIT, Decision.ABORT):
        for at in range(40):
            scene = Scene()
            gtid = scene.world.gtid()
            scene.prepared(gtid)
            if decision is not None:
                scene.decided(gtid, decision)
            scene.world.time += 10.0
            report = _interrupted(scene, at)
            assert not report.heuristic, at
            scene.sweep()
            end = "committed" if decision is Decision.COMMIT else "rolled back"
            assert scene.state(gtid) == f"{end} {end}", at


def _interrupted(scene: Scene, at: int) -> SweepReport:
    left = at

    def other(method: str) -> None:
        nonlocal left
        left -= 1
        if left == -1:
            assert not scene.sweep(scene.views()).heuristic

    views = scene.views()
    for one in views.values():
        one.hook = other
    return scene.sweep(views)


# ---- paused coordinators, forgotten records and clock skew


def test_paused_coordinator_loses_to_recovery(scene: Scene) -> None:
    gtid = scene.world.gtid()
    scene.prepared(gtid)
    scene.world.time += 10.0
    scene.sweep()
    scene.world.time = EPOCH
    assert scene.commits(gtid) == "AbortedError"
    assert scene.state(gtid) == "rolled back rolled back"


def test_paused_coordinator_loses_after_record_is_forgotten(scene: Scene) -> None:
    gtid = scene.world.gtid()
    scene.prepared(gtid)
    scene.world.time += 10.0
    scene.sweep()
    scene.world.time += RETENTION / SECOND
    scene.sweep()
    assert scene.log.kept == {}
    scene.world.time = EPOCH
    assert scene.commits(gtid) == "AbortedError"
    assert scene.log.kept == {}


def test_record_with_heuristic_outcome_is_not_forgotten(scene: Scene) -> None:
    gtid = scene.world.gtid()
    scene.decided(gtid)
    scene.stores["a"].branches[gtid.text] = "rolled back"
    scene.stores["b"].branches[gtid.text] = "committed"
    scene.world.time += 10 * RETENTION / SECOND
    first = scene.sweep()
    assert first.heuristic == [(gtid.text, "a", "rolled back")]
    for _ in range(3):
        scene.world.time += RETENTION / SECOND
        scene.sweep()
    assert scene.log.kept[gtid.text].heuristic == {"a": "rolled back"}


def test_sweeper_with_fast_clock_does_not_block_new_transactions(scene: Scene) -> None:
    """The sweep forgets finished transactions early, but raises the horizon only as far as their deadlines."""
    gtid = scene.world.gtid()
    scene.decided(gtid)
    for store in scene.stores.values():
        store.branches[gtid.text] = "committed"
    for _ in range(2):
        scene.sweep(skew=86400.0)
    assert scene.log.kept == {}
    later = new("unit", scene.world.time + 1.0, 5.0, 2)
    scene.prepared(later)
    assert scene.commits(later) == "committed"


def test_transaction_from_far_future_is_aborted(scene: Scene) -> None:
    gtid = new("unit", scene.world.time + 5e7, 5.0, 3)
    scene.prepared(gtid)
    scene.sweep()
    assert scene.state(gtid) == "rolled back rolled back"


def test_branch_older_than_its_timeout_is_aborted_despite_clock_skew(scene: Scene) -> None:
    gtid = new("unit", scene.world.time + 30.0, 5.0, 4)
    scene.prepared(gtid)
    views = scene.views()
    for view in views.values():
        listed = view.recover

        def aged(listed: Any = listed) -> Any:
            found = listed()
            for prepared in found:
                prepared.age = 8.0
            return found

        view.recover = aged  # type: ignore[method-assign]  # patches this instance
    scene.sweep(views)
    assert scene.state(gtid) == "rolled back rolled back"


def test_tidy_spares_transaction_decided_during_sweep(scene: Scene) -> None:
    """A coordinator with a slow clock decides after the sweep has read the log. Its outcomes are still needed."""
    old, slow = scene.world.gtid(random=5), new("unit", scene.world.time - 1.0, 5.0, 6)
    scene.decided(old).done = True
    views = scene.views()

    def decides(method: str) -> None:
        if method == "recover":
            scene.decided(slow)

    views["a"].hook = decides
    scene.world.time += 1000.0
    scene.sweep(views)
    assert scene.stores["a"].tidied == [slow.deadline]


def test_tidy_does_not_rely_on_clock_alone(scene: Scene) -> None:
    scene.sweep(skew=1e6)
    assert scene.stores["a"].tidied == [0.0]


def test_tidy_failure_is_reported(scene: Scene) -> None:
    views = scene.views()

    def tidy(before: float, space: str) -> None:
        raise QuorateError("no room")

    views["a"].tidy = tidy  # type: ignore[method-assign]  # patches this instance
    report = scene.sweep(views)
    assert report.unreachable == {"a": "its outcomes of old transactions cannot be deleted: no room"}
    assert scene.stores["b"].tidied == [0.0]


def test_unreadable_record_prevents_tidy(scene: Scene) -> None:
    """The unreadable record could be an unfinished commit."""
    scene.log.unreadable = ["one: invalid decision record"]
    report = scene.sweep()
    assert report.unreadable == scene.log.unreadable
    assert scene.stores["a"].tidied == []


# ---- manual intervention


@pytest.mark.parametrize("when", ["recover", "rollback", "fence"])
def test_manual_commit_during_recovery_abort_is_recorded(when: str) -> None:
    scene = Scene(reports_outcomes=False)
    gtid = scene.world.gtid()
    scene.prepared(gtid)
    scene.world.time += 10.0
    views = scene.views()

    def end_manually(method: str) -> None:
        if method == when:
            views["a"].hook = lambda method: None
            views["a"].store.end_manually(gtid, "committed")

    views["a"].hook = end_manually if when != "recover" else lambda method: None
    if when == "recover":
        # Commit the branch after it is listed, but before recovery handles it.
        listed = views["a"].recover

        def lists() -> Any:
            found = listed()
            if scene.stores["a"].branches[gtid.text] == "prepared":
                scene.stores["a"].end_manually(gtid, "committed")
            return found

        views["a"].recover = lists  # type: ignore[method-assign]  # patches this instance
    report = scene.sweep(views)
    assert report.heuristic == [(gtid.text, "a", "committed")]
    assert scene.log.kept[gtid.text].heuristic == {"a": "committed"}


def test_outcomes_are_checked_before_abort_is_closed(scene: Scene) -> None:
    """One branch was committed manually before any sweep. The other branch leads recovery to decide on abort."""
    gtid = scene.world.gtid()
    scene.prepared(gtid)
    scene.stores["a"].end_manually(gtid, "committed")
    scene.world.time += 10.0
    for _ in range(2):
        report = scene.sweep()
    assert scene.state(gtid) == "committed rolled back"
    assert report.heuristic == []
    assert scene.log.kept[gtid.text].heuristic == {"a": "committed"}
    scene.world.time += 10 * RETENTION / SECOND
    scene.sweep()
    assert gtid.text in scene.log.kept


def test_abort_stays_open_while_an_outcome_query_fails(scene: Scene) -> None:
    """The record has no token for the branch that was committed manually, because no sweep has listed it."""
    gtid = scene.world.gtid()
    scene.prepared(gtid)
    scene.stores["a"].end_manually(gtid, "committed")
    scene.world.time += 10.0
    views = scene.views()
    views["a"].fails["outcome"] = QuorateError("no response")
    for _ in range(2):
        scene.sweep(views)
    assert not scene.log.kept[gtid.text].done
    scene.sweep()
    assert scene.log.kept[gtid.text].heuristic == {"a": "committed"}


def test_forgotten_commit_is_not_heuristic_if_the_participant_responds_from_old_state(scene: Scene) -> None:
    """A deposed Kafka coordinator lists the branch, and shows it as prepared. Only later responses are current."""
    gtid = scene.world.gtid()
    scene.prepared(gtid, "a")
    scene.world.time += 10 * RETENTION / SECOND
    scene.log.horizon = scene.world.time - RETENTION / SECOND
    views = scene.views()

    def catch_up(method: str) -> None:
        if method == "rollback":
            scene.stores["a"].branches[gtid.text] = "committed"

    views["a"].hook = catch_up
    report = scene.sweep(views)
    assert scene.state(gtid) == "committed -"
    assert (report.heuristic, report.unreachable, scene.log.kept) == ([], {}, {})


@pytest.mark.parametrize("named", ["b", "ab"])
def test_unresolved_branch_is_checked_later_with_its_listed_token(named: str) -> None:
    """The participant fails during a sweep, and an operator commits the branch before the next one.

    The coordinator's record either omits the branch or lacks its token.
    """
    scene = Scene(reports_outcomes=False)
    gtid = scene.world.gtid()
    scene.prepared(gtid)
    for branch in scene.decided(gtid, Decision.ABORT, named).branches:
        branch.token = ""
    scene.world.time += 10.0
    views = scene.views()
    views["a"].fails["rollback"] = QuorateError("broken off")
    scene.sweep(views)
    assert not scene.log.kept[gtid.text].done
    scene.stores["a"].end_manually(gtid, "committed")
    scene.sweep()
    assert scene.log.kept[gtid.text].heuristic == {"a": "committed"}


def test_next_sweep_records_heuristic_after_log_failure(scene: Scene) -> None:
    gtid = scene.world.gtid()
    scene.decided(gtid)
    scene.stores["a"].branches[gtid.text] = "rolled back"
    scene.stores["b"].branches[gtid.text] = "committed"
    scene.world.time += 10.0

    def full(method: str) -> None:
        if method == "amend":
            raise QuorateError("disk full")

    scene.log.hook = full
    with pytest.raises(QuorateError):
        scene.sweep()
    scene.log.hook = lambda method: None
    scene.sweep()
    assert scene.log.kept[gtid.text].heuristic == {"a": "rolled back"}


def test_branch_missing_from_commit_record_is_recorded_and_left_prepared(scene: Scene) -> None:
    gtid = scene.world.gtid()
    scene.prepared(gtid)
    scene.decided(gtid, names="a")
    scene.world.time += 10.0
    scene.sweep()
    assert scene.state(gtid) == "committed prepared"
    assert scene.log.kept[gtid.text].heuristic == {"b": "prepared, though the decision does not name it"}


# ---- corruption


def test_unreadable_record_does_not_block_other_transactions(scene: Scene) -> None:
    bad, good = scene.world.gtid(random=8), scene.world.gtid(random=9)
    scene.prepared(bad)
    scene.prepared(good)
    scene.world.time += 10.0
    original = scene.log.read

    def read(gtid: Gtid) -> DecisionRecord | None:
        if gtid == bad:
            raise RemoteProtocolError("invalid decision record: b'hello'")
        return original(gtid)

    scene.log.read = read  # type: ignore[method-assign]  # patches this instance
    report = scene.sweep()
    assert scene.state(good) == "rolled back rolled back"
    assert scene.state(bad) == "prepared prepared"
    assert "invalid decision record" in report.unreachable["a"]


def test_sweep_reads_few_of_the_settled_records_that_it_keeps(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = Scene()
    for number in range(3000):
        # The first has a long timeout, and must not hold up the deletion of the others.
        gtid = new("unit", EPOCH + number / 100, 5.0 if number else 3600.0, number)
        scene.decided(gtid).done = True
    read: list[DecisionRecord] = []
    finished = scene.log.finished

    def counting(after: str, limit: int) -> list[DecisionRecord]:
        page = finished(after, limit)
        read.extend(page)
        return page

    monkeypatch.setattr(scene.log, "finished", counting)
    assert scene.sweep(skew=RETENTION / SECOND).forgotten == 0
    assert len(read) <= 32
    assert scene.sweep(skew=RETENTION / SECOND + 100).forgotten == 2999


# ---- branches that a sweep must leave alone, and decisions that it must keep open


class Holding(Memory):
    """A participant whose branches are still held by their connection, or by this process."""

    live = held = False

    def recover(self) -> list[Prepared]:
        return [Prepared(one.name, one.branch, age=0.0, live=self.live) for one in super().recover()]

    def holds(self, branch: Branch) -> bool:
        return self.held


@pytest.mark.parametrize("holder", ["live", "held"])
def test_decided_branch_is_left_to_its_coordinator_until_it_is_overdue(scene: Scene, holder: str) -> None:
    gtid = scene.world.gtid()
    scene.prepared(gtid, "a")
    scene.decided(gtid, names="a")
    view = Holding(scene.stores["a"])
    setattr(view, holder, True)
    scene.sweep({"a": view})
    assert scene.state(gtid) == "prepared -"
    scene.sweep({"a": view}, skew=10.0)
    assert scene.state(gtid) == "committed -"


@pytest.mark.parametrize("decided", [False, True])
def test_transaction_that_this_process_has_ended_meanwhile_is_left_alone(scene: Scene, decided: bool) -> None:
    gtid = scene.world.gtid()
    scene.prepared(gtid)
    if decided:
        scene.decided(gtid)
    scene.world.time += 10.0
    scene.world.run(sweep(scene.views(), scene.log, "unit", "sweeper", released={gtid.text}))
    assert (scene.state(gtid), [each.done for each in scene.log.kept.values()]) == (
        "prepared prepared",
        [False] * decided,
    )


@pytest.mark.parametrize("decision", Decision)
@pytest.mark.parametrize("error", [OSError(), OSError("no route")], ids=repr)
def test_branch_that_cannot_be_ended_is_reported_and_keeps_its_decision_open(
    scene: Scene, decision: Decision, error: OSError
) -> None:
    gtid = scene.world.gtid()
    scene.prepared(gtid)
    scene.decided(gtid, decision)
    views = scene.views()
    views["a"].fails["fence"] = error
    report = scene.sweep(views, skew=10.0)
    assert report.unreachable == {"a": str(error) or "OSError"}
    assert ([name for _, name, _ in report.in_doubt], report.unknown) == (["a"], [])
    assert not scene.log.kept[gtid.text].done


def test_incomplete_list_is_swept_once_and_does_not_close_an_abort(scene: Scene) -> None:
    gtid = scene.world.gtid()
    scene.prepared(gtid, "a")
    scene.decided(gtid, Decision.ABORT)
    views = scene.views()
    views["a"].fails["recover"] = IncompleteListError("a broker is down", [Prepared("", Branch(gtid, "a"))])
    report = scene.sweep(views, skew=10.0)
    assert (scene.state(gtid), report.unreachable) == ("rolled back -", {"a": "a broker is down"})
    assert (views["a"].calls.count("recover"), scene.log.kept[gtid.text].done) == (1, False)


@pytest.mark.parametrize(("decision", "outcome"), [(Decision.COMMIT, "rolled back"), (Decision.ABORT, "committed")])
def test_branch_that_is_ended_the_other_way_during_a_sweep_is_recorded(
    scene: Scene, decision: Decision, outcome: str
) -> None:
    gtid = scene.world.gtid()
    scene.prepared(gtid, "a")
    scene.decided(gtid, decision, "a")
    (view,) = scene.views("a").values()
    view.hook = lambda method: view.store.end_manually(gtid, outcome) if method == "fence" else None
    assert scene.sweep({"a": view}).unresolved == [(gtid.text, "a", outcome)]
    assert scene.log.kept[gtid.text].heuristic == {"a": outcome}


def test_abort_stays_open_while_a_branch_that_was_prepared_has_no_outcome(scene: Scene) -> None:
    gtid = scene.world.gtid()
    scene.decided(gtid, Decision.ABORT, "a")
    scene.stores["a"].branches[gtid.text] = "active"
    assert scene.sweep(skew=10.0).unknown == [(gtid.text, "a")]
    assert not scene.log.kept[gtid.text].done


def test_acknowledged_heuristic_outcome_is_kept_for_a_week(scene: Scene) -> None:
    record = scene.decided(scene.world.gtid())
    record.done, record.heuristic, record.resolved = True, {"a": "rolled back"}, Resolution("me", EPOCH, "repaired")
    reports = [scene.sweep(skew=skew) for skew in (RESOLVED_RETENTION / SECOND - 1, RESOLVED_RETENTION / SECOND + 1)]
    assert [(report.unresolved, report.forgotten) for report in reports] == [([], 0), ([], 1)]


def test_record_is_not_deleted_if_the_other_clock_says_that_it_is_new(scene: Scene) -> None:
    scene.decided(scene.world.gtid()).done = True
    scene.world.time += 2 * RETENTION / SECOND

    def clock() -> Flow[float]:
        yield from ()
        return now() - 2 * RETENTION / SECOND

    assert scene.world.run(sweep(scene.views(), scene.log, "unit", "sweeper", clock=clock)).forgotten == 0


def test_all_records_reads_every_page(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decision_log, "PAGE", 2)
    records = [scene.decided(scene.world.gtid(random=number)) for number in range(6)]
    for record in records[1:]:
        record.done = True
    found = scene.world.run(decision_log.all_records(scene.log))
    assert [record.gtid for record in found] == [record.gtid for record in records]
