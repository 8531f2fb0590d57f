"""The transaction coordinator for blocking code. It is thread-safe.

Example::

    with Coordinator("127.0.0.1:7002", [orders, stock]) as coordinator:
        with coordinator.transaction(timeout=5) as tx:
            tx.enlist(orders).execute("insert into orders ...")
            with tx.enlist(stock).cursor() as cursor:
                cursor.execute("update stock set ...")

Requests to several participants are sent to all of them at once, and the calling thread waits for the responses. A
background thread runs the recovery sweeps and the bookkeeping after commits.
"""

import logging
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any

from quorate.clients.awaiting import refuse_coroutine
from quorate.clients.kv.sync import Client
from quorate.common.time_units import SECOND
from quorate.errors import QuorateError, UsageError
from quorate.runtime.process import fork
from quorate.transactions.admin.doctor import diagnose
from quorate.transactions.admin.doctor.report import Diagnosis
from quorate.transactions.admin.operator import Operator
from quorate.transactions.coordinator import BATCH_DELAY, BaseCoordinator, BaseTransaction
from quorate.transactions.errors import AbortedError
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.framework_api import DJANGO, SQLALCHEMY, framework_of
from quorate.transactions.participants.database import DEFAULT_OPTIONS, BranchOptions
from quorate.transactions.participants.kv import SyncKv
from quorate.transactions.protocol.records import DecisionRecord, amended
from quorate.transactions.protocol.recovery import SweepReport
from quorate.transactions.state import State

if TYPE_CHECKING:
    from quorate.transactions.django import AtomicBlock
    from quorate.transactions.sqlalchemy.enlisted import EnlistedResources

log = logging.getLogger("quorate.transactions")
_THREADS = 64
"""The maximum number of blocking calls to participants and the log that run in parallel."""


class Coordinator(BaseCoordinator[Client, BlockingExecutor]):
    """A two-phase commit coordinator (an XA transaction manager) for blocking code.

    Use it with ``with``, which calls ``start`` and ``close``. The arguments of the constructor are described in
    ``coordinator.BaseCoordinator``.

    You can create a coordinator before your server forks, but a transaction must end in the process that began it. With
    OpenTelemetry, each transaction has a span named ``transaction``.

    Examples:
        >>> from quorate.transactions import Postgres
        >>> from quorate.transactions.sync import Coordinator
        >>> stock = Postgres("stock", postgres_url)
        >>> with Coordinator(cluster.kv.hosts, [stock], space="apples") as coordinator:
        ...     with coordinator.transaction() as tx:
        ...         cursor = tx.enlist(stock).execute("update stock set units = units - 1 where item = 'apples'")
        ...         tx.kv.put("last-sale", b"apples")
        >>> store.get("last-sale").value
        b'apples'
    """

    _asynchronous = False
    _client_class = Client
    _executor_class = BlockingExecutor
    _sweeping = False
    _is_suspended = False
    _reopening = threading.RLock()
    """Held while a coordinator is suspended or opened again. That is so rare that they all share one lock."""

    def _init_process_state(self) -> None:
        """Create the thread pool. Its threads start on demand."""
        self.threads = self.executor.threads = ThreadPoolExecutor(_THREADS, "quorate-transactions")
        self._completed: list[DecisionRecord] = []
        self._lock = threading.RLock()
        """The lock of ``_work_to_do``. Entering the condition instead could leave it locked after Ctrl-C."""
        self._work_to_do = threading.Condition(self._lock)
        self._helper: threading.Thread | None = None

    def forked(self) -> None:
        """Leave the threads and the connections to the parent after a fork."""
        fork.leave_to_parent(self.threads)
        self.engine.forked()
        self._reopening = threading.RLock()
        self._init_process_state()

    def __enter__(self) -> Coordinator:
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
        """Check the participants and start the recovery sweeps. Transactions also work without this call.

        An unreachable participant is only logged. A coordinator that was closed can be started again.

        Raises:
            ConfigurationError: A participant is misconfigured.
        """
        self._reopen(even_if_closed=True)
        self.executor.run(self.engine.check())
        with self._lock:
            self._sweeping = self.engine.sweeper.every is not None
            self._wake_helper()

    def close(self) -> None:
        """Stop the sweeps and close all connections."""
        self._is_suspended = False
        self._disconnect()

    def suspend(self) -> None:
        """Do the same as ``close``, but only until the next use, so that Django can drop its test databases."""
        with self._reopening:
            self._is_suspended |= not self._is_closed
            self._disconnect()

    def _reopen(self, even_if_closed: bool = False) -> None:
        """Open the coordinator again if it is suspended, or if its databases have moved."""

        def is_due() -> bool:
            return (even_if_closed or self._is_suspended) if self._is_closed else self._has_moved()

        if is_due():
            with self._reopening:
                if is_due():
                    self.suspend()
                    self._open()
                    self._is_suspended = False

    def _disconnect(self) -> None:
        with self._lock:
            if self._is_closed:
                return
            self._is_closed = True
            self._work_to_do.notify()
        if self._helper is not None:
            self._helper.join()
        self.executor.run(self.engine.release())
        self.threads.shutdown()
        for pool in self.engine.pools.values():
            pool.close()
        for participant in self.engine.participants.values():
            participant.close()
        if self._client is not None:
            self._client.close()

    # ---- Transactions

    def transaction(self, timeout: float | None = None) -> Transaction:
        """Create a transaction, for use with ``with``.

        Inside a block of this coordinator, the new block joins that transaction and keeps its time limit.

        If an exception leaves the inner block, and you catch it, the outer block ends with ``AbortedError``, unless a
        savepoint around the inner block has undone it. Inside ``outside()``, a block begins an independent transaction.

        Committing or rolling back can take up to five seconds beyond the time limit.

        Args:
            timeout: The time limit in seconds (0.001 to 86,400), or None for the coordinator's. It starts now.

        Raises:
            UsageError: An argument is invalid. Entering the block raises this error inside any other transaction.
        """
        self._reopen()
        if self._sweeping and self._helper is None and not self._is_closed:
            # After a fork or a reopening, there is no background thread yet.
            self.start()
        return Transaction(self, timeout)

    def mark_completed(self, record: DecisionRecord) -> None:
        """Record in the background that all participants have applied the decision, so recovery need not check them."""
        with self._lock:
            self._completed.append(amended(record, done=True))
            if len(self._completed) == 1:
                self._wake_helper()

    # ---- The background thread

    def _wake_helper(self) -> None:
        if self._helper is None:
            self._helper = threading.Thread(
                target=self._run_background, name="quorate-transactions-helper", daemon=True
            )
            self._helper.start()
        self._work_to_do.notify()

    def _run_background(self) -> None:
        sweep_at = 0.0
        while True:
            with self._lock:
                while not (self._completed or self._is_closed):
                    wait = None if not self._sweeping else sweep_at - time.monotonic()
                    if wait is not None and wait <= 0:
                        break
                    self._work_to_do.wait(wait)
                closing = self._is_closed
                if self._completed and not closing:
                    # Wait for more records, to write them in one batch.
                    self._work_to_do.wait(BATCH_DELAY / SECOND)
                records, self._completed = self._completed, []
            if records:
                self._guarded(
                    "completed transactions could not be marked in the log", partial(self._write_completed, records)
                )
            if closing:
                return
            if self._sweeping and time.monotonic() >= sweep_at:
                self._guarded("the recovery sweep failed", lambda: self.executor.run(self.engine.sweeper.sweep()))
                sweep_at = time.monotonic() + (self.engine.sweeper.every or 0.0)

    def _write_completed(self, records: list[DecisionRecord]) -> None:
        self.executor.run(self._amend(records))

    def _guarded(self, what: str, do: Callable[[], Any]) -> None:
        try:
            do()
        except QuorateError as error:
            log.warning("%s: %s", what, error)
        except Exception:
            log.exception(what)

    def sweep(self) -> SweepReport:
        """Run one recovery sweep now.

        Returns:
            A report of the branches that were found and resolved.

        Raises:
            QuorateError: The decision log is unavailable.
        """
        self._reopen()
        return self.executor.run(self.engine.sweeper.sweep_now())

    def acknowledge(self, transactions: Iterable[str] | None, reason: str) -> list[str]:
        """Clear the reports of heuristic outcomes, like ``txn resolve --acknowledge``. Check or repair the data first.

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
        return [record.gtid.text for record in self.executor.run(operator.acknowledge(transactions, reason))]

    def doctor(self) -> Diagnosis:
        """Check the replication, timeouts, pooler and privileges of each participant, as ``quorate txn doctor`` does.

        You need not call ``start`` first. An unreachable or misconfigured server is reported as a finding, and raises
        no exception.

        One optional privilege that it reports is EXECUTE on ``pg_read_file(text)``. Recovery needs it to name the lost
        transactions if a promoted PostgreSQL server restarts or fails over again before the next sweep. Note that this
        privilege can read the whole data directory.
        """
        return self.executor.run(diagnose(self.engine.participants, self.engine.log, self.engine.timeout))


class Transaction(BaseTransaction):
    """A distributed transaction, created by ``Coordinator.transaction``.

    Leaving the ``with`` block commits it. Leaving the block with an exception rolls it back.

    Args:
        coordinator: The coordinator that created it.
        timeout: The time limit in seconds, or None for the coordinator's.
    """

    coordinator: Coordinator

    def __init__(self, coordinator: Coordinator, timeout: float | None) -> None:
        super().__init__(coordinator, timeout)
        self._kv: SyncKv | None = None
        self._enlisted: EnlistedResources | None = None
        self._first_use = threading.Lock()
        """Held while ``_kv`` or ``_enlisted`` is created, because the writes to a second one would be lost."""
        self._blocks: list[AtomicBlock] = []
        """The atomic blocks of enlisted Django connections."""
        self._thread: int | None = None
        """The thread that entered this transaction with ``with``, or else the one that enlisted Django connections."""

    def __enter__(self) -> Transaction:
        self._thread = self._thread or threading.get_ident()
        self._enter()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self._end(error)
        finally:
            self._leave()

    def _end(self, error: BaseException | None) -> None:
        """Commit, or roll back if the application's block has raised ``error``."""
        if self._outer is not None:
            self._end_inner(error)
            return
        with self._ending(error) as failure:
            if failure is None:
                self.commit()
            elif self._must_roll_back():
                self._txn.cause = failure
                self.rollback()
            elif self.state == State.ABORTED:
                if self._enlisted is not None:
                    self._enlisted.abandon()
                self._conclude()

    def _check_thread(self) -> None:
        """Raise UsageError if Django's connections would begin their atomic blocks in one thread and end in another."""
        if self._thread not in (None, threading.get_ident()):
            raise UsageError(
                f"transaction {self.gtid} is used by two threads, but Django's connections belong to one; begin it, "
                "enlist them and end it in the same thread"
            )

    def enlist(self, what: Any, resource: Any = None, *, isolation: str = "", read_only: bool = False) -> Any:
        """Start a branch in a participant, and return its connection. See ``aio.Transaction.enlist``.

        ``what`` may also be a Django connection: see ``quorate.transactions.django``.
        """
        if self._outer is not None:
            return self._outer.enlist(what, resource, isolation=isolation, read_only=read_only)
        modes = BranchOptions(isolation, read_only) if isolation or read_only else DEFAULT_OPTIONS
        framework = framework_of(what)
        if framework == DJANGO:
            from quorate.transactions.django import enlist

            self._txn.check_active()
            self._check_thread()
            connection = enlist(self, self._blocks, what, resource, modes)
            self._thread = threading.get_ident()
            return connection
        if framework == SQLALCHEMY:
            modes.check_none()
            from quorate.transactions.sqlalchemy.enlisted import EnlistedResources

            with self._first_use:
                self._enlisted = self._enlisted or EnlistedResources(self)
            return self._enlisted.enlist(what, resource)
        return self.coordinator.executor.run(self._txn.enlist(what, resource, modes)).handle

    @property
    def kv(self) -> SyncKv:
        """Transactional access to the keys of the store that holds the decision log.

        Raises:
            UsageError: The decision log is not in the key-value store, or the transaction is not active.
        """
        if self._outer is not None:
            return self._outer.kv
        with self._first_use:
            if self._kv is None:
                self._kv = SyncKv(self._kv_client(Client))
                self._txn.savepoints.write_set = self._kv.write_set
        return self._kv

    def _conclude(self) -> None:
        """Hand Django's connections back and run the hooks.

        The application's thread calls this after the transaction has ended.
        """
        if not self._txn.state.has_ended:
            return
        hooks = self._txn.due_hooks()
        blocks, self._blocks = self._blocks, []
        for block in blocks:
            hooks += block.leave(self._txn.state == State.COMMITTED)
        for hook in hooks:
            try:
                refuse_coroutine(hook(), hook, "quorate.transactions.Coordinator")
            except Exception:
                self._txn.hook_failed(hook)

    def commit(self) -> None:
        """Commit the transaction, and run its ``on_commit`` hooks.

        Raises:
            AbortedError: The transaction is rolled back everywhere.
            NotYetAppliedError: The transaction is committed, but recovery must still notify some participants.
            InDoubtError: The outcome is unknown to this process. All participants will still reach the same one.
            HeuristicOutcomeError: A branch was ended against the decision, and the data must be repaired by hand.
            UsageError: The call is inside the transaction's block, or the transaction has already ended.
        """
        self._refuse_in_block("commit")
        if self._blocks:
            self._check_thread()
        try:
            self._check_django()
            if self._enlisted is None:
                self.end_by_commit()
            else:
                self._enlisted.commit()
        finally:
            self._conclude()

    def _check_django(self) -> None:
        """Roll back and raise AbortedError if Django has marked a connection for rollback."""
        for block in self._blocks:
            if objection := block.why_not():
                why, cause = objection
                self._roll_back()
                raise AbortedError(self.gtid, why) from cause

    def end_by_commit(self) -> None:
        """Commit without going through SQLAlchemy."""
        try:
            record = self.coordinator.executor.run(self._txn.commit())
        finally:
            self._txn.return_sessions()
        if record is not None:
            self.coordinator.mark_completed(record)

    def prepare(self) -> None:
        """Run only the first phase. Afterwards the transaction can only be committed or rolled back.

        Raises:
            AbortedError: A participant voted no, or the deadline passed.
        """
        try:
            self.coordinator.executor.run(self._txn.prepare())
        except BaseException:
            self._txn.return_sessions()
            raise

    def rollback(self) -> None:
        """Roll back all branches.

        Raises:
            HeuristicOutcomeError: A branch was committed outside the coordinator.
            InDoubtError: The transaction is prepared, and the decision log does not respond. Recovery ends it.
            UsageError: The call is inside the block, the transaction has ended, or it was committed by hand.
        """
        self._refuse_in_block("rollback")
        if self._blocks:
            self._check_thread()
        try:
            self._roll_back()
        finally:
            self._conclude()

    def _roll_back(self) -> None:
        if self._enlisted is None:
            self.end_by_rollback()
        else:
            self._enlisted.rollback()

    def end_by_rollback(self) -> None:
        """Roll back without going through SQLAlchemy."""
        try:
            self.coordinator.executor.run(self._txn.rollback())
        finally:
            self._txn.return_sessions()
