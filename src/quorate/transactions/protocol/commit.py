"""Two-phase commit of one transaction, with the decision in a replicated log.

Following Gray and Lamport, "Consensus on Transaction Commit" (2006), the decision is agreed by consensus. Any process
can read it and finish the transaction, so a coordinator's failure blocks nothing. Databases cannot talk to acceptors
themselves, so all votes go into one log entry.

The protocol uses presumed abort (Mohan, Lindsay and Obermarck, 1986): there is no record before the decision, and an
abort needs none while a yes vote is missing, because no COMMIT can be proposed then. Read-only branches drop out at
their vote, and a single branch commits in one phase. If the log is in a participant's database, that branch is not
prepared, but commits together with the decision (``database_log.log``).

No error proves that its request had no effect. PostgreSQL, for example, can commit and then report a cancellation.

Recovery relies on these rules:

- The log knows a transaction (``enrollments``) before any branch is prepared.
- COMMIT is durable in the log before a commit request is sent to any branch.
- Once all votes are yes, only an ABORT that has won in the log justifies the rollback of a prepared branch.
- A commit in one phase is reported as aborted only after its rollback has succeeded, or ``outcome`` says so.
- The deadline is checked before the decision, never after it.

Every wait for a participant is limited: by the transaction's deadline before the decision, and by the constants below
after it.
"""

from collections.abc import Sequence
from typing import Any

from quorate.common.time_units import SECOND
from quorate.transactions.errors import (
    AbortedError,
    BranchEndedError,
    ConnectionBrokenError,
    HeuristicOutcomeError,
    InDoubtError,
    NotYetAppliedError,
    StepTimeoutError,
    UnknownBranchError,
    VotedNoError,
    describe,
)
from quorate.transactions.gtid import Gtid
from quorate.transactions.protocol.decision_log import TOO_LATE, DecisionLog
from quorate.transactions.protocol.enrollments import EnrollmentLostError, Enrollments
from quorate.transactions.protocol.flow import Done, Failed, Flow, attempt, gather, invoke, now, sleep, with_timeout
from quorate.transactions.protocol.participant import Branch, Outcome, Participant, ReplicatedParticipant, Vote
from quorate.transactions.protocol.records import Decision, DecisionRecord, amended
from quorate.transactions.protocol.timings import (
    APPLY_TIMEOUT,
    DECISION_TIMEOUT,
    OUTCOME_RETENTION,
    RETRY_BACKOFF,
    RETRY_BACKOFF_MAX,
    ROLLBACK_TIMEOUT,
)

_FORGOTTEN = "it was decided, and the decision is forgotten already"
_WRITE_SET = "its write set"
"""Stands for the attached writes among the heuristic outcomes. No participant can have this name."""


class EnlistedBranch:
    """A branch and its participant.

    Attributes:
        handle: The object that ``enlist`` returns for it.
        isolation: The isolation level that ``enlist`` was given, or "".
        guards: True if it wrote nothing, but its locks may guard what the other branches wrote.
        reads: True if it was declared read-only. It is rolled back after the other branches have ended.
        ended_before: True if it had already ended when the decision reached it.
        stray_end: The error of an earlier rollback, if the branch had been ended on its own connection.
    """

    def __init__(self, branch: Branch, participant: Participant) -> None:
        self.handle: Any = None
        self.isolation = ""
        self.guards = False
        self.reads = False
        self.ended_before = False
        self.stray_end: BranchEndedError | None = None
        self.branch = branch
        self.participant = participant
        self.name = branch.participant


def commit(
    gtid: Gtid,
    parts: Sequence[EnlistedBranch],
    log: DecisionLog,
    by: str,
    attached_writes: Any = None,
    enrollments: Enrollments | None = None,
) -> Flow[DecisionRecord | None]:
    """Commit a transaction.

    Args:
        gtid: The transaction's id.
        parts: Its branches.
        log: The decision log.
        by: The coordinator's name, for the record.
        attached_writes: Writes to the log's own store that commit with the decision, or None.
        enrollments: The coordinator's enrollments. They are needed if the id has one.

    Returns:
        The decision record, which every branch has applied, or None if the transaction needed none.

    Raises:
        AbortedError: The transaction is rolled back.
        InDoubtError: The outcome is unknown.
        NotYetAppliedError: The transaction is committed, but not at every participant yet.
        HeuristicOutcomeError: A branch was ended against the decision.
    """
    if not parts and attached_writes is None:
        return None
    if attached_writes is None and len(parts) == 1 and (yield from _can_decide(gtid, parts[0])):
        yield from _one_phase(gtid, parts[0], log, by)
        return None
    voted_yes = yield from prepare(gtid, parts, log, by, enrollments)
    return (yield from commit_prepared(gtid, voted_yes, log, by, attached_writes))


def commit_prepared(
    gtid: Gtid,
    voted_yes: Sequence[EnlistedBranch],
    log: DecisionLog,
    by: str,
    attached_writes: Any = None,
) -> Flow[DecisionRecord | None]:
    """Run the second phase on the branches that ``prepare`` returned. The result and errors are those of ``commit``."""
    if not voted_yes and attached_writes is None:
        return None
    last, prepared = _split_last(voted_yes, log)
    time = now()
    until = max(gtid.deadline, time) + DECISION_TIMEOUT / SECOND
    if time >= gtid.deadline:
        message = f"the time was up after {time - gtid.began:.3f} s, before it was decided"
        stored = yield from abort_prepared(gtid, voted_yes, log, by, message)
        if stored is None:
            raise AbortedError(gtid.text, message)
    elif last and not prepared:
        yield from _one_phase(gtid, last[0], log, by)
        return None
    else:
        record = DecisionRecord(gtid, Decision.COMMIT, [part.branch for part in prepared], time, by)
        try:
            stored = yield from decide(log, record, last[0].branch if last else attached_writes, until)
        except VotedNoError as error:
            stored = yield from _propose_abort(gtid, voted_yes, log, by, str(error), until)
            if stored.reason == TOO_LATE:
                raise InDoubtError(gtid.text, f"{error}; {_FORGOTTEN}") from error
            if stored.decision is Decision.ABORT:
                yield from _apply_abort(stored, voted_yes, log, by)
                raise AbortedError(gtid.text, str(error)) from error
        if stored.decision is Decision.ABORT:
            yield from _apply_abort(stored, voted_yes, log, by)
            raise AbortedError(gtid.text, f"aborted by {stored.by}: {stored.reason}")
    yield from _check_own_commit(stored, last, attached_writes, log, by)
    yield from apply(stored, prepared, log)
    return stored


def abort_prepared(
    gtid: Gtid, voted_yes: Sequence[EnlistedBranch], log: DecisionLog, by: str, reason: str, attached_writes: Any = None
) -> Flow[DecisionRecord | None]:
    """Abort a transaction after ``prepare``, instead of proposing its commit.

    Returns:
        None, or the COMMIT that another process has written by hand. No branch is rolled back then.

    Raises:
        InDoubtError: The log does not respond, and the branches stay prepared.
        HeuristicOutcomeError: A branch was committed outside the coordinator, or that COMMIT lacks a branch or writes.
    """
    last, prepared = _split_last(voted_yes, log)
    if not prepared:
        yield from abort_transaction(gtid, last, log, by, reason, last)
        return None
    stored = yield from _propose_abort(gtid, voted_yes, log, by, reason, now() + DECISION_TIMEOUT / SECOND)
    if stored.decision is Decision.COMMIT:
        yield from _check_own_commit(stored, last, attached_writes, log, by)
        return stored
    yield from _apply_abort(stored, voted_yes, log, by)
    return None


def _propose_abort(
    gtid: Gtid, voted_yes: Sequence[EnlistedBranch], log: DecisionLog, by: str, reason: str, until: float
) -> Flow[DecisionRecord]:
    """Write ABORT, and return the decision that has won. Raises InDoubtError."""
    branches = [part.branch for part in _split_last(voted_yes, log)[1]]
    record = DecisionRecord(gtid, Decision.ABORT, branches, now(), by, reason, done=not branches)
    database = log.last_resource
    return (yield from decide(log, record, None if database is None else Branch(gtid, database.name), until))


def _check_own_commit(
    stored: DecisionRecord, last: Sequence[EnlistedBranch], attached_writes: Any, log: DecisionLog, by: str
) -> Flow[None]:
    """Raise HeuristicOutcomeError if a COMMIT was forced by hand, and so lacks what commits only with our own record.

    That is the branch in the log's database (``last``), or the writes to the log's store.
    """
    if stored.by == by or (not last and attached_writes is None):
        return
    if last:
        yield from abort(last)
    name = last[0].name if last else _WRITE_SET
    yield from _raise_heuristic(stored, {name: stored.heuristic.get(name, Outcome.ABORTED.value)}, log)


def _apply_abort(stored: DecisionRecord, voted_yes: Sequence[EnlistedBranch], log: DecisionLog, by: str) -> Flow[None]:
    """Roll back the branches after ABORT has won. If all have ended, spare recovery its check of the record."""
    ended = yield from abort_transaction(stored.gtid, voted_yes, log, by, stored.reason, _split_last(voted_yes, log)[0])
    if ended and not stored.done and stored.by == by and stored.reason != TOO_LATE:
        yield from attempt(
            invoke("log: amend", log, log.amend, [amended(stored, done=True)]), ROLLBACK_TIMEOUT / SECOND
        )


def _split_last(
    parts: Sequence[EnlistedBranch], log: DecisionLog
) -> tuple[list[EnlistedBranch], Sequence[EnlistedBranch]]:
    """Return the branch that commits with the decision instead of being prepared, if there is one, and the others."""
    for at, part in enumerate(parts):
        if part.participant is log.last_resource and not part.reads:
            return [part], [*parts[:at], *parts[at + 1 :]]
    return [], parts


def _can_decide(gtid: Gtid, part: EnlistedBranch) -> Flow[bool]:
    """Return True if the only branch can commit in one phase."""
    request = invoke(f"{part.name}: can decide", part.participant, part.participant.can_decide, part.branch)
    try:
        return bool((yield from with_timeout(gtid.deadline - now(), request)))
    except StepTimeoutError:
        return False


def _one_phase(gtid: Gtid, part: EnlistedBranch, log: DecisionLog, by: str) -> Flow[None]:
    """Commit the only branch in one phase. Raises HeuristicOutcomeError if it was ended outside the coordinator."""
    left = gtid.deadline - now()
    if left <= 0:
        message = "the time was up before it was committed"
        yield from abort_transaction(gtid, [part], log, by, message, [part])
        raise AbortedError(gtid.text, message)
    try:
        yield from with_timeout(
            left, invoke(f"{part.name}: one phase", part.participant, part.participant.commit_one_phase, part.branch)
        )
    except Exception as error:
        # The error may have come after the commit. If a rollback succeeds, the branch was not committed.
        message = f"{part.name}: {describe(error)}"
        outcome = Outcome.UNKNOWN
        until = max(gtid.deadline, now()) + DECISION_TIMEOUT / SECOND
        if not isinstance(error, ConnectionBrokenError):
            rolled_back = yield from attempt(finish_once(Decision.ABORT, part), ROLLBACK_TIMEOUT / SECOND)
            if isinstance(rolled_back, Failed) and isinstance(rolled_back.error, BranchEndedError):
                yield from _record_rollbacks(gtid, [part], [rolled_back], log, by, message, [part])
            outcome = rolled_back.value if isinstance(rolled_back, Done) else Outcome.UNKNOWN
        if outcome is Outcome.UNKNOWN:
            outcome = yield from _outcome_of(part, until)
        if outcome is Outcome.ABORTED and now() > gtid.deadline + OUTCOME_RETENTION / SECOND:
            # After such a long pause, the participant may report an abort only because it has deleted the outcome.
            outcome = Outcome.UNKNOWN
        if outcome is Outcome.COMMITTED:
            return
        if outcome is Outcome.ABORTED:
            raise AbortedError(gtid.text, message) from error
        raise InDoubtError(gtid.text, f"{message}, and its outcome cannot be determined") from error


def _outcome_of(part: EnlistedBranch, until: float) -> Flow[Outcome]:
    """Query the branch's outcome until it is known, or until the time ``until``."""
    pause = RETRY_BACKOFF / SECOND
    while True:
        try:
            found = yield from with_timeout(until - now(), confirmed_outcome(part))
            if found in (Outcome.COMMITTED, Outcome.ABORTED):
                return found
        except Exception:
            found = Outcome.UNKNOWN
        if now() + pause > until:
            return found
        yield from sleep(pause)
        pause = min(pause * 2, RETRY_BACKOFF_MAX / SECOND)


def confirmed_outcome(part: EnlistedBranch) -> Flow[Outcome]:
    """Return the outcome of a branch whose commit has not responded, so that it stands in for that response.

    A commit becomes visible when its wait for a synchronous replica is interrupted, but a failover would lose it.
    """
    participant = part.participant
    outcome: Outcome = yield from invoke(f"{part.name}: outcome", participant, participant.outcome, part.branch)
    if outcome is Outcome.COMMITTED and isinstance(participant, ReplicatedParticipant):
        yield from invoke(f"{part.name}: confirm", participant, participant.confirm)
        # The confirmation may have come from a new primary.
        outcome = yield from invoke(f"{part.name}: outcome", participant, participant.outcome, part.branch)
    return outcome


def prepare(
    gtid: Gtid, parts: Sequence[EnlistedBranch], log: DecisionLog, by: str, enrollments: Enrollments | None = None
) -> Flow[list[EnlistedBranch]]:
    """Run the first phase, and return the branches that voted yes or will commit with the decision.

    If any branch does not agree, roll back all of them and raise AbortedError.
    """
    last, voting = _split_last(parts, log)
    for part in last:
        # This branch does not vote. Check it now, because only its connection can show that the application has
        # committed it, and that connection may be lost while the others vote.
        try:
            part.participant.check_active(part.branch)
        except VotedNoError as error:
            message = f"{part.name}: {describe(error)}"
            yield from abort_transaction(gtid, parts, log, by, message, parts)
            raise AbortedError(gtid.text, message) from error
    failure = None
    if enrollments is not None and not enrollments.covers(gtid) and not all(part.reads for part in parts):
        failure = yield from _extend_enrollment(gtid, enrollments)
    if failure is not None or gtid.deadline <= now():
        message = failure or "the time was up before it was prepared"
        yield from abort_transaction(gtid, parts, log, by, message, parts)
        raise AbortedError(gtid.text, message)
    yield from _reserve(gtid, parts, voting, log, by)
    left = gtid.deadline - now()
    votes = yield from gather(
        [invoke(f"{part.name}: prepare", part.participant, part.participant.prepare, part.branch) for part in voting],
        left,
    )
    against: list[tuple[EnlistedBranch, Exception]] = []
    staying = list(last)
    for part, vote in zip(voting, votes, strict=True):
        if isinstance(vote, Done) and vote.value is Vote.READ_ONLY:
            continue
        staying.append(part)
        if isinstance(vote, Failed):
            against.append((part, vote.error))
        elif vote.value is Vote.GUARDS:
            part.guards = True
        elif vote.value is not Vote.YES:
            against.append((part, VotedNoError("voted no")))
    if against:
        # A branch may have prepared, whatever its error says.
        message = "; ".join(f"{part.name}: {describe(error)}" for part, error in against)
        for part, _ in against:
            # Its token may not have reached the disk. PostgreSQL reuses such an xid after a crash, and the token would
            # then give another transaction's outcome.
            part.branch.token = ""
        yield from abort_transaction(gtid, staying, log, by, message, last)
        raise AbortedError(gtid.text, message) from against[0][1]
    return staying


def _extend_enrollment(gtid: Gtid, enrollments: Enrollments) -> Flow[str | None]:
    """Make the log know the transaction, retrying until its deadline. Return the reason for a failure, or None."""
    pause = RETRY_BACKOFF / SECOND
    while True:
        try:
            yield from enrollments.extend(gtid)
        except EnrollmentLostError as error:
            return str(error)
        except Exception as error:
            if now() + pause > gtid.deadline:
                return f"the decision log does not respond ({describe(error)})"
        else:
            return None
        yield from sleep(pause)
        pause = min(pause * 2, RETRY_BACKOFF_MAX / SECOND)


def _reserve(
    gtid: Gtid, parts: Sequence[EnlistedBranch], voting: Sequence[EnlistedBranch], log: DecisionLog, by: str
) -> Flow[None]:
    """Reserve slots for ``voting`` on the servers that limit their prepared branches. Raises AbortedError.

    All slots of a server are acquired at once, and the servers in a fixed order, so that transactions cannot deadlock.
    """
    servers: dict[Any, list[EnlistedBranch]] = {}
    for part in voting:
        slots = None if part.reads else part.participant.slots
        if slots is not None:
            servers.setdefault(slots, []).append(part)
    for slots in sorted(servers, key=lambda slots: str(slots.server)):
        on_server = servers[slots]
        if not slots.acquire_at_once(len(on_server)):
            name = on_server[0].name
            try:
                waiting = slots.acquire(f"{name}: wait for a slot", len(on_server))
                yield from with_timeout(gtid.deadline - now(), waiting)
            except StepTimeoutError as error:
                message = (
                    f"{name}: the server's slots for prepared transactions ({slots.capacity}) are in use, and none "
                    "came free in time"
                )
                yield from abort_transaction(gtid, parts, log, by, message, parts)
                raise AbortedError(gtid.text, message) from error
        for part in on_server:
            part.participant.reserved(part.branch, slots)


def decide(log: DecisionLog, record: DecisionRecord, attached_writes: Any, until: float) -> Flow[DecisionRecord]:
    """Write a decision, retrying until the time ``until``, and return the record that is stored.

    Raises:
        InDoubtError: It is unknown whether the decision was written.
        VotedNoError: A COMMIT should not be tried again. It may have been written, or may still be.
    """
    pause = RETRY_BACKOFF / SECOND
    maybe_sent = False
    while True:
        try:
            stored: DecisionRecord = yield from invoke("log: decide", log, log.decide, record, attached_writes)
        except Exception as error:
            if isinstance(error, VotedNoError) and record.decision is Decision.COMMIT:
                raise
            maybe_sent = True
            if now() + pause > until:
                raise InDoubtError(
                    record.gtid.text, f"the decision log does not respond ({describe(error)})"
                ) from error
        else:
            if maybe_sent and stored.reason == TOO_LATE:
                # The earlier attempt may have been written, applied by recovery, and deleted.
                raise InDoubtError(record.gtid.text, _FORGOTTEN)
            return stored
        yield from sleep(pause)
        pause = min(pause * 2, RETRY_BACKOFF_MAX / SECOND)


def abort(parts: Sequence[EnlistedBranch]) -> Flow[list[Done[Any] | Failed]]:
    """Roll back the reachable branches, and return each result. Recovery handles the rest."""
    return (yield from gather([finish_once(Decision.ABORT, part) for part in parts], ROLLBACK_TIMEOUT / SECOND))


def abort_transaction(
    gtid: Gtid,
    parts: Sequence[EnlistedBranch],
    log: DecisionLog,
    by: str,
    reason: str,
    no: Sequence[EnlistedBranch] = (),
) -> Flow[bool]:
    """Roll back the branches of a transaction that lacks a yes vote, or whose ABORT has won.

    Those in ``no`` were never asked to prepare. Return True if nothing is left for recovery.

    Presumed abort needs no record, but one is written in two cases: for an unreachable branch, so that recovery need
    not wait for the deadline, and for a branch that was committed outside the coordinator. The latter raises
    HeuristicOutcomeError.
    """
    return (yield from _record_rollbacks(gtid, parts, (yield from abort(parts)), log, by, reason, no))


def _record_rollbacks(
    gtid: Gtid,
    parts: Sequence[EnlistedBranch],
    found: Sequence[Done[Any] | Failed],
    log: DecisionLog,
    by: str,
    reason: str,
    no: Sequence[EnlistedBranch],
) -> Flow[bool]:
    """Record the rollbacks among ``found`` that have failed. See ``abort_transaction``."""
    others: dict[str, str] = {}
    left: list[Branch] = []
    for part, result in zip(parts, found, strict=True):
        if isinstance(result, Done) and result.value is Outcome.COMMITTED:
            others[part.name] = Outcome.COMMITTED.value
            left.append(part.branch)
        elif isinstance(result, Failed) and isinstance(result.error, BranchEndedError):
            others[part.name] = result.error.what
            left.append(part.branch)
        elif isinstance(result, Failed) and part not in no:
            left.append(part.branch)
    if not left:
        return True
    record = DecisionRecord(gtid, Decision.ABORT, left, now(), by, reason, heuristic=others)
    written = yield from attempt(_record_abort(record, log), ROLLBACK_TIMEOUT / SECOND)
    if others:
        raise HeuristicOutcomeError(gtid.text, Decision.ABORT.value, others, isinstance(written, Done))
    return False


def _record_abort(record: DecisionRecord, log: DecisionLog) -> Flow[None]:
    """Write an ABORT with its heuristic outcomes. If another ABORT is already stored, add them to that one."""
    stored: DecisionRecord = yield from invoke("log: note the abort", log, log.decide, record)
    if stored is not record and stored.decision is Decision.ABORT and record.heuristic:
        yield from invoke(
            "log: amend", log, log.amend, [amended(stored, heuristic=record.heuristic, branches=record.branches)]
        )


def apply(record: DecisionRecord, parts: Sequence[EnlistedBranch], log: DecisionLog) -> Flow[None]:
    """Commit every branch, with retries.

    Raises NotYetAppliedError, or HeuristicOutcomeError, which is also recorded in ``log``.
    """
    gtid = record.gtid
    until = max(gtid.deadline, now()) + APPLY_TIMEOUT / SECOND
    # Branches that only guard the others' work commit last, once that work is visible.
    waves: dict[bool, list[EnlistedBranch]] = {False: [], True: []}
    for part in parts:
        waves[part.guards].append(part)
    waiting: dict[str, str] = {}
    others: dict[str, str] = {}
    for wave in filter(None, waves.values()):
        found = yield from gather([finish(record.decision, part, until) for part in wave])
        for part, result in zip(wave, found, strict=True):
            if isinstance(result, Failed):
                waiting[part.name] = describe(result.error)
            elif result.value is not Outcome.COMMITTED:
                others[part.name] = result.value.value
    if others:
        try:
            others = yield from against(record, others, log)
        except Exception as error:
            waiting |= {
                name: f"{what}, or finished so long ago that it is forgotten ({error})" for name, what in others.items()
            }
            others = {}
    if others:
        yield from _raise_heuristic(record, others, log)
    if waiting:
        raise NotYetAppliedError(gtid.text, waiting)


def _raise_heuristic(record: DecisionRecord, others: dict[str, str], log: DecisionLog) -> Flow[None]:
    """Record the outcomes that contradict a stored decision, and raise HeuristicOutcomeError."""
    change = amended(record, heuristic=others)
    noted = yield from attempt(invoke("log: amend", log, log.amend, [change]), ROLLBACK_TIMEOUT / SECOND)
    raise HeuristicOutcomeError(record.gtid.text, record.decision.value, others, isinstance(noted, Done))


def against(record: DecisionRecord, others: dict[str, str], log: DecisionLog) -> Flow[dict[str, str]]:
    """Return those of ``others`` that really contradict the decision.

    A participant that has tidied a finished transaction no longer knows its outcome. So a process that may have been
    paused must check whether another one has finished the transaction in the meantime.
    """
    if record.decision is Decision.ABORT:
        return others
    stored: DecisionRecord | None = yield from invoke("log: read again", log, log.read, record.gtid)
    if stored is None:
        return others
    if stored.reason == TOO_LATE:
        return {}
    return {name: what for name, what in others.items() if not stored.done or name in stored.heuristic}


def finish(decision: Decision, part: EnlistedBranch, until: float) -> Flow[Outcome]:
    """Apply the decision to one branch, retrying until ``until``. Return its outcome, or raise the last error."""
    pause = RETRY_BACKOFF / SECOND
    while True:
        # Use half the time, so that an unresponsive connection leaves time to try another.
        left = (until - now()) / 2
        try:
            return (yield from with_timeout(left, finish_once(decision, part)))
        except Exception:
            if now() + pause > until:
                raise
        yield from sleep(pause)
        pause = min(pause * 2, RETRY_BACKOFF_MAX / SECOND)


def finish_once(decision: Decision, part: EnlistedBranch) -> Flow[Outcome]:
    """Apply the decision to one branch, and return its outcome. Raise an error if that is unknown."""
    if part.stray_end is not None:
        raise part.stray_end
    committing = decision is Decision.COMMIT
    verb, end = ("commit", part.participant.commit) if committing else ("rollback", part.participant.rollback)
    try:
        yield from invoke(f"{part.name}: {verb}", part.participant, end, part.branch)
    except UnknownBranchError:
        # The branch may have been ended earlier, by any process, or may still be attached. Only its outcome shows
        # which.
        outcome = yield from confirmed_outcome(part)
        if outcome in (Outcome.PREPARED, Outcome.UNKNOWN):
            raise
        part.ended_before = True
        return outcome
    return Outcome.COMMITTED if committing else Outcome.ABORTED
