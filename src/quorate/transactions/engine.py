"""What the coordinator for event loops and the one for threads have in common: names, participants, and a transaction's course from its begin to its end."""

import inspect
import logging
import os
import secrets
import socket
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from quorate.errors import QuorateError, UsageError
from quorate.transactions import gtid as gtids
from quorate.transactions.admin.survey import why_foreign_name
from quorate.transactions.drivers import session_for
from quorate.transactions.drivers.session import BROKEN, DEFAULT_OPTIONS, IDLE, BranchOptions, Session
from quorate.transactions.errors import (
    AbortedError,
    ConfigurationError,
    ConnectionBrokenError,
    HeuristicOutcomeError,
    NotYetAppliedError,
    StepTimeoutError,
    TransactionError,
)
from quorate.transactions.instrumentation import observed
from quorate.transactions.logs.kv import KvLog
from quorate.transactions.metrics import Metrics
from quorate.transactions.participants.database import DatabaseParticipant
from quorate.transactions.participants.kv import STORE, Kv
from quorate.transactions.participants.pool import Pool
from quorate.transactions.protocol.commit import (
    CommitResult,
    EnlistedBranch,
    abort,
    abort_transaction,
    apply,
    commit,
    commit_prepared,
    prepare,
)
from quorate.transactions.protocol.decision_log import DecisionLog
from quorate.transactions.protocol.flow import Done, Failed, Flow, Value, call_method, gather, with_timeout
from quorate.transactions.protocol.participant import Branch, Participant
from quorate.transactions.protocol.records import Decision, DecisionRecord
from quorate.transactions.protocol.recovery import SweepReport, sweep
from quorate.transactions.tracing import trace_of
from quorate.transactions.write_set import WriteSet, ZnodeWriteSet

log = logging.getLogger("quorate.transactions")

ACKNOWLEDGE = ("applied", "decided")
ACTIVE, COMMITTING, COMMITTED, ABORTED, IN_DOUBT = "active", "committing", "committed", "aborted", "in doubt"
PREPARED = "prepared"
OPEN = (ACTIVE, PREPARED)
ENDED = (COMMITTED, ABORTED, IN_DOUBT)
SWEEP_SECONDS = 10.0
MEASURE_SECONDS = 5.0
IDENTIFY_SECONDS = 5.0
CHECK_SECONDS = 5.0
"""For a look at the servers when a coordinator starts."""
APPLYING_MAX = 16
"""Transactions that are decided and acknowledged, and not applied yet; each has its connections still."""


class Engine:
    def __init__(
        self,
        decisions: DecisionLog,
        participants: Iterable[Any],
        space: str,
        timeout: float,
        acknowledge: str,
        sweep_every: float | None,
        keep: float,
        asynchronous: bool = True,
    ) -> None:
        self.log = decisions
        self.asynchronous = asynchronous
        self.space = gtids.check_space(space)
        self.timeout = timeout
        self.early = _early(acknowledge)
        self.sweep_every = sweep_every
        self.keep = keep
        self.participants: dict[str, Any] = {}
        self.pools: dict[str, Pool] = {}
        """Connections for transactions that were not handed one, by participant."""
        self.metrics = Metrics()
        self._identities: dict[str, str] = {}
        """What the servers of participants said they are, when they were asked last."""
        self._identified: weakref.WeakKeyDictionary[Any, Any] = weakref.WeakKeyDictionary()
        """Participants of connections."""
        self._set_identity()
        for participant in participants:
            self.register(participant)
        self.store: Kv | None = None
        """The store that the decisions lie in, for what is in other shards of it."""
        if isinstance(decisions, KvLog):
            self.store = Kv(STORE, decisions.client, decisions)
            self.register(self.store)

    def _set_identity(self) -> None:
        self.pid = os.getpid()
        self.by = f"{socket.gethostname()}:{self.pid}:{secrets.token_hex(3)}"

    def forked(self) -> None:
        """In the child of a fork. Participants and logs are told by themselves."""
        self._set_identity()
        self.metrics.forked()
        for pool in self.pools.values():
            pool.forked()

    def register(self, participant: Any) -> None:
        if not isinstance(participant, Participant):
            raise UsageError(f"{participant!r} is no participant: its class is not derived from Participant")
        name = gtids.check_name(participant.name)
        if self.participants.get(name, participant) is not participant:
            raise UsageError(f"there are two participants named {name!r}")
        participant.open(self.asynchronous)
        self.participants[name] = participant
        if isinstance(participant, DatabaseParticipant) and participant.max_open and name not in self.pools:
            most = participant.max_open
            connect = participant.connect_async if self.asynchronous else participant.connect
            self.pools[name] = Pool(name, connect, most, f"max_open = {most}", resets=True)

    def new_gtid(self, timeout: float | None) -> gtids.Gtid:
        seconds = self.timeout if timeout is None else timeout
        return gtids.new(self.space, time.time(), seconds, secrets.randbits(gtids.RANDOM_BITS))

    def find(self, what: Any, resource: Any) -> tuple[Any, Session | None]:
        """The participant, and the session of the connection that was given, if one was. No participant if the servers have to be asked which it is (``identify``).
        Raises UsageError."""
        if isinstance(what, str):
            return self.named(what), None
        for participant in self.participants.values():
            if what is participant:
                return what, None
        if isinstance(what, Participant):
            raise _unregistered_error(what)
        session = session_for(what)
        kind = session.kind
        if resource is not None:
            participant = self.named(resource) if isinstance(resource, str) else resource
            if all(participant is not own for own in self.participants.values()):
                raise _unregistered_error(participant)
            if isinstance(participant, DatabaseParticipant) and participant.kind != kind:
                raise UsageError(f"the connection is of {kind}, and {participant.name!r} is {participant.kind}")
            return participant, session
        fitting = self._of_kind(kind)
        if not fitting:
            raise UsageError(f"the connection is to {kind}, and the coordinator has no participant of that kind")
        # whether the only one is of the connection's server is looked at before it is used
        return (fitting[0] if len(fitting) == 1 else self._identified.get(session.connection)), session

    @property
    def databases(self) -> list[DatabaseParticipant[Any]]:
        return [one for one in self.participants.values() if isinstance(one, DatabaseParticipant)]

    def _of_kind(self, kind: str) -> list[DatabaseParticipant[Any]]:
        return [one for one in self.databases if one.kind == kind]

    def identify(self, session: Session) -> Flow[Any]:
        """The participant whose database the session is connected to. The servers are asked who they are, for one has many addresses, and an address may lead to another server
        after a failover. Raises UsageError."""
        if session.state() != IDLE:
            raise UsageError("the connection is in a transaction already; commit or roll back before it is enlisted")
        candidates = self._of_kind(session.kind)
        identity: str = yield from candidates[0].identity(session)
        fitting = [one for one in candidates if self._identities.get(one.name) == identity]
        unreachable: dict[str, str] = {}
        if not fitting:
            found = yield from gather([one.identity() for one in candidates], IDENTIFY_SECONDS)
            for one, result in zip(candidates, found, strict=True):
                if isinstance(result, Done):
                    self._identities[one.name] = result.value
                else:
                    unreachable[one.name] = str(result.error) or type(result.error).__name__
            fitting = [
                one for one in candidates if one.name not in unreachable and self._identities[one.name] == identity
            ]
        if len(fitting) != 1:
            how = (
                "several of the coordinator's participants are"
                if fitting
                else "none of the coordinator's participants is"
            )
            but = "".join(f"; {name} cannot be asked ({why})" for name, why in sorted(unreachable.items()))
            raise UsageError(
                f"{how} the {session.kind} database that this connection is of{but}; name the participant: enlist(connection, resource=…), "
                f"one of {', '.join(sorted(one.name for one in fitting or candidates))}"
            )
        self._identified[session.connection] = fitting[0]
        return fitting[0]

    def named(self, name: str) -> Any:
        try:
            return self.participants[name]
        except KeyError:
            known = ", ".join(sorted(self.participants)) or "none"
            raise UsageError(f"there is no participant {name!r}; the coordinator has {known}") from None

    def check(self) -> Flow[None]:
        """Whether all can take part. One that is out of reach is looked at when it is first used, and the log says so. Raises ConfigurationError."""
        databases = self.databases
        results = yield from gather(
            [call_method(f"{one.name}: check the server", one, "check_server") for one in databases], CHECK_SECONDS
        )
        for participant, result in zip(databases, results, strict=True):
            name = participant.name
            log_warnings(participant)
            if isinstance(result, Failed):
                if isinstance(result.error, ConfigurationError):
                    raise result.error
                log.warning("%s cannot be checked now: %s", name, result.error, extra={"participant": name})

    # ---- recovery

    def sweep(self, now: Callable[[], float] = time.time) -> Flow[SweepReport | None]:
        """A round of recovery; None if somebody else had one just now. Raises QuorateError."""
        if self.sweep_every is not None:
            claimed = yield from call_method(
                "sweep log: claim", self.log, "claim_sweep", self.by, now(), self.sweep_every
            )
            if not claimed:
                return None
        return (yield from self.sweep_now())

    def sweep_now(self) -> Flow[SweepReport]:
        try:
            report = yield from sweep(self.participants, self.log, self.space, self.by, keep=self.keep)
        except QuorateError:
            self.metrics.sweep_failed()
            raise
        # of several databases on one server each lists the others' branches too
        report.foreign = [
            (participant, name)
            for participant, name in report.foreign
            if why_foreign_name(name, self.participants, self.space) is not None
        ]
        self.metrics.swept(report, self.participants, (yield from self._measure(report)))
        entries = [
            *[(logging.WARNING, "recovery committed %s at %s", of, at) for of, at in report.committed],
            *[(logging.WARNING, "recovery rolled %s back at %s", of, at) for of, at in report.aborted],
            *[
                (logging.ERROR, f"%s was {what} at %s, against its decision", of, at)
                for of, at, what in report.heuristic
            ],
            *[
                (logging.ERROR, "%s is decided, and whether %s has followed cannot be told", of, at)
                for of, at in report.unknown
            ],
        ]
        for level, message, gtid, participant in entries:
            log.log(level, message, gtid, participant, extra={"gtid": gtid, "participant": participant})
        for why in report.unreadable:
            log.error("the decision log holds something that is no record: %s", why)
        for participant, why in report.unreachable.items():
            log.warning("recovery cannot reach %s: %s", participant, why, extra={"participant": participant})
        return report

    def _measure(self, report: SweepReport) -> Flow[dict[str, Mapping[str, float]]]:
        """What participants that can be reached tell of themselves."""
        listing = {name for _, name, _ in report.in_doubt}
        names = [name for name in self.participants if name not in report.unreachable or name in listing]
        results = yield from gather(
            [call_method(f"sweep {name}: measure", self.participants[name], "measure") for name in names],
            MEASURE_SECONDS,
        )
        return {name: result.value for name, result in zip(names, results, strict=True) if isinstance(result, Done)}


def log_warnings(database: DatabaseParticipant[Any]) -> None:
    """What it has found out about its server, once."""
    while database.warnings:
        log.warning("%s", database.warnings.pop(), extra={"participant": database.name})


class TransactionState:
    """One transaction. ``write_set``: what it has in the store that the decisions lie in."""

    def __init__(self, engine: Engine, gtid: gtids.Gtid, early: bool) -> None:
        self.engine = engine
        self.gtid = gtid
        self._pid = engine.pid
        self.early = early
        self.state = ACTIVE
        self.busy = False
        """Its sessions are in use for its end."""
        self._ending = threading.Lock()
        self.parts: list[EnlistedBranch] = []
        self._readers: list[EnlistedBranch] = []
        self.voted_yes: list[EnlistedBranch] = []
        """Once it is prepared."""
        self._borrowed: list[tuple[Pool, Session]] = []
        """The coordinator's connections that it uses."""
        self._lent: list[EnlistedBranch] = []
        """Those with connections of the caller's, which are his again when the commit returns."""
        self.write_set: WriteSet | ZnodeWriteSet | None = None
        self._attached_writes: Any = None
        """What of it rides in the decision, once that is known."""
        self._hooks: list[Callable[[], Any]] = []
        """Of ``on_commit``."""
        self.cause: BaseException | None = None
        """What ended the program's block, if it is rolled back."""
        self._trace = trace_of(gtid.text)

    def on_commit(self, hook: Callable[[], Any]) -> None:
        self.check_active()
        if not callable(hook):
            raise UsageError(f"on_commit takes a function, not {hook!r}")
        if not self.engine.asynchronous and inspect.iscoroutinefunction(hook):
            raise UsageError(f"{hook!r} needs an event loop: use quorate.transactions.Coordinator")
        self._hooks.append(hook)

    def due_hooks(self) -> list[Callable[[], Any]]:
        """Those to call now: all, once, if the transaction is committed."""
        if self.state != COMMITTED:
            return []
        hooks, self._hooks = self._hooks, []
        return hooks

    def hook_failed(self, hook: Callable[[], Any]) -> None:
        """Called where its exception is handled."""
        log.exception(
            "transaction %s is committed, and %r, which was to be called then, failed", self.gtid, hook,
            extra={"gtid": self.gtid.text},
        )  # fmt: skip

    def left(self) -> float:
        """Seconds until the time is up. Raises Aborted."""
        left = self.gtid.deadline - time.time()
        if left <= 0:
            raise AbortedError(self.gtid.text, "the time is up")
        return left

    def check_active(self) -> None:
        self._check(ACTIVE)

    def check_open(self) -> None:
        """It is neither ended nor about to be."""
        self._check(*OPEN)

    @property
    def is_inherited(self) -> bool:
        """It was begun by the process that this one was forked from."""
        return self._pid != self.engine.pid

    def _check(self, *states: str) -> None:
        if self.is_inherited:
            raise UsageError(
                f"transaction {self.gtid.text} was begun by the process that this one was forked from, and is ended there; begin another one"
            )
        if self.state not in states:
            raise UsageError(f"transaction {self.gtid.text} is {self.state}: nothing can be done in it any more")

    def find(self, what: Any, resource: Any) -> tuple[Any, Session | None, EnlistedBranch | None]:
        """The participant, the session, and the part if it is enlisted already. No participant: see ``Engine.find``."""
        self.check_active()
        participant, session = self.engine.find(what, resource)
        return self._taking_part(participant, session)

    def identify(self, session: Session) -> Flow[tuple[Any, Session | None, EnlistedBranch | None]]:
        """The same for a session whose server has to be asked."""
        try:
            found = yield from with_timeout(self.left(), self.engine.identify(session))
        except StepTimeoutError as error:
            # the next statement would get the answer that is still to come
            session.disconnect()
            raise AbortedError(self.gtid.text, f"the connection to {session.kind}: {error}") from error
        return self._taking_part(found, session)

    def _taking_part(
        self, participant: Any, session: Session | None
    ) -> tuple[Any, Session | None, EnlistedBranch | None]:
        for part in self.parts:
            if part.participant is participant:
                known = participant.session_of(part.branch) if isinstance(participant, DatabaseParticipant) else None
                if session is None or (known is not None and known.connection is session.connection):
                    return participant, known, part
                raise UsageError(f"{participant.name} takes part already, with another connection")
        return participant, session, None

    def begin(
        self, participant: Any, session: Session | None, given: Any = None, modes: BranchOptions = DEFAULT_OPTIONS
    ) -> Flow[EnlistedBranch]:
        """Start the participant's branch. ``given``: the caller's connection, maybe wrapped. Raises UsageError if ``modes`` mean nothing to the participant; Aborted if that
        does not answer before the time is up."""
        branch = Branch(self.gtid, participant.name)
        part = EnlistedBranch(branch, participant)
        try:
            found = yield from with_timeout(self.left(), self._begin(part, session, modes))
        except StepTimeoutError as error:
            raise AbortedError(self.gtid.text, f"{participant.name}: {error}") from error
        part.given = found if given is None else given
        self.parts.append(part)
        if part.reads:
            self._readers.append(part)
        if isinstance(participant, DatabaseParticipant):
            log_warnings(participant)
        return part

    def _begin(self, part: EnlistedBranch, session: Session | None, modes: BranchOptions) -> Flow[Any]:
        participant = part.participant
        if session is not None:
            return self._begin_on_lent(part, session, modes)
        pool = self.engine.pools.get(participant.name)
        if pool is not None:
            return self._begin_on_own(part, pool, modes)
        if str(modes):
            raise UsageError(f"{participant.name} is no database: it has no {modes}")
        return call_method(f"{participant.name}: begin", participant, "begin", part.branch)

    def _begin_on_lent(self, part: EnlistedBranch, session: Session, modes: BranchOptions) -> Flow[Any]:
        yield from self._begin_on(part, session, modes)
        self._lent.append(part)
        return session.connection

    def _begin_on(self, part: EnlistedBranch, session: Session, modes: BranchOptions) -> Flow[None]:
        try:
            yield from part.participant.begin_on(part.branch, session, self.left(), modes)
            part.reads = part.participant.reads(part.branch)
        except BaseException:
            if session.state() == BROKEN:
                # the next statement would get the answer that is still to come
                session.disconnect()
            raise

    def _begin_on_own(self, part: EnlistedBranch, pool: Pool, modes: BranchOptions) -> Flow[Any]:
        """On a connection of the coordinator's. The server may have ended a kept one while it was idle: then nothing was done yet, and the next one is tried."""
        while True:
            session, kept = yield from pool.take()
            try:
                yield from self._begin_on(part, session, modes)
            except BaseException as error:
                pool.give_back(session)
                if not (kept and isinstance(error, ConnectionBrokenError)):
                    raise
            else:
                self._borrowed.append((pool, session))
                return session.connection

    def return_sessions(self) -> None:
        """Give the coordinator's connections back, unless another task or thread is ending the transaction with them."""
        while self._borrowed and not self.busy:
            pool, session = self._borrowed.pop()
            pool.give_back(session)

    def _leave_open(self, state: str) -> str:
        """Of several who want to end it, on several threads or tasks, one may. The state it was in. Raises UsageError."""
        with self._ending:
            self.check_open()
            before, self.state = self.state, state
            self.busy = True
        return before

    def prepare(self) -> Flow[None]:
        """The first half of a commit that somebody else has a part in: all have voted, and nothing more can be done in it. ``commit`` or ``rollback``
        has to follow. Raises Aborted, HeuristicOutcome."""
        with self._ending:
            self.check_active()
            self.state = COMMITTING
            self.busy = True
        started = time.perf_counter()
        try:
            yield from self._split_writes()
            flow = prepare(self.gtid, self.parts, self.engine.log, self.engine.by)
            self.voted_yes = yield from self._observed(flow)
        except BaseException as error:
            # only a decision could commit it, and nobody but us would write that
            outcome = "heuristic" if isinstance(error, HeuristicOutcomeError) else "aborted"
            self._ended(ABORTED, outcome, started, error, logging.INFO)
            self.let_go()
            raise
        self.state = PREPARED

    def _can_acknowledge_early(self) -> bool:
        """Whether the caller's connections could be given back at the decision: those that their branches are bound to cannot."""
        return not any(part.participant.bound_to_session for part in self._lent)

    def commit(self) -> Flow[CommitResult]:
        """Of one that is prepared the second half. Raises what ``commit.commit`` does."""
        ended = yield from self._commit(self.early and self._can_acknowledge_early())
        if not ended.applied:
            yield from self._end_readers()
            for part in self._lent:
                part.participant.let_go(part.branch)
        return ended

    def decide(self) -> Flow[CommitResult]:
        """The same, but that the caller applies it, before he gives connections back. Raises Aborted, InDoubt."""
        return (yield from self._commit(True))

    def _commit(self, early: bool) -> Flow[CommitResult]:
        decisions, by = self.engine.log, self.engine.by
        was_prepared = self._leave_open(COMMITTING) == PREPARED
        started = time.perf_counter()
        applying_later = False
        try:
            if not was_prepared:
                yield from self._split_writes()
            attached_writes = self._attached_writes
            if was_prepared:
                flow = commit_prepared(self.gtid, self.voted_yes, decisions, by, attached_writes, early)
            else:
                flow = commit(self.gtid, self.parts, decisions, by, attached_writes, early)
            ended = yield from self._observed(flow)
            if ended.applied:
                yield from self._end_readers()
            self._ended(COMMITTED, "committed", started, None, logging.DEBUG)
            applying_later = not ended.applied
            return ended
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
            if not applying_later:
                self.let_go()

    def _observed(self, flow: Flow[Value]) -> Flow[Value]:
        flow = observed(flow, self.engine.metrics, self._trace)
        return self._with_readers(flow) if self._readers else flow

    def _with_readers(self, flow: Flow[Value]) -> Flow[Value]:
        """What ends the transaction, if it fails, ends the branches that only read, too."""
        try:
            return (yield from flow)
        except Exception:
            yield from self._end_readers()
            raise

    def _end_readers(self) -> Flow[None]:
        """Branches that were declared read only have kept their locks until here."""
        readers = [part for part in self._readers if part.participant.session_of(part.branch) is not None]
        if readers:
            yield from abort(readers)

    def _split_writes(self) -> Flow[None]:
        """What of the log's own store rides in the decision, and what is in other shards of it and becomes a branch. Raises Aborted."""
        store = self.engine.store
        if isinstance(self.write_set, ZnodeWriteSet):
            self._attached_writes = self.write_set.attached_writes()
        elif self.write_set is not None and store is not None:
            branch = Branch(self.gtid, store.name)
            try:
                self._attached_writes, more = yield from call_method(
                    f"{store.name}: shards", store, "split_writes", branch, self.write_set
                )
            except QuorateError as error:
                message = f"{store.name}: {error}"
                yield from abort_transaction(
                    self.gtid, self.parts, self.engine.log, self.engine.by, message, self.parts
                )
                raise AbortedError(self.gtid.text, message) from error
            if more:
                self.parts.append(EnlistedBranch(branch, store))

    def _ended(self, state: str, outcome: str, started: float | None, error: BaseException | None, level: int) -> None:
        """What the program is message, counted, logged and traced."""
        self.state = state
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
                    "participants": [part.name for part in self.parts],
                },
            )

    def apply(self, ended: CommitResult) -> Flow[DecisionRecord | None]:
        """What was left for after the decision. The record, if all have followed."""
        assert ended.decided is not None
        try:
            flow = apply(ended.decided, ended.parts, self.engine.log)
            yield from self._observed(flow)
            yield from self._end_readers()
        except (NotYetAppliedError, HeuristicOutcomeError) as error:
            level = logging.WARNING
            if isinstance(error, HeuristicOutcomeError):
                level = logging.ERROR
                self.engine.metrics.heuristic(self.gtid.text, error.others)
            log.log(level, "%s", error, extra={"gtid": self.gtid.text})
            return None
        finally:
            self.let_go()
        return ended.decided

    def rollback(self) -> Flow[None]:
        """Raises HeuristicOutcome, if somebody else has committed some of it."""
        was_prepared = self._leave_open(ABORTED) == PREPARED
        self._ended(ABORTED, "aborted", None, self.cause, logging.DEBUG)
        parts = self.voted_yes if was_prepared else self.parts
        # what is not prepared ends with its connection at the latest
        no = [] if was_prepared else parts
        flow = abort_transaction(self.gtid, parts, self.engine.log, self.engine.by, "its program rolled it back", no)
        try:
            yield from self._observed(flow)
            yield from self._end_readers()
        except HeuristicOutcomeError as error:
            self.engine.metrics.heuristic(self.gtid.text, error.others)
            log.error("%s", error, extra={"gtid": self.gtid.text})
            raise
        finally:
            self.let_go()

    def enter(self) -> None:
        """The program's block begins."""
        self.engine.metrics.begun()
        if self._trace is not None:
            self._trace.enter()

    def leave(self) -> None:
        if self._trace is not None:
            self._trace.leave()

    def let_go(self) -> None:
        """Connections that still hold a branch are broken off, so that recovery can end it."""
        for part in self.parts:
            part.participant.let_go(part.branch)
        self.busy = False


def _unregistered_error(participant: Any) -> UsageError:
    name = getattr(participant, "name", participant)
    return UsageError(
        f"the participant {name!r} is not one of the coordinator's: recovery would not find its branches; give it to the Coordinator"
    )


def _early(acknowledge: str) -> bool:
    if acknowledge not in ACKNOWLEDGE:
        raise UsageError(f"acknowledge is {acknowledge!r}, expected one of {', '.join(ACKNOWLEDGE)}")
    return acknowledge == "decided"


def early_of(engine: Engine, acknowledge: str | None) -> bool:
    return engine.early if acknowledge is None else _early(acknowledge)


def finished(record: DecisionRecord) -> DecisionRecord:
    """The record that says that all have followed."""
    return DecisionRecord(
        record.gtid, record.decision, record.branches, record.at, record.by, record.reason, True, record.heuristic, record.resolved
    )  # fmt: skip
