"""Planted bugs in two-phase commit, its participants, its decision log and its recovery."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from tests.servers.mutation.bugs import Bug, Catalog, Patch
from tests.servers.mutation.bugs.txn_kafka import KAFKA_BUGS

from lab.simulation.transactions.options import FAULTS
from lab.simulation.transactions.run import SIMULATION
from lab.simulation.transactions.servers import PREPARED, SimDatabase
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.sql.session import BROKEN, SqlError
from quorate.transactions.database_log import losses
from quorate.transactions.database_log.log import DatabaseLog
from quorate.transactions.errors import AbortedError, InDoubtError, UnknownBranchError
from quorate.transactions.gtid import Gtid
from quorate.transactions.kv_log import KvLog, KvWrites
from quorate.transactions.participants.mariadb import MariaDBParticipant
from quorate.transactions.participants.postgres import (
    _VOTE_QUERY,
    PostgresBranch,
    PostgresParticipant,
    Stage,
    _format_query,
    gid,
)
from quorate.transactions.participants.postgres_history import History
from quorate.transactions.participants.xa import XaParticipant
from quorate.transactions.protocol import commit as commits
from quorate.transactions.protocol import enrollments, incarnations, recovery
from quorate.transactions.protocol.commit import EnlistedBranch
from quorate.transactions.protocol.decision_log import DecisionLog
from quorate.transactions.protocol.flow import Flow, invoke, now
from quorate.transactions.protocol.participant import Branch, Outcome, Vote
from quorate.transactions.protocol.records import Decision, DecisionRecord

_decide = commits.decide
_kv_decide = KvLog.decide
_commit_last = DatabaseLog._commit
_database_decide = DatabaseLog.decide
_pack = DecisionRecord.pack
_forget = recovery._forget
_crash = SimDatabase.crash
_rollback = PostgresParticipant.rollback
_undo = PostgresParticipant._undo


def _decide_and_doubt_means_no(
    log: DecisionLog, record: DecisionRecord, attached_writes: Any, until: float
) -> Flow[DecisionRecord]:
    try:
        return (yield from _decide(log, record, attached_writes, until))
    except InDoubtError:
        return DecisionRecord(record.gtid, Decision.ABORT, [], record.at, record.by, "no answer")


def _abort_without_the_log(
    gtid: Gtid, voted_yes: Sequence[EnlistedBranch], log: DecisionLog, by: str, reason: str, until: float
) -> Flow[DecisionRecord]:
    yield from ()
    return DecisionRecord(gtid, Decision.ABORT, [], now(), by, reason, done=True)


def _check_deadline_after_decision(
    log: DecisionLog, record: DecisionRecord, attached_writes: Any, until: float
) -> Flow[DecisionRecord]:
    stands = yield from _decide(log, record, attached_writes, until)
    if now() > record.gtid.deadline:
        return DecisionRecord(record.gtid, Decision.ABORT, [], record.at, record.by, "too late")
    return stands


def _decide_alone(log: DecisionLog, record: DecisionRecord, attached_writes: Any, until: float) -> Flow[DecisionRecord]:
    yield from ()
    return record


def _kv_decide_without_waiting(
    self: KvLog, record: DecisionRecord, attached_writes: KvWrites | None = None
) -> Flow[DecisionRecord]:
    """Send the write without waiting for the response."""
    from quorate.clients.kv.records import put, version_is

    conditions = [version_is(self.key(record.gtid), 0)]
    writes = [put(self.key(record.gtid), record.pack())]
    if attached_writes is not None:
        conditions += attached_writes.conditions
        writes += attached_writes.writes
    self.client.commit(conditions, writes)
    yield from ()
    return record


def _write_set_first(
    self: KvLog, record: DecisionRecord, attached_writes: KvWrites | None = None
) -> Flow[DecisionRecord]:
    if attached_writes is not None and record.decision is Decision.COMMIT:
        yield from self._call("commit", self._store.commit, attached_writes.conditions, attached_writes.writes)
    return (yield from _kv_decide(self, record, None))


def _unknown_is_done(decision: Decision, enlisted: EnlistedBranch) -> Flow[Outcome]:
    committing = decision is Decision.COMMIT
    verb = "commit" if committing else "rollback"
    try:
        yield from invoke(
            f"{enlisted.name}: {verb}", enlisted.participant, getattr(enlisted.participant, verb), enlisted.branch
        )
    except UnknownBranchError:
        """Treat an unknown branch as finished."""
    return Outcome.COMMITTED if committing else Outcome.ABORTED


def _prepare_ignoring_status(self: PostgresParticipant, branch: Branch) -> Flow[Vote]:
    """Treat the absence of an error as a yes vote, as database drivers do."""
    session = self._begun[branch.gtid.text].session
    try:
        ((_, _, number),) = (yield from self._execute(session, _format_query(_VOTE_QUERY, branch), "number")).rows
        branch.token = str(number)
    except SqlError:
        """A driver would not have run this query."""
    yield from self._execute(session, f"prepare transaction '{gid(branch)}'", "prepare transaction")
    return Vote.YES


def _prepare_as_if_read_only(self: PostgresParticipant, branch: Branch) -> Flow[Vote]:
    response = yield from self._execute(self._begun[branch.gtid.text].session, "commit", "commit")
    self._expect("COMMIT", response)
    self._release(branch)
    return Vote.READ_ONLY


def _prepare_unless_it_has_no_number(self: PostgresParticipant, branch: Branch) -> Flow[Vote]:
    """Treat a branch without a transaction ID as read-only. Quorate once did, which broke foreign tables."""
    session = self._begun[branch.gtid.text].session
    ((_, wrote, number),) = (
        yield from self._run_prepare(self._begun[branch.gtid.text], _format_query(_VOTE_QUERY, branch))
    ).rows
    if wrote is None:
        return (yield from _prepare_as_if_read_only(self, branch))
    branch.token = str(number)
    self._expect(
        "PREPARE TRANSACTION", (yield from self._execute(session, f"prepare transaction '{gid(branch)}'", "prepare"))
    )
    return Vote.YES


def _undo_without_outcome_check(self: PostgresParticipant, branch: Branch, begun: PostgresBranch) -> Flow[None]:
    yield from _undo(self, branch, begun)


def _no_owner(self: XaParticipant, branch: Branch) -> Flow[None]:
    yield from ()


def _end_without_verification(self: XaParticipant, branch: Branch, verb: str) -> Flow[None]:
    from quorate.transactions.participants.xa import xid

    yield from self._execute_pooled(f"XA {verb} {xid(branch)}", f"xa {verb.lower()} elsewhere")


def _committed_if_not_listed(self: XaParticipant, branch: Branch) -> Flow[Outcome]:
    listed = yield from self.recover()
    prepared = any(found.branch is not None and found.branch.gtid == branch.gtid for found in listed)
    return Outcome.PREPARED if prepared else Outcome.COMMITTED


def _forget_without_horizon(self: KvLog, gtids: Sequence[Gtid], horizon: float) -> Flow[None]:
    from quorate.clients.kv.records import delete

    yield from self._call("forget", self._store.commit, [], [delete(self._settled_key(gtid)) for gtid in gtids])


def _all_followed(context: recovery._Context) -> Flow[None]:
    """Mark all decisions as done without querying the participants."""
    for record in context.known.values():
        record.done = True
    yield from invoke("sweep log: amend", context.log, context.log.amend, list(context.known.values()))


def _outcome_guessed(enlisted: EnlistedBranch, until: float) -> Flow[Outcome]:
    yield from ()
    return Outcome.ABORTED


def _apply_or_abort(record: DecisionRecord, branches: Sequence[EnlistedBranch], log: DecisionLog) -> Flow[None]:
    """Roll back the participants if one commit fails, as a SQLAlchemy session with two databases does."""
    for enlisted in branches:
        try:
            yield from invoke(
                f"{enlisted.name}: commit", enlisted.participant, enlisted.participant.commit, enlisted.branch
            )
        except Exception:
            yield from commits.abort(branches)
            return


def _presumed_commit(
    log: DecisionLog, record: DecisionRecord, attached_writes: Any, until: float
) -> Flow[DecisionRecord]:
    """Commit every prepared transaction that has no decision."""
    return (
        yield from _decide(
            log,
            DecisionRecord(record.gtid, Decision.COMMIT, record.branches, record.at, record.by),
            attached_writes,
            until,
        )
    )


def _no_heuristic_outcomes(record: DecisionRecord, others: dict[str, str], log: DecisionLog) -> Flow[dict[str, str]]:
    yield from ()
    return {}


def _all_heuristic_outcomes(record: DecisionRecord, others: dict[str, str], log: DecisionLog) -> Flow[dict[str, str]]:
    yield from ()
    return others


def _skip_abort_verification(record: DecisionRecord, context: recovery._Context) -> Flow[bool]:
    yield from ()
    return True


def _tidy_by_the_clock(
    participants: Mapping[str, Any],
    log: DecisionLog,
    space: str,
    report: recovery.SweepReport,
    keep: float,
    clock: Any,
) -> Flow[None]:
    yield from _forget(participants, log, space, report, keep, clock)
    before = now() - keep
    for participant in participants.values():
        if hasattr(participant, "tidy"):
            yield from invoke("tidy", participant, participant.tidy, before, space)


def _crash_and_forget(self: SimDatabase) -> None:
    """Roll back prepared transactions, as MariaDB before 10.5 did when a connection was lost."""
    for txn in list(self.txns.values()):
        if txn.state == PREPARED:
            self.end(txn, False)
    _crash(self)


def _error_is_abort(gtid: Gtid, enlisted: EnlistedBranch, log: DecisionLog, by: str) -> Flow[None]:
    try:
        yield from invoke(
            f"{enlisted.name}: one phase", enlisted.participant, enlisted.participant.commit_one_phase, enlisted.branch
        )
    except Exception as error:
        raise AbortedError(gtid.text, str(error)) from error


def _never_crashed(self: PostgresParticipant, before: str, now: str) -> bool:
    return False


def _pack_without_tokens(self: DecisionRecord) -> bytes:
    branches, self.branches = self.branches, [Branch(self.gtid, branch.participant) for branch in self.branches]
    try:
        return _pack(self)
    finally:
        self.branches = branches


def _without_limit(seconds: float, flow: Flow[Any]) -> Flow[Any]:
    return (yield from flow)


def _knows_unknown_enrollments(log: DecisionLog, gtid: Gtid) -> Flow[bool]:
    _, ends = yield from enrollments._read(log, gtid.enrollment)
    return gtid.enrollment not in ends or gtid.began < ends[gtid.enrollment]


def _knows_whole_enrollments(log: DecisionLog, gtid: Gtid) -> Flow[bool]:
    _, ends = yield from enrollments._read(log, gtid.enrollment)
    return gtid.enrollment in ends


def _rollback_of_a_branch_never_sent(self: PostgresParticipant, branch: Branch) -> Flow[None]:
    begun = self._begun.get(branch.gtid.text)
    if begun is not None and begun.stage is Stage.SENT and begun.session.state() != BROKEN:
        begun.stage = Stage.VOTE_REQUESTED
    return _rollback(self, branch)


def _commit_ignoring_horizon(self: DatabaseLog, branch: Branch, row: tuple[str, str, str], until: int) -> Flow[None]:
    return _commit_last(self, branch, row, 1 << 62)


def _decide_beside_the_branch(
    self: DatabaseLog, record: DecisionRecord, attached_writes: Branch | None = None
) -> Flow[DecisionRecord]:
    stored = yield from _database_decide(self, record)
    if attached_writes is not None and stored is record and self.last_resource.holds(attached_writes):
        yield from self.last_resource.commit_one_phase(attached_writes)
    return stored


def _returning(value: object) -> Callable[..., Flow[object]]:
    def flow(*arguments: object) -> Flow[object]:
        yield from ()
        return value

    return flow


def _all_deletable(participants: object, log: object, records: object, *others: object) -> Flow[object]:
    yield from ()
    return records


def _forgotten_until_the_horizon(log: DatabaseLog) -> Flow[dict[str, float]]:
    return dict.fromkeys((yield from incarnations.forgotten_until(log)), (yield from log.horizon()))


def _bug(*arguments: Any, options: Mapping[str, object] | None = None, **named: Any) -> Bug:
    """Define a bug that needs no Kafka."""
    return Bug(SIMULATION, *arguments, options={**(options or {}), "kafka": False}, **named)


_SHORT: Final = {"timeout": 500 * MILLISECOND, "sweep_every": 500 * MILLISECOND, "faults": 30}
_BOTH: Final = {"postgres": 1, "mariadb": 1, "read_only": 0.0}
_SLOW_RECOVERY: Final = {**_SHORT, **_BOTH, "sweep_every": 5 * SECOND, "transactions": 60, "think": 200 * MILLISECOND}
_INSIDE: Final = {**_SHORT, **_BOTH, "log_in": "postgres", "transactions": 40, "think": 200 * MILLISECOND}
_OVERTAKEN: Final = {
    **_INSIDE,
    "processes": 4,
    "skew": 10 * SECOND,
    "timeout": 2 * SECOND,
    "keep": 100 * MILLISECOND,
    "sweep_every": 50 * MILLISECOND,
    "delay": 2 * MILLISECOND,
    "slow_rate": 0.05,
    "duration": 5 * SECOND,
}
"""A process whose clock is ahead recovers transactions while their commits are on the way."""
_NO_FAILOVER: Final = ("by_hand", "skew")
_BRIEF: Final = {
    "keep": 200 * MILLISECOND,
    "timeout": 200 * MILLISECOND,
    "sweep_every": 200 * MILLISECOND,
    "delay": 2 * MILLISECOND,
    "think": 20 * MILLISECOND,
    "processes": 1,
    "strands": 3,
    "transactions": 100,
    "duration": 4 * SECOND,
}
"""Makes it likely that a branch is prepared when a replica is cut off, and is forgotten before the promotion."""
FAILOVERS: Final = {**_SHORT, **_BOTH, "keep": SECOND, "ends_itself": 0.0, "effects": 0.0, "duration": 10 * SECOND}
"""The options of runs with the fault ``failover``."""
LOG_FAILOVERS: Final = {**FAILOVERS, "log_in": "postgres", "keep": 60 * SECOND, "duration": 4 * SECOND, "faults": 6}
"""The options of runs in which the database of the decision log fails over too."""
TWO_SERVICES: Final = {
    **LOG_FAILOVERS,
    "second_service": True,
    "processes": 2,
    "strands": 1,
    "postgres": 2,
    "transactions": 40,
    "think": SECOND // 2,
    "timeout": SECOND // 2,
    "sweep_every": SECOND,
    "keep": 4 * SECOND,
    "duration": 15 * SECOND,
    # With an odd downtime, the first service dies with the log's database.
    "schedule": [[3 * SECOND, "failover", 0, SECOND + 1, 3 * SECOND]],
}
"""The options of runs in which a second service outlives a failover for longer than ``keep``, which exceeds the lag."""

BUGS: Final = Catalog(
    _bug(
        "told-before-durable",
        "Participants receive the decision before it is in the log.",
        Patch(KvLog, "decide", _kv_decide_without_waiting),
    ),
    _bug(
        "doubt-means-no",
        "A coordinator rolls back if it does not know whether its decision was written.",
        Patch(commits, "decide", _decide_and_doubt_means_no),
        faults=("store_away", "lost_answers"),
        options={**_SHORT, "loss_rate": 0.1},
    ),
    _bug(
        "locked-means-no",
        "A decision that meets a lock counts as not written, despite an earlier attempt to write it.",
        Patch(commits, "_propose_abort", _abort_without_the_log),
        faults=("locked", "lost_answers"),
        without=("late_errors",),
        options={**_SHORT, "loss_rate": 0.1, "riding": 0.3, "no_rate": 0.5},
    ),
    _bug(
        "deadline-after-decision",
        "The deadline is checked after the decision.",
        Patch(commits, "decide", _check_deadline_after_decision),
        faults=("sleep", "store_away"),
        options=_SHORT,
    ),
    _bug(
        "recovery-decides-alone",
        "Recovery rolls back an undecided transaction without recording a decision.",
        Patch(recovery, "decide", _decide_alone),
        faults=("sleep",),
        options={**_SHORT, "think": MILLISECOND},
    ),
    _bug(
        "unknown-is-done",
        'A "no such branch" error counts as success.',
        Patch(commits, "finish_once", _unknown_is_done),
        Patch(recovery, "finish_once", _unknown_is_done),
        Patch(XaParticipant, "_owner_gone", _no_owner),
        issue="dtm, Narayana JBTM-2939",
        faults=("die", "reset"),
    ),
    _bug(
        "vote-not-read",
        "A prepare that raises no error counts as a yes vote.",
        Patch(PostgresParticipant, "prepare", _prepare_ignoring_status),
        issue="psycopg2 #1213",
        faults=("votes_no",),
        options={"postgres": 2, "read_only": 0.0},
    ),
    _bug(
        "votes-by-committing",
        "A participant commits when it votes.",
        Patch(PostgresParticipant, "prepare", _prepare_as_if_read_only),
        faults=("votes_no",),
        options=_BOTH,
    ),
    _bug(
        "owner-not-waited-for",
        "A branch is ended while the server is still releasing its broken connection.",
        Patch(XaParticipant, "_owner_gone", _no_owner),
        Patch(MariaDBParticipant, "_end_elsewhere", _end_without_verification),
        issue="MariaDB, xa.cc",
        faults=("die", "reset"),
        options={"mariadb": 2, "reset_rate": 0.1},
    ),
    _bug(
        "free-lock-means-released",
        "A branch is ended as soon as its user lock is free, before InnoDB has released it.",
        Patch(MariaDBParticipant, "_end_elsewhere", XaParticipant._end_elsewhere),
        issue="MariaDB, THD::free_connection",
        faults=("die", "reset"),
        options={"mariadb": 2, "reset_rate": 0.1},
    ),
    _bug(
        "not-listed-is-committed",
        "MariaDB's outcome is inferred only from its list of prepared branches.",
        Patch(XaParticipant, "outcome", _committed_if_not_listed),
        faults=("reset",),
        options={"postgres": 0, "mariadb": 1, "reset_rate": 0.1},
    ),
    _bug(
        "forgotten-without-horizon",
        "Decisions are deleted without a horizon, so they can be made again.",
        Patch(KvLog, "forget", _forget_without_horizon),
        faults=("sleep", "late_writes", "lost_answers", "store_away"),
        options={**_SHORT, "keep": SECOND, "loss_rate": 0.1, "late_rate": 1.0},
    ),
    _bug(
        "forgotten-means-aborted",
        "A coordinator that retries treats its deleted decision as an abort.",
        Patch(commits, "TOO_LATE", "-"),
        issue="a former Quorate bug",
        faults=("sleep", "late_writes", "lost_answers", "store_away"),
        options={**_SHORT, "keep": SECOND, "loss_rate": 0.1, "late_rate": 1.0},
    ),
    _bug(
        "nobody-is-asked",
        "Decisions are deleted without checking that all branches followed them.",
        Patch(recovery, "_verify_decisions", _all_followed),
        Patch(incarnations, "deletable", _all_deletable),
        faults=("die", "crash"),
        options={**_SHORT, **_BOTH, "keep": SECOND},
    ),
    _bug(
        "one-phase-guessed",
        "A lost response to a one-phase commit counts as an abort.",
        Patch(commits, "_outcome_of", _outcome_guessed),
        faults=("reset",),
        options={"postgres": 0, "mariadb": 1, "reset_rate": 0.1},
    ),
    _bug(
        "one-for-all",
        "If one commit fails, the other branches are rolled back.",
        Patch(commits, "apply", _apply_or_abort),
        issue="SQLAlchemy, transaction",
        faults=("reset", "crash"),
        options={**_BOTH, "reset_rate": 0.1},
    ),
    _bug(
        "rides-alone",
        "The writes attached to a decision are applied before the decision.",
        Patch(KvLog, "decide", _write_set_first),
        faults=("sleep", "die"),
        options={**_SHORT, "riding": 0.3},
    ),
    _bug(
        "tokens-not-kept",
        "The decision record omits the token that is needed to query a branch's outcome.",
        Patch(DecisionRecord, "pack", _pack_without_tokens),
        faults=("die", "reset"),
        options={"postgres": 2},
    ),
    _bug(
        "presumed-commit",
        "Recovery commits prepared branches that have no decision.",
        Patch(recovery, "decide", _presumed_commit),
        faults=("die", "votes_no"),
        options={**_SHORT, **_BOTH},
    ),
    _bug(
        "heuristics-dropped",
        "A branch that was ended manually against the decision is ignored.",
        Patch(commits, "against", _no_heuristic_outcomes),
        Patch(recovery, "against", _no_heuristic_outcomes),
        faults=("by_hand", "die", "store_away"),
        options=_SHORT,
    ),
    _bug(
        "abort-not-asked-after",
        "An ABORT record is closed without checking whether any branch was committed.",
        Patch(recovery, "_none_committed", _skip_abort_verification),
        faults=("by_hand", "die", "store_away", "sleep"),
        options={**_SHORT, "mariadb": 2, "postgres": 1},
    ),
    _bug(
        "tidied-by-the-clock",
        "Witness rows are deleted while their transactions can still be decided.",
        Patch(recovery, "_forget", _tidy_by_the_clock),
        issue="a former Quorate bug",
        faults=("sleep", "skew"),
        options={**_SHORT, "keep": SECOND, "skew": 5 * SECOND},
    ),
    _bug(
        "sleepers-see-heuristics",
        "A coordinator that was suspended until its records were deleted reports a heuristic outcome.",
        Patch(commits, "against", _all_heuristic_outcomes),
        Patch(recovery, "against", _all_heuristic_outcomes),
        issue="a former Quorate bug",
        faults=("sleep",),
        options={**_SHORT, **_BOTH, "keep": SECOND},
    ),
    _bug(
        "prepared-not-kept",
        "A participant loses its prepared branches when it crashes.",
        Patch(SimDatabase, "crash", _crash_and_forget),
        issue="MariaDB before 10.5",
        faults=("crash", "die"),
        options=_BOTH,
    ),
    _bug(
        "one-phase-error-is-abort",
        "Any error of a one-phase commit counts as an abort.",
        Patch(commits, "_one_phase", _error_is_abort),
        issue="a former Quorate bug",
        faults=("reset",),
        options={"postgres": 1, "mariadb": 0, "reset_rate": 0.1},
    ),
    _bug(
        "waits-without-end",
        "The coordinator waits indefinitely for an unresponsive participant.",
        Patch(commits, "with_timeout", _without_limit),
        issue="a former Quorate bug",
        faults=("silent",),
        options={
            **_SHORT,
            **_BOTH,
            "think": 200 * MILLISECOND,
            "strands": 3,
            "transactions": 100,
            "duration": 40 * SECOND,
        },
    ),
    _bug(
        "numbers-are-for-ever",
        "After a server crash, an outcome is queried by a transaction ID that may have been reused.",
        Patch(PostgresParticipant, "_crashed", _never_crashed),
        issue="a former Quorate bug",
        faults=("crash",),
        options={**_SHORT, "postgres": 1, "mariadb": 0, "read_only": 0.0, "effects": 0.0, "ends_itself": 0.0},
    ),
    _bug(
        "no-number-is-read-only",
        "A branch without a transaction ID is committed when it votes.",
        Patch(PostgresParticipant, "prepare", _prepare_unless_it_has_no_number),
        issue="a former Quorate bug",
        faults=("votes_no",),
        options={**_BOTH, "effects": 0.5, "ends_itself": 0.0},
    ),
    _bug(
        "own-commit-not-seen",
        "A commit outside the coordinator is mistaken for a rollback.",
        Patch(PostgresParticipant, "_undo", _undo_without_outcome_check),
        issue="a former Quorate bug",
        faults=(),
        options={**_BOTH, "ends_itself": 0.1},
    ),
    _bug(
        "any-log-may-abort",
        "Recovery presumes an abort although its decision log has never seen the transaction's coordinator.",
        Patch(enrollments, "knows", _knows_unknown_enrollments),
        issue="a former Quorate bug",
        faults=("empty_log", "die", "store_away"),
        options=_SLOW_RECOVERY,
    ),
    _bug(
        "old-log-may-abort",
        "Recovery checks the identity of its decision log, but not its history.",
        Patch(enrollments, "knows", _knows_whole_enrollments),
        faults=("old_log", "sleep", "store_away"),
        without=("die",),
        options=_SLOW_RECOVERY,
    ),
    _bug(
        "missing-row-means-aborted",
        "Recovery rolls back because the log's database has no row, without fencing it by an ABORT.",
        Patch(recovery, "decide", _decide_alone),
        faults=("skew", "slow"),
        options=_OVERTAKEN,
    ),
    _bug(
        "last-resource-error-is-abort",
        "A lost response to the commit of the log's database counts as an abort.",
        Patch(commits, "_propose_abort", _abort_without_the_log),
        faults=("reset",),
        without=("late_errors",),
        options={**_INSIDE, "log_in": "mariadb", "reset_rate": 0.02},
    ),
    _bug(
        "error-response-means-no",
        "An error response to the commit of the log's database counts as an abort.",
        Patch(commits, "_propose_abort", _abort_without_the_log),
        issue="a former Quorate bug",
        faults=("late_errors",),
        without=FAULTS,
        options={**_INSIDE, "late_error_rate": 0.05},
    ),
    _bug(
        "failed-prepare-is-not-prepared",
        "After an error response, PostgreSQL's branch is taken to be neither prepared nor committed.",
        Patch(PostgresParticipant, "rollback", _rollback_of_a_branch_never_sent),
        issue="a former Quorate bug",
        faults=("late_errors",),
        without=FAULTS,
        options={**_BOTH, "transactions": 20, "late_error_rate": 0.05},
    ),
    _bug(
        "last-resource-below-horizon",
        "The branch in the log's database commits although its ABORT has been deleted.",
        Patch(DatabaseLog, "_commit", _commit_ignoring_horizon),
        Patch(PostgresParticipant, "fence", _no_owner),
        faults=("skew", "slow"),
        options=_OVERTAKEN,
    ),
    _bug(
        "decision-beside-last-resource",
        "The decision is not in the transaction of the unprepared branch.",
        Patch(DatabaseLog, "decide", _decide_beside_the_branch),
        faults=("die", "votes_no", "reset"),
        options=_INSIDE,
    ),
    *[
        _bug(
            name,
            what,
            patch,
            issue="a former Quorate bug",
            faults=("failover",),
            without=_NO_FAILOVER,
            options={**FAILOVERS, **_BRIEF},
        )
        for name, what, patch in (
            (
                "forgotten-while-unreachable",
                "Finished decisions are deleted while a database is down, and may come back without their commits.",
                Patch(incarnations, "deletable", _all_deletable),
            ),
            (
                "forgotten-branch-rolled-back",
                "A branch that is prepared again after a failover is rolled back, because its decision was deleted.",
                Patch(incarnations, "why_doubtful", _returning(None)),
            ),
            (
                "xids-outlast-failovers",
                "After a failover, an outcome is queried by a transaction ID that may have been reused.",
                Patch(History, "includes", _returning(True)),
            ),
            (
                "failover-not-noticed",
                "Finished decisions are not checked again after a failover.",
                Patch(XaParticipant, "incarnation", _returning("the same")),
            ),
        )
    ],
    _bug(
        "horizon-hides-lost-decisions",
        "Witnesses below the horizon are ignored, although a service without their participant has raised it.",
        Patch(losses, "forgotten_until", _forgotten_until_the_horizon),
        issue="a former Quorate bug",
        faults=("failover",),
        without=FAULTS,
        options=TWO_SERVICES,
    ),
    *KAFKA_BUGS,
)

__getattr__ = BUGS.attribute
