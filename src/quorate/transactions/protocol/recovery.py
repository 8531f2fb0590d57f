"""Recovery: compares the prepared branches of all participants with the decision log, and ends them accordingly.

A branch of a decided transaction follows the decision. An undecided transaction that is past its deadline is aborted
*by a decision*: ABORT is written with the same compare-and-set as COMMIT before anything is rolled back, so a
coordinator that resumes after a pause loses. Then the branch is fenced against its old coordinator and rolled back. The
participant is queried again afterwards, because a slow prepare may have arrived in between.

A missing record proves nothing if the log is not the transaction's own, or is an old copy. Such an *orphan* is reported
and stays prepared (``enrollments``).

Recovery also checks in the other direction. For every COMMIT, it queries the participants that are not known to have
applied it, which detects a branch that a participant has lost. Before an ABORT is closed, it queries all participants,
in case an operator has committed a branch by hand. After a failover, finished decisions are checked again
(``incarnations``). ``marks`` reveal the losses whose decisions are no longer there.

Safety depends only on the compare-and-set and the horizon. Clocks determine only when an abort is tried, and how long
records are kept. A wrong clock makes transactions abort early or late, but cannot break atomicity.
"""

import math
from collections.abc import Callable, Container, Mapping, Sequence
from typing import NamedTuple

from quorate.common.time_units import SECOND
from quorate.errors import RemoteProtocolError
from quorate.transactions.errors import describe
from quorate.transactions.gtid import Gtid
from quorate.transactions.protocol import incarnations, marks
from quorate.transactions.protocol.commit import EnlistedBranch, against, decide, finish_once
from quorate.transactions.protocol.decision_log import PAGE, TOO_LATE, DecisionLog
from quorate.transactions.protocol.enrollments import UNKNOWN_ENROLLMENT, OrphanCheck
from quorate.transactions.protocol.flow import Done, Failed, Flow, attempt, gather, invoke, now
from quorate.transactions.protocol.participant import (
    Branch,
    IncompleteListError,
    LogBackedParticipant,
    MarkedParticipant,
    Outcome,
    Participant,
    Prepared,
)
from quorate.transactions.protocol.records import Decision, DecisionRecord, amended
from quorate.transactions.protocol.timings import (
    AHEAD_MAX,
    GRACE,
    QUERY_TIMEOUT,
    RESOLVED_RETENTION,
    RETENTION,
    RETIRED_AFTER,
    SWEEP_TIMEOUT,
    UNKNOWN_AFTER,
)

ROUNDS = 3
_PRESUMED_ABORT = "undecided, and its time is up"
_FIRST_PAGE = 32
"""The number of settled records that a sweep reads if none of them is old."""


class SweepReport:
    """The findings and actions of a recovery sweep.

    Attributes:
        committed: The branches that the sweep committed, as (gtid, participant).
        aborted: The branches that it rolled back, as (gtid, participant).
        in_doubt: The branches that are still prepared, as (gtid, participant, age in seconds).
        orphaned: The reason why the log cannot decide a transaction in ``in_doubt``, by transaction.
        foreign: The prepared branches of other systems or spaces, as (participant, name).
        heuristic: The branches that ended against the decision, as (gtid, participant, outcome).
        unresolved: All heuristic outcomes, including old ones, that no operator has acknowledged.
        unreachable: The error of each participant that failed, by name.
        unknown: The (gtid, participant) pairs for which it is not known whether the decision was applied.
        undetermined: Those of ``unknown`` that need an operator, because waiting has not helped.
        rechecked: The findings at the participants whose server has restarted, failed over or been restored.
        restores: The new reports of databases or of a log that went back in time (``marks``).
        unreadable: The keys of the decision log that hold no valid record.
        forgotten: The number of old records that were deleted.
    """

    def __init__(self) -> None:
        self.committed: list[tuple[str, str]] = []
        self.aborted: list[tuple[str, str]] = []
        self.in_doubt: list[tuple[str, str, float]] = []
        self.orphaned: dict[Gtid, str] = {}
        self.foreign: list[tuple[str, str]] = []
        self.heuristic: list[tuple[str, str, str]] = []
        self.unreachable: dict[str, str] = {}
        self.unknown: list[tuple[str, str]] = []
        self.undetermined: list[tuple[str, str]] = []
        self.rechecked = incarnations.Findings()
        self.restores: list[DecisionRecord] = []
        self.unreadable: list[str] = []
        self.unresolved: list[tuple[str, str, str]] = []
        self.forgotten = 0

    def add_heuristic(self, gtid: Gtid, participant: str, what: str) -> None:
        if (gtid.text, participant, what) not in self.heuristic:
            self.heuristic.append((gtid.text, participant, what))


class _Context(NamedTuple):
    """The state that a sweep shares among its participants.

    ``known`` has the records that it has read or written. ``listed`` has the transactions that are still prepared at
    each participant that it has swept.
    """

    participants: Mapping[str, Participant]
    log: DecisionLog
    by: str
    known: dict[Gtid, DecisionRecord]
    listed: dict[str, set[Gtid]]
    released: Container[str]
    orphans: OrphanCheck
    report: SweepReport


def sweep(
    participants: Mapping[str, Participant],
    log: DecisionLog,
    space: str,
    by: str,
    *,
    keep: float = RETENTION / SECOND,
    released: Container[str] = (),
    clock: Callable[[], Flow[float]] | None = None,
) -> Flow[SweepReport]:
    """Sweep all participants and all unsettled decisions once. Raises QuorateError if the log is unavailable.

    The caller adds to ``released`` the transactions that its process ends during the sweep. They are left alone.
    A record is deleted only if it is old by ``clock`` too, unless that is None.
    """
    report = SweepReport()
    known: dict[Gtid, DecisionRecord] = {
        record.gtid: record for record in (yield from invoke("sweep log: records", log, log.records))
    }
    report.unreadable = list(log.unreadable)
    context = _Context(participants, log, by, known, {}, released, OrphanCheck(participants, log), report)
    results = yield from gather(
        [_sweep_one(one, space, context) for one in participants.values()], SWEEP_TIMEOUT / SECOND
    )
    for name, result in zip(participants, results, strict=True):
        if isinstance(result, Failed):
            report.unreachable[name] = describe(result.error)
        else:
            context.listed[name] = result.value
    report.rechecked = yield from incarnations.recheck(participants.values(), log, report.unreachable)
    for record, name in report.rechecked.lost:
        known[record.gtid] = amended(known.get(record.gtid, record), heuristic=record.heuristic)
        report.add_heuristic(record.gtid, name, record.heuristic[name])
    yield from _verify_decisions(context)
    yield from _advance_marks(space, context)
    report.unresolved = [
        (record.gtid.text, participant, what)
        for record in known.values()
        if record.waits_for_operator
        for participant, what in record.heuristic.items()
    ]
    yield from _forget(participants, log, space, report, keep, clock)
    return report


def _sweep_one(participant: Participant, space: str, context: _Context) -> Flow[set[Gtid]]:
    """Sweep one participant, and return the transactions that are still prepared there afterwards."""
    name, report = participant.name, context.report
    incomplete = None
    for again in range(ROUNDS):
        try:
            found: Sequence[Prepared] = yield from invoke(f"sweep {name}: recover", participant, participant.recover)
        except IncompleteListError as error:
            found, incomplete = error.found, error
        time = now()
        ended = 0
        left: set[Gtid] = set()
        in_doubt: list[tuple[str, str, float]] = []
        for prepared in found:
            branch = prepared.branch
            if branch is None or branch.gtid.space != space:
                if not again:
                    report.foreign.append((name, prepared.name))
                continue
            part = EnlistedBranch(branch, participant)
            if (yield from _end(part, prepared, time, context)):
                ended += 1
            else:
                left.add(branch.gtid)
                in_doubt.append((branch.gtid.text, name, max(0.0, time - branch.gtid.began)))
        if incomplete or not ended:
            break
    report.in_doubt += in_doubt
    if incomplete:
        raise incomplete
    return left


def _is_late(gtid: Gtid, time: float, age: float | None = None) -> bool:
    """Return True if the transaction is overdue.

    That is so if its deadline has passed, its branch has been prepared (``age``) for longer than its timeout, or it
    began in the future.
    """
    lasts = gtid.deadline - gtid.began
    return (
        time > gtid.deadline + GRACE / SECOND
        or (age is not None and age > lasts + GRACE / SECOND)
        or gtid.began > time + AHEAD_MAX / SECOND
    )


def _end(part: EnlistedBranch, prepared: Prepared, time: float, context: _Context) -> Flow[bool]:
    """End a prepared branch if its transaction is decided or overdue. Return True if it has ended.

    ``prepared`` is the branch as its participant listed it at ``time``. That list may be stale by now.
    """
    gtid = part.branch.gtid
    overdue = _is_late(gtid, time, prepared.age)
    try:
        record = yield from _decision_of(gtid, context)
        if record is None and overdue:
            record = yield from _abort_undecided(part, time, context)
    except RemoteProtocolError as error:
        # This record is unreadable, but other transactions can still be recovered.
        context.report.unreachable[part.name] = str(error)
        return False
    if record is None:
        return False
    context.known[gtid] = record

    its_coordinator_ends_it = (prepared.live or part.participant.holds(part.branch)) and not overdue
    # ``released`` is checked second, because a transaction is added to it before ``holds`` turns false.
    if its_coordinator_ends_it or gtid.text in context.released:
        return False
    if record.excludes(part.name):
        what = "prepared, though the decision does not name it"
        yield from _report_heuristic(record, part.name, what, context)
        return False

    forgotten = record.reason == TOO_LATE
    try:
        outcome = yield from (_end_forgotten(part, context) if forgotten else _end_decided(part, record, context))
    except Exception as error:
        context.report.unreachable[part.name] = describe(error)
        return False
    if outcome is Outcome.PREPARED:
        return False
    # A forgotten decision may have been a COMMIT, so a committed branch does not contradict it.
    if not (forgotten and outcome is Outcome.COMMITTED):
        yield from _report_outcome(part, record, outcome, context)
    return True


def _decision_of(gtid: Gtid, context: _Context) -> Flow[DecisionRecord | None]:
    """Return the transaction's record, or None if it is undecided."""
    record = context.known.get(gtid)
    if record is None:
        # The sweep's list of records may be older than the decision.
        record = yield from invoke("sweep log: read", context.log, context.log.read, gtid)
    return record


def _abort_undecided(part: EnlistedBranch, time: float, context: _Context) -> Flow[DecisionRecord | None]:
    """Propose ABORT, and return the decision that has won. Return None if the transaction must be left alone."""
    gtid = part.branch.gtid
    if gtid.text in context.released or (yield from _is_orphan(gtid, context)):
        return None
    abort = DecisionRecord(gtid, Decision.ABORT, [part.branch], time, context.by, _PRESUMED_ABORT)
    return (yield from decide(context.log, abort, None, time))


def _end_decided(part: EnlistedBranch, record: DecisionRecord, context: _Context) -> Flow[Outcome]:
    """Apply a stored decision to the branch, and return its outcome.

    The record gets the branch's token first, so that the outcome can be queried if the branch turns out to be gone.
    """
    recorded = record.branch(part.name)
    if recorded is not None and recorded.token:
        part.branch.token = recorded.token
    elif recorded is None or part.branch.token:
        context.known[record.gtid] = with_token = amended(record, branches=[part.branch])
        yield from invoke("sweep log: amend", context.log, context.log.amend, [with_token])
    return (yield from _fence_and_finish(part, record.decision))


def _end_forgotten(part: EnlistedBranch, context: _Context) -> Flow[Outcome]:
    """Roll back a branch below the log's horizon. Return its outcome, which is PREPARED if it is left to an operator.

    A decision is deleted only after all branches have applied it. So the list is stale, or the prepare arrived late, or
    a failover has brought the branch back. In the last case the decision may have been COMMIT.
    """
    participant, gtid = part.participant, part.branch.gtid
    outcome = yield from invoke(f"sweep {part.name}: outcome", participant, participant.outcome, part.branch)
    if outcome is Outcome.COMMITTED:
        return Outcome.COMMITTED
    # A branch that is listed from the log's own registers may outlive its finished decision.
    if not isinstance(participant, LogBackedParticipant) and (yield from _is_orphan(gtid, context)):
        return Outcome.PREPARED
    if outcome is not Outcome.ABORTED:
        doubt = yield from incarnations.why_doubtful(participant, context.log, gtid)
        if doubt is not None:
            context.report.orphaned[gtid] = doubt
            return Outcome.PREPARED
    return (yield from _fence_and_finish(part, Decision.ABORT))


def _fence_and_finish(part: EnlistedBranch, decision: Decision) -> Flow[Outcome]:
    yield from invoke(f"sweep {part.name}: fence", part.participant, part.participant.fence, part.branch)
    return (yield from finish_once(decision, part))


def _is_orphan(gtid: Gtid, context: _Context) -> Flow[bool]:
    """Return True, and report it, if the log may have lost the transaction's decision."""
    why = context.report.orphaned.get(gtid) or (yield from context.orphans.why(gtid))
    if why is not None:
        context.report.orphaned[gtid] = why
    return why is not None


def _report_outcome(part: EnlistedBranch, record: DecisionRecord, outcome: Outcome, context: _Context) -> Flow[None]:
    """Report an ended branch as committed, rolled back or heuristic."""
    report = context.report
    if outcome is not (Outcome.COMMITTED if record.decision is Decision.COMMIT else Outcome.ABORTED):
        yield from _report_heuristic(record, part.name, outcome.value, context)
    elif not part.ended_before:
        # Otherwise the list was stale: under load, coordinators end branches while a sweep runs.
        (report.committed if outcome is Outcome.COMMITTED else report.aborted).append((record.gtid.text, part.name))


def _report_heuristic(record: DecisionRecord, participant: str, what: str, context: _Context) -> Flow[None]:
    """Report a heuristic outcome, and record it if it is new."""
    if not (yield from against(record, {participant: what}, context.log)):
        return
    context.report.add_heuristic(record.gtid, participant, what)
    stored = context.known[record.gtid]
    if stored.heuristic.get(participant) != what:
        change = amended(stored, heuristic={participant: what})
        yield from invoke("sweep log: amend", context.log, context.log.amend, [change])
        context.known[record.gtid] = change


def _verify_decisions(context: _Context) -> Flow[None]:
    """Mark the decisions that all branches have applied as done, and detect those that a branch has not."""
    known, time = context.known, now()
    closed: list[DecisionRecord] = []
    for record in list(known.values()):
        if record.done or record.reason == TOO_LATE or not _is_late(record.gtid, time):
            continue
        is_followed = _all_committed if record.decision is Decision.COMMIT else _none_committed
        if (yield from is_followed(record, context)):
            known[record.gtid] = amended(known[record.gtid], done=True)
            closed.append(known[record.gtid])
    if closed:
        yield from invoke("sweep log: amend", context.log, context.log.amend, closed)


def _all_committed(record: DecisionRecord, context: _Context) -> Flow[bool]:
    participants, listed, report = context.participants, context.listed, context.report
    followed = True
    for branch in record.branches:
        participant = participants.get(branch.participant)
        if participant is None:
            # A coordinator that has this participant must check it.
            _report_unknown(record, branch.participant, Outcome.UNKNOWN, report)
        if participant is None or branch.participant not in listed or record.gtid in listed[branch.participant]:
            followed = False
            continue
        if branch.participant in record.heuristic:
            report.add_heuristic(record.gtid, branch.participant, record.heuristic[branch.participant])
            continue
        outcome = yield from _outcome(participant, branch)
        if outcome is Outcome.ABORTED:
            yield from _report_heuristic(record, branch.participant, outcome.value, context)
        elif outcome is not Outcome.COMMITTED:
            followed = False
            _report_unknown(record, branch.participant, outcome, report)
    return followed


def _none_committed(record: DecisionRecord, context: _Context) -> Flow[bool]:
    """Return True if no participant has committed a branch of an aborted transaction.

    All participants are queried, because an abort record does not list all branches. UNKNOWN is accepted from a
    participant that has no token in the record, because no sweep has seen its branch prepared.
    """
    participants, listed, report = context.participants, context.listed, context.report
    if len(listed) != len(participants) or any(record.gtid in left for left in listed.values()):
        return False
    # A coordinator that has these participants must check them.
    absent = [branch.participant for branch in record.branches if branch.participant not in participants]
    for name in absent:
        _report_unknown(record, name, Outcome.UNKNOWN, report)
    followed = not absent
    for name, participant in participants.items():
        if name in record.heuristic:
            report.add_heuristic(record.gtid, name, record.heuristic[name])
            continue
        kept = record.branch(name)
        outcome = yield from _outcome(participant, kept or Branch(record.gtid, name))
        if outcome is Outcome.COMMITTED:
            yield from _report_heuristic(record, name, outcome.value, context)
        elif outcome is None or (outcome is not Outcome.ABORTED and kept is not None and kept.token):
            followed = False
            _report_unknown(record, name, outcome, report)
    return followed


def _report_unknown(record: DecisionRecord, name: str, outcome: Outcome | None, report: SweepReport) -> None:
    """Report a branch that has not shown its end. After a failed query, or if it is prepared, a later sweep will do."""
    report.unknown.append((record.gtid.text, name))
    if outcome is Outcome.UNKNOWN and now() > record.gtid.deadline + UNKNOWN_AFTER / SECOND:
        report.undetermined.append((record.gtid.text, name))


def _outcome(participant: Participant, branch: Branch) -> Flow[Outcome | None]:
    """Return the branch's outcome, or None if the query fails."""
    result = yield from attempt(
        invoke(f"sweep {participant.name}: outcome", participant, participant.outcome, branch), SWEEP_TIMEOUT / SECOND
    )
    found: Outcome | None = result.value if isinstance(result, Done) else None
    return found


def _advance_marks(space: str, context: _Context) -> Flow[None]:
    """Mark each database. A failure counts as unreachable, so that no decision is deleted in this sweep."""
    log, report = context.log, context.report
    marked = [
        one
        for name, one in context.participants.items()
        if isinstance(one, MarkedParticipant) and not one.is_temporary
        if one is not log.last_resource and name not in report.unreachable
    ]
    results = yield from gather([marks.advance(one, log, space, context.by) for one in marked], QUERY_TIMEOUT / SECOND)
    for participant, result in zip(marked, results, strict=True):
        if isinstance(result, Failed):
            report.unreachable[participant.name] = f"it cannot be checked for a restore: {describe(result.error)}"
        elif result.value is not None:
            report.restores.append(result.value)
            context.known[result.value.gtid] = result.value


def _forget(
    participants: Mapping[str, Participant],
    log: DecisionLog,
    space: str,
    report: SweepReport,
    keep: float,
    clock: Callable[[], Flow[float]] | None,
) -> Flow[None]:
    """Delete old finished records, and tidy the participants. A heuristic outcome stays until it is acknowledged."""
    time = now()
    orphans = yield from incarnations.share_orphans(log, _oldest_orphans(participants, report))
    expired = yield from _expired(log, time - keep)
    if expired and clock is not None:
        # A horizon in the future would abort every transaction until then.
        time = min(time, (yield from clock()))
    # The horizon stays below a transaction that is partly committed, so that it does not pass for a finished one.
    partial = [gtid.deadline - 1.0 for gtid, why in report.orphaned.items() if why != UNKNOWN_ENROLLMENT]
    before = min([time - keep, *partial])
    expired = [record for record in expired if record.gtid.deadline < before and not _kept_for_operators(record, time)]
    # Only a coordinator that has a participant can tell whether it still needs a decision.
    retired = time - keep - RETIRED_AFTER / SECOND
    expired = [one for one in expired if one.participants <= participants.keys() or one.gtid.deadline < retired]
    # A presumed abort names only the branches that a sweep has seen, so it may concern any participant.
    presumed = {one.gtid for one in expired if one.reason == _PRESUMED_ABORT and one.gtid.deadline >= retired}
    if presumed and (yield from incarnations.forgotten_until(log)).keys() - participants.keys():
        expired = [one for one in expired if one.gtid not in presumed]
    foreign = {gtid for gtid, why in report.orphaned.items() if why == UNKNOWN_ENROLLMENT}
    expired = yield from incarnations.deletable(participants, log, expired, foreign, report.unreachable)
    old = [record.gtid for record in expired]
    horizon = 0.0
    if old:
        # Raise the horizon no further than necessary: it aborts all undecided transactions below it, and a clock may be
        # wrong.
        horizon = max(gtid.deadline for gtid in old) + 0.001
        yield from invoke("sweep log: forget", log, log.forget, old, horizon)
        report.forgotten = len(old)
    # An unreadable record may be an unfinished decision.
    tidying = [] if report.unreadable else list(participants.values())
    if old and tidying:
        # A participant must keep outcomes while their decision is unfinished. No new decision can appear below the
        # horizon now, but a coordinator with a slow clock may have written one since the sweep began.
        records: Sequence[DecisionRecord] = yield from invoke("sweep log: records again", log, log.records)
        horizon = min([horizon, *[record.gtid.deadline for record in records if not record.done]])
    # An orphan's own log, or an operator, still needs the outcomes of its other branches.
    horizon = min([horizon, *[gtid.deadline for gtid in report.orphaned], *[at for at in orphans if at >= retired]])
    for participant in tidying:
        tidied = yield from attempt(
            invoke(f"sweep {participant.name}: tidy", participant, participant.tidy, horizon, space),
            SWEEP_TIMEOUT / SECOND,
        )
        if isinstance(tidied, Failed):
            why = describe(tidied.error)
            report.unreachable.setdefault(
                participant.name, f"its outcomes of old transactions cannot be deleted: {why}"
            )


def _oldest_orphans(participants: Mapping[str, Participant], report: SweepReport) -> dict[str, float | None]:
    """Return the deadline of the oldest orphan at each participant. None means that it is known to have none."""
    # The commit that makes a transaction an orphan may be at a participant that is unreachable.
    oldest: dict[str, float | None] = {} if report.unreachable else dict.fromkeys(participants)
    deadlines = {gtid.text: gtid.deadline for gtid in report.orphaned}
    for text, name, _ in report.in_doubt:
        if text in deadlines:
            oldest[name] = min(deadlines[text], oldest.get(name) or math.inf)
    return oldest


def _expired(log: DecisionLog, before: float) -> Flow[list[DecisionRecord]]:
    """Return settled records whose deadline is before ``before``.

    The search ends at a page without one. So transactions with a long timeout can delay the deletion of later ones, by
    that timeout at most.
    """
    found: list[DecisionRecord] = []
    after, limit = "", _FIRST_PAGE
    while True:
        page: Sequence[DecisionRecord] = yield from invoke("sweep log: finished", log, log.finished, after, limit)
        expired = [record for record in page if record.gtid.deadline < before]
        found += expired
        if not expired or len(page) < limit or page[-1].gtid.began >= before:
            return found
        after, limit = page[-1].gtid.text, min(4 * limit, PAGE)


def _kept_for_operators(record: DecisionRecord, time: float) -> bool:
    """Return True if operators may still want to see who has acknowledged the record."""
    return record.resolved is not None and time < record.resolved.at + RESOLVED_RETENTION / SECOND
