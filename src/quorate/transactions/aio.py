"""The coordinator for asyncio.

orders = Postgres("orders", "host=db1 dbname=shop user=app")
stock = MariaDB("stock", host="db2", database="shop", user="app")

async with Coordinator("127.0.0.1:7002", [orders, stock]) as coordinator:
    async with coordinator.transaction(timeout=5) as tx:
        connection = await tx.enlist(orders)
        await connection.execute("insert into orders …")
        connection = await tx.enlist(stock)
        async with connection.cursor() as cursor:
            await cursor.execute("update stock set …")
    # here it is committed everywhere, or an exception says that it is nowhere, or names it as in doubt
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from inspect import isawaitable
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any

from quorate.errors import QuorateError, UsageError
from quorate.kv.client.aio import Client
from quorate.runtime.process import fork
from quorate.transactions import config
from quorate.transactions.drivers import DJANGO, SQLALCHEMY, framework_of
from quorate.transactions.drivers.session import BranchOptions
from quorate.transactions.drivers.zookeeper import SCHEME
from quorate.transactions.engine import APPLYING_MAX, OPEN, SWEEP_SECONDS, Engine, TransactionState, early_of, finished
from quorate.transactions.errors import ConfigurationError
from quorate.transactions.executors.aio import AsyncExecutor, StepHook, discard_result, no_hook
from quorate.transactions.gtid import Gtid
from quorate.transactions.logs.kv import KvLog
from quorate.transactions.logs.local import LocalLog
from quorate.transactions.logs.zookeeper import ZooKeeperLog
from quorate.transactions.participants.znodes import AsyncZnodes
from quorate.transactions.protocol.commit import CommitResult
from quorate.transactions.protocol.decision_log import DecisionLog
from quorate.transactions.protocol.flow import call_method
from quorate.transactions.protocol.records import DecisionRecord
from quorate.transactions.protocol.recovery import KEEP_SECONDS, SweepReport
from quorate.transactions.write_set import AsyncKv, log_for

if TYPE_CHECKING:
    from quorate.transactions.sqlalchemy.enlisted import EnlistedResources

log = logging.getLogger("quorate.transactions")
_CLOSE_SECONDS = 5.0
_BATCH_SECONDS = 0.1


class Coordinator:
    """``decisions``: the address of a store's member, of a ZooKeeper ensemble (``zookeeper://host:port,host:port/chroot``), the path of a file, or a
    DecisionLog. ``participants``: all that may take part, for recovery looks
    after each of them. ``key``: the file of the key for coordinators, if a store on another machine has the decisions. ``space``: a name that all who share these databases and decisions use. ``timeout``: seconds, of a transaction.
    ``acknowledge``: "applied" (a commit returns when every participant has committed) or "decided" (when it is sure that they will).
    ``sweep_every``: seconds between rounds of recovery, of all coordinators together; None: this one makes none by itself.

    Raises UsageError, StorageError.
    """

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
        self.engine = Engine(chosen, participants, space, timeout, acknowledge, sweep_every, keep)
        self.executor = AsyncExecutor(watch)
        self._owns_log = chosen is not decisions
        self._closed = False
        self._begin()
        fork.register(self)

    def _begin(self) -> None:
        """What is each process's own."""
        self._tasks: set[asyncio.Task[Any]] = set()
        self._sweeper: asyncio.Task[None] | None = None
        self._followed: list[DecisionRecord] = []
        self._noting: asyncio.Task[None] | None = None
        self.applying = 0

    def forked(self) -> None:
        """In the child of a fork: the event loop and the connections are the parent's."""
        fork.leave_to_parent((self._tasks, self._sweeper))
        self.engine.forked()
        self._begin()

    @classmethod
    def from_file(cls, file: str | Path, **options: Any) -> "Coordinator":
        """As the file says (``config``), but for ``options``. Raises ConfigError, and what making one does."""
        return cls(**config.load(file).options(options))

    @property
    def metrics(self) -> Any:
        return self.engine.metrics

    async def __aenter__(self) -> "Coordinator":
        try:
            await self.start()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def start(self) -> "asyncio.Task[None]":
        """Look at the participants, and begin to sweep. Transactions can do without. The task, if awaited, raises ConfigurationError if a participant cannot take
        part; the log tells it in any case."""
        if self._sweeper is None and self.engine.sweep_every is not None:
            self._sweeper = asyncio.create_task(self._sweep_always(self.engine.sweep_every))
        checking = self.in_background(self._check())
        checking.add_done_callback(discard_result)
        return checking

    async def _check(self) -> None:
        try:
            await self.executor.run(self.engine.check())
        except ConfigurationError as error:
            log.error("%s", error)
            raise

    async def close(self) -> None:
        if self._sweeper is not None:
            self._sweeper.cancel()
            with suppress(asyncio.CancelledError):
                await self._sweeper
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=_CLOSE_SECONDS)
        await self._note()
        for pool in self.engine.pools.values():
            pool.close()
        for participant in self.engine.participants.values():
            closing = participant.close()
            if asyncio.iscoroutine(closing):
                await closing
        if self._owns_log:
            await asyncio.to_thread(self.engine.log.close)
        if self._client is not None:
            await self._client.close()

    # ---- transactions

    def transaction(self, timeout: float | None = None, *, acknowledge: str | None = None) -> "Transaction":
        """For ``async with``."""
        return Transaction(self, self.engine.new_gtid(timeout), early_of(self.engine, acknowledge))

    def begin(self, gtid: Gtid) -> "Transaction":
        """A transaction that SQLAlchemy named before."""
        return Transaction(self, gtid, False)

    def bind(self, engine: Any, participant: Any = None, *, timeout: float | None = None) -> Any:
        """Make this coordinator decide the two-phase transactions of a SQLAlchemy engine, see ``quorate.transactions.sqlalchemy``. The engine."""
        from quorate.transactions.sqlalchemy import bind

        return bind(self, engine, participant, timeout=timeout)

    def in_background(self, work: Coroutine[Any, Any, Any]) -> "asyncio.Task[Any]":
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def followed(self, record: DecisionRecord) -> None:
        """All participants have followed: written down when there is time, so that recovery need not ask them."""
        self._followed.append(finished(record))
        if self._noting is None:
            self._noting = self.in_background(self._note_soon())

    async def _note_soon(self) -> None:
        try:
            await asyncio.sleep(_BATCH_SECONDS)
        finally:
            self._noting = None
        await self._note()

    async def _note(self) -> None:
        records, self._followed = self._followed, []
        if not records:
            return
        try:
            await self.executor.run(call_method("log: amend", self.engine.log, "amend", records))
        except QuorateError as error:
            # recovery asks the participants instead
            log.info("finished transactions were not noted: %s", error)

    # ---- recovery

    async def sweep(self) -> SweepReport:
        """A round of recovery, now. Raises QuorateError if the decision log is unavailable."""
        return await self.executor.run(self.engine.sweep_now())

    async def _sweep_always(self, every: float) -> None:
        while True:
            try:
                await self.executor.run(self.engine.sweep())
            except QuorateError as error:
                log.warning("no recovery this time: %s", error)
            except Exception:
                log.exception("no recovery this time")
            await asyncio.sleep(every)


async def _shielded(task: "asyncio.Task[Any]") -> None:
    """What comes of it; it goes on if whoever waits is cancelled, and what comes of it then is in the log alone."""
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        task.add_done_callback(discard_result)
        raise


class Transaction:
    """Made by ``Coordinator.transaction``. Leaving the block commits, leaving it by an exception rolls back."""

    def __init__(self, coordinator: Coordinator, gtid: Gtid, early: bool) -> None:
        self.coordinator = coordinator
        self._txn = TransactionState(coordinator.engine, gtid, early)
        self._kv: AsyncKv | None = None
        self._enlisted: EnlistedResources | None = None
        self._znodes: AsyncZnodes | None = None
        self._is_forsaken = False
        """Whoever waited for its prepare was cancelled: nobody would end it before its time is up."""

    @property
    def gtid(self) -> str:
        return self._txn.gtid.text

    @property
    def state(self) -> str:
        """``active``, ``prepared``, ``committing``, ``committed``, ``aborted`` or ``in doubt``."""
        return self._txn.state

    async def __aenter__(self) -> "Transaction":
        self._txn.enter()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if self._txn.state not in OPEN or (error is not None and self._txn.is_inherited):
                return
            if error is None:
                await self.commit()
            else:
                self._txn.cause = error
                await self.rollback()
        finally:
            self._txn.leave()

    async def enlist(self, what: Any, resource: Any = None, *, isolation: str = "", read_only: bool = False) -> Any:
        """Take part with a connection (idle, and the caller's: it is handed back as it was), or with a participant, or with the participant of that name,
        for which a connection is opened. The connection, in the transaction; of other participants what their ``begin`` gives.

        ``resource``: which participant a connection belongs to, where that cannot be seen from it. ``isolation``: the level, such as "serializable"; by default the
        connection's. ``read_only``: the program only reads there. The database refuses writes, and the branch costs no flush; locks are kept until the others are at
        their end. Raises UsageError, ConfigurationError,
        ParticipantError, Aborted if the time is up. Engines, connections and sessions of SQLAlchemy: see ``quorate.transactions.sqlalchemy``.
        """
        modes = BranchOptions(isolation, read_only)
        framework = framework_of(what)
        if framework == DJANGO:
            raise UsageError("Django's connections wait in their thread: use quorate.transactions.sync.Coordinator")
        if framework == SQLALCHEMY:
            modes.check_none()
            from quorate.transactions.sqlalchemy.enlisted import EnlistedResources, in_greenlet

            if self._enlisted is None:
                self._enlisted = EnlistedResources(self)
            return await in_greenlet(self._enlisted.enlist, what, resource)
        work = self._txn
        participant, session, part = work.find(what, resource)
        if participant is None and session is not None:
            participant, session, part = await self.coordinator.executor.run(work.identify(session))
        if part is not None:
            return part.given
        given = None if session is None else what
        return (await self.coordinator.executor.run(work.begin(participant, session, given, modes))).given

    @property
    def kv(self) -> "AsyncKv":
        """Keys of the store that the decisions lie in, of whatever shards."""
        if self._kv is None:
            self._txn.check_active()
            decisions = log_for("kv", KvLog, self.coordinator.engine.log)
            if not isinstance(decisions.client, Client):
                raise UsageError("the decision log's client is of the other kind than the coordinator")
            self._kv = AsyncKv(decisions.client)
            self._txn.write_set = self._kv.write_set
        return self._kv

    async def prepare(self) -> None:
        """The first half of a commit alone: after it the transaction can only be committed or rolled back. Raises Aborted."""
        task = self.coordinator.in_background(self._prepare())
        try:
            await _shielded(task)
        except asyncio.CancelledError:
            self._is_forsaken = True
            raise

    async def _prepare(self) -> None:
        try:
            await self.coordinator.executor.run(self._txn.prepare())
        except BaseException:
            self._txn.return_sessions()
            raise
        if self._is_forsaken:
            await self._rollback()

    @property
    def znodes(self) -> "AsyncZnodes":
        """Znodes of the ensemble that the decisions lie in."""
        self._txn.check_active()
        if self._znodes is None:
            decisions = log_for("znodes", ZooKeeperLog, self.coordinator.engine.log)
            self._znodes = AsyncZnodes(decisions.ensemble, self.coordinator.executor)
            self._txn.write_set = self._znodes.write_set
        return self._znodes

    def on_commit(self, hook: Callable[[], Any]) -> None:
        """Have ``hook``, a function or a coroutine function, called once the transaction is committed, in the order in which they were given, before ``commit`` returns; never if it
        is aborted or in doubt. An exception of a hook is logged, and changes nothing."""
        self._txn.on_commit(hook)

    async def _call_hooks(self) -> None:
        for hook in self._txn.due_hooks():
            try:
                called = hook()
                if isawaitable(called):
                    await called
            except Exception:
                self._txn.hook_failed(hook)

    async def commit(self) -> None:
        """Raises Aborted, InDoubt, NotYetApplied, HeuristicOutcome."""
        try:
            if self._enlisted is None:
                await self.end_by_commit()
            else:
                from quorate.transactions.sqlalchemy.enlisted import in_greenlet

                await in_greenlet(self._enlisted.commit)
        finally:
            await self._call_hooks()

    async def end_by_commit(self) -> None:
        """``commit`` without SQLAlchemy's part in it."""
        # if the caller is cancelled while it is decided, it goes on to its end
        task = self.coordinator.in_background(self._commit())
        try:
            await _shielded(task)
        except asyncio.CancelledError:
            if not task.done():
                self.coordinator.in_background(self._call_hooks_after(task))
            raise

    async def _call_hooks_after(self, commit: "asyncio.Task[None]") -> None:
        await asyncio.wait({commit})
        await self._call_hooks()

    async def _commit(self) -> None:
        work, executor = self._txn, self.coordinator.executor
        try:
            ended: CommitResult = await executor.run(work.commit())
        except BaseException:
            self._txn.return_sessions()
            raise
        if ended.applied:
            self._txn.return_sessions()
            if ended.decided is not None:
                self.coordinator.followed(ended.decided)
        elif self.coordinator.applying < APPLYING_MAX:
            self.coordinator.in_background(self._apply(ended))
        else:
            # more is decided than can be applied: whoever adds to it waits
            await self._apply(ended)

    async def _apply(self, ended: CommitResult) -> None:
        self.coordinator.applying += 1
        try:
            record = await self.coordinator.executor.run(self._txn.apply(ended))
        except Exception:
            log.exception("%s is committed, and was not applied", self.gtid, extra={"gtid": self.gtid})
            return
        finally:
            self.coordinator.applying -= 1
            self._txn.return_sessions()
        if record is not None:
            self.coordinator.followed(record)

    async def rollback(self) -> None:
        if self._enlisted is None:
            await self.end_by_rollback()
        else:
            from quorate.transactions.sqlalchemy.enlisted import in_greenlet

            await in_greenlet(self._enlisted.rollback)

    async def end_by_rollback(self) -> None:
        """``rollback`` without SQLAlchemy's part in it."""
        await _shielded(self.coordinator.in_background(self._rollback()))

    async def _rollback(self) -> None:
        try:
            await self.coordinator.executor.run(self._txn.rollback())
        finally:
            self._txn.return_sessions()
