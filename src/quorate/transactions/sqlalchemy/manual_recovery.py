"""Manual recovery through SQLAlchemy's ``recover_twophase``, ``commit_prepared`` and ``rollback_prepared``.

Recovery is automatic, so these exist for applications that already use them. A manual decision is like any other. If
there is no decision yet, it is first written to the decision log, and then applied to the transaction's prepared
branches in all participants. An earlier decision is final.
"""

from collections.abc import Sequence
from inspect import isawaitable
from typing import Any

from sqlalchemy.util import await_only

from quorate.common.time_units import SECOND
from quorate.transactions.admin.operator import CompletionReport, Operator
from quorate.transactions.database_log.log import DatabaseLog
from quorate.transactions.engine import Engine
from quorate.transactions.errors import HeuristicOutcomeError, NotYetAppliedError
from quorate.transactions.gtid import Gtid
from quorate.transactions.protocol.commit import decide
from quorate.transactions.protocol.enrollments import knows
from quorate.transactions.protocol.flow import Flow, invoke, now, with_timeout
from quorate.transactions.protocol.participant import Branch, Participant, Prepared
from quorate.transactions.protocol.records import Decision, DecisionRecord
from quorate.transactions.protocol.timings import DECISION_TIMEOUT, SWEEP_TIMEOUT

REASON = "decided by hand, through SQLAlchemy"


def _wait(found: Any) -> Any:
    return await_only(found) if isawaitable(found) else found


def prepared(coordinator: Any, participant: Participant) -> list[str]:
    """Return the xids of the participant's prepared branches in the coordinator's space."""
    request = invoke(f"{participant.name}: recover", participant, participant.recover)
    listed: Sequence[Prepared] = _wait(coordinator.executor.run(with_timeout(SWEEP_TIMEOUT / SECOND, request)))
    space = coordinator.engine.space
    return [one.name for one in listed if one.branch is not None and one.branch.gtid.space == space]


def resolve(coordinator: Any, gtid: Gtid, decision: Decision) -> None:
    """Decide a transaction by hand, and apply the decision.

    Raises:
        UsageError: The transaction has the opposite decision, has nothing prepared, or is of another space or log.
        NotYetAppliedError: A participant has not applied the decision.
        HeuristicOutcomeError: A branch was ended against the decision.
        InDoubtError: It is unknown whether the decision was written.
        ParticipantError: A participant's prepared branches cannot be listed.
    """
    report: CompletionReport = _wait(coordinator.executor.run(_resolve(coordinator.engine, gtid, decision)))
    against = report.against()
    if against:
        raise HeuristicOutcomeError(gtid.text, decision.value, against)
    if report.waiting:
        raise NotYetAppliedError(gtid.text, report.waiting)


def _resolve(engine: Engine, gtid: Gtid, decision: Decision) -> Flow[CompletionReport]:
    operator = Operator(engine.participants, engine.log, engine.space, engine.by)
    operator.gtid(gtid.text)
    if decision is Decision.ABORT:
        return (yield from operator.abort(gtid, REASON))
    record: DecisionRecord | None = yield from invoke("by hand: read", engine.log, engine.log.read, gtid)
    # If the log is in a database, the branch there was not prepared, and only its coordinator could commit it.
    if record is None and not isinstance(engine.log, DatabaseLog) and (yield from knows(engine.log, gtid)):
        branches = yield from _branches(engine, gtid)
        if branches:
            time = yield from now()
            # Use a different author name, so that a transaction that is still running in this process does not mistake
            # the record for its own.
            record = DecisionRecord(gtid, decision, branches, time, f"{engine.by}/operator", REASON)
            yield from decide(engine.log, record, None, time + DECISION_TIMEOUT / SECOND)
    return (yield from operator.commit(gtid))


def _branches(engine: Engine, gtid: Gtid) -> Flow[list[Branch]]:
    """Return the transaction's prepared branches in all participants. Raises if one cannot be queried."""
    found: list[Branch] = []
    for participant in engine.participants.values():
        request = invoke(f"{participant.name}: recover", participant, participant.recover)
        listed: Sequence[Prepared] = yield from with_timeout(SWEEP_TIMEOUT / SECOND, request)
        found += [one.branch for one in listed if one.branch is not None and one.branch.gtid == gtid]
    return found
