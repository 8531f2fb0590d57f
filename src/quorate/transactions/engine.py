"""The logic that the asyncio and the blocking coordinator share.

``Engine`` creates transaction ids, keeps the participants and runs recovery. ``TransactionState`` takes one transaction
through its life cycle. Methods that must wait are flows (``protocol.flow``), which each coordinator runs with its own
executor.
"""

import inspect
import logging
import math
import os
import secrets
import socket
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, cast

from quorate.common.time_units import SECOND
from quorate.errors import QuorateError, UsageError
from quorate.sql import current
from quorate.sql.drivers import is_async, session_for
from quorate.sql.session import BROKEN, Session, SqlError
from quorate.transactions import gtid as gtids
from quorate.transactions.admin.survey import why_foreign
from quorate.transactions.connections.lease import Lease, Lendable
from quorate.transactions.database_log.log import DatabaseLog
from quorate.transactions.database_log.losses import LossCheck
from quorate.transactions.errors import (
    AbortedError,
    ConfigurationError,
    ConnectionBrokenError,
    HeuristicOutcomeError,
    InDoubtError,
    NotYetAppliedError,
    StepTimeoutError,
    TransactionError,
    describe,
)
from quorate.transactions.instrumentation import measured
from quorate.transactions.metrics import Metrics
from quorate.transactions.participants.database import DEFAULT_OPTIONS, BranchOptions, DatabaseParticipant, check_idle
from quorate.transactions.participants.kv import WriteSet
from quorate.transactions.participants.pool import Pool, PooledSession
from quorate.transactions.protocol.commit import (
    EnlistedBranch,
    abort,
    abort_prepared,
    abort_transaction,
    commit,
    commit_prepared,
    prepare,
)
from quorate.transactions.protocol.decision_log import DecisionLog
from quorate.transactions.protocol.enrollments import EnrollmentLostError, Enrollments
from quorate.transactions.protocol.flow import (
    Done,
    Failed,
    Flow,
    Value,
    attempt,
    call,
    gather,
    invoke,
    observed,
    with_timeout,
)
from quorate.transactions.protocol.participant import Branch, LogBackedParticipant, Participant
from quorate.transactions.protocol.records import Decision, DecisionRecord
from quorate.transactions.protocol.recovery import SweepReport, sweep
from quorate.transactions.protocol.sweep_claims import claim_sweep
from quorate.transactions.protocol.timings import AHEAD_MAX, GRACE, QUERY_TIMEOUT, ROLLBACK_TIMEOUT
from quorate.transactions.savepoints import Savepoints
from quorate.transactions.tracing import trace_of
from quorate.transactions.writers import running

log = logging.getLogger("quorate.transactions")

ACTIVE, COMMITTING, COMMITTED, ABORTED, IN_DOUBT = "active", "committing", "committed", "aborted", "in doubt"
PREPARED = "prepared"
OPEN = (ACTIVE, PREPARED)
ENDED = (COMMITTED, ABORTED, IN_DOUBT)
CHECK_TIMEOUT = 5 * SECOND
"""The time limit for checking the servers when a coordinator starts."""
_Database = DatabaseParticipant[Any]


class Engine:
    """A coordinator's participants, connection pools, decision log and metrics."""

    def __init__(
        self,
        decisions: DecisionLog,
        participants: Iterable[Participant],
        *,
        space: str,
        timeout: float,
        sweep_every: float | None,
        keep: float,
        asynchronous: bool,
        metrics: Metrics,
    ) -> None:
        self.log = decisions
        self.asynchronous = asynchronous
        self.space = gtids.check_space(space)
        self.timeout = timeout
        self.sweep_every = sweep_every
        self.keep = keep
        self.participants: dict[str, Participant] = {}
        self.pools: dict[str, Pool] = {}
        """The connection pools, by participant, for transactions that bring no connection."""
        self.metrics = metrics
        self._identities: dict[str, str] = {}
        """The identity that each participant's server last reported."""
        self._identified: weakref.WeakKeyDictionary[Any, Participant] = weakref.WeakKeyDictionary()
        """The participant of each connection that has been identified."""
        self.sweeps: dict[object, set[str]] = {}
        """For each running sweep, the transactions that this process has ended since the sweep began."""
        self._set_identity()
        self._losses: LossCheck | None = None
        if isinstance(decisions, DatabaseLog):
            self._losses = LossCheck(decisions, space)
            self.register(decisions.last_resource)
        for participant in participants:
            self.register(participant)

    def _set_identity(self) -> None:
        self.pid = os.getpid()
        self.by = f"{socket.gethostname()}:{self.pid}:{secrets.token_hex(3)}"
        self.enrollments = Enrollments(self.log, lambda: secrets.randbits(gtids.ENROLLMENT_BITS), _log_lost_enrollment)

    def forked(self) -> None:
        """Reset the engine in a forked child. Participants and logs register for the fork themselves."""
        self._set_identity()
        self.sweeps = {}
        self.metrics.forked()
        if self._losses is not None:
            self._losses.forked()
        for pool in self.pools.values():
            pool.forked()

    def register(self, participant: object) -> None:
        if not isinstance(participant, Participant):
            raise UsageError(f"{participant!r} is not a participant: its class is not derived from Participant")
        name = gtids.check_name(participant.name)
        if self.participants.get(name, participant) is not participant:
            raise UsageError(f"there are two participants named {name!r}")
        participant.open(self.asynchronous)
        if isinstance(participant, LogBackedParticipant):
            participant.use_log(self.log, self.space)
        if isinstance(self.log, DatabaseLog) and participant is not self.log.last_resource:
            participant.keep_witnesses()
        self.participants[name] = participant
        if isinstance(participant, DatabaseParticipant) and participant.max_open and name not in self.pools:
            capacity = participant.max_open
            connect = participant.aconnect if self.asynchronous else participant.connect
            self.pools[name] = Pool(name, connect, capacity, f"max_open = {capacity}", resets=True)

    def new_gtid(self, timeout: float | None) -> gtids.Gtid:
        seconds = self.timeout if timeout is None else timeout
        began = time.time()
        return gtids.new(
            self.space, began, seconds, secrets.randbits(gtids.RANDOM_BITS), self.enrollments.current(began)
        )

    def check_kind(self, what: str, asynchronous: bool) -> None:
        """Raise UsageError unless the coordinator and ``what`` are both asynchronous or both blocking."""
        if asynchronous != self.asynchronous:
            raise UsageError(
                f"an asynchronous {what} needs quorate.transactions.Coordinator, but this one is for blocking code"
                if asynchronous
                else f"a blocking {what} needs quorate.transactions.sync.Coordinator, but this one is for asyncio"
            )

    def find(self, what: Any, resource: Any) -> tuple[Participant | None, Session | None]:
        """Return the participant of ``what``, and its session if it is a connection.

        The participant is None if the servers must be queried to find it (``identify``). Raises UsageError.
        """
        if isinstance(what, str):
            return self.named(what), None
        for participant in self.participants.values():
            if what is participant:
                return what, None
        if isinstance(what, Participant):
            raise _unregistered_error(what)
        session = session_for(what)
        if isinstance(session.connection, Lendable) and session.connection.lease:
            session.connection.lease.check()
        if not self.asynchronous:
            # Only the blocking coordinator needs this check. The asyncio one accepts a blocking connection, because its
            # own statements never block the event loop.
            self.check_kind("connection", is_async(session.connection))
        kind = session.kind
        if resource is not None:
            participant = self.named(resource) if isinstance(resource, str) else resource
            if all(participant is not own for own in self.participants.values()):
                raise _unregistered_error(participant)
            if isinstance(participant, DatabaseParticipant) and participant.kind != kind:
                raise UsageError(f"the connection is to {kind}, and {participant.name!r} is {participant.kind}")
            return participant, session
        fitting = self._of_kind(kind)
        if not fitting:
            raise UsageError(f"the connection is to {kind}, and the coordinator has no participant of that kind")
        # If there is only one candidate, its setup check verifies the connection's server before use.
        return (fitting[0] if len(fitting) == 1 else self._identified.get(session.connection)), session

    @property
    def databases(self) -> list[_Database]:
        return [one for one in self.participants.values() if isinstance(one, DatabaseParticipant)]

    def _of_kind(self, kind: str) -> list[_Database]:
        return [one for one in self.databases if one.kind == kind]

    def identify(self, session: Session) -> Flow[Participant]:
        """Return the participant whose database the session is connected to. Raises UsageError.

        The servers are queried for their identity, because a server has many addresses, and an address may lead to
        another server after a failover.
        """
        check_idle(session, session.kind)
        candidates = self._of_kind(session.kind)
        identity: str = yield from candidates[0].identity(session)
        fitting = [one for one in candidates if self._identities.get(one.name) == identity]
        unreachable: dict[str, str] = {}
        if not fitting:
            found = yield from gather([one.identity() for one in candidates], QUERY_TIMEOUT / SECOND)
            for one, result in zip(candidates, found, strict=True):
                if isinstance(result, Done):
                    self._identities[one.name] = result.value
                else:
                    unreachable[one.name] = describe(result.error)
            fitting = [
                one for one in candidates if one.name not in unreachable and self._identities[one.name] == identity
            ]
        if len(fitting) != 1:
            how = (
                "several of the coordinator's participants are"
                if fitting
                else "none of the coordinator's participants is"
            )
            but = "".join(f"; {name} cannot be queried ({why})" for name, why in sorted(unreachable.items()))
            raise UsageError(
                f"{how} the {session.kind} database of this connection{but}; name the participant: "
                "enlist(connection, resource=…), "
                f"one of {', '.join(sorted(one.name for one in fitting or candidates))}"
            )
        self._identified[session.connection] = fitting[0]
        return fitting[0]

    def named(self, name: str) -> Participant:
        try:
            return self.participants[name]
        except KeyError:
            known = ", ".join(sorted(self.participants)) or "none"
            raise UsageError(f"there is no participant {name!r}; the coordinator has {known}") from None

    def check(self) -> Flow[None]:
        """Check that all databases and brokers can take part. Raises ConfigurationError.

        An unreachable one is logged, and checked on first use.
        """
        servers: list[_Database | LogBackedParticipant] = [*self.databases, *self._log_backed]
        results = yield from gather([self._check_server(one) for one in servers], CHECK_TIMEOUT / SECOND)
        for participant, result in zip(servers, results, strict=True):
            name = participant.name
            if isinstance(participant, DatabaseParticipant):
                log_warnings(participant)
            if isinstance(result, Failed):
                if isinstance(result.error, ConfigurationError):
                    raise result.error
                log.warning("%s cannot be checked now: %s", name, result.error, extra={"participant": name})

    def _check_server(self, participant: _Database | LogBackedParticipant) -> Flow[None]:
        yield from invoke(f"{participant.name}: check the server", participant, participant.check_server)
        yield from self.check_log_in(participant)

    def check_log_in(self, participant: Participant) -> Flow[None]:
        """Check the decision log and create its tables, if it is in this participant. Raises ConfigurationError."""
        if isinstance(self.log, DatabaseLog) and participant is self.log.last_resource:
            yield from self.log.last_resource.check_durability()
            yield from self.log.check()

    @property
    def _log_backed(self) -> list[LogBackedParticipant]:
        return [one for one in self.participants.values() if isinstance(one, LogBackedParticipant)]

    def release(self) -> Flow[None]:
        """Free what the participants hold in the decision log. If that fails, a later sweep does it."""
        if self._losses is not None:
            yield from attempt(self._losses.own_commits(), CHECK_TIMEOUT / SECOND)
        yield from gather(
            [invoke(f"{one.name}: release", one, one.release) for one in self._log_backed], CHECK_TIMEOUT / SECOND
        )

    # ---- Recovery

    def sweep(self, now: Callable[[], float] = time.time) -> Flow[SweepReport | None]:
        """Run a recovery sweep, or return None if these participants were swept recently. Raises QuorateError."""
        if self.sweep_every is not None:
            claimed = yield from claim_sweep(self.log, self.participants, self.by, now(), self.sweep_every)
            if not claimed:
                if self._losses is not None:
                    yield from self._losses.own_commits()
                return None
        return (yield from self.sweep_now())

    def sweep_now(self) -> Flow[SweepReport]:
        began, key = time.time(), object()
        released = self.sweeps[key] = set()
        try:
            uncompared = yield from self._restore_lost_commits()
            keep = math.inf if uncompared else self.keep
            report = yield from sweep(
                self.participants, self.log, self.space, self.by, keep=keep, released=released, clock=self._clock
            )
        except QuorateError:
            self.metrics.sweep_failed()
            raise
        finally:
            self.sweeps.pop(key, None)
        for name, why in uncompared.items():
            report.unreachable.setdefault(name, f"its commits cannot be compared with the decision log: {why}")
        # Databases on the same server list each other's branches too.
        report.foreign = [
            (participant, name)
            for participant, name in report.foreign
            if why_foreign(name, self.participants, self.space) is not None
        ]
        self.metrics.swept(report, self.participants, (yield from self._measure(report)))
        lost = _log_rechecked(report)
        entries = [
            *[(_recovery_level(of, began), "recovery committed %s at %s", of, at) for of, at in report.committed],
            *[(_recovery_level(of, began), "recovery rolled %s back at %s", of, at) for of, at in report.aborted],
            *[
                (logging.ERROR, f"%s was {what} at %s, against its decision", of, at)
                for of, at, what in report.heuristic
                if (of, at) not in lost
            ],
            *[
                (logging.ERROR, "%s is decided, but it is unknown whether %s has applied the decision", of, at)
                for of, at in report.undetermined
            ],
            *[
                (logging.INFO, "%s is decided, and a later sweep will ask %s again for its outcome", of, at)
                for of, at in sorted(set(report.unknown) - set(report.undetermined))
            ],
        ]
        for level, message, gtid, participant in entries:
            log.log(level, message, gtid, participant, extra={"gtid": gtid, "participant": participant})
        for orphan, why in report.orphaned.items():
            message = "recovery leaves %s prepared: %s; bring back its log, or see `quorate txn resolve --force`"
            log.error(message, orphan, why, extra={"gtid": orphan.text})
        for why in report.unreadable:
            log.error("the decision log holds an invalid record: %s", why)
        for participant, why in report.unreachable.items():
            log.warning("recovery cannot reach %s: %s", participant, why, extra={"participant": participant})
        return report

    def _restore_lost_commits(self) -> Flow[dict[str, str]]:
        """Look for commits that the log's database has lost.

        Return the error of each participant that could not be checked.
        """
        if self._losses is None:
            return {}
        yield from self._losses.own_commits()
        return (yield from self._losses.witnesses(self.participants, self.by))

    def _clock(self) -> Flow[float]:
        """Return the earliest time that any responding database reports, plus ``GRACE``.

        Return 0 if no database responds, or this host's time if no participant is a database.
        """
        began, databases = time.time(), self.databases
        if not databases:
            return began
        results = yield from gather([one.clock() for one in databases], QUERY_TIMEOUT / SECOND)
        clocks: dict[str, float] = {
            one.name: result.value for one, result in zip(databases, results, strict=True) if isinstance(result, Done)
        }
        for name, there in clocks.items():
            if began - there > AHEAD_MAX / SECOND:
                message = "this host's clock is ahead of that of %s by %d s, so finished decisions are kept longer"
                log.warning(message, name, began - there, extra={"participant": name})
        return min(clocks.values()) + GRACE / SECOND if clocks else 0.0

    def _measure(self, report: SweepReport) -> Flow[dict[str, Mapping[str, float]]]:
        """Return the gauges of the reachable participants."""
        listing = {name for _, name, _ in report.in_doubt}
        names = [name for name in self.participants if name not in report.unreachable or name in listing]
        results = yield from gather(
            [
                invoke(f"sweep {name}: measure", self.participants[name], self.participants[name].measure)
                for name in names
            ],
            QUERY_TIMEOUT / SECOND,
        )
        return {name: result.value for name, result in zip(names, results, strict=True) if isinstance(result, Done)}


def _log_rechecked(report: SweepReport) -> set[tuple[str, str]]:
    """Log the findings after a failover, and return the lost branches as (gtid, participant)."""
    for record, name in report.rechecked.lost:
        log.error(
            "%s was rolled back at %s, against its decision, or lost in a failover or a restore; %s committed it at "
            "%s; repair the data, then run `quorate txn resolve --acknowledge`; its branches are %s",
            record.gtid,
            name,
            record.by,
            time.strftime("%Y-%m-%d %H:%M:%SZ", time.gmtime(record.at)),
            ", ".join(f"{branch.participant} {branch.token}".strip() for branch in record.branches),
            extra={"gtid": record.gtid.text, "participant": name},
        )
    for name, count in report.rechecked.unchecked.items():
        message = "%s has restarted or was replaced, and cannot show whether it still has %d finished transactions"
        log.warning(message, name, count, extra={"participant": name})
    return {(record.gtid.text, name) for record, name in report.rechecked.lost}


def _log_lost_enrollment(error: EnrollmentLostError) -> None:
    log.error("%s; `quorate txn list` shows the transactions that it can no longer decide", error)


def _recovery_level(text: str, sweep_began: float) -> int:
    """Return the log level for a recovered branch.

    Before the deadline the level is only INFO, because the sweep may simply have been faster than a healthy
    coordinator.
    """
    gtid = gtids.parse(text)
    return logging.INFO if gtid is not None and sweep_began < gtid.deadline else logging.WARNING


def database_of(enlisted: EnlistedBranch) -> _Database:
    """Return the participant of a branch that was begun on a session."""
    return cast(_Database, enlisted.participant)


def log_warnings(database: _Database) -> None:
    """Log a database's pending warnings about its server, each only once."""
    while database.warnings:
        log.warning("%s", database.warnings.pop(), extra={"participant": database.name})


class TransactionState:
    """The state of one transaction. ``write_set`` has its reads and writes in the store of the decision log."""

    def __init__(self, engine: Engine, gtid: gtids.Gtid) -> None:
        self.engine = engine
        self.gtid = gtid
        self._pid = engine.pid
        self.state = ACTIVE
        self.busy = False
        """True while a commit or rollback is using the sessions."""
        self._ending = threading.Lock()
        self.branches: list[EnlistedBranch] = []
        self._beginning: set[str] = set()
        """The participants whose branch is being begun."""
        self._readers: list[EnlistedBranch] = []
        self.voted_yes: list[EnlistedBranch] = []
        """The branches that voted yes, once the transaction is prepared."""
        self._borrowed: list[tuple[Pool, Session]] = []
        """The pooled connections that the transaction uses."""
        self._to_restore: list[Session] = []
        """The application's connections whose drivers must be told of the end of the transaction."""
        self.cause: BaseException | None = None
        """The exception that ended the application's block, if there was one."""
        self.abandoned = False
        """True if the application's thread may still use the connections after a rollback.

        In that case, the rollback closes the connections.
        """
        self.savepoints = Savepoints(self.branches)
        self._trace = trace_of(gtid.text)
        self._is_heuristic = False
        self._block: current.Distributed | None = None
        self.is_in_block = False
        """True while the body of the application's outermost ``with`` block runs."""
        self.inner_blocks = 0
        """The number of open blocks that have joined the outermost one."""
        self.prepare_error: BaseException | None = None
        """The error of a failed ``prepare`` in a block, which the application may have caught."""

    @property
    def write_set(self) -> WriteSet | None:
        """The reads and writes of ``tx.kv``, which commit with the decision, or None."""
        return self.savepoints.write_set

    def on_commit(self, hook: Callable[[], Any]) -> None:
        self.check_active()
        if not callable(hook):
            raise UsageError(f"on_commit takes a function, not {hook!r}")
        if not self.engine.asynchronous and inspect.iscoroutinefunction(hook):
            raise UsageError(f"{hook!r} needs an event loop: use quorate.transactions.Coordinator")
        self.savepoints.hooks.add(hook)

    def due_hooks(self) -> list[Callable[[], Any]]:
        """Return the ``on_commit`` hooks if the transaction is committed. Each hook is returned only once."""
        if self.state != COMMITTED:
            return []
        hooks, self.savepoints.hooks.pending = self.savepoints.hooks.pending, []
        return hooks

    def hook_failed(self, hook: Callable[[], Any]) -> None:
        """Log a hook's exception. Must be called in an ``except`` block."""
        log.exception(
            "transaction %s is committed, but its on_commit hook %r failed",
            self.gtid,
            hook,
            extra={"gtid": self.gtid.text},
        )

    def left(self) -> float:
        """Return the seconds until the deadline. Raises AbortedError if it has passed."""
        left = self.gtid.deadline - time.time()
        if left <= 0:
            raise AbortedError(self.gtid.text, "the time is up")
        return left

    def check_active(self) -> None:
        self._check(ACTIVE)

    def check_open(self) -> None:
        """Raise UsageError unless the transaction is active or prepared."""
        self._check(*OPEN)

    @property
    def is_inherited(self) -> bool:
        """True if the transaction was begun by the parent of this forked process."""
        return self._pid != self.engine.pid

    def _check(self, *states: str) -> None:
        if self.is_inherited:
            raise UsageError(
                f"transaction {self.gtid.text} was begun by the process that this one was forked from, and is ended "
                "there; begin another one"
            )
        if self.state not in states:
            raise UsageError(f"transaction {self.gtid.text} is {self.state}: it accepts no further operations")

    def enlist(self, what: Any, resource: Any, modes: BranchOptions) -> Flow[EnlistedBranch]:
        """Return the branch of a participant or a driver's connection, and begin it if necessary."""
        self.check_active()
        self.note_enlist()
        participant, session = self.engine.find(what, resource)
        if participant is None:
            assert session is not None
            participant = yield from self.identify(session)
        enlisted = self.branch_of(participant, session, modes)
        if enlisted is None:
            enlisted = yield from self.begin(participant, session, None if session is None else what, modes)
            yield from self.savepoints.extend_to(enlisted.name)
        return enlisted

    def note_enlist(self) -> None:
        """Note who uses the transaction. A retried function inside the block would do its work in it twice."""
        self.savepoints.note_use()
        if self.is_in_block:
            self._note_commit()

    def identify(self, session: Session) -> Flow[Participant]:
        """Run ``Engine.identify`` within the transaction's time limit."""
        try:
            return (yield from with_timeout(self.left(), self.engine.identify(session)))
        except StepTimeoutError as error:
            # Close the connection, or its next statement would get the pending response.
            session.disconnect()
            raise AbortedError(self.gtid.text, f"the connection to {session.kind}: {error}") from error

    def branch_of(
        self, participant: Participant, session: Session | None, modes: BranchOptions = DEFAULT_OPTIONS
    ) -> EnlistedBranch | None:
        """Return the participant's branch, if it has one. Raises UsageError if that has another session or options."""
        for enlisted in self.branches:
            if enlisted.participant is participant:
                break
        else:
            return None
        if session is not None:
            known = participant.session_of(enlisted.branch) if isinstance(participant, DatabaseParticipant) else None
            if known is None or not (session.connection is known.connection or session.connection is enlisted.handle):
                raise UsageError(f"{participant.name} is already enlisted with another connection")
        if modes.isolation not in ("", enlisted.isolation) or (modes.read_only and not enlisted.reads):
            raise UsageError(
                f"{participant.name} is already enlisted without {modes.sql}; pass that to the first enlist"
            )
        return enlisted

    def begin(
        self,
        participant: Participant,
        session: Session | None,
        connection: Any = None,
        modes: BranchOptions = DEFAULT_OPTIONS,
    ) -> Flow[EnlistedBranch]:
        """Start the participant's branch. ``connection`` is the caller's own, which may be wrapped.

        Raises:
            UsageError: The participant does not support ``modes``, another task or thread is enlisting it, or the
                transaction has ended in the meantime.
            AbortedError: The participant did not respond before the deadline.
        """
        name = participant.name
        with self._ending:
            if name in self._beginning or self.branch_of(participant, None):
                raise UsageError(f"another task or thread is enlisting {name}; enlist it before you start them")
            self._beginning.add(name)
        enlisted = EnlistedBranch(Branch(self.gtid, name), participant)
        try:
            found = yield from with_timeout(self.left(), self._begin(enlisted, session, modes))
            enlisted.isolation = modes.isolation
            enlisted.handle = found if connection is None else connection
            with self._ending:
                is_late = self.state != ACTIVE
                if not is_late:
                    self.branches.append(enlisted)
        except StepTimeoutError as error:
            raise AbortedError(self.gtid.text, f"{name}: {error}") from error
        finally:
            self._beginning.discard(name)
        if is_late:
            # Another task or thread has ended the transaction without this branch.
            try:
                yield from abort([enlisted])
            finally:
                participant.let_go(enlisted.branch)
                self.return_sessions()
            yield from self.restore_sessions()
            raise UsageError(f"transaction {self.gtid.text} is {self.state}: {name} was enlisted too late")
        if enlisted.reads:
            self._readers.append(enlisted)
        return enlisted

    def _begin(self, enlisted: EnlistedBranch, session: Session | None, modes: BranchOptions) -> Flow[Any]:
        participant = enlisted.participant
        if session is not None:
            return self._begin_on_lent(enlisted, session, modes)
        pool = self.engine.pools.get(participant.name)
        if pool is not None:
            return self._begin_on_own(enlisted, pool, modes)
        if modes.sql:
            raise UsageError(f"{participant.name} is not a database: it does not support {modes.sql}")
        return invoke(f"{participant.name}: begin", participant, participant.begin, enlisted.branch)

    def _begin_on_lent(self, enlisted: EnlistedBranch, session: Session, modes: BranchOptions) -> Flow[Any]:
        yield from database_of(enlisted).check_protection(session)
        yield from self._begin_on(enlisted, session, modes)
        if hasattr(session, "restore"):
            self._to_restore.append(session)
        return session.connection

    def restore_sessions(self) -> Flow[None]:
        """Tell the drivers that the branches on the application's connections have ended. Close those that fail."""
        if self.busy or not self._to_restore:
            return
        in_use = self.sessions()
        ended = [session for session in self._to_restore if session not in in_use]
        self._to_restore = [session for session in self._to_restore if session in in_use]
        requests = [call("restore the connection", cast(Any, session).restore) for session in ended]
        for session, result in zip(ended, (yield from gather(requests, ROLLBACK_TIMEOUT / SECOND)), strict=True):
            if isinstance(result, Failed):
                session.disconnect()

    def _begin_on(self, enlisted: EnlistedBranch, session: Session, modes: BranchOptions) -> Flow[None]:
        try:
            database = database_of(enlisted)
            # Create the log's tables first, because a transaction cannot use tables that are newer than its snapshot.
            yield from self.engine.check_log_in(database)
            yield from database.begin_on(enlisted.branch, session, self.left(), modes)
            enlisted.reads = database.reads(enlisted.branch)
            log_warnings(database)
        except BaseException:
            if session.state() == BROKEN:
                # Close the connection, or its next statement would get the pending response.
                session.disconnect()
            raise

    def _begin_on_own(self, enlisted: EnlistedBranch, pool: Pool, modes: BranchOptions) -> Flow[Any]:
        """Start the branch on a pooled connection. If that fails on an idle one, close it and try the next."""
        while True:
            try:
                session, kept = yield from pool.take()
            except ConnectionBrokenError as error:
                raise ConnectionBrokenError(f"{pool.name}: {error}", error.code) from error
            try:
                yield from self._begin_on(enlisted, session, modes)
            except BaseException as error:
                may_be_stale = kept and isinstance(error, ConnectionBrokenError | SqlError)
                if may_be_stale:
                    session.disconnect()
                pool.give_back(session)
                if not may_be_stale:
                    raise
            else:
                self._borrowed.append((pool, session))
                return cast(PooledSession, session).lend(Lease(self._accepts_statement))

    def _accepts_statement(self) -> bool:
        self.savepoints.note_use()
        return self.state == ACTIVE

    def sessions(self) -> list[Session | None]:
        """Return the session of each branch in a database, or None if the branch no longer has one."""
        return [
            enlisted.participant.session_of(enlisted.branch)
            for enlisted in self.branches
            if isinstance(enlisted.participant, DatabaseParticipant)
        ]

    def return_sessions(self) -> None:
        """Put the connections back in their pools, unless another task or thread uses them to end the transaction."""
        while self._borrowed and not self.busy:
            pool, session = self._borrowed.pop()
            pool.give_back(session)

    def _leave_open(self, state: str) -> str:
        """Move from an open state to ``state``, and return the previous state.

        If several threads or tasks try to end the transaction, one succeeds and the others get UsageError.
        """
        with self._ending:
            self.check_open()
            before, self.state = self.state, state
            self.busy = True
        return before

    def prepare(self) -> Flow[None]:
        """Run the first phase, for a caller that drives the phases itself. ``commit`` or ``rollback`` must follow.

        Raises AbortedError or HeuristicOutcomeError, or UsageError if a Session of SQLAlchemy is enlisted.
        """
        if self.savepoints.sessions:
            raise UsageError("a transaction with a SQLAlchemy Session cannot be prepared separately, expected commit()")
        with self._ending:
            self.check_active()
            self.state = COMMITTING
            self.busy = True
        started = time.perf_counter()
        try:
            yield from self._check_doomed()
            flow = prepare(self.gtid, self.branches, self.engine.log, self.engine.by, self.engine.enrollments)
            self.voted_yes = yield from self._observed(flow)
        except BaseException as error:
            # The transaction is certainly aborted, because only this process would write a commit decision for it.
            outcome = "heuristic" if isinstance(error, HeuristicOutcomeError) else "aborted"
            self._ended(ABORTED, outcome, started, error, logging.INFO)
            self.prepare_error = error if self.is_in_block else None
            self.let_go()
            raise
        self.state = PREPARED

    def commit(self) -> Flow[DecisionRecord | None]:
        """Commit, or run the second phase if prepared. The result and errors are those of ``protocol.commit``."""
        decisions, by = self.engine.log, self.engine.by
        self._note_commit()
        was_prepared = self._leave_open(COMMITTING) == PREPARED
        started = time.perf_counter()
        try:
            attached_writes = None if self.write_set is None else self.write_set.attached_writes()
            if was_prepared:
                flow = commit_prepared(self.gtid, self.voted_yes, decisions, by, attached_writes)
            else:
                yield from self._check_doomed()
                flow = commit(self.gtid, self.branches, decisions, by, attached_writes, self.engine.enrollments)
            record = yield from self._observed(flow)
            yield from self._end_readers()
            self._ended(COMMITTED, "committed", started, None, logging.DEBUG)
            return record
        except AbortedError as error:
            self._ended(ABORTED, "aborted", started, error, logging.INFO)
            raise
        except NotYetAppliedError as error:
            self._ended(COMMITTED, "not yet applied", started, error, logging.WARNING)
            raise
        except HeuristicOutcomeError as error:
            state = COMMITTED if error.decision == Decision.COMMIT.value else ABORTED
            self._ended(state, "heuristic", started, error, logging.ERROR)
            raise
        except BaseException as error:
            self._ended(IN_DOUBT, "in doubt", started, error, logging.WARNING)
            raise
        finally:
            self.let_go()

    def _note_commit(self) -> None:
        def remains() -> bool:
            if self.state == COMMITTED:
                return self.write_set is not None or not all(enlisted.reads for enlisted in self.branches)
            return self.state != ABORTED or self._is_heuristic

        current.note_commit(f"transaction {self.gtid.text}", remains)

    @property
    def why_doomed(self) -> str:
        """The reason why the transaction must not commit, or ""."""
        if failed := self.savepoints.failed_blocks:
            return f"an inner block has failed with {failed[0][0]}, and was not rolled back"
        return self.savepoints.why_not_atomic or ("an inner block is still open" if self.inner_blocks else "")

    def _check_doomed(self) -> Flow[None]:
        """Roll back and raise AbortedError if only a part of an inner block would be committed."""
        if reason := self.why_doomed:
            decisions, by = self.engine.log, self.engine.by
            yield from self._observed(abort_transaction(self.gtid, self.branches, decisions, by, reason, self.branches))
            raise AbortedError(self.gtid.text, reason)

    def _observed(self, flow: Flow[Value]) -> Flow[Value]:
        flow = observed(flow, partial(measured, self.engine.metrics, self._trace))
        return self._with_readers(flow) if self._readers else flow

    def _with_readers(self, flow: Flow[Value]) -> Flow[Value]:
        """Run a flow that ends the transaction. If it fails, end the read-only branches too."""
        try:
            return (yield from flow)
        except Exception:
            yield from self._end_readers()
            raise

    def _end_readers(self) -> Flow[None]:
        """End the read-only branches, which have kept their locks until now."""
        readers = [
            enlisted for enlisted in self._readers if database_of(enlisted).session_of(enlisted.branch) is not None
        ]
        if readers:
            yield from abort(readers)

    def _ended(self, state: str, outcome: str, started: float | None, error: BaseException | None, level: int) -> None:
        """Set the final state, and report it to the metrics, the trace and the log."""
        self.state = state
        self._is_heuristic = isinstance(error, HeuristicOutcomeError)
        seconds = None if started is None else time.perf_counter() - started
        self.engine.metrics.ended(outcome, seconds)
        if isinstance(error, HeuristicOutcomeError):
            self.engine.metrics.heuristic(self.gtid.text, error.others)
        if self._trace is not None:
            self._trace.ended(outcome, error)
        if log.isEnabledFor(level):
            message = error if isinstance(error, TransactionError) else f"transaction {self.gtid}: {outcome}"
            log.log(
                level,
                "%s",
                message,
                extra={
                    "gtid": self.gtid.text,
                    "outcome": outcome,
                    "seconds": seconds,
                    "participants": [enlisted.name for enlisted in self.branches],
                },
            )

    def rollback(self) -> Flow[None]:
        """Roll back. Raises HeuristicOutcomeError, and after ``prepare`` also InDoubtError or UsageError."""
        was_prepared = self._leave_open(ABORTED) == PREPARED
        self._ended(ABORTED, "aborted", None, self.cause, logging.DEBUG)
        # Drop the exception. Its traceback would keep the application's sessions alive, so their connections would not
        # return to the pool.
        self.cause = None
        if self.abandoned:
            for session in filter(None, self.sessions()):
                session.disconnect()
        decisions, by, reason = self.engine.log, self.engine.by, "its program rolled it back"
        try:
            if not was_prepared:
                # An unprepared branch ends at the latest when its connection closes.
                yield from self._observed(
                    abort_transaction(self.gtid, self.branches, decisions, by, reason, self.branches)
                )
            elif won := (yield from self._observed(self._abort_prepared(reason))):
                self.state = COMMITTED
                raise UsageError(f"transaction {self.gtid} cannot be rolled back: {won.by} has committed it by hand")
            yield from self._end_readers()
        except InDoubtError:
            self.state = IN_DOUBT
            raise
        except HeuristicOutcomeError as error:
            self.engine.metrics.heuristic(self.gtid.text, error.others)
            log.error("%s", error, extra={"gtid": self.gtid.text})
            raise
        finally:
            self.let_go()

    def _abort_prepared(self, reason: str) -> Flow[DecisionRecord | None]:
        attached_writes = None if self.write_set is None else self.write_set.attached_writes()
        return abort_prepared(self.gtid, self.voted_yes, self.engine.log, self.engine.by, reason, attached_writes)

    def enter(self, transaction: object) -> None:
        """Record that the application's ``with`` block has begun. Raises UsageError inside another transaction."""

        def is_active() -> bool:
            return (self.is_in_block or self.state in OPEN) and not self.is_inherited

        def has_abandoned() -> bool:
            return self.state == ABORTED and running() is not self.savepoints.owner

        if self.state not in OPEN:
            self.check_open()
        block = current.Distributed(f"transaction {self.gtid.text}", transaction, self, is_active, has_abandoned)
        block.check()
        self._note_commit()
        self._block, self.is_in_block = block.__enter__(), True
        self.savepoints.owner = running()
        self.engine.metrics.begun()
        if self._trace is not None:
            self._trace.enter()

    def leave(self) -> None:
        if self._block is not None:
            self._block.is_aborted = self.state == ABORTED
            self._block.__exit__()
            self._block = None
        if self._trace is not None:
            self._trace.leave()

    def let_go(self) -> None:
        """Release all branches. Close any connection that still has a branch, so recovery can end the branch."""
        if self.engine.sweeps:
            for released in list(self.engine.sweeps.values()):
                released.add(self.gtid.text)
        for enlisted in self.branches:
            enlisted.participant.let_go(enlisted.branch)
        self.busy = False


def _unregistered_error(participant: object) -> UsageError:
    name = getattr(participant, "name", participant)
    return UsageError(
        f"the participant {name!r} is not one of the coordinator's: recovery would not find its branches; give it to "
        "the Coordinator"
    )
