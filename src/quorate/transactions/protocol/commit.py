"""The end of one transaction: two-phase commit with the decision in a replicated log.

Gray and Lamport, "Consensus on Transaction Commit" (2006): with the decision agreed on by consensus, any process can learn it and finish the
transaction, so that nobody's death blocks the others. Databases cannot talk to acceptors themselves, so all votes go into one entry. Presumed abort
(Mohan, Lindsay and Obermarck, 1986): there is no record before the decision, and none of an abort by the one in charge, for only it ever writes
a COMMIT. Branches that say that they only read drop out at their vote; a single branch commits in one phase.

Rules that recovery relies on:
- COMMIT is durable in the log before the first branch is told to commit.
- Whoever does not know whether its COMMIT was written tells no branch anything.
- The deadline is looked at before the decision, never after.

Every wait for a participant has a limit: until the decision the transaction's deadline, after it the seconds below.
"""

from collections.abc import Sequence
from typing import Any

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
from quorate.transactions.protocol.flow import Done, Failed, Flow, call_method, gather, now, sleep, with_timeout
from quorate.transactions.protocol.participant import Branch, Outcome, Vote
from quorate.transactions.protocol.records import Decision, DecisionRecord, amended

ROLLBACK_SECONDS = 5.0
"""For telling participants of an abort; who does not hear it is told by recovery."""
DECISION_SECONDS = 5.0
"""Past the deadline, for learning whether a decision was written."""
APPLY_SECONDS = 5.0
"""Past the deadline, for telling participants of a commit."""
OUTCOME_RETENTION_SECONDS = 60.0
"""Past the deadline, for as long as participants remember the outcome of a transaction that has no record (``MariaDBParticipant.tidy``)."""
_RETRY_SECONDS = 0.02
_RETRY_SECONDS_MAX = 0.5


class EnlistedBranch:
    """A branch, and who has it. ``given``: what its ``begin`` gave. ``guards``: it wrote nothing, and its locks may guard what the others wrote.
    ``reads``: it was declared read only, and is rolled back when the others are at their end. ``ended_before``: it was gone when it was told the decision."""

    __slots__ = ("branch", "ended_before", "given", "guards", "participant", "reads")

    def __init__(self, branch: Branch, participant: Any, given: Any = None) -> None:
        self.given = given
        self.guards = False
        self.reads = False
        self.ended_before = False
        self.branch = branch
        self.participant = participant

    @property
    def name(self) -> str:
        return self.branch.participant


class CommitResult:
    """How a transaction ended. ``decided``: its record in the log, None if it needed none; ``applied``: all have followed."""

    __slots__ = ("applied", "decided", "parts")

    def __init__(self, decided: DecisionRecord | None, parts: Sequence[EnlistedBranch], applied: bool) -> None:
        self.decided = decided
        self.parts = list(parts)
        self.applied = applied


def commit(
    gtid: Gtid,
    parts: Sequence[EnlistedBranch],
    log: DecisionLog,
    by: str,
    attached_writes: Any = None,
    early: bool = False,
) -> Flow[CommitResult]:
    """Commit. ``early``: return at the decision, the caller applies it. Raises Aborted, InDoubt, NotYetApplied, HeuristicOutcome."""
    if not parts and attached_writes is None:
        return CommitResult(None, [], True)
    if attached_writes is None and len(parts) == 1 and (yield from _can_decide(gtid, parts[0])):
        yield from _one_phase(gtid, parts[0], log, by)
        return CommitResult(None, parts, True)
    voted_yes = yield from prepare(gtid, parts, log, by)
    return (yield from commit_prepared(gtid, voted_yes, log, by, attached_writes, early))


def commit_prepared(
    gtid: Gtid,
    voted_yes: Sequence[EnlistedBranch],
    log: DecisionLog,
    by: str,
    attached_writes: Any = None,
    early: bool = False,
) -> Flow[CommitResult]:
    """The second half of ``commit``, with what ``prepare`` gave. Raises as ``commit`` does."""
    if not voted_yes and attached_writes is None:
        return CommitResult(None, [], True)
    time = yield from now()
    if time >= gtid.deadline:
        message = f"the time was up after {time - gtid.began:.3f} s, before it was decided"
        yield from abort_transaction(gtid, voted_yes, log, by, message)
        raise AbortedError(gtid.text, message)
    record = DecisionRecord(gtid, Decision.COMMIT, [part.branch for part in voted_yes], time, by)
    try:
        stored = yield from decide(log, record, attached_writes, gtid.deadline + DECISION_SECONDS)
    except VotedNoError as error:
        yield from abort_transaction(gtid, voted_yes, log, by, str(error))
        raise AbortedError(gtid.text, str(error)) from error
    if stored.decision is Decision.ABORT:
        yield from abort_transaction(gtid, voted_yes, log, by, stored.reason)
        raise AbortedError(gtid.text, f"aborted by {stored.by}: {stored.reason}")
    if early:
        return CommitResult(stored, voted_yes, False)
    yield from apply(stored, voted_yes, log)
    return CommitResult(stored, voted_yes, True)


def _can_decide(gtid: Gtid, part: EnlistedBranch) -> Flow[bool]:
    """Whether the only branch decides by itself."""
    request = call_method(f"{part.name}: can decide", part.participant, "can_decide", part.branch)
    try:
        return bool((yield from with_timeout(gtid.deadline - (yield from now()), request)))
    except StepTimeoutError:
        return False


def _one_phase(gtid: Gtid, part: EnlistedBranch, log: DecisionLog, by: str) -> Flow[None]:
    """The participant decides by itself. Raises HeuristicOutcome if somebody else has decided for it."""
    left = gtid.deadline - (yield from now())
    if left <= 0:
        message = "the time was up before it was committed"
        yield from abort_transaction(gtid, [part], log, by, message, [part])
        raise AbortedError(gtid.text, message)
    try:
        yield from with_timeout(
            left, call_method(f"{part.name}: one phase", part.participant, "commit_one_phase", part.branch)
        )
    except VotedNoError as error:
        yield from abort_transaction(gtid, [part], log, by, f"{part.name}: {error}", [part])
        raise AbortedError(gtid.text, f"{part.name}: {error}") from error
    except Exception as error:
        # the error may have come after the commit; what can be rolled back was not committed
        message = f"{part.name}: {str(error) or type(error).__name__}"
        outcome = Outcome.UNKNOWN
        until = max(gtid.deadline, (yield from now())) + DECISION_SECONDS
        if not isinstance(error, ConnectionBrokenError):
            (rolled_back,) = yield from gather([finish_once(Decision.ABORT, part)], ROLLBACK_SECONDS)
            outcome = rolled_back.value if isinstance(rolled_back, Done) else Outcome.UNKNOWN
        if outcome is Outcome.UNKNOWN:
            outcome = yield from _outcome_of(part, until)
            if outcome is Outcome.ABORTED and (yield from now()) > gtid.deadline + OUTCOME_RETENTION_SECONDS:
                # who slept so long may be told so because nobody remembers
                outcome = Outcome.UNKNOWN
        if outcome is Outcome.COMMITTED:
            return
        if outcome is Outcome.ABORTED:
            raise AbortedError(gtid.text, message) from error
        raise InDoubtError(gtid.text, f"{message}, and it cannot be asked what came of it") from error


def _outcome_of(part: EnlistedBranch, until: float) -> Flow[Outcome]:
    """Asked until it can be told."""
    pause = _RETRY_SECONDS
    while True:
        try:
            request = call_method(f"{part.name}: outcome", part.participant, "outcome", part.branch)
            found: Outcome = yield from with_timeout(until - (yield from now()), request)
            if found in (Outcome.COMMITTED, Outcome.ABORTED):
                return found
        except Exception:
            found = Outcome.UNKNOWN
        if (yield from now()) + pause > until:
            return found
        yield from sleep(pause)
        pause = min(pause * 2, _RETRY_SECONDS_MAX)


def prepare(gtid: Gtid, parts: Sequence[EnlistedBranch], log: DecisionLog, by: str) -> Flow[list[EnlistedBranch]]:
    """Those that voted yes; raises Aborted, after everything was rolled back, if one did not agree."""
    left = gtid.deadline - (yield from now())
    if left <= 0:
        message = "the time was up before it was prepared"
        yield from abort_transaction(gtid, parts, log, by, message, parts)
        raise AbortedError(gtid.text, message)
    yield from _reserve(gtid, parts, log, by)
    left = gtid.deadline - (yield from now())
    votes = yield from gather(
        [call_method(f"{part.name}: prepare", part.participant, "prepare", part.branch) for part in parts], left
    )
    against: list[tuple[EnlistedBranch, Exception]] = []
    staying: list[EnlistedBranch] = []
    for part, vote in zip(parts, votes, strict=True):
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
        # who did not answer may have prepared
        message = "; ".join(f"{part.name}: {describe([error])}" for part, error in against)
        no = [part for part, error in against if isinstance(error, VotedNoError)]
        for part, _ in against:
            # what it learnt may not have reached the disk: PostgreSQL gives such a number again after a crash, and it would tell another transaction's outcome
            part.branch.token = ""
        yield from abort_transaction(gtid, staying, log, by, message, no)
        raise AbortedError(gtid.text, message) from against[0][1]
    return staying


def _reserve(gtid: Gtid, parts: Sequence[EnlistedBranch], log: DecisionLog, by: str) -> Flow[None]:
    """Wait for room for prepared branches, where a server has little: for all branches of a server at once, and for one server after the other in the
    same order, so that no two transactions wait for one another. Raises Aborted."""
    servers: dict[Any, list[EnlistedBranch]] = {}
    for part in parts:
        slots = None if part.reads else part.participant.slots
        if slots is not None:
            servers.setdefault(slots, []).append(part)
    for slots in sorted(servers, key=lambda slots: str(slots.server)):
        wanted = servers[slots]
        if not slots.acquire_at_once(len(wanted)):
            name = wanted[0].name
            try:
                waiting = slots.acquire(f"{name}: wait for a slot", len(wanted))
                yield from with_timeout(gtid.deadline - (yield from now()), waiting)
            except StepTimeoutError as error:
                message = f"{name}: the server's slots for prepared transactions ({slots.most}) are in use, and none came free in time"
                yield from abort_transaction(gtid, parts, log, by, message, parts)
                raise AbortedError(gtid.text, message) from error
        for part in wanted:
            part.participant.reserved(part.branch, slots)


def decide(log: DecisionLog, record: DecisionRecord, attached_writes: Any, until: float) -> Flow[DecisionRecord]:
    """The record that stands, asked for until it is known. Raises InDoubt; VotedNo if ``attached_writes`` cannot be."""
    pause = _RETRY_SECONDS
    maybe_sent = False
    while True:
        try:
            stored: DecisionRecord = yield from call_method("log: decide", log, "decide", record, attached_writes)
        except VotedNoError as error:
            if not maybe_sent:
                raise
            # what was asked before may still come to pass, unless it is decided otherwise
            record, attached_writes = (
                DecisionRecord(record.gtid, Decision.ABORT, [], record.at, record.by, str(error)),
                None,
            )
        except Exception as error:
            maybe_sent = True
            if (yield from now()) + pause > until:
                raise InDoubtError(
                    record.gtid.text, f"the decision log does not answer ({str(error) or type(error).__name__})"
                ) from error
        else:
            if maybe_sent and stored.reason == TOO_LATE:
                # what was asked before may have been written, carried out by recovery, and forgotten
                raise InDoubtError(record.gtid.text, "it was decided, and the decision is forgotten already")
            return stored
        yield from sleep(pause)
        pause = min(pause * 2, _RETRY_SECONDS_MAX)


def abort(parts: Sequence[EnlistedBranch]) -> Flow[list[Done[Any] | Failed]]:
    """Roll back what can be reached; recovery does the rest. What became of each."""
    return (yield from gather([finish_once(Decision.ABORT, part) for part in parts], ROLLBACK_SECONDS))


def abort_transaction(
    gtid: Gtid,
    parts: Sequence[EnlistedBranch],
    log: DecisionLog,
    by: str,
    reason: str,
    no: Sequence[EnlistedBranch] = (),
) -> Flow[None]:
    """Abort what may be prepared, but for those that voted ``no``. Presumed abort needs no record of it, but two things do: a branch that cannot be reached, which
    recovery then need not leave alone until its time is up, and one that somebody has committed. Raises HeuristicOutcome."""
    found = yield from abort(parts)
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
        return
    record = DecisionRecord(gtid, Decision.ABORT, left, (yield from now()), by, reason, heuristic=others)
    (written,) = yield from gather([_record_abort(record, log)], ROLLBACK_SECONDS)
    if others:
        raise HeuristicOutcomeError(gtid.text, Decision.ABORT.value, others, isinstance(written, Done))


def _record_abort(record: DecisionRecord, log: DecisionLog) -> Flow[None]:
    """Write an ABORT, and what is against it, whoever's ABORT stands by now."""
    stored: DecisionRecord = yield from call_method("log: note the abort", log, "decide", record)
    if stored is not record and stored.decision is Decision.ABORT and record.heuristic:
        yield from call_method(
            "log: amend", log, "amend", [amended(stored, heuristic=record.heuristic, branches=record.branches)]
        )


def apply(record: DecisionRecord, parts: Sequence[EnlistedBranch], log: DecisionLog) -> Flow[None]:
    """Tell every branch to commit until it has. Raises NotYetApplied; HeuristicOutcome, which is written to ``log``."""
    gtid = record.gtid
    until = max(gtid.deadline, (yield from now())) + APPLY_SECONDS
    # what guards the others' work is let go of when that can be seen
    parts = sorted(parts, key=lambda part: part.guards)
    writers = [part for part in parts if not part.guards]
    found: list[Done[Any] | Failed] = []
    for wave in (writers, parts[len(writers) :]):
        if wave:
            found += yield from gather([finish(record.decision, part, until) for part in wave])
    waiting: dict[str, str] = {}
    others: dict[str, str] = {}
    for part, result in zip(parts, found, strict=True):
        if isinstance(result, Failed):
            waiting[part.name] = str(result.error) or type(result.error).__name__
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
        change = amended(record, heuristic=others)
        (noted,) = yield from gather([call_method("log: amend", log, "amend", [change])], ROLLBACK_SECONDS)
        raise HeuristicOutcomeError(gtid.text, record.decision.value, others, isinstance(noted, Done))
    if waiting:
        raise NotYetAppliedError(gtid.text, waiting)


def against(record: DecisionRecord, others: dict[str, str], log: DecisionLog) -> Flow[dict[str, str]]:
    """Those of ``others`` that are against the decision. A participant that is asked when all is over, and tidied away, does not know what it did: whoever
    slept has to look whether somebody else has finished the transaction meanwhile."""
    if record.decision is Decision.ABORT:
        return others
    stored: DecisionRecord | None = yield from call_method("log: read again", log, "read", record.gtid)
    if stored is None:
        return others
    if stored.reason == TOO_LATE:
        return {}
    return {name: what for name, what in others.items() if not stored.done or name in stored.heuristic}


def finish(decision: Decision, part: EnlistedBranch, until: float) -> Flow[Outcome]:
    """Carry the decision out at one branch, again and again until ``until``. What became of it; raises the last error."""
    pause = _RETRY_SECONDS
    while True:
        # a connection that does not answer leaves time to try another
        left = (until - (yield from now())) / 2
        try:
            return (yield from with_timeout(left, finish_once(decision, part)))
        except Exception:
            if (yield from now()) + pause > until:
                raise
        yield from sleep(pause)
        pause = min(pause * 2, _RETRY_SECONDS_MAX)


def finish_once(decision: Decision, part: EnlistedBranch) -> Flow[Outcome]:
    """What became of the branch; raises if that is not known."""
    committing = decision is Decision.COMMIT
    verb = "commit" if committing else "rollback"
    try:
        yield from call_method(f"{part.name}: {verb}", part.participant, verb, part.branch)
    except UnknownBranchError:
        # it may have been ended before, by us or by somebody else, or not be let go yet: only its outcome tells
        outcome: Outcome = yield from call_method(f"{part.name}: outcome", part.participant, "outcome", part.branch)
        if outcome in (Outcome.PREPARED, Outcome.UNKNOWN):
            raise
        part.ended_before = True
        return outcome
    return Outcome.COMMITTED if committing else Outcome.ABORTED
