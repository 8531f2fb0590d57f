"""The rules that ``protocol.commit`` and ``protocol.recovery`` rely on.

A function's name is the name of its test, and its docstring is the reason that a failure shows.
"""

import time
from collections.abc import Callable

from lab.checkers.conformance.checks import (
    NAME,
    SPACE,
    TIMEOUT,
    Check,
    ParticipantProbe,
    kept,
    unknown,
)
from lab.checkers.conformance.harness import Harness, offers
from quorate.common.time_units import SECOND
from quorate.transactions.errors import ConnectionBrokenError
from quorate.transactions.gtid import NAME_MAX, SPACE_MAX
from quorate.transactions.protocol.participant import Branch, Outcome, Participant, Prepared, Vote

SIDE_BY_SIDE = 6


class Rule:
    """A rule of the participant interface.

    Attributes:
        name: The name of the rule, and of its test after ``test_``.
        why: The reason why the protocol needs the rule.
        needs: The optional methods of the harness that the rule uses.
    """

    def __init__(self, check: Callable[[Check], None], needs: tuple[str, ...]) -> None:
        self.name = check.__name__
        self.why = " ".join((check.__doc__ or "").split())
        self.check = check
        self.needs = needs

    def lacking(self, harness: type[Harness]) -> list[str]:
        return [method for method in self.needs if not offers(harness, method)]


RULES: list[Rule] = []


def rule(*needs: str) -> Callable[[Callable[[Check], None]], None]:
    def add(check: Callable[[Check], None]) -> None:
        RULES.append(Rule(check, needs))

    return add


# ---- The interface


@rule()
def it_is_a_participant_and_has_its_name(check: Check) -> None:
    """Coordinators accept only a Participant.

    Recovery finds branches by its name, which must be the same in every process.
    """
    probe = check.participant()
    check.expect(isinstance(probe.it, Participant), "its class is not derived from Participant")
    check.expect(probe.it.name == NAME, f"its name is {probe.it.name!r}, expected the one it was given, {NAME!r}")


@rule()
def the_longest_names_are_distinguished(check: Check) -> None:
    """A truncated name may be another transaction's name, so recovery would end the wrong branch or none."""
    name = "n" * NAME_MAX
    probe = check.participant(name)
    branches = [check.branch(name, "s" * SPACE_MAX, timeout) for timeout in (86_399.0, 86_400.0)]
    for number, branch in enumerate(branches):
        probe.prepared(branch, f"long-{number}")
    for branch in branches:
        check.expect(probe.listed(branch) is not None, f"{branch.gtid.text} of {name} is prepared, and not listed")
    probe.commit(branches[0])
    probe.rollback(branches[1])
    check.expect_seen("long-0", 1, "committed")
    check.expect_seen("long-1", 0, "rolled back")


# ---- Votes


@rule()
def work_is_not_seen_before_the_commit(check: Check) -> None:
    """Another participant may still vote no."""
    probe = check.participant()
    branch = check.branch()
    probe.work(branch, "early")
    check.expect_seen("early", 0, "before prepare")
    probe.call("prepare", branch)
    check.expect_seen("early", 0, "prepared")
    probe.rollback(branch)
    check.expect_seen("early", 0, "rolled back")


@rule()
def all_of_the_work_is_committed(check: Check) -> None:
    """Atomicity requires that a commit applies all the work of the branch."""
    probe = check.participant()
    branch = check.branch()
    probe.work(branch, "one")
    probe.work(branch, "other")
    probe.call("prepare", branch)
    found = probe.commit(branch)
    check.expect(found is Outcome.COMMITTED, f"commit of a prepared branch resulted in {found}")
    check.expect_seen("one", 1, "committed")
    check.expect_seen("other", 1, "committed")
    check.expect(probe.listed(branch) is None, "it is still listed as prepared after the commit")


@rule()
def a_yes_survives_a_restart(check: Check) -> None:
    """The decision may arrive at any later time, and recovery finds the branch only in the list of prepared ones."""
    branch = check.participant().prepared(check.branch(), "kept")
    check.restart()
    other = check.participant()
    listed = other.listed(branch)
    check.expect(listed is not None, "it is not listed as prepared after the restart")
    check.expect_seen("kept", 0, "prepared, and restarted")
    found = other.outcome(branch)
    check.expect(found is Outcome.PREPARED, f"after the restart its outcome is {found}, expected {Outcome.PREPARED}")
    found = other.recovered(branch)
    check.expect(found is Outcome.COMMITTED, f"commit after the restart resulted in {found}")
    check.expect_seen("kept", 1, "committed after the restart")


@rule()
def a_commit_survives_a_restart(check: Check) -> None:
    """The decision is deleted once all participants have acknowledged the commit."""
    probe = check.participant()
    branch = probe.prepared(check.branch(), "durable")
    probe.commit(branch)
    check.restart()
    check.expect_seen("durable", 1, "committed, and restarted")
    found = check.participant().outcome(branch)
    check.expect(found is Outcome.COMMITTED, f"after the restart its outcome is {found}")


@rule()
def a_rollback_does_not_become_a_commit_by_a_restart(check: Check) -> None:
    """A rollback need not be durable, because a branch that reappears has no commit decision and is aborted again.

    But that second rollback must be possible.
    """
    probe = check.participant()
    branch = probe.prepared(check.branch(), "gone")
    probe.rollback(branch)
    check.restart()
    check.expect_seen("gone", 0, "rolled back, and restarted")
    other = check.participant()
    if other.listed(branch) is not None:
        other.call("fence", branch)
        other.rollback(branch)
    check.expect(other.listed(branch) is None, "after the restart it cannot be rolled back again")
    found = other.outcome(branch)
    check.expect(found in (Outcome.ABORTED, Outcome.UNKNOWN), f"its outcome is {found}")


@rule()
def a_prepared_branch_can_be_rolled_back_after_a_restart(check: Check) -> None:
    """Recovery aborts a transaction that has no decision."""
    branch = check.participant().prepared(check.branch(), "undecided")
    check.restart()
    other = check.participant()
    other.call("fence", branch)
    found = other.rollback(branch)
    check.expect(found is Outcome.ABORTED, f"rollback after the restart resulted in {found}")
    check.expect_seen("undecided", 0, "rolled back after the restart")
    check.expect(other.listed(branch) is None, "it is still listed as prepared after the rollback")


@rule()
def work_that_is_not_prepared_does_not_survive_a_restart(check: Check) -> None:
    """An unprepared branch is not listed, so nothing would ever end it."""
    branch = check.branch()
    check.participant().work(branch, "unprepared")
    check.restart()
    other = check.participant()
    check.expect_seen("unprepared", 0, "not prepared, and restarted")
    check.expect(other.listed(branch) is None, "it is listed as prepared, but was never prepared")
    found = other.outcome(branch)
    check.expect(
        found not in (Outcome.COMMITTED, Outcome.PREPARED), f"its outcome is {found}, and it was never prepared"
    )


@rule()
def the_vote_is_a_vote(check: Check) -> None:
    """Any result but YES, GUARDS or READ_ONLY counts as no.

    So a participant that returns True aborts all its transactions.
    """
    probe = check.participant()
    branch = check.branch()
    probe.work(branch, "vote")
    vote = probe.call("prepare", branch)
    check.expect(isinstance(vote, Vote), f"prepare returned {vote!r}, expected a Vote")
    check.expect(vote is Vote.YES, f"prepare returned {vote} where work was done, expected {Vote.YES}")
    probe.rollback(branch)


@rule("read")
def a_branch_that_only_read_leaves_nothing_behind(check: Check) -> None:
    """A branch that votes READ_ONLY gets no second phase. One that votes YES or GUARDS is committed like any other."""
    probe = check.participant()
    branch = check.branch()
    check.do("read", probe.it, branch)
    vote = probe.call("prepare", branch)
    check.expect(
        vote in (Vote.YES, Vote.GUARDS, Vote.READ_ONLY), f"prepare returned {vote!r} where nothing was written"
    )
    if vote is not Vote.READ_ONLY:
        probe.commit(branch)
    probe.let_go(branch)
    check.expect(probe.listed(branch) is None, f"it voted {vote.value}, and is listed as prepared")


@rule("spoil")
def a_branch_that_cannot_commit_votes_no(check: Check) -> None:
    """A yes vote is a promise to commit, and the other participants will commit because of it."""
    probe = check.participant()
    branch = check.branch()
    probe.work(branch, "spoilt")
    check.do("spoil", probe.it, branch)
    vote: object = None
    raised = None
    try:
        vote = probe.call("prepare", branch)
    except Exception as error:
        raised = error
    check.expect(raised is not None or vote is Vote.NO, f"prepare returned {vote!r}, and it cannot be committed")
    probe.error_of("rollback", branch)
    probe.let_go(branch)
    check.expect_seen("spoilt", 0, "it voted no")
    check.eventually(lambda: probe.listed(branch) is None, "it voted no, was rolled back, and is listed as prepared")


# ---- Commit and rollback


@rule()
def rollback_before_prepare(check: Check) -> None:
    """A transaction ends in this way when the application raises an exception."""
    probe = check.participant()
    branch = check.branch()
    probe.work(branch, "never")
    error = probe.error_of("rollback", branch)
    check.expect(error is None or unknown(error), f"rollback raised {error!r}")
    check.expect_seen("never", 0, "rolled back")
    check.expect(probe.listed(branch) is None, "it is listed as prepared, and was rolled back before")
    found = probe.outcome(branch)
    check.expect(found in (Outcome.ABORTED, Outcome.UNKNOWN), f"its outcome is {found}")


@rule()
def rollback_of_a_prepared_branch(check: Check) -> None:
    """Another participant may vote no.

    The outcome must be reported, or an operator's rollback of a committed transaction could not be detected.
    """
    probe = check.participant()
    branch = probe.prepared(check.branch(), "refused")
    found = probe.rollback(branch)
    check.expect(found is Outcome.ABORTED, f"rollback of a prepared branch resulted in {found}")
    check.expect_seen("refused", 0, "rolled back")
    check.expect(probe.listed(branch) is None, "it is still listed as prepared after the rollback")
    found = check.participant().outcome(branch)
    check.expect(found is Outcome.ABORTED, f"its outcome is {found}, expected {Outcome.ABORTED}")


@rule()
def commit_again_commits_once(check: Check) -> None:
    """The coordinator and every recovery sweep repeat a commit until they get a response."""
    probe = check.participant()
    branch = probe.prepared(check.branch(), "again")
    probe.commit(branch)
    for who in (probe, check.participant()):
        found = who.commit(kept(branch))
        check.expect(found is Outcome.COMMITTED, f"a second commit resulted in {found}")
    check.expect_seen("again", 1, "committed three times")


@rule()
def rollback_again_rolls_back_once(check: Check) -> None:
    """Rollbacks are repeated in the same way as commits."""
    probe = check.participant()
    branch = probe.prepared(check.branch(), "again")
    probe.rollback(branch)
    error = check.participant().error_of("rollback", kept(branch))
    check.expect(
        error is None or unknown(error), f"a second rollback raised {error!r}, expected UnknownBranchError or none"
    )
    check.expect_seen("again", 0, "rolled back twice")
    check.expect(probe.listed(branch) is None, "it is listed as prepared after two rollbacks")


@rule()
def rollback_of_a_committed_branch_is_refused(check: Check) -> None:
    """A rollback that appears to succeed would hide that an operator committed a branch of an aborted transaction."""
    probe = check.participant()
    branch = probe.prepared(check.branch(), "stays")
    probe.commit(branch)
    error = check.participant().error_of("rollback", kept(branch))
    check.expect(unknown(error), f"rollback of a committed branch raised {error!r}, expected UnknownBranchError")
    check.expect_seen("stays", 1, "committed, and then told to roll back")
    found = check.participant().outcome(kept(branch))
    check.expect(found is Outcome.COMMITTED, f"its outcome is {found}, and it was committed")


@rule()
def commit_of_a_rolled_back_branch_is_refused(check: Check) -> None:
    """A missing branch is not necessarily a committed one. Only its outcome shows how it ended."""
    probe = check.participant()
    branch = probe.prepared(check.branch(), "undone")
    probe.rollback(branch)
    error = check.participant().error_of("commit", kept(branch))
    check.expect(unknown(error), f"commit of a rolled back branch raised {error!r}, expected UnknownBranchError")
    check.expect_seen("undone", 0, "rolled back, and then told to commit")


@rule()
def commit_of_a_branch_that_never_was_is_refused(check: Check) -> None:
    """A branch that the participant has lost must not count as committed."""
    probe = check.participant()
    branch = check.branch()
    error = probe.error_of("commit", branch)
    check.expect(unknown(error), f"commit of a branch that never existed raised {error!r}, expected UnknownBranchError")
    found = probe.outcome(branch)
    check.expect(found in (Outcome.ABORTED, Outcome.UNKNOWN), f"the outcome of a branch that never existed is {found}")


@rule()
def a_prepared_branch_ends_only_by_commit_or_rollback(check: Check) -> None:
    """A branch may wait an hour for its decision, while its coordinator is gone and recovery fences and tidies."""
    probe = check.participant()
    branch = probe.overdue("patient")
    probe.let_go(branch)
    other = check.participant()
    other.call("fence", branch)
    if other.has("tidy"):
        other.call("tidy", time.time() + TIMEOUT / SECOND, SPACE)
    check.expect(other.listed(branch) is not None, "it is no longer listed as prepared after let_go, fence and tidy")
    found = other.outcome(branch)
    check.expect(found is Outcome.PREPARED, f"its outcome is {found}, expected {Outcome.PREPARED}")
    check.expect_seen("patient", 0, "prepared")
    found = other.commit(branch)
    check.expect(found is Outcome.COMMITTED, f"commit resulted in {found}")
    check.expect_seen("patient", 1, "committed")


# ---- Other processes


@rule()
def another_process_ends_it_while_its_owner_lives(check: Check) -> None:
    """Recovery cannot know whether a coordinator is dead or only slow."""
    probe = check.participant()
    branch = probe.prepared(check.branch(), "handed-over")
    other = check.participant()
    check.expect(other.listed(branch) is not None, "another process does not list it as prepared")
    found = other.recovered(branch)
    check.expect(found is Outcome.COMMITTED, f"commit by another process resulted in {found}")
    check.expect_seen("handed-over", 1, "committed by another process")
    check.eventually(
        lambda: _committed(probe, branch), "the owner's own commit, which came second, does not result in committed"
    )
    check.expect_seen("handed-over", 1, "committed by two")
    probe.let_go(branch)


@rule("leave")
def another_process_ends_it_when_its_owner_has_died(check: Check) -> None:
    """A dead process must not block the others. Recovery may run before the system has noticed the death."""
    probe = check.participant()
    branches = [probe.prepared(check.branch(), f"left-{number}") for number in range(2)]
    for branch in branches:
        check.do("leave", probe.it, branch)
    other = check.participant()
    found = other.recovered(branches[0])
    check.expect(found is Outcome.COMMITTED, f"commit resulted in {found}")
    other.call("fence", branches[1])
    found = other.rollback(branches[1])
    check.expect(found is Outcome.ABORTED, f"rollback resulted in {found}")
    check.expect_seen("left-0", 1, "committed by another process")
    check.expect_seen("left-1", 0, "rolled back by another process")


@rule("leave")
def work_of_a_process_that_died_goes_away(check: Check) -> None:
    """An unprepared branch is not listed, so recovery would never end it."""
    probe = check.participant()
    branch = check.branch()
    probe.work(branch, "dead")
    check.do("leave", probe.it, branch)
    other = check.participant()
    other.call("fence", branch)
    check.expect_seen("dead", 0, "its process died before it was prepared")
    check.expect(other.listed(branch) is None, "it is listed as prepared, but was never prepared")
    check.eventually(
        lambda: other.outcome(branch) in (Outcome.ABORTED, Outcome.UNKNOWN), "it has an outcome, and was never prepared"
    )


@rule()
def a_fenced_branch_cannot_prepare(check: Check) -> None:
    """If recovery has aborted a transaction, a late prepare from a slow coordinator would stay prepared forever."""
    probe = check.participant()
    branch = check.branch()
    probe.work(branch, "fenced")
    other = check.participant()
    other.call("fence", branch)
    error = None
    vote: object = None
    try:
        vote = probe.call("prepare", branch)
    except Exception as raised:
        error = raised
    check.expect(
        error is not None or vote is Vote.NO, f"prepare returned {vote!r} after another process fenced the branch"
    )
    probe.error_of("rollback", branch)
    probe.let_go(branch)
    check.expect(other.listed(branch) is None, "it was fenced before it prepared, and is listed as prepared")
    check.expect_seen("fenced", 0, "fenced")
    found = other.outcome(kept(branch))
    check.expect(found in (Outcome.ABORTED, Outcome.UNKNOWN), f"its outcome is {found}, and it was fenced")


@rule()
def a_fenced_branch_cannot_commit_in_one_phase(check: Check) -> None:
    """A late one-phase commit must not contradict recovery's abort."""
    probe = check.participant()
    probe.needs("commit_one_phase")
    branch = check.branch()
    probe.work(branch, "fenced-too")
    check.participant().call("fence", branch)
    error = probe.error_of("commit_one_phase", branch)
    check.expect(error is not None, "commit_one_phase succeeded after another process fenced the branch")
    probe.let_go(branch)
    check.expect_seen("fenced-too", 0, "fenced")


@rule()
def a_fence_is_for_one_branch(check: Check) -> None:
    """Other transactions run at the same time."""
    probe = check.participant()
    one, other = check.branch(), check.branch()
    probe.work(one, "fenced-alone")
    probe.work(other, "untouched")
    check.participant().call("fence", one)
    vote = probe.call("prepare", other)
    check.expect(vote is Vote.YES, f"prepare returned {vote!r} after another branch was fenced")
    probe.commit(other)
    check.expect_seen("untouched", 1, "committed")
    probe.error_of("rollback", one)
    probe.let_go(one)


@rule()
def a_fence_can_be_set_again_and_for_what_never_was(check: Check) -> None:
    """Every process that runs recovery fences each branch that it ends."""
    branch = check.branch()
    for _ in range(2):
        error = check.participant().error_of("fence", branch)
        check.expect(error is None, f"fence raised {error!r}")


# ---- The list of prepared branches


@rule()
def recover_lists_what_is_prepared_and_nothing_else(check: Check) -> None:
    """Recovery ends the branches that are listed, and never those that are not."""
    probe = check.participant()
    prepared = [probe.prepared(check.branch(), f"listed-{number}") for number in range(3)]
    working, committed, aborted = check.branch(), check.branch(), check.branch()
    probe.work(working, "working")
    probe.commit(probe.prepared(committed, "committed"))
    probe.rollback(probe.prepared(aborted, "aborted"))
    other = check.participant()
    found = list(other.call("recover"))
    check.expect(all(isinstance(one, Prepared) for one in found), f"recover returned {found!r}, expected Prepared")
    names = sorted(one.branch.gtid.text for one in found if one.branch is not None)
    expected = sorted(branch.gtid.text for branch in prepared)
    check.expect(names == expected, f"another process lists {names}, expected {expected}")
    for one in found:
        check.expect(one.branch is None or one.branch.participant == NAME, f"it lists {one.branch!r} as its own")
        check.expect(one.age is None or one.age >= 0, f"it lists a branch of an age of {one.age} s")
    for branch in prepared:
        other.recovered(branch)
    probe.error_of("rollback", working)
    for branch in prepared:
        probe.let_go(branch)


@rule()
def recover_leaves_other_participants_branches_alone(check: Check) -> None:
    """Two participants can share a system. Each has its own branch of the same transaction."""
    one, other = check.participant(), check.participant("neighbour")
    mine = check.branch()
    theirs = kept(mine)
    theirs.participant = "neighbour"
    mine = one.prepared(mine, "mine")
    theirs = other.prepared(theirs, "theirs")
    for probe, own in ((one, mine), (other, theirs)):
        ours = [found.branch for found in probe.call("recover") if found.branch is not None]
        check.expect(
            [branch.participant for branch in ours] == [own.participant],
            f"{probe.it.name} lists {ours!r} as its own, expected its own branch alone",
        )
    one.rollback(mine)
    check.expect(other.listed(theirs) is not None, "a neighbour's branch of the same transaction was ended, too")
    other.commit(theirs)
    check.expect_seen("mine", 0, "rolled back")
    check.expect_seen("theirs", 1, "committed")


@rule("foreign")
def recover_lists_what_is_none_of_ours_as_foreign(check: Check) -> None:
    """A foreign branch is reported, and left to its owner."""
    name = check.do("foreign")
    found = [one for one in check.participant().call("recover") if one.name == name]
    check.expect(len(found) == 1, f"{name!r} is prepared by others, and listed {len(found)} times")
    check.expect(found[0].branch is None, f"{name!r} is listed as a branch of ours, {found[0].branch!r}")


@rule("down")
def a_system_that_is_down_says_so(check: Check) -> None:
    """An empty list, an unknown branch or an invented outcome would be trusted.

    Decisions that are still needed would then be deleted.
    """
    branch = check.participant().prepared(check.branch(), "asleep")
    other = check.participant()
    with check.harness.down():
        for method, arguments in (("recover", ()), ("commit", (branch,)), ("fence", (branch,))):
            error = other.error_of(method, *arguments)
            check.expect(
                error is not None and not unknown(error), f"{method} of a system that is down raised {error!r}"
            )
        try:
            found = other.call("outcome", branch)
        except Exception:
            found = Outcome.UNKNOWN
        check.expect(found is Outcome.UNKNOWN, f"the outcome at a system that is down is {found}")
    check.eventually(lambda: _can_be_reached(check), "it cannot be reached after it came back")
    again = check.participant()
    check.expect(again.listed(branch) is not None, "it is not listed as prepared after the system came back")
    again.recovered(branch)
    check.expect_seen("asleep", 1, "committed")


def _committed(probe: ParticipantProbe, branch: Branch) -> bool:
    """Return True if the commit succeeds. Any error means that it must be retried."""
    try:
        return probe.commit(branch) is Outcome.COMMITTED
    except Exception:
        return False


def _can_be_reached(check: Check) -> bool:
    return check.participant().error_of("recover") is None


# ---- Outcomes


@rule()
def the_outcome_is_not_known_while_it_is_at_work(check: Check) -> None:
    """A coordinator that loses the response to a one-phase commit queries the outcome.

    "Rolled back" would be wrong while the commit is still in flight.
    """
    probe = check.participant()
    branch = check.branch()
    probe.work(branch, "underway")
    found = check.participant().outcome(kept(branch))
    check.expect(found is Outcome.UNKNOWN, f"the outcome of an active branch is {found}, expected {Outcome.UNKNOWN}")
    probe.error_of("rollback", branch)


@rule()
def every_process_can_read_the_outcome(check: Check) -> None:
    """Recovery runs in another process than the one that committed."""
    probe = check.participant()
    prepared = probe.prepared(check.branch(), "told-prepared")
    committed = probe.prepared(check.branch(), "told-committed")
    aborted = probe.prepared(check.branch(), "told-aborted")
    probe.commit(committed)
    probe.rollback(aborted)
    other = check.participant()
    for branch, expected in (
        (prepared, Outcome.PREPARED),
        (committed, Outcome.COMMITTED),
        (aborted, Outcome.ABORTED),
    ):
        found = other.outcome(branch)
        check.expect(found is expected, f"the outcome of a branch that is {expected.value} is {found}")
    other.recovered(prepared)
    probe.let_go(prepared)


@rule()
def tidy_keeps_outcomes_that_are_still_needed(check: Check) -> None:
    """Outcomes are queried until the decision is deleted, and other spaces have their own decisions."""
    probe = check.participant()
    probe.needs("tidy")
    committed = probe.prepared(check.branch(), "tidy")
    others = probe.overdue("tidy-elsewhere", space="elsewhere")
    probe.commit(committed)
    probe.commit(others)
    probe.call("tidy", time.time(), SPACE)
    found = probe.outcome(committed)
    check.expect(found is Outcome.COMMITTED, f"after tidy its outcome is {found}, although it has not expired")
    found = probe.outcome(others)
    check.expect(found is Outcome.COMMITTED, f"after tidy the outcome of another space's branch is {found}")
    probe.call("tidy", time.time() + 2 * TIMEOUT / SECOND, SPACE)
    check.expect_seen("tidy", 1, "tidied")
    check.expect_seen("tidy-elsewhere", 1, "tidied")


# ---- Concurrency


@rule()
def concurrent_branches_are_independent(check: Check) -> None:
    """A coordinator runs many transactions concurrently."""
    probe = check.participant()
    branches = [check.branch() for _ in range(SIDE_BY_SIDE)]
    for number, branch in enumerate(branches):
        probe.work(branch, f"side-{number}")
    votes = check.gather([probe.flow("prepare", branch) for branch in branches])
    check.expect(votes == [Vote.YES] * SIDE_BY_SIDE, f"concurrent branches voted {votes}")
    ends = ["commit", "rollback"] * (SIDE_BY_SIDE // 2)
    check.gather([probe.flow(end, branch) for end, branch in zip(ends, branches, strict=True)])
    for number, end in enumerate(ends):
        check.expect_seen(f"side-{number}", 1 if end == "commit" else 0, f"branch {number} was told to {end}")


# ---- One-phase commit


@rule()
def one_phase_commits(check: Check) -> None:
    """The only participant of a transaction decides by itself, so its outcome is the only record."""
    probe = check.participant()
    probe.needs("commit_one_phase")
    branch = check.branch()
    probe.work(branch, "alone")
    probe.call("commit_one_phase", branch)
    check.expect_seen("alone", 1, "committed in one phase")
    check.expect(probe.listed(branch) is None, "it is listed as prepared after it was committed in one phase")
    found = check.participant().outcome(kept(branch))
    check.expect(found is Outcome.COMMITTED, f"committed in one phase, its outcome is {found}")
    check.expect(probe.error_of("rollback", branch) is not None, "committed in one phase, its rollback succeeded")
    check.restart()
    check.expect_seen("alone", 1, "committed in one phase, and restarted")


@rule("spoil")
def one_phase_of_a_branch_that_cannot_commit_is_refused(check: Check) -> None:
    """The coordinator reports a commit when the call returns, and an abort only when the rollback confirms it."""
    probe = check.participant()
    probe.needs("commit_one_phase")
    branch = check.branch()
    probe.work(branch, "spoilt-alone")
    check.do("spoil", probe.it, branch)
    error = probe.error_of("commit_one_phase", branch)
    check.expect(error is not None, "commit_one_phase succeeded for a branch that cannot be committed")
    if probe.error_of("rollback", branch) is not None:
        check.eventually(
            lambda: probe.outcome(branch) is Outcome.ABORTED, "its rollback failed, and its outcome is not ABORTED"
        )
    probe.let_go(branch)
    check.expect_seen("spoilt-alone", 0, "it was refused")


# ---- Lost responses


@rule("lose_response")
def prepare_with_a_lost_response_can_be_rolled_back(check: Check) -> None:
    """A missing response is not a yes vote. If the branch was prepared anyway, recovery must find it."""
    probe = check.participant()
    branch = check.branch()
    probe.work(branch, "lost-prepare")
    with check.harness.lose_response(probe.it, "prepare"):
        error = probe.error_of("prepare", branch)
    check.expect(error is not None, "prepare returned normally although its response was lost")
    probe.error_of("rollback", branch)
    probe.let_go(branch)
    other = check.participant()

    def ended() -> bool:
        if other.listed(branch) is None:
            return True
        other.call("fence", branch)
        other.rollback(branch)
        return False

    check.eventually(ended, "it is still listed as prepared after the rollback")
    check.expect_seen("lost-prepare", 0, "rolled back")


@rule("lose_response")
def commit_with_a_lost_response_can_be_repeated(check: Check) -> None:
    """Repeating the commit and querying the outcome must reveal whether it was applied."""
    probe = check.participant()
    branch = probe.prepared(check.branch(), "lost-commit")
    with check.harness.lose_response(probe.it, "commit"):
        error = probe.error_of("commit", branch)
    check.expect(
        not unknown(error), "a commit with a lost response raised UnknownBranchError although the branch existed"
    )
    check.eventually(
        lambda: _committed(probe, branch),
        "repeating a commit with a lost response does not result in committed",
    )
    check.expect_seen("lost-commit", 1, "committed")
    found = check.participant().outcome(kept(branch))
    check.expect(found is Outcome.COMMITTED, f"its outcome is {found}")


@rule("lose_response")
def one_phase_with_a_lost_response_is_not_reported_as_rolled_back(check: Check) -> None:
    """No error proves that nothing was committed, but the coordinator reports an abort if the rollback succeeds."""
    probe = check.participant()
    probe.needs("commit_one_phase")
    branch = check.branch()
    probe.work(branch, "lost-alone")
    with check.harness.lose_response(probe.it, "commit_one_phase"):
        error = probe.error_of("commit_one_phase", branch)
    if not isinstance(error, ConnectionBrokenError):
        check.expect(probe.error_of("rollback", branch) is not None, "it was committed, but its rollback succeeded")
    probe.let_go(branch)
    other = check.participant()
    check.eventually(
        lambda: other.outcome(kept(branch)) is Outcome.COMMITTED, "it was committed, but its outcome is not COMMITTED"
    )
    check.expect_seen("lost-alone", 1, "committed")
