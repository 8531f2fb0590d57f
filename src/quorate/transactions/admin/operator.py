"""An operator's actions on one transaction: examine it, complete it, abort it, or acknowledge a heuristic outcome.

An operator may abort an undecided transaction at any time, with the same compare-and-set that coordinators use, so the
first writer wins. An undecided transaction cannot be committed by hand: only the decision lists its participants, and
one that has not prepared would lose its work. A stored decision is never changed.

An *orphan* is a prepared transaction whose decision this log may lack (``protocol.enrollments``). For example, it may
have been decided in another log. The operator must find out what the decision was, and apply it with ``force``.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from quorate.common.time_units import SECOND
from quorate.errors import QuorateError, UsageError
from quorate.transactions.errors import describe
from quorate.transactions.gtid import Gtid, parse
from quorate.transactions.participants.database import DatabaseParticipant
from quorate.transactions.protocol.commit import EnlistedBranch, decide, finish_once
from quorate.transactions.protocol.decision_log import TOO_LATE, DecisionLog
from quorate.transactions.protocol.enrollments import OrphanCheck
from quorate.transactions.protocol.flow import Failed, Flow, gather, invoke, now
from quorate.transactions.protocol.incarnations import may_have_forgotten, why_doubtful
from quorate.transactions.protocol.participant import Blocking, Branch, Listed, Outcome, Participant, Prepared
from quorate.transactions.protocol.records import Decision, DecisionRecord, Resolution
from quorate.transactions.protocol.recovery import ROUNDS
from quorate.transactions.protocol.timings import DECISION_TIMEOUT, SWEEP_TIMEOUT

if TYPE_CHECKING:
    from quorate.transactions.participants.kafka.entries import IdEntry

NOT_CONFIGURED = "there is no such participant in the configuration"


class BranchStatus:
    """The current state of a branch, as its participant reports it.

    Attributes:
        prepared: The participant's entry for the branch, or None if it is not prepared.
        outcome: The branch's outcome, or None if the participant could not be queried.
        error: The reason why the participant could not be queried, or None.
        blocking: The branch's locks and their waiters, if they were requested.
        blocking_error: The reason why the locks could not be queried, or None.
        entry: The events and offsets of a Kafka branch that has not committed, if the locks were requested.
    """

    def __init__(self, participant: str, branch: Branch | None) -> None:
        self.participant = participant
        self.branch = branch
        self.prepared: Prepared | None = None
        self.outcome: Outcome | None = None
        self.error: str | None = None
        self.blocking: Blocking | None = None
        self.blocking_error: str | None = None
        self.entry: IdEntry | None = None


class TransactionReport:
    """The state of one transaction in the decision log and in all participants.

    Attributes:
        record: The decision, or None if there is none.
        forgotten: True if the transaction is so old that its record has been deleted.
        branches: The branches that the record names, and those that are prepared.
        unreachable: The error of each participant that may or may not have a branch.
        orphaned: The reason why the log cannot decide the transaction, or None.
    """

    def __init__(self, gtid: Gtid, record: DecisionRecord | None, time: float) -> None:
        self.gtid = gtid
        self.forgotten = record is not None and record.reason == TOO_LATE
        self.record = record
        self.time = time
        self.orphaned: str | None = None
        self.branches: list[BranchStatus] = []
        self.unreachable: dict[str, str] = {}

    def prepared(self) -> list[BranchStatus]:
        return [found for found in self.branches if found.prepared is not None]

    @property
    def nothing(self) -> bool:
        """True if neither the log nor any reachable participant knows the transaction."""
        return (self.record is None or self.forgotten) and not self.branches


class CompletionReport:
    """The result of applying a decision.

    Attributes:
        ended: The outcome of each branch that has ended, by participant.
        waiting: The reason why a branch has not ended, by participant.
    """

    def __init__(self, record: DecisionRecord) -> None:
        self.record = record
        self.ended: dict[str, Outcome] = {}
        self.waiting: dict[str, str] = {}

    def against(self) -> dict[str, str]:
        """Return the outcomes that contradict the decision, by participant."""
        expected = Outcome.COMMITTED if self.record.decision is Decision.COMMIT else Outcome.ABORTED
        return {name: outcome.value for name, outcome in self.ended.items() if outcome is not expected}


class Operator:
    """The actions of one operator. ``by`` identifies the operator in the records that are written."""

    def __init__(self, participants: Mapping[str, Participant], log: DecisionLog, space: str, by: str) -> None:
        self.participants = participants
        self.log = log
        self.space = space
        self.by = by

    def gtid(self, text: str) -> Gtid:
        """Parse a transaction id. Raises UsageError if it is not a Quorate id, or belongs to another space."""
        found = parse(text)
        if found is None:
            raise UsageError(
                f"{text!r} is not a Quorate transaction id; foreign branches must be ended by the system that "
                "prepared them"
            )
        if found.space != self.space:
            raise UsageError(
                f"{text} belongs to the space {found.space!r}, but the configuration is for {self.space!r}: only its "
                "own coordinators may end it"
            )
        return found

    # ---- Inspection

    def examine(self, gtid: Gtid, locks: bool = False) -> Flow[TransactionReport]:
        """Return the state of a transaction, and with ``locks`` also its locks and its Kafka events.

        Raises QuorateError if the log is unavailable.
        """
        record: DecisionRecord | None = yield from invoke("log: read", self.log, self.log.read, gtid)
        status = TransactionReport(gtid, record, now())
        kept = {} if record is None else {branch.participant: branch for branch in record.branches}
        names = [*self.participants, *[name for name in kept if name not in self.participants]]
        results = yield from gather(
            [self._branch_status(name, gtid, record, locks) for name in names], SWEEP_TIMEOUT / SECOND
        )
        for name, result in zip(names, results, strict=True):
            if not isinstance(result, Failed):
                if result.value is not None:
                    status.branches.append(result.value)
                continue
            why = describe(result.error)
            if name in kept:
                found = BranchStatus(name, kept[name])
                found.error = why
                status.branches.append(found)
            else:
                status.unreachable[name] = why
        if (record is None or status.forgotten) and status.prepared():
            reachable = {name: one for name, one in self.participants.items() if name not in status.unreachable}
            status.orphaned = yield from OrphanCheck(reachable, self.log).why(gtid)
            for found in status.prepared():
                if status.forgotten and not status.orphaned:
                    status.orphaned = yield from why_doubtful(self.participants[found.participant], self.log, gtid)
        return status

    def _branch_status(
        self, name: str, gtid: Gtid, record: DecisionRecord | None, locks: bool
    ) -> Flow[BranchStatus | None]:
        kept = None if record is None else record.branch(name)
        found = BranchStatus(name, kept)
        participant = self.participants.get(name)
        if participant is None:
            found.error = NOT_CONFIGURED
            return found
        listed: Listed = yield from invoke(f"{name}: recover", participant, participant.recover)
        for prepared in listed:
            if prepared.branch is not None and prepared.branch.gtid == gtid:
                found.prepared = prepared
                found.branch = kept or prepared.branch
                found.outcome = Outcome.PREPARED
        if found.branch is None:
            return None
        if found.prepared is None:
            found.outcome = yield from self._outcome(participant, found.branch, record)
        elif locks:
            try:
                found.blocking = yield from invoke(f"{name}: blocking", participant, participant.blocking, found.branch)
            except QuorateError as error:
                found.blocking_error = str(error)
        if locks and found.outcome is not Outcome.COMMITTED and hasattr(participant, "entry_of"):
            entry = yield from invoke(f"{name}: entry", participant, participant.entry_of, found.branch)
            # Skip an empty entry. An entry is emptied when its branch has ended as decided.
            if entry is not None and (entry.events is None or entry.events or entry.offsets):
                found.entry = entry
        return found

    def _outcome(self, participant: Participant, branch: Branch, record: DecisionRecord | None) -> Flow[Outcome]:
        """Return a branch's outcome.

        A record that waits for an operator is kept longer than the participant remembers the outcome. If the
        participant may have forgotten a commit, the record is trusted instead.
        """
        name, committed = participant.name, Outcome.COMMITTED.value
        outcome: Outcome = yield from invoke(f"{name}: outcome", participant, participant.outcome, branch)
        if record is None or not record.done or outcome not in (Outcome.ABORTED, Outcome.UNKNOWN):
            return outcome
        recorded = record.heuristic.get(name, committed if record.decision is Decision.COMMIT else "")
        if recorded == committed and (yield from may_have_forgotten(participant, self.log, record.gtid)):
            return Outcome.COMMITTED
        return outcome

    # ---- Decisions

    def abort(self, gtid: Gtid, reason: str) -> Flow[CompletionReport]:
        """Write an abort decision if there is no decision, and apply it.

        Raises UsageError if the transaction is committed, unknown or an orphan.
        """
        status = yield from self.examine(gtid)
        self._check_no_orphan(status)
        record = status.record
        if record is None:
            self._check_known(status)
            if not reason:
                raise UsageError(
                    f"transaction {gtid} is undecided: an abort by hand needs a --reason, which is kept with it"
                )
            time = now()
            found = [one.branch for one in status.prepared() if one.branch is not None]
            record = yield from decide(
                self.log,
                DecisionRecord(gtid, Decision.ABORT, found, time, self.by, reason),
                None,
                time + DECISION_TIMEOUT / SECOND,
            )
        if record.decision is not Decision.ABORT:
            raise UsageError(f"transaction {gtid} is decided: it was committed by {record.by}, and a decision is final")
        return (yield from self._complete(record))

    def commit(self, gtid: Gtid) -> Flow[CompletionReport]:
        """Apply an existing commit decision. Raises UsageError if there is none."""
        status = yield from self.examine(gtid)
        self._check_no_orphan(status)
        record = status.record
        if record is None:
            self._check_known(status)
            raise UsageError(
                f"transaction {gtid} is undecided, and cannot be committed by hand: its participants are not known "
                "before the decision, and a participant "
                "that has not prepared would lose its part; abort it, or wait for its coordinator"
            )
        if status.forgotten:
            self._check_known(status)
        if record.decision is not Decision.COMMIT:
            raise UsageError(
                f"transaction {gtid} is decided: it was aborted by {record.by} ({record.reason}), and a decision is "
                "final"
            )
        return (yield from self._complete(record))

    def force(self, gtid: Gtid, decision: Decision, reason: str) -> Flow[CompletionReport]:
        """Decide an orphan, and apply the decision. Other transactions are passed on to ``commit`` or ``abort``."""
        status = yield from self.examine(gtid)
        if status.orphaned:
            if not reason:
                raise UsageError("--force needs a --reason, which is kept with the decision")
            for name, why in status.unreachable.items():
                raise QuorateError(f"{name} cannot be queried for its branches: {why}")
            found = [one.branch for one in status.prepared() if one.branch is not None]
            for name, participant in self.participants.items():
                # Name the committed branches too, so that an abort records them as heuristic.
                branch = Branch(gtid, name)
                if (
                    yield from invoke(f"{name}: outcome", participant, participant.outcome, branch)
                ) is Outcome.COMMITTED:
                    found.append(branch)
            record = DecisionRecord(gtid, decision, found, status.time, self.by, reason)
            stored = yield from decide(self.log, record, None, now() + DECISION_TIMEOUT / SECOND)
            if stored.reason == TOO_LATE:
                # The transaction is too old for the log to accept a record. Apply the decision without one, which is
                # safe because recovery leaves an orphan's branches alone.
                return (yield from self._complete(record))
        return (yield from self.commit(gtid) if decision is Decision.COMMIT else self.abort(gtid, reason))

    def _check_no_orphan(self, status: TransactionReport) -> None:
        if status.orphaned:
            raise UsageError(
                f"transaction {status.gtid} cannot be decided from here: {status.orphaned}; use its own log, or if "
                "that is lost, check how its other branches ended and add --force"
            )

    def _check_known(self, status: TransactionReport) -> None:
        if status.nothing and not status.unreachable:
            raise UsageError(
                f"unknown transaction {status.gtid}: it never existed, or it is finished and its record has been "
                "deleted"
            )

    # ---- Completion

    def _complete(self, record: DecisionRecord) -> Flow[CompletionReport]:
        report = CompletionReport(record)
        names = [
            *self.participants,
            *[b.participant for b in record.branches if b.participant not in self.participants],
        ]
        results = yield from gather([self._end(name, record) for name in names], SWEEP_TIMEOUT / SECOND)
        for name, result in zip(names, results, strict=True):
            if isinstance(result, Failed):
                report.waiting[name] = describe(result.error)
            elif result.value is not None:
                report.ended[name] = result.value
        against = report.against()
        followed = not against and not report.waiting
        if record.reason == TOO_LATE or (followed and record.done) or not (followed or against):
            return report
        # Record the result as a coordinator or recovery would, so that the participants need not be queried again.
        record.done = record.done or followed
        record.heuristic.update(against)
        yield from invoke("log: amend", self.log, self.log.amend, [record])
        return report

    def _end(self, name: str, record: DecisionRecord) -> Flow[Outcome | None]:
        """Apply the decision to one participant. Return the branch's outcome, or None if it has no branch.

        Like recovery, it lists the branches several times, because a slow prepare may arrive after the first list.
        """
        participant, kept = self.participants.get(name), record.branch(name)
        if participant is None:
            raise QuorateError(NOT_CONFIGURED)
        outcome: Outcome | None = None
        for _ in range(ROUNDS):
            listed: Listed = yield from invoke(f"{name}: recover", participant, participant.recover)
            mine = [one.branch for one in listed if one.branch is not None and one.branch.gtid == record.gtid]
            if not mine:
                break
            branch = kept or mine[0]
            if record.excludes(name):
                raise QuorateError("it is prepared there, though the decision does not name it")
            yield from invoke(f"{name}: fence", participant, participant.fence, branch)
            outcome = yield from finish_once(record.decision, EnlistedBranch(branch, participant))
        if outcome is None and kept is not None:
            outcome = yield from self._outcome(participant, kept, record)
            if outcome not in (Outcome.COMMITTED, Outcome.ABORTED):
                if record.decision is Decision.ABORT:
                    # Assume that the branch is gone: it is not prepared, and not every participant remembers a
                    # rollback.
                    return None
                raise QuorateError("its outcome cannot be determined")
        return outcome

    # ---- Heuristic outcomes

    def acknowledge(self, transactions: Iterable[str] | None, reason: str) -> Flow[list[DecisionRecord]]:
        """Close the records of transactions with a heuristic outcome.

        If ``transactions`` is None, close all records that wait for an operator.

        Raises UsageError or QuorateError, and closes no record, if one of them cannot be closed.
        """
        if not reason:
            raise UsageError("an acknowledgement needs a --reason, which is kept with the decision")
        if transactions is None:
            records: Sequence[DecisionRecord] = yield from invoke("log: records", self.log, self.log.records)
            gtids = [record.gtid for record in records if record.waits_for_operator]
        else:
            gtids = [self.gtid(text) for text in dict.fromkeys(transactions)]
        closed = []
        for gtid in gtids:
            closed.append((yield from self._acknowledged(gtid, reason)))
        yield from invoke("log: amend", self.log, self.log.amend, closed)
        return closed

    def _acknowledged(self, gtid: Gtid, reason: str) -> Flow[DecisionRecord]:
        status = yield from self.examine(gtid)
        record = status.record
        if record is None or status.forgotten:
            self._check_known(status)
            raise UsageError(f"transaction {gtid} has no decision on record, so it has no heuristic outcome")
        if record.resolved is not None:
            raise UsageError(
                f"transaction {gtid} was acknowledged by {record.resolved.by} already: {record.resolved.reason}"
            )
        expected = Outcome.COMMITTED if record.decision is Decision.COMMIT else Outcome.ABORTED
        self._check_ended(gtid, status.branches, status.unreachable)
        for found in status.branches:
            if found.error:
                record.heuristic.setdefault(found.participant, Outcome.UNKNOWN.value)
            elif found.outcome is not None and found.outcome is not expected:
                if found.outcome is Outcome.UNKNOWN and expected is Outcome.ABORTED:
                    continue
                record.heuristic.setdefault(found.participant, found.outcome.value)
        if not record.heuristic:
            raise UsageError(
                f"every branch of transaction {gtid} followed its decision: there is nothing to acknowledge"
            )
        record.resolved = Resolution(self.by, status.time, reason)
        record.done = True
        return record

    def _check_ended(self, gtid: Gtid, branches: Sequence[BranchStatus], unreachable: Mapping[str, str]) -> None:
        """Raise an error if it is too early to close the record, because a branch may still apply the decision."""
        for found in branches:
            if found.prepared is not None:
                raise UsageError(
                    f"transaction {gtid} is still prepared at {found.participant}: apply its decision first"
                )
            if found.error and found.error != NOT_CONFIGURED:
                raise QuorateError(
                    f"{found.participant} cannot be queried for the outcome of its branch: {found.error}"
                )
            participant = self.participants.get(found.participant)
            if (
                found.outcome is Outcome.UNKNOWN
                and isinstance(participant, DatabaseParticipant)
                and participant.unknown_for_now
            ):
                raise QuorateError(
                    f"{found.participant} cannot report the outcome of {gtid} yet: a connection still has it, or "
                    "the server has to be restarted"
                )
        for name, why in unreachable.items():
            raise QuorateError(f"{name} cannot be queried for its branches: {why}")
