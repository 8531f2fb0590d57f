"""The commit protocol: the caller's result and each participant's final state, for every vote and failure point."""

import itertools
from typing import Any

import pytest
from tests.libraries.unit.transactions.memory import Memory, MemoryLog, OnePhaseMemory, Store, World

from quorate.transactions.errors import (
    AbortedError,
    BranchEndedError,
    ConnectionBrokenError,
    HeuristicOutcomeError,
    InDoubtError,
    NotYetAppliedError,
    ParticipantError,
    UnknownBranchError,
    VotedNoError,
)
from quorate.transactions.executors.semaphore import Slots
from quorate.transactions.protocol.commit import EnlistedBranch, commit, commit_prepared, prepare
from quorate.transactions.protocol.participant import Branch, ReplicatedParticipant, Vote
from quorate.transactions.protocol.records import Decision, DecisionRecord
from quorate.transactions.protocol.recovery import sweep

LOST = ConnectionBrokenError("lost")


class Case:
    """A transaction with active branches on two participants, ``a`` and ``b``."""

    def __init__(self, votes: tuple[Vote, Vote] = (Vote.YES, Vote.YES), timeout: float = 5.0) -> None:
        self.world = World()
        self.log = MemoryLog()
        self.a, self.b = (Memory(Store(name), vote) for name, vote in zip("ab", votes, strict=True))
        self.gtid = self.world.gtid(timeout)
        self.branches = []
        for participant in (self.a, self.b):
            branch = Branch(self.gtid, participant.name)
            participant.begin(branch)
            self.branches.append(EnlistedBranch(branch, participant))

    def commit(self, **more: Any) -> str:
        """Commit, and return the outcome that the caller sees."""
        try:
            self.world.run(commit(self.gtid, self.branches, self.log, "me", **more))
        except AbortedError:
            return "aborted"
        except HeuristicOutcomeError:
            return "heuristic"
        except NotYetAppliedError:
            return "committed"
        except InDoubtError:
            return "in doubt"
        return "committed"

    def states(self) -> tuple[str, str]:
        return self.a.store.branches[self.gtid.text], self.b.store.branches[self.gtid.text]

    def recover(self, after: float = 10.0, times: int = 2) -> Any:
        """Run recovery sweeps from another process, ``after`` seconds later."""
        self.world.time += after
        others = {one.name: Memory(one.store) for one in (self.a, self.b)}
        for _ in range(times):
            report = self.world.run(sweep(others, self.log, "unit", "other"))
        return report


@pytest.mark.parametrize("votes", list(itertools.product(Vote, repeat=2)))
def test_outcome_follows_votes(votes: tuple[Vote, Vote]) -> None:
    case = Case(votes)
    result = case.commit()
    if Vote.NO in votes:
        assert result == "aborted"
        assert "committed" not in case.states()
        assert case.log.kept == {}
    else:
        assert result == "committed"
        assert case.states() == tuple("read only" if vote is Vote.READ_ONLY else "committed" for vote in votes)
        assert len(case.log.kept) == (votes != (Vote.READ_ONLY, Vote.READ_ONLY))
    assert "prepared" not in case.states()


def test_guard_participant_commits_last() -> None:
    """Otherwise another client could take the lock and read data that the other participants are about to change."""
    case = Case((Vote.GUARDS, Vote.YES))
    seen: list[str] = []
    case.a.hook = lambda method: seen.extend(case.states() if method == "commit" else ())
    assert case.commit() == "committed"
    assert seen == ["prepared", "committed"]


FAILING = [
    *itertools.product(["prepare"], ["before", "after"], [LOST, ValueError("odd"), VotedNoError("no")]),
    *itertools.product(["commit"], ["before", "after"], [LOST, ValueError("odd")]),
]


@pytest.mark.parametrize(("method", "when", "error"), FAILING)
def test_participant_failure_is_atomic_after_recovery(method: str, when: str, error: Exception) -> None:
    """The participant keeps failing until another process runs recovery."""
    case = Case()
    (case.a.fails if when == "before" else case.a.after)[method] = error
    result = case.commit()
    assert result == ("aborted" if method == "prepare" else "committed")
    assert not case.recover().heuristic
    assert case.states() == (("committed",) * 2 if result == "committed" else (case.states()[0], "rolled back"))
    assert case.states()[0] in (("active", "rolled back") if result == "aborted" else ("committed",))


@pytest.mark.parametrize("lost", [["before"], ["after"], ["after", "before"], ["before", "after"]])
def test_decide_is_retried_until_decision_is_known(lost: list[str]) -> None:
    case = Case()
    case.log.loses = list(lost)
    assert case.commit() == "committed"
    assert case.states() == ("committed", "committed")
    (record,) = case.log.kept.values()
    assert record.decision is Decision.COMMIT


@pytest.mark.parametrize("written", ["before", "after"])
def test_unknown_decision_leaves_branches_prepared(written: str) -> None:
    case = Case()
    case.log.loses = [written, *["before"] * 100]
    assert case.commit() == "in doubt"
    assert case.states() == ("prepared", "prepared")
    case.log.loses = []
    case.recover()
    assert set(case.states()) == {"committed" if written == "after" else "rolled back"}


def test_existing_abort_decision_rolls_back_all_branches() -> None:
    case = Case()
    case.log.hook = lambda method: case.log.kept.update(existing) if method == "decide" else None
    other = Case()
    other.log.loses = ["before"] * 100
    existing: dict[str, Any] = {}
    other.commit()
    other.log.loses = []
    other.recover(times=1)
    existing.update(other.log.kept)
    assert other.gtid == case.gtid
    assert case.commit() == "aborted"
    assert case.states() == ("rolled back", "rolled back")


def test_deadline_is_checked_only_before_decision() -> None:
    def late(at: str) -> Case:
        case = Case()

        def pass_time(method: str) -> None:
            if method == at:
                case.world.time += 5.0

        case.a.hook = case.log.hook = pass_time
        return case

    assert late("prepare").commit() == "aborted"
    case = late("decide")
    assert case.commit() == "committed"
    assert case.states() == ("committed", "committed")


def test_failed_condition_in_attached_writes_aborts() -> None:
    def rejects() -> None:
        raise VotedNoError("changed meanwhile")

    case = Case()
    assert case.commit(attached_writes=rejects) == "aborted"
    assert case.states() == ("rolled back", "rolled back")


@pytest.mark.parametrize(
    ("then", "result", "state"),
    [("", "committed", "committed"), ("down", "in doubt", "prepared"), ("forgotten", "in doubt", "prepared")],
)
def test_refusal_after_the_commit_was_written_rolls_nothing_back(then: str, result: str, state: str) -> None:
    case = Case()

    def writes_and_refuses() -> None:
        case.log.decide(
            DecisionRecord(case.gtid, Decision.COMMIT, [enlisted.branch for enlisted in case.branches], 0.0, "me")
        )
        case.log.down = then == "down"
        if then == "forgotten":
            case.log.kept.clear()
            case.log.horizon = case.gtid.deadline + 1
        raise VotedNoError("cancelled")

    assert (case.commit(attached_writes=writes_and_refuses), case.states()) == (result, (state, state))


@pytest.mark.parametrize("rollback_fails", [False, True])
def test_abort_is_settled_once_all_branches_are_rolled_back(rollback_fails: bool) -> None:
    def refuses() -> None:
        raise VotedNoError("changed meanwhile")

    case = Case()
    case.a.fails = {"rollback": LOST} if rollback_fails else {}
    assert case.commit(attached_writes=refuses) == "aborted"
    assert case.log.kept[case.gtid.text].settled is not rollback_fails


def test_commit_by_hand_wins_against_the_deadline() -> None:
    case = Case()
    case.world.run(prepare(case.gtid, case.branches, case.log, "me"))
    case.log.decide(
        DecisionRecord(case.gtid, Decision.COMMIT, [enlisted.branch for enlisted in case.branches], 0.0, "operator")
    )
    case.world.time += 6.0
    case.world.run(commit_prepared(case.gtid, case.branches, case.log, "me"))
    assert case.states() == ("committed", "committed")


def test_branch_that_prepared_despite_its_refusal_is_recorded_for_recovery() -> None:
    case = Case(timeout=3600.0)
    case.a.after["prepare"], case.a.fails["rollback"] = VotedNoError("cancelled"), LOST
    assert case.commit() == "aborted"
    case.recover(after=1.0, times=1)
    assert case.states() == ("rolled back", "rolled back")


# ---- heuristics


def test_manual_commit_during_abort_is_reported_and_recorded() -> None:
    """``b`` votes no, but an operator commits ``a`` before the rollback reaches it."""
    case = Case((Vote.YES, Vote.NO))
    case.a.hook = lambda method: case.a.store.end_manually(case.gtid, "committed") if method == "rollback" else None
    with pytest.raises(HeuristicOutcomeError, match="decided to abort, but a committed") as result:
        case.world.run(commit(case.gtid, case.branches, case.log, "me"))
    assert result.value.recorded
    (record,) = case.log.kept.values()
    assert (record.decision, record.heuristic) == (Decision.ABORT, {"a": "committed"})
    case.recover(after=1000.0)
    assert [record.heuristic for record in case.log.kept.values()] == [{"a": "committed"}]


def test_manual_rollback_during_commit_is_reported_and_recorded() -> None:
    case = Case()
    case.a.hook = lambda method: case.a.store.end_manually(case.gtid, "rolled back") if method == "commit" else None
    with pytest.raises(HeuristicOutcomeError, match="decided to commit, but a rolled back"):
        case.world.run(commit(case.gtid, case.branches, case.log, "me"))
    (record,) = case.log.kept.values()
    assert (record.decision, record.heuristic) == (Decision.COMMIT, {"a": "rolled back"})


def test_heuristic_outcome_is_reported_even_if_log_is_down() -> None:
    case = Case((Vote.YES, Vote.NO))

    def inject(method: str) -> None:
        if method == "rollback":
            case.a.store.end_manually(case.gtid, "committed")
            case.log.down = True

    case.a.hook = inject
    with pytest.raises(HeuristicOutcomeError, match="the decision log could not be updated") as result:
        case.world.run(commit(case.gtid, case.branches, case.log, "me"))
    assert not result.value.recorded


def test_incomplete_abort_is_recorded_for_prompt_recovery() -> None:
    """The transaction has a timeout of one hour, for which its branch would otherwise stay prepared."""
    case = Case((Vote.YES, Vote.NO), timeout=3600.0)
    case.a.fails["rollback"] = LOST
    assert case.commit() == "aborted"
    assert case.states()[0] == "prepared"
    case.recover(after=1.0, times=1)
    assert case.states()[0] == "rolled back"


def test_complete_abort_is_not_recorded() -> None:
    case = Case((Vote.YES, Vote.NO))
    assert case.commit() == "aborted"
    assert case.log.calls == []


def test_paused_coordinator_reports_no_heuristic_for_forgotten_transaction() -> None:
    """The coordinator pauses before its first commit call.

    Meanwhile, recovery commits, closes and forgets the transaction, and the participants discard its outcome.
    """
    case = Case()

    def pauses(method: str) -> None:
        if method == "commit" and case.log.kept:
            case.a.hook = lambda method: None
            case.recover(after=100.0)
            assert case.log.kept == {}
            for one in (case.a, case.b):
                one.store.branches[case.gtid.text] = "forgotten"

    case.a.hook = pauses
    assert case.commit() == "committed"


def test_commit_that_cannot_be_compared_with_the_log_is_not_reported_as_heuristic() -> None:
    case = Case()

    def ends_and_fails(method: str) -> None:
        if method == "commit":
            case.b.store.end_manually(case.gtid, "rolled back")
            case.log.down = True

    case.a.hook = ends_and_fails
    with pytest.raises(NotYetAppliedError, match="or finished so long ago"):
        case.world.run(commit(case.gtid, case.branches, case.log, "me"))


def test_manual_rollback_is_reported_although_the_log_has_lost_the_decision() -> None:
    case = Case()

    def ends_and_loses(method: str) -> None:
        if method == "commit":
            case.b.store.end_manually(case.gtid, "rolled back")
            case.log.kept.clear()

    case.a.hook = ends_and_loses
    assert case.commit() == "heuristic"


def test_error_without_a_message_is_named_by_its_type() -> None:
    case = Case()
    case.a.fails["commit"] = OSError()
    with pytest.raises(NotYetAppliedError, match="OSError"):
        case.world.run(commit(case.gtid, case.branches, case.log, "me"))


def test_last_resource_commits_in_one_phase_if_the_others_only_read() -> None:
    case = Case((Vote.YES, Vote.READ_ONLY))
    case.branches[0].participant = last = OnePhaseMemory(case.a.store)
    vars(case.log)["last_resource"] = last
    assert (case.commit(), case.states()) == ("committed", ("committed", "read only"))
    assert (last.calls, case.log.calls) == (["one phase"], [])


class Limited(Memory):
    """A participant on a server with one slot for prepared branches."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self._slots = Slots("server", 1)

    @property
    def slots(self) -> Slots:
        return self._slots


@pytest.mark.parametrize("reads", [False, True])
def test_only_a_branch_that_writes_takes_a_slot(reads: bool) -> None:
    case = Case()
    case.branches[0].participant = limited = Limited(case.a.store)
    case.branches[0].reads = reads
    assert case.commit() == "committed"
    assert limited.slots.acquire_at_once(1) == reads


# ---- one phase


class Single:
    def __init__(self, vote: Vote = Vote.YES) -> None:
        self.world = World()
        self.log = MemoryLog()
        self.one = OnePhaseMemory(Store("a"), vote)
        self.gtid = self.world.gtid()
        self.branch = Branch(self.gtid, "a")
        self.one.begin(self.branch)

    def commit(self) -> None:
        self.world.run(commit(self.gtid, [EnlistedBranch(self.branch, self.one)], self.log, "me"))


def test_single_participant_commits_in_one_phase() -> None:
    single = Single()
    single.commit()
    assert single.one.calls == ["one phase"]
    assert single.log.calls == []


@pytest.mark.parametrize("error", [LOST, ValueError("odd"), ParticipantError("cancelled"), VotedNoError("no")])
def test_error_after_one_phase_commit_is_not_an_abort(error: Exception) -> None:
    single = Single()
    single.one.after["one phase"] = error
    single.commit()
    assert single.one.store.branches[single.gtid.text] == "committed"


@pytest.mark.parametrize("error", [ValueError("odd"), ParticipantError("refused"), VotedNoError("no")])
def test_error_before_one_phase_commit_rolls_back(error: Exception) -> None:
    single = Single()
    single.one.fails["one phase"] = error
    with pytest.raises(AbortedError):
        single.commit()
    assert single.one.store.branches[single.gtid.text] == "rolled back"
    assert single.world.time < single.gtid.deadline


def test_lost_one_phase_response_is_resolved_by_outcome_query() -> None:
    single = Single()
    single.one.fails["one phase"] = LOST
    single.one.hook = lambda method: single.one.store.branches.update({single.gtid.text: "rolled back"})
    with pytest.raises(AbortedError):
        single.commit()


def test_unknown_one_phase_outcome_is_in_doubt() -> None:
    single = Single()
    single.one.fails["one phase"] = LOST
    with pytest.raises(InDoubtError):
        single.commit()


def test_aborted_outcome_after_long_pause_is_in_doubt() -> None:
    """Participants do not keep outcomes forever, and a one-phase commit has no decision record."""
    single = Single()
    single.one.after["one phase"] = LOST

    def pauses(method: str) -> None:
        if method == "outcome":
            single.world.time += 3600.0
            single.one.store.branches[single.gtid.text] = "forgotten"

    single.one.hook = pauses
    with pytest.raises(InDoubtError):
        single.commit()


@pytest.mark.parametrize("rollback_fails", [False, True])
def test_commit_that_timed_out_during_a_long_pause_is_in_doubt(rollback_fails: bool) -> None:
    """The branch has committed, and the participant has since deleted the outcome."""
    single = Single()

    def pauses(method: str) -> None:
        if method == "one phase":
            single.world.time += 3600.0
        else:
            single.one.store.branches[single.gtid.text] = "forgotten"

    single.one.hook = pauses
    single.one.fails = {"rollback": LOST} if rollback_fails else {}
    with pytest.raises(InDoubtError):
        single.commit()


def test_one_phase_commit_is_not_sent_after_the_deadline() -> None:
    single = Single()
    single.world.time += 6.0
    with pytest.raises(AbortedError, match="the time was up"):
        single.commit()
    assert single.one.calls == ["rollback"]


@pytest.mark.parametrize("late", [False, True])
def test_forced_commit_does_not_pass_for_that_of_the_attached_writes(late: bool) -> None:
    case = Case()
    voted_yes = case.world.run(prepare(case.gtid, case.branches, case.log, "me"))
    case.log.decide(
        DecisionRecord(case.gtid, Decision.COMMIT, [enlisted.branch for enlisted in voted_yes], 0.0, "operator")
    )
    case.world.time += 6.0 * late
    with pytest.raises(HeuristicOutcomeError, match="decided to commit, but its write set rolled back"):
        case.world.run(commit_prepared(case.gtid, voted_yes, case.log, "me", attached_writes=object()))
    assert case.log.kept[case.gtid.text].waits_for_operator


class Replicated(OnePhaseMemory, ReplicatedParticipant):
    """A participant whose commit is visible before its replica has it."""

    def incarnation(self) -> str:
        return ""

    def confirm(self) -> None:
        self._called("confirm")


def test_visible_commit_counts_only_if_the_server_that_confirms_it_has_it() -> None:
    single = Single()
    single.one = Replicated(single.one.store)
    single.one.after["one phase"] = LOST
    branches = single.one.store.branches
    single.one.hook = lambda method: branches.update({single.gtid.text: "lost"} if method == "confirm" else {})
    with pytest.raises(AbortedError):
        single.commit()
    assert single.world.time < single.gtid.deadline


# ---- the deadline, and a log that fails


@pytest.mark.parametrize("prepared", [False, True])
def test_branches_are_rolled_back_if_the_time_is_up(prepared: bool) -> None:
    case = Case()
    if prepared:
        case.world.run(prepare(case.gtid, case.branches, case.log, "me"))
    case.world.time += 6.0
    with pytest.raises(AbortedError, match=f"before it was {'decided' if prepared else 'prepared'}"):
        case.world.run((commit_prepared if prepared else prepare)(case.gtid, case.branches, case.log, "me"))
    assert case.states() == ("rolled back", "rolled back")


@pytest.mark.parametrize("branches", [0, 1])
def test_attached_writes_always_get_a_decision(branches: int) -> None:
    case = Case()
    case.branches[0].participant = OnePhaseMemory(case.a.store)
    del case.branches[branches:]
    written: list[bool] = []
    assert case.commit(attached_writes=lambda: written.append(True)) == "committed"
    assert written == [True]


def test_failed_condition_of_a_retried_decision_is_an_abort_only_once_the_log_has_that() -> None:
    def refuse() -> None:
        raise VotedNoError("the version has changed")

    case = Case()
    case.log.loses = ["before"]
    assert case.commit(attached_writes=refuse) == "aborted"
    assert case.log.kept[case.gtid.text].decision is Decision.ABORT


def test_retried_decision_that_may_have_been_forgotten_is_in_doubt() -> None:
    case = Case()
    case.log.loses, case.log.horizon = ["before"], case.gtid.deadline + 1
    assert (case.commit(), case.states()) == ("in doubt", ("prepared", "prepared"))


def test_branch_that_the_application_has_ended_is_recorded_in_the_abort() -> None:
    case = Case((Vote.YES, Vote.NO))
    case.a.fails["rollback"] = error = BranchEndedError("committed on its own connection")
    assert case.commit() == "heuristic"
    record = case.log.kept[case.gtid.text]
    assert (record.heuristic, [branch.participant for branch in record.branches]) == ({"a": error.what}, ["a"])


def test_unknown_branch_that_is_still_prepared_is_not_reported_as_ended() -> None:
    case = Case()
    case.a.fails["commit"] = UnknownBranchError("it is attached to another session")
    with pytest.raises(NotYetAppliedError):
        case.world.run(commit(case.gtid, case.branches, case.log, "me"))
    assert case.a.calls.count("commit") < 50, "the retries must back off"
