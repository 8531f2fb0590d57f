"""The coordinator for programs without an event loop; any thread may use it.

    with Coordinator("127.0.0.1:7002", [orders, stock]) as coordinator:
        with coordinator.transaction(timeout=5) as tx:
            tx.enlist(orders).execute("insert into orders …")
            with tx.enlist(stock).cursor() as cursor:
                cursor.execute("update stock set …")

What is asked of several participants at once is sent to all, and waited for in the calling thread; one thread of the coordinator's own
sweeps, and does what is left to do after a commit.
"""

import logging
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any

from quorate.errors import QuorateError, UsageError
from quorate.kv.client.sync import Client
from quorate.runtime.process import fork
from quorate.transactions import config
from quorate.transactions.drivers import DJANGO, SQLALCHEMY, framework_of
from quorate.transactions.drivers.session import DEFAULT_OPTIONS, BranchOptions, Session
from quorate.transactions.drivers.zookeeper import SCHEME
from quorate.transactions.engine import (
    APPLYING_MAX,
    COMMITTED,
    ENDED,
    OPEN,
    SWEEP_SECONDS,
    Engine,
    TransactionState,
    early_of,
    finished,
)
from quorate.transactions.errors import AbortedError
from quorate.transactions.executors.aio import StepHook, no_hook
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.gtid import Gtid
from quorate.transactions.logs.kv import KvLog
from quorate.transactions.logs.local import LocalLog
from quorate.transactions.logs.zookeeper import ZooKeeperLog
from quorate.transactions.participants.znodes import Znodes
from quorate.transactions.protocol.commit import CommitResult, EnlistedBranch
from quorate.transactions.protocol.decision_log import DecisionLog
from quorate.transactions.protocol.flow import Flow, call_method
from quorate.transactions.protocol.records import DecisionRecord
from quorate.transactions.protocol.recovery import KEEP_SECONDS, SweepReport
from quorate.transactions.write_set import SyncKv, log_for

if TYPE_CHECKING:
    from quorate.transactions.django import AtomicBlock
    from quorate.transactions.sqlalchemy.enlisted import EnlistedResources

log = logging.getLogger("quorate.transactions")
_BATCH_SECONDS = 0.1
_THREADS = 16


class Coordinator:
    """See ``aio.Coordinator``."""

    def __init__(
        self,
        decisions: str | Path | DecisionLog,
        participants: Iterable[Any] = (),
        *,
        key: str | Path = "",
        space: str = "default",
        timeout: float = 5.0,
        acknowledge: str = "applied",
        sweep_every: float | None = SWEEP_SECONDS,
        keep: float = KEEP_SECONDS,
        watch: StepHook = no_hook,
    ) -> None:
        self._client: Client | None = None
        chosen: DecisionLog
        if isinstance(decisions, Path):
            chosen = LocalLog(decisions)
        elif isinstance(decisions, str) and decisions.startswith(SCHEME):
            chosen = ZooKeeperLog(decisions, space)
        elif isinstance(decisions, str):
            self._client = Client(decisions, key=key)
            chosen = KvLog(self._client, space)
        else:
            chosen = decisions
        self.engine = Engine(chosen, participants, space, timeout, acknowledge, sweep_every, keep, False)
        self._owns_log = chosen is not decisions
        self.executor = BlockingExecutor(watch)
        self._closing = False
        self._sweeping = False
        self._begin()
        fork.register(self)

    def _begin(self) -> None:
        """What is each process's own. Threads are started when there is something to do."""
        self.threads = self.executor.threads = ThreadPoolExecutor(_THREADS, "quorate-transactions")
        self._appliers = ThreadPoolExecutor(_THREADS, "quorate-transactions-later")
        """Of their own, for they wait for what ``threads`` do."""
        self._followed: list[DecisionRecord] = []
        self._applying = 0
        self._work_to_do = threading.Condition()
        self._helper: threading.Thread | None = None

    def forked(self) -> None:
        """In the child of a fork: threads are gone, connections are the parent's."""
        fork.leave_to_parent((self.threads, self._appliers))
        self.engine.forked()
        self._begin()

    @classmethod
    def from_file(cls, file: str | Path, **options: Any) -> "Coordinator":
        """As the file says (``config``), but for ``options``. Raises ConfigError, and what making one does."""
        return cls(**config.load(file).options(options))

    @property
    def metrics(self) -> Any:
        return self.engine.metrics

    def __enter__(self) -> "Coordinator":
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def start(self) -> None:
        """Look at the participants, and begin to sweep. Transactions can do without. Raises ConfigurationError if a participant cannot take part; of one
        that is out of reach the log tells."""
        self.executor.run(self.engine.check())
        with self._work_to_do:
            self._sweeping = self.engine.sweep_every is not None
            self._wake_helper()

    def close(self) -> None:
        with self._work_to_do:
            if self._closing:
                return
            self._closing = True
            self._work_to_do.notify()
        if self._helper is not None:
            self._helper.join()
        self._appliers.shutdown()
        self.threads.shutdown()
        for pool in self.engine.pools.values():
            pool.close()
        for participant in self.engine.participants.values():
            participant.close()
        if self._owns_log:
            self.engine.log.close()
        if self._client is not None:
            self._client.close()

    # ---- transactions

    def transaction(self, timeout: float | None = None, *, acknowledge: str | None = None) -> "Transaction":
        """For ``with``."""
        if self._sweeping and self._helper is None:
            # in the child of a fork
            self.start()
        return Transaction(self, self.engine.new_gtid(timeout), early_of(self.engine, acknowledge))

    def begin(self, gtid: Gtid) -> "Transaction":
        """A transaction that SQLAlchemy named before."""
        return Transaction(self, gtid, False)

    def bind(self, engine: Any, participant: Any = None, *, timeout: float | None = None) -> Any:
        """Make this coordinator decide the two-phase transactions of a SQLAlchemy engine, see ``quorate.transactions.sqlalchemy``. The engine."""
        from quorate.transactions.sqlalchemy import bind

        return bind(self, engine, participant, timeout=timeout)

    def followed(self, record: DecisionRecord) -> None:
        """All participants have followed: written down when there is time, so that recovery need not ask them."""
        with self._work_to_do:
            self._followed.append(finished(record))
            if len(self._followed) == 1:
                self._wake_helper()

    def later(self, work: Callable[[], None]) -> bool:
        """Do it in a thread of ours; False if they have enough to do."""
        with self._work_to_do:
            if self._closing or self._applying >= APPLYING_MAX:
                return False
            self._applying += 1
            self._appliers.submit(self._do, work)
            return True

    def _do(self, work: Callable[[], None]) -> None:
        try:
            work()
        finally:
            with self._work_to_do:
                self._applying -= 1

    # ---- the helper

    def _wake_helper(self) -> None:
        if self._helper is None:
            self._helper = threading.Thread(target=self._help, name="quorate-transactions-helper", daemon=True)
            self._helper.start()
        self._work_to_do.notify()

    def _help(self) -> None:
        sweep_at = 0.0
        while True:
            with self._work_to_do:
                while not (self._followed or self._closing):
                    wait = None if not self._sweeping else sweep_at - time.monotonic()
                    if wait is not None and wait <= 0:
                        break
                    self._work_to_do.wait(wait)
                closing = self._closing
                if self._followed and not closing:
                    # more will follow
                    self._work_to_do.wait(_BATCH_SECONDS)
                records, self._followed = self._followed, []
            if records:
                self._guarded("finished transactions were not noted", partial(self._note, records))
            if closing:
                return
            if self._sweeping and time.monotonic() >= sweep_at:
                self._guarded("no recovery this time", lambda: self.executor.run(self.engine.sweep()))
                sweep_at = time.monotonic() + (self.engine.sweep_every or 0.0)

    def _note(self, records: list[DecisionRecord]) -> None:
        self.executor.run(call_method("log: amend", self.engine.log, "amend", records))

    def _guarded(self, what: str, do: Callable[[], Any]) -> None:
        try:
            do()
        except QuorateError as error:
            log.warning("%s: %s", what, error)
        except Exception:
            log.exception(what)

    def sweep(self) -> SweepReport:
        """A round of recovery, now. Raises QuorateError if the decision log is unavailable."""
        return self.executor.run(self.engine.sweep_now())


class Transaction:
    """Made by ``Coordinator.transaction``. Leaving the block commits, leaving it by an exception rolls back."""

    def __init__(self, coordinator: Coordinator, gtid: Gtid, early: bool) -> None:
        self.coordinator = coordinator
        self._txn = TransactionState(coordinator.engine, gtid, early)
        self._kv: SyncKv | None = None
        self._enlisted: EnlistedResources | None = None
        self._blocks: list[AtomicBlock] = []
        """Of Django."""
        self._znodes: Znodes | None = None

    @property
    def gtid(self) -> str:
        return self._txn.gtid.text

    @property
    def state(self) -> str:
        """``active``, ``prepared``, ``committing``, ``committed``, ``aborted`` or ``in doubt``."""
        return self._txn.state

    def __enter__(self) -> "Transaction":
        self._txn.enter()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if self._txn.state not in OPEN or (error is not None and self._txn.is_inherited):
                return
            if error is None:
                self.commit()
            else:
                self._txn.cause = error
                self.rollback()
        finally:
            self._txn.leave()

    def enlist(self, what: Any, resource: Any = None, *, isolation: str = "", read_only: bool = False) -> Any:
        """See ``aio.Transaction.enlist``. Connections of Django: see ``quorate.transactions.django``."""
        modes = BranchOptions(isolation, read_only) if isolation or read_only else DEFAULT_OPTIONS
        framework = framework_of(what)
        if framework:
            modes.check_none()
        if framework == DJANGO:
            from quorate.transactions.django import enlist

            self._txn.check_active()
            return enlist(self, self._blocks, what, resource)
        if framework == SQLALCHEMY:
            if self._enlisted is None:
                from quorate.transactions.sqlalchemy.enlisted import EnlistedResources

                self._enlisted = EnlistedResources(self)
            return self._enlisted.enlist(what, resource)
        return self._take(what, resource, modes).given

    def take(self, connection: Any, resource: Any) -> Session:
        """Have a driver's connection take part. Its session. Raises as ``enlist`` does."""
        part = self._take(connection, resource)
        session: Session = part.participant.session_of(part.branch)
        return session

    def _take(self, what: Any, resource: Any, modes: BranchOptions = DEFAULT_OPTIONS) -> EnlistedBranch:
        work = self._txn
        participant, session, part = work.find(what, resource)
        if participant is None and session is not None:
            participant, session, part = self.coordinator.executor.run(work.identify(session))
        if part is not None:
            return part
        given = None if session is None else what
        return self.coordinator.executor.run(work.begin(participant, session, given, modes))

    @property
    def kv(self) -> "SyncKv":
        """Keys of the store that the decisions lie in, of whatever shards."""
        if self._kv is None:
            self._txn.check_active()
            decisions = log_for("kv", KvLog, self.coordinator.engine.log)
            if not isinstance(decisions.client, Client):
                raise UsageError("the decision log's client is of the other kind than the coordinator")
            self._kv = SyncKv(decisions.client)
            self._txn.write_set = self._kv.write_set
        return self._kv

    @property
    def znodes(self) -> "Znodes":
        """Znodes of the ensemble that the decisions lie in."""
        self._txn.check_active()
        if self._znodes is None:
            decisions = log_for("znodes", ZooKeeperLog, self.coordinator.engine.log)
            self._znodes = Znodes(decisions.ensemble, self.coordinator.executor)
            self._txn.write_set = self._znodes.write_set
        return self._znodes

    def on_commit(self, hook: Callable[[], Any]) -> None:
        """Have ``hook`` called once the transaction is committed, in the order in which they were given, in the thread that commits; never if it is aborted or
        in doubt. An exception of a hook is logged, and changes nothing."""
        self._txn.on_commit(hook)

    def conclude(self) -> None:
        """After the end, in the thread of the program: Django's connections are its own again, and hooks are called."""
        if self._txn.state not in ENDED:
            return
        hooks = self._txn.due_hooks()
        blocks, self._blocks = self._blocks, []
        for block in blocks:
            hooks += block.leave(self._txn.state == COMMITTED)
        for hook in hooks:
            try:
                hook()
            except Exception:
                self._txn.hook_failed(hook)

    def commit(self) -> None:
        """Raises Aborted, InDoubt, NotYetApplied, HeuristicOutcome."""
        try:
            self._check_django()
            if self._enlisted is None:
                self.end_by_commit()
            else:
                self._enlisted.commit()
        finally:
            self.conclude()

    def _check_django(self) -> None:
        """Raises Aborted if it would not commit."""
        for block in self._blocks:
            why, cause = block.why_not()
            if why:
                self._roll_back()
                raise AbortedError(self.gtid, why) from cause

    def end_by_commit(self) -> None:
        """``commit`` without SQLAlchemy's part in it."""
        ended = self._half(self._txn.commit())
        if not ended.applied and not self.coordinator.later(lambda: self.apply(ended)):
            # more is decided than can be applied: whoever adds to it waits
            self.apply(ended)

    # ---- a commit in halves, for bridges to what has a two-phase commit of its own

    def prepare(self) -> None:
        """Have all vote: after it the transaction can only be committed or rolled back. Raises Aborted."""
        try:
            self.coordinator.executor.run(self._txn.prepare())
        except BaseException:
            self._txn.return_sessions()
            raise

    def decide(self) -> CommitResult:
        """Take the decision. Unless it is applied already, ``apply`` has to follow. Raises Aborted, InDoubt."""
        return self._half(self._txn.decide())

    def _half(self, flow: Flow[CommitResult]) -> CommitResult:
        try:
            ended = self.coordinator.executor.run(flow)
        except BaseException:
            self._txn.return_sessions()
            raise
        if ended.applied:
            self._txn.return_sessions()
            if ended.decided is not None:
                self.coordinator.followed(ended.decided)
        return ended

    def apply(self, ended: CommitResult) -> None:
        """Carry out what was decided; what cannot be reached is left to recovery."""
        try:
            record = self.coordinator.executor.run(self._txn.apply(ended))
        except Exception:
            log.exception("%s is committed, and was not applied", self.gtid, extra={"gtid": self.gtid})
            return
        finally:
            self._txn.return_sessions()
        if record is not None:
            self.coordinator.followed(record)

    def rollback(self) -> None:
        try:
            self._roll_back()
        finally:
            self.conclude()

    def _roll_back(self) -> None:
        if self._enlisted is None:
            self.end_by_rollback()
        else:
            self._enlisted.rollback()

    def end_by_rollback(self) -> None:
        """``rollback`` without SQLAlchemy's part in it."""
        try:
            self.coordinator.executor.run(self._txn.rollback())
        finally:
            self._txn.return_sessions()
