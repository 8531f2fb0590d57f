"""A read-only listing of all transactions that the decision log or a participant knows.

The participants are queried first and the decision log afterwards. So if the log has no decision for a branch, the
branch was also undecided when its participant listed it.
"""

from collections.abc import Container, Mapping

from quorate.common.time_units import SECOND
from quorate.errors import QuorateError
from quorate.transactions.errors import describe
from quorate.transactions.gtid import Gtid, parse
from quorate.transactions.protocol.decision_log import TOO_LATE, DecisionLog, all_records
from quorate.transactions.protocol.enrollments import knows
from quorate.transactions.protocol.flow import Failed, Flow, gather, invoke, now
from quorate.transactions.protocol.participant import Listed, Participant, Prepared
from quorate.transactions.protocol.records import Decision, DecisionRecord
from quorate.transactions.protocol.timings import GRACE

REQUEST_TIMEOUT = 15 * SECOND
"""The time limit for one participant's list."""


class TransactionStatus:
    """A transaction's decision (``record``, or None), and its prepared branches by participant (``prepared``)."""

    def __init__(self, gtid: Gtid, record: DecisionRecord | None) -> None:
        self.gtid = gtid
        self.record = record
        self.prepared: dict[str, Prepared] = {}
        self.known = True
        """False if the transaction belongs to another decision log, or to a newer copy of this one."""

    @property
    def unfinished(self) -> bool:
        record = self.record
        return bool(self.prepared) or record is None or not record.done or record.waits_for_operator

    def overdue(self, time: float) -> bool:
        return time > self.gtid.deadline + GRACE / SECOND

    def state(self, time: float) -> str:
        """Return a short description of the state."""
        record = self.record
        if not self.known:
            return "of another decision log, or a newer copy"
        if record is None:
            return "undecided, its time is up" if self.overdue(time) else "undecided, in its time"
        if record.waits_for_operator:
            return "heuristic: " + ", ".join(f"{name} {what}" for name, what in sorted(record.heuristic.items()))
        if self.prepared:
            return "to be committed" if record.decision is Decision.COMMIT else "to be rolled back"
        if record.resolved is not None:
            return "acknowledged"
        return "finished" if record.done else "not confirmed everywhere"


class ForeignBranch:
    """A prepared branch that recovery leaves alone, with the reason in ``why``."""

    def __init__(self, participant: str, prepared: Prepared, why: str) -> None:
        self.participant = participant
        self.name = prepared.name
        self.age = prepared.age
        self.owner = prepared.owner
        self.why = why


class Survey:
    """The result of ``survey``.

    Attributes:
        transactions: The transactions of this space, oldest first.
        foreign: The prepared branches that recovery leaves alone.
        unreachable: The error of each participant that could not be queried.
        log_error: The reason why the decision log could not be read, or None. If it is set, no decisions are known.
    """

    def __init__(self, time: float) -> None:
        self.time = time
        self.transactions: list[TransactionStatus] = []
        self.foreign: list[ForeignBranch] = []
        self.unreachable: dict[str, str] = {}
        self.log_error: str | None = None


def survey(
    participants: Mapping[str, Participant], log: DecisionLog, space: str, settled: bool = False
) -> Flow[Survey]:
    """List the transactions.

    A transaction is *settled* if neither recovery nor an operator has anything left to do for it. Such a transaction is
    listed only if ``settled`` is true, or if it still has a prepared branch.
    """
    lists = yield from gather(
        [invoke(f"{name}: recover", participant, participant.recover) for name, participant in participants.items()],
        REQUEST_TIMEOUT / SECOND,
    )
    found = Survey(now())
    statuses: dict[Gtid, TransactionStatus] = {}
    try:
        for record in (yield from all_records(log) if settled else invoke("log: records", log, log.records)):
            statuses[record.gtid] = TransactionStatus(record.gtid, record)
    except QuorateError as error:
        found.log_error = str(error)
    for name, listed in zip(participants, lists, strict=True):
        if isinstance(listed, Failed):
            found.unreachable[name] = describe(listed.error)
            continue
        _take(found, statuses, name, listed.value, participants, space)
    try:
        for status in statuses.values():
            if status.record is None and not found.log_error:
                stored: DecisionRecord | None = yield from invoke("log: read", log, log.read, status.gtid)
                if stored is not None and stored.reason != TOO_LATE:
                    status.record = stored
                else:
                    status.known = yield from knows(log, status.gtid)
    except QuorateError as error:
        found.log_error = str(error)
    found.transactions = sorted(statuses.values(), key=lambda status: (status.gtid.began, status.gtid.text))
    return found


def _take(
    found: Survey,
    statuses: dict[Gtid, TransactionStatus],
    name: str,
    listed: Listed,
    participants: Mapping[str, Participant],
    space: str,
) -> None:
    for prepared in listed:
        branch = prepared.branch
        if branch is not None and branch.gtid.space == space:
            status = statuses.setdefault(branch.gtid, TransactionStatus(branch.gtid, None))
            status.prepared[name] = prepared
        elif (why := why_foreign(prepared.name, participants, space)) is not None:
            found.foreign.append(ForeignBranch(name, prepared, why))


def why_foreign(name: str, participants: Container[str], space: str) -> str | None:
    """Return the reason why the branch with this name is *foreign*, which means that recovery leaves it alone.

    Return None if it belongs to another participant on the same server, which lists it too.
    """
    text, _, participant = name.rpartition("/")
    gtid = parse(text)
    if gtid is None:
        return "not ours"
    if gtid.space != space:
        return f"of the space {gtid.space}"
    if participant in participants:
        return None
    return f"of this space, and there is no participant {participant!r}"
