"""The transaction coordinator for asyncio.

Example::

    orders = Postgres("orders", "host=db1 dbname=shop user=app")
    stock = MariaDB("stock", host="db2", database="shop", user="app")
    async with Coordinator("127.0.0.1:7002", [orders, stock]) as coordinator:
        async with coordinator.transaction(timeout=5) as tx:
            connection = await tx.enlist(orders)
            await connection.execute("insert into orders ...")
            connection = await tx.enlist(stock)
            async with connection.cursor() as cursor:
                await cursor.execute("update stock set ...")
        # Here it has committed everywhere. Otherwise an exception says that it aborted or is in doubt.
"""

import asyncio
import logging
from collections.abc import Coroutine, Iterable
from contextlib import suppress
from inspect import isawaitable
from types import TracebackType
from typing import TYPE_CHECKING, Any

from quorate.clients.awaiting import Calls, must_await
from quorate.clients.kv.aio import Client
from quorate.common.time_units import SECOND
from quorate.errors import QuorateError, UsageError
from quorate.runtime.process import fork
from quorate.transactions.admin.doctor import diagnose
from quorate.transactions.admin.doctor.report import Diagnosis
from quorate.transactions.admin.operator import Operator
from quorate.transactions.coordinator import BATCH_DELAY, BaseCoordinator, BaseTransaction
from quorate.transactions.errors import ConfigurationError
from quorate.transactions.executors.aio import AsyncExecutor, discard_result
from quorate.transactions.framework_api import DJANGO, SQLALCHEMY, framework_of
from quorate.transactions.participants.database import BranchOptions
from quorate.transactions.participants.kv import AsyncKv
from quorate.transactions.protocol.records import DecisionRecord, amended
from quorate.transactions.protocol.recovery import SweepReport
from quorate.transactions.state import State

if TYPE_CHECKING:
    from quorate.transactions.sqlalchemy.enlisted import EnlistedResources

log = logging.getLogger("quorate.transactions")


class Coordinator(BaseCoordinator[Client, AsyncExecutor]):
    """A two-phase commit coordinator (an XA transaction manager) for asyncio.

    Use it with ``async with``, which calls ``start`` and ``close``. The arguments of the constructor are described in
    ``coordinator.BaseCoordinator``.

    Examples:
        >>> from quorate.transactions import Coordinator, Postgres
        >>> stock = Postgres("stock", postgres_url)
        >>> async with Coordinator(cluster.kv.hosts, [stock], space="pears") as coordinator:
        ...     async with coordinator.transaction() as tx:
        ...         database = await tx.enlist(stock)
        ...         cursor = await database.execute("update stock set units = units - 1 where item = 'pears'")
        ...         tx.kv.put("last-sale", b"pears")
        >>> store.get("last-sale").value
        b'pears'
    """

    _asynchronous = True
    _client_class = Client
    _executor_class = AsyncExecutor

    def _init_process_state(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()
        self._sweeper: asyncio.Task[None] | None = None
        self._completed: list[DecisionRecord] = []
        self._amend_task: asyncio.Task[None] | None = None

    def forked(self) -> None:
        """Leave the event loop and the connections to the parent after a fork."""
        fork.leave_to_parent((self._tasks, self._sweeper))
        self.engine.forked()
        self._init_process_state()

    async def __aenter__(self) -> Coordinator:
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

    def start(self) -> asyncio.Task[None]:
        """Check the participants and start the recovery sweeps. Transactions also work without this call.

        A coordinator that was closed can be started again, also on another event loop.

        Returns:
            The task of the check. Awaiting it raises ``ConfigurationError`` if a participant is misconfigured. That
            error is logged in any case.
        """
        if self._is_closed:
            self._open()
        if self._sweeper is None and self.engine.sweeper.every is not None:
            self._sweeper = asyncio.create_task(self._sweep_forever(self.engine.sweeper.every))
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
        """Stop the sweeps, wait up to 5 seconds for background commits, and close all connections."""
        if self._sweeper is not None:
            self._sweeper.cancel()
            with suppress(asyncio.CancelledError):
                await self._sweeper
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=5.0)
        await self._write_completed()
        await self.executor.run(self.engine.release())
        for pool in self.engine.pools.values():
            pool.close()
        for participant in self.engine.participants.values():
            closing = participant.close()
            if asyncio.iscoroutine(closing):
                await closing
        if self._client is not None:
            await self._client.close()
        self._is_closed = True

    # ---- Transactions

    def transaction(self, timeout: float | None = None) -> Transaction:
        """Create a transaction, for use with ``async with``.

        Inside a block of this coordinator, the new block joins that transaction and keeps its time limit.

        If an exception leaves the inner block, and you catch it, the outer block ends with ``AbortedError``, unless a
        savepoint around the inner block has undone it. Inside ``outside()``, a block begins an independent transaction.

        Committing or rolling back can take up to five seconds beyond the time limit.

        Args:
            timeout: The time limit in seconds (0.001 to 86,400), counted from this call, or None for the coordinator's.

        Raises:
            UsageError: An argument is invalid. Entering the block raises this error inside any other transaction.
        """
        if self._has_moved():
            raise UsageError("Django's settings name other databases now; close the coordinator and start it again")
        return Transaction(self, timeout)

    def in_background(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Run a coroutine in a task that ``close`` waits for."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def mark_completed(self, record: DecisionRecord) -> None:
        """Queue a log update saying that all participants have applied the decision, so recovery can skip them."""
        self._completed.append(amended(record, done=True))
        if self._amend_task is None:
            self._amend_task = self.in_background(self._write_completed_soon())

    async def _write_completed_soon(self) -> None:
        try:
            await asyncio.sleep(BATCH_DELAY / SECOND)
        finally:
            self._amend_task = None
        await self._write_completed()

    async def _write_completed(self) -> None:
        records, self._completed = self._completed, []
        if not records:
            return
        try:
            await self.executor.run(self._amend(records))
        except QuorateError as error:
            # Recovery will query the participants instead.
            log.info("completed transactions could not be marked in the log: %s", error)

    # ---- Recovery

    async def sweep(self) -> SweepReport:
        """Run one recovery sweep now.

        Returns:
            A report of the branches that were found and resolved.

        Raises:
            QuorateError: The decision log is unavailable.
        """
        return await self.executor.run(self.engine.sweeper.sweep_now())

    async def acknowledge(self, transactions: Iterable[str] | None, reason: str) -> list[str]:
        """Close heuristic outcomes after their data is checked or repaired, as ``txn resolve --acknowledge`` does.

        Args:
            transactions: The ids, such as those in ``sweep().unresolved``, or None for all that wait for an operator.
            reason: A note that is kept with each decision.

        Returns:
            The ids of the transactions that were closed.

        Raises:
            UsageError: A transaction is unknown, still prepared, or has nothing to acknowledge. In that case, no
                transaction is closed.
            QuorateError: The log or a participant is unavailable.
        """
        operator = Operator(self.engine.participants, self.engine.log, self.engine.space, self.engine.by)
        return [record.gtid.text for record in await self.executor.run(operator.acknowledge(transactions, reason))]

    async def doctor(self) -> Diagnosis:
        """Check the replication, timeouts, pooler and privileges of each participant, as ``quorate txn doctor`` does.

        You need not call ``start`` first. An unreachable or misconfigured server is reported as a finding, and raises
        no exception.
        """
        return await self.executor.run(diagnose(self.engine.participants, self.engine.log, self.engine.timeout))

    async def _sweep_forever(self, every: float) -> None:
        while True:
            try:
                await self.executor.run(self.engine.sweeper.sweep())
            except QuorateError as error:
                log.warning("the recovery sweep failed: %s", error)
            except Exception:
                log.exception("the recovery sweep failed")
            await asyncio.sleep(every)


async def _shielded(task: asyncio.Task[Any]) -> None:
    """Await a task that continues if the caller is cancelled. Its outcome then appears only in the log."""
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        task.add_done_callback(discard_result)
        raise


class Transaction(BaseTransaction):
    """A distributed transaction, created by ``Coordinator.transaction``.

    Leaving the ``async with`` block commits it. Leaving the block with an exception rolls it back. If you call one of
    the transaction's coroutines and forget to await it, the transaction is rolled back, and a ``UsageError`` names that
    call.

    Args:
        coordinator: The coordinator that created it.
        timeout: The time limit in seconds, or None for the coordinator's.
    """

    coordinator: Coordinator

    def __init__(self, coordinator: Coordinator, timeout: float | None) -> None:
        super().__init__(coordinator, timeout)
        self._calls: Calls = Calls() if self._outer is None else self._outer._calls
        self._kv: AsyncKv | None = None
        self._enlisted: EnlistedResources | None = None
        self._prepare_cancelled = False
        """True if the caller of ``prepare`` was cancelled.

        The transaction is then rolled back after the prepare, because nothing else would end it before its deadline.
        """

    async def __aenter__(self) -> Transaction:
        self._enter()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._outer is not None:
            self._end_inner(error)
            return
        try:
            with self._ending(error) as failure:
                if failure is None:
                    await self.commit()
                elif self._must_roll_back():
                    self._txn.cause = failure
                    await self.rollback()
                elif self.state == State.ABORTED and self._enlisted is not None:
                    from quorate.transactions.sqlalchemy.enlisted import in_greenlet

                    await in_greenlet(self._enlisted.abandon)
        finally:
            self._leave()

    def enlist(
        self, what: Any, resource: Any = None, *, isolation: str = "", read_only: bool = False
    ) -> Coroutine[Any, Any, Any]:
        """Start a branch of this transaction in a participant. Await the result.

        The supported drivers are psycopg 3, asyncpg, PyMySQL, mysqlclient, aiomysql and asyncmy. Take a connection from
        your own pool before the block, and return it afterwards. If you return it earlier, the transaction fails, and
        so may the statements of the connection's next user. If several tasks or threads share a participant, enlist it
        before you start them.

        The databases refuse ``set transaction isolation level`` inside a branch, so pass ``isolation``. With
        SQLAlchemy, use its own option ``isolation_level``. A branch is prepared even if it wrote nothing, unless it is
        ``read_only``.

        Args:
            what: One of three things. (1) A participant or its name. The coordinator then provides a connection. (2) An
                idle connection of your own, which you get back unchanged at the end. (3) A SQLAlchemy engine,
                connection or session (see ``quorate.transactions.sqlalchemy``).
            resource: The participant that the connection belongs to, or its name. It is needed only if the coordinator
                cannot identify the participant itself.
            isolation: The isolation level, such as "serializable". The default is the connection's level.
            read_only: If true, the database rejects writes and the branch costs no disk flush. Its locks are kept until
                the other branches have ended.

        Returns:
            The connection, inside the transaction. For a participant that is not a database, the result of its
            ``begin``. Enlisting a participant again returns the same object.

        Raises:
            UsageError: The transaction is not active, ``what`` cannot be enlisted, another task is enlisting it, or it
                is already enlisted without these options.
            ConfigurationError: The database is not set up for two-phase commit.
            ParticipantError: The participant failed to start the branch.
            AbortedError: The transaction's deadline has passed.
        """
        return self._calls.add("tx.enlist", (self._outer or self)._enlist(what, resource, isolation, read_only))

    async def _enlist(self, what: Any, resource: Any, isolation: str, read_only: bool) -> Any:
        modes = BranchOptions(isolation, read_only)
        framework = framework_of(what)
        if framework == DJANGO:
            raise UsageError("Django's connections are blocking: use quorate.transactions.sync.Coordinator")
        if framework == SQLALCHEMY:
            modes.check_none()
            from quorate.transactions.sqlalchemy.enlisted import EnlistedResources, in_greenlet

            if self._enlisted is None:
                self._enlisted = EnlistedResources(self)
            return await in_greenlet(self._enlisted.enlist, what, resource)
        handle = (await self.coordinator.executor.run(self._txn.enlist(what, resource, modes))).handle
        if isinstance(handle, AsyncKv):
            handle._calls = self._calls
        return handle

    @property
    def kv(self) -> AsyncKv:
        """The keys of the store that holds the decision log, as part of this transaction.

        Raises:
            UsageError: The decision log is not in the key-value store, or the transaction is not active.
        """
        if self._outer is not None:
            return self._outer.kv
        if self._kv is None:
            self._kv = AsyncKv(self._kv_client(Client))
            self._kv._calls = self._calls
            self._txn.savepoints.write_set = self._kv.write_set
        return self._kv

    @must_await("tx", ends=True)
    async def prepare(self) -> None:
        """Run only the first phase. Afterwards the transaction can only be committed or rolled back.

        Raises:
            AbortedError: A participant voted no, or the deadline passed.
            UsageError: The transaction is not active, or an earlier call was not awaited.
        """
        task = self.coordinator.in_background(self._prepare())
        try:
            await _shielded(task)
        except asyncio.CancelledError:
            self._prepare_cancelled = True
            raise

    async def _check_awaited(self) -> None:
        """Roll back and raise UsageError if the application has forgotten an ``await``."""
        if self._txn.state.is_open and (forgotten := self._calls.not_awaited()):
            error = self._txn.cause = UsageError(f"transaction {self.gtid} is rolled back, because {forgotten}")
            await self._rollback()
            raise error

    async def _prepare(self) -> None:
        await self._check_awaited()
        try:
            await self.coordinator.executor.run(self._txn.prepare())
        except BaseException:
            await self._return_sessions()
            raise
        if self._prepare_cancelled:
            await self._rollback()

    async def _return_sessions(self) -> None:
        self._txn.return_sessions()
        await self.coordinator.executor.run(self._txn.restore_sessions())

    async def _call_hooks(self) -> None:
        for hook in self._txn.due_hooks():
            try:
                called = hook()
                if isawaitable(called):
                    await called
            except Exception:
                self._txn.hook_failed(hook)

    @must_await("tx", ends=True)
    async def commit(self) -> None:
        """Commit the transaction, and run its ``on_commit`` hooks. The commit continues if the caller is cancelled.

        Raises:
            AbortedError: The transaction is rolled back everywhere.
            NotYetAppliedError: The transaction is committed, but recovery must still notify some participants.
            InDoubtError: The outcome is unknown to this process. All participants will still reach the same one.
            HeuristicOutcomeError: A branch was ended against the decision, and the data must be repaired by hand.
            UsageError: The call is inside the block, the transaction has ended, or an earlier call was not awaited.
        """
        self._refuse_in_block("commit")
        try:
            if self._enlisted is None:
                await self.end_by_commit()
            else:
                from quorate.transactions.sqlalchemy.enlisted import in_greenlet

                await in_greenlet(self._enlisted.commit)
        finally:
            await self._call_hooks()

    async def end_by_commit(self) -> None:
        """Commit without going through SQLAlchemy."""
        # The commit runs to its end even if the caller is cancelled.
        task = self.coordinator.in_background(self._commit())
        try:
            await _shielded(task)
        except asyncio.CancelledError:
            if not task.done():
                self.coordinator.in_background(self._call_hooks_after(task))
            raise

    async def _call_hooks_after(self, commit: asyncio.Task[None]) -> None:
        await asyncio.wait({commit})
        await self._call_hooks()

    async def _commit(self) -> None:
        await self._check_awaited()
        try:
            record = await self.coordinator.executor.run(self._txn.commit())
        finally:
            await self._return_sessions()
        if record is not None:
            self.coordinator.mark_completed(record)

    @must_await("tx", ends=True)
    async def rollback(self) -> None:
        """Roll back all branches.

        Raises:
            HeuristicOutcomeError: A branch was committed outside the coordinator.
            InDoubtError: The transaction is prepared, and the decision log does not respond. Recovery ends it.
            UsageError: The call is inside the block, the transaction has ended, or it was committed by hand.
        """
        self._refuse_in_block("rollback")
        if self._enlisted is None:
            await self.end_by_rollback()
        else:
            from quorate.transactions.sqlalchemy.enlisted import in_greenlet

            await in_greenlet(self._enlisted.rollback)

    async def end_by_rollback(self) -> None:
        """Roll back without going through SQLAlchemy."""
        await _shielded(self.coordinator.in_background(self._rollback()))

    async def _rollback(self) -> None:
        try:
            await self.coordinator.executor.run(self._txn.rollback())
        finally:
            await self._return_sessions()
