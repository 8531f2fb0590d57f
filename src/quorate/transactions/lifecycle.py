"""The life cycle of one transaction, which the asyncio and the blocking coordinator share.

A statement waits for a lock for at most the time that the transaction had left when its database was enlisted. A second
``enlist`` of a participant raises ``UsageError`` while the first one is still running.

A task can outlive its block, as with ``asyncio.gather`` after an error. If a statement is still running when the block
ends, or an ``SSCursor`` has unread rows, the transaction aborts. On the coordinator's connections, a later statement
raises ``UsageError``, and a later ``rollback()`` or ``close()`` does nothing. If the transaction was aborted, a block
that such a task opens later raises ``UsageError``, unless it is in ``outside()``.
"""

import inspect
import logging
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any, cast

from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.sql import current
from quorate.sql.session import BROKEN, Session, SqlError
from quorate.transactions import gtid as gtids
from quorate.transactions.connections.lease import Lease
from quorate.transactions.engine import Engine, database_of, log_warnings
from quorate.transactions.errors import (
    AbortedError,
    ConnectionBrokenError,
    HeuristicOutcomeError,
    InDoubtError,
    NotYetAppliedError,
    StepTimeoutError,
    TransactionError,
)
from quorate.transactions.instrumentation import measured
from quorate.transactions.participants.database import DEFAULT_OPTIONS, BranchOptions, DatabaseParticipant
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
from quorate.transactions.protocol.flow import (
    Failed,
    Flow,
    Value,
    call,
    gather,
    invoke,
    observed,
    with_timeout,
)
from quorate.transactions.protocol.participant import Branch, Participant
from quorate.transactions.protocol.records import Decision, DecisionRecord
from quorate.transactions.protocol.timings import ROLLBACK_TIMEOUT
from quorate.transactions.savepoints import Savepoints
from quorate.transactions.state import State
from quorate.transactions.tracing import trace_of
from quorate.transactions.writers import running

log = logging.getLogger("quorate.transactions")


class TransactionState:
    """The state of one transaction. ``write_set`` has its reads and writes in the store of the decision log."""

    def __init__(self, engine: Engine, gtid: gtids.Gtid) -> None:
        self.engine = engine
        self.gtid = gtid
        self._pid = engine.pid
        self.state = State.ACTIVE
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
        if self.state != State.COMMITTED:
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
        self._check(self.state == State.ACTIVE)

    def check_open(self) -> None:
        """Raise UsageError unless the transaction is active or prepared."""
        self._check(self.state.is_open)

    @property
    def is_inherited(self) -> bool:
        """True if the transaction was begun by the parent of this forked process."""
        return self._pid != self.engine.pid

    def _check(self, is_allowed: bool) -> None:
        if self.is_inherited:
            raise UsageError(
                f"transaction {self.gtid.text} was begun by the process that this one was forked from, and is ended "
                "there; begin another one"
            )
        if not is_allowed:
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
                is_late = self.state != State.ACTIVE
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
        return self.state == State.ACTIVE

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

    def _leave_open(self, state: State) -> State:
        """Move from an open state to ``state``, and return the previous state.

        If several threads or tasks try to end the transaction, one succeeds and the others get UsageError.
        """
        with self._ending:
            self.check_open()
            before, self.state = self.state, self.state.to(state)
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
            self.state = self.state.to(State.COMMITTING)
            self.busy = True
        started = time.perf_counter()
        try:
            yield from self._check_doomed()
            flow = prepare(self.gtid, self.branches, self.engine.log, self.engine.by, self.engine.enrollments)
            self.voted_yes = yield from self._observed(flow)
        except BaseException as error:
            # The transaction is certainly aborted, because only this process would write a commit decision for it.
            outcome = "heuristic" if isinstance(error, HeuristicOutcomeError) else "aborted"
            self._ended(State.ABORTED, outcome, started, error, logging.INFO)
            self.prepare_error = error if self.is_in_block else None
            self.let_go()
            raise
        self.state = self.state.to(State.PREPARED)

    def commit(self) -> Flow[DecisionRecord | None]:
        """Commit, or run the second phase if prepared. The result and errors are those of ``protocol.commit``."""
        decisions, by = self.engine.log, self.engine.by
        self._note_commit()
        was_prepared = self._leave_open(State.COMMITTING) == State.PREPARED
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
        except AbortedError as error:
            self._ended(State.ABORTED, "aborted", started, error, logging.INFO)
            raise
        except NotYetAppliedError as error:
            self._ended(State.COMMITTED, "not yet applied", started, error, logging.WARNING)
            raise
        except HeuristicOutcomeError as error:
            state = State.COMMITTED if error.decision == Decision.COMMIT.value else State.ABORTED
            self._ended(state, "heuristic", started, error, logging.ERROR)
            raise
        except BaseException as error:
            self._ended(State.IN_DOUBT, "in doubt", started, error, logging.WARNING)
            raise
        else:
            self._ended(State.COMMITTED, "committed", started, None, logging.DEBUG)
            return record
        finally:
            self.let_go()

    def _note_commit(self) -> None:
        def remains() -> bool:
            if self.state == State.COMMITTED:
                return self.write_set is not None or not all(enlisted.reads for enlisted in self.branches)
            return self.state != State.ABORTED or self._is_heuristic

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

    def _ended(
        self, state: State, outcome: str, started: float | None, error: BaseException | None, level: int
    ) -> None:
        """Set the final state, and report it to the metrics, the trace and the log."""
        self.state = self.state.to(state)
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
        was_prepared = self._leave_open(State.ABORTED) == State.PREPARED
        self._ended(State.ABORTED, "aborted", None, self.cause, logging.DEBUG)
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
                self.state = self.state.to(State.COMMITTED)
                raise UsageError(f"transaction {self.gtid} cannot be rolled back: {won.by} has committed it by hand")
            yield from self._end_readers()
        except InDoubtError:
            self.state = self.state.to(State.IN_DOUBT)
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
            return (self.is_in_block or self.state.is_open) and not self.is_inherited

        def has_abandoned() -> bool:
            return self.state == State.ABORTED and running() is not self.savepoints.owner

        if not self.state.is_open:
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
            self._block.is_aborted = self.state == State.ABORTED
            self._block.__exit__()
            self._block = None
        if self._trace is not None:
            self._trace.leave()

    def let_go(self) -> None:
        """Release all branches. Close any connection that still has a branch, so recovery can end the branch."""
        if self.engine.sweeper.running:
            for released in list(self.engine.sweeper.running.values()):
                released.add(self.gtid.text)
        for enlisted in self.branches:
            enlisted.participant.let_go(enlisted.branch)
        self.busy = False
