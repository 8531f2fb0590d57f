"""The parts of ``Coordinator`` and ``Transaction`` that are the same in ``aio`` and ``sync``.

If a commit is interrupted, the asyncio coordinator still completes it, and the blocking one leaves it to recovery. Any
thread can use a ``sync.Coordinator``, so long as the main thread is running.
"""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, ClassVar, Self, TypeVar

from quorate.clients.kv.aio import Client as AsyncClient
from quorate.clients.kv.sync import Client
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.runtime.process import fork
from quorate.sql import current
from quorate.transactions import config, statements
from quorate.transactions.database_log.log import DatabaseLog
from quorate.transactions.engine import Engine
from quorate.transactions.errors import AbortedError, is_lock_wait_timeout
from quorate.transactions.executors.aio import AsyncExecutor, StepHook, no_hook
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.kv_log import KvLog
from quorate.transactions.lifecycle import TransactionState
from quorate.transactions.metrics import Metrics
from quorate.transactions.participants.database import DatabaseParticipant
from quorate.transactions.protocol.decision_log import DecisionLog
from quorate.transactions.protocol.flow import Flow, invoke
from quorate.transactions.protocol.participant import Participant
from quorate.transactions.protocol.records import DecisionRecord
from quorate.transactions.protocol.timings import RETENTION, SWEEP_INTERVAL
from quorate.transactions.state import State

BATCH_DELAY = 100 * MILLISECOND
"""The time for which completed transactions are collected, so that one write to the log marks all of them."""

ClientT = TypeVar("ClientT", AsyncClient, Client)


class BaseCoordinator[ClientT: (AsyncClient, Client), ExecutorT: (AsyncExecutor, BlockingExecutor)](ABC):
    """Opens the decision log and owns the engine. A subclass adds the background work and the waiting."""

    _asynchronous: ClassVar[bool]
    _client_class: type[ClientT]
    _executor_class: type[ExecutorT]

    def __init__(
        self,
        decisions: DatabaseParticipant[Any] | str | DecisionLog,
        participants: Iterable[Any] = (),  # mypy infers list[object] for a list of different databases
        *,
        key: str | Path = "",
        space: str = "default",
        timeout: float = 5.0,
        sweep_every: float | None = SWEEP_INTERVAL / SECOND,
        keep: float = RETENTION / SECOND,
        watch: StepHook = no_hook,
    ) -> None:
        """Create a coordinator.

        Args:
            decisions: The decision log: a ``Postgres``, ``MariaDB`` or ``MySQL`` participant, the "host:port" of
                members of the key-value store, or a ``DecisionLog``.
            participants: Every participant that a transaction may enlist. You need not repeat the participant that
                holds the decision log. Recovery sweeps all of them.
            key: The path of the coordinators' key, if the decisions are in a store on another machine.
            space: The namespace of transaction ids. All coordinators that share these databases and this decision
                log must use the same one.
            timeout: The default time limit of a transaction, in seconds.
            sweep_every: The seconds between recovery sweeps, counted across all coordinators with the same
                participants. None disables this coordinator's own sweeps.
            keep: How long the record of a finished transaction is kept, in seconds after the transaction's deadline.
                If the services of a space have different values, the longest applies, also for a week after its last
                use.
            watch: Called with "before" or "after" and the name of each step of the protocol.
                ``quorate.testing.crash_coordinator`` uses it.

        Raises:
            UsageError: An argument is invalid.
        """
        self._decisions, self._participants, self._key = decisions, list(participants), key
        self._new_engine = partial(
            Engine,
            space=space,
            timeout=timeout,
            sweep_every=sweep_every,
            keep=keep,
            asynchronous=self._asynchronous,
            metrics=Metrics(),
        )
        self._space = space
        self.executor: ExecutorT = self._executor_class(watch)
        self._open()
        fork.register(self)
        statements.watch()

    def _open(self) -> None:
        """Create everything that ``close`` gives up. Nothing is remembered, because the servers may be others now."""
        decisions, space = self._decisions, self._space
        databases = [one for one in (decisions, *self._participants) if isinstance(one, DatabaseParticipant)]
        self._locations = {one.settings: one.settings.apply(self) for one in databases if one.settings is not None}
        self._client: ClientT | None = None
        decision_log: DecisionLog
        if isinstance(decisions, DatabaseParticipant):
            decision_log = DatabaseLog(decisions, space)
        elif isinstance(decisions, Participant):
            raise UsageError(f"{decisions.name} cannot hold the decision log, expected PostgreSQL, MariaDB or MySQL")
        elif isinstance(decisions, str):
            self._client = self._client_class(decisions, key=self._key)
            decision_log = KvLog(self._client, space)
        elif hasattr(decisions, "decide"):
            decision_log = decisions
        else:
            raise UsageError(f'decisions is {decisions!r}, expected a database participant or "host:port" of the store')
        self.engine = self._new_engine(decision_log, self._participants)
        self._init_process_state()
        self._is_closed = False

    def _has_moved(self) -> bool:
        """Return True if a framework's settings name another database now, as they do in Django's tests."""
        return any(settings.location() != location for settings, location in self._locations.items())

    @classmethod
    def from_file(cls, file: str | Path, **options: Any) -> Self:
        """Create a coordinator from a configuration file.

        Args:
            file: The path of a TOML file, as described in ``quorate.transactions.config``.
            **options: Arguments of the constructor, which override the file.

        Raises:
            ConfigError: The file is unreadable or invalid. The errors of the constructor are also possible.
        """
        return cls(**config.load(file).options(options))

    @property
    def metrics(self) -> Any:
        """The coordinator's ``metrics.Metrics``, which is a prometheus_client collector."""
        return self.engine.metrics

    @abstractmethod
    def mark_completed(self, record: DecisionRecord) -> None:
        """Queue a log update saying that all participants have applied the decision, so recovery can skip them."""

    @abstractmethod
    def forked(self) -> None:
        """Leave the background work and the connections to the parent after a fork."""

    @abstractmethod
    def _init_process_state(self) -> None:
        """Create the state that a forked child must not share with its parent."""

    def _amend(self, records: list[DecisionRecord]) -> Flow[None]:
        return invoke("log: amend", self.engine.log, self.engine.log.amend, records)


class BaseTransaction:
    """The state of a transaction, and the steps of its commit that do not wait."""

    coordinator: BaseCoordinator[Any, Any]

    def __init__(self, coordinator: BaseCoordinator[Any, Any], timeout: float | None) -> None:
        self.coordinator = coordinator
        block = current.distributed()
        joins = block is not None and block.transaction.coordinator is coordinator
        self._outer: Self | None = block.transaction if block is not None and joins else None
        """The transaction of the outermost block, if this one joins it."""
        self._savepoints_around: set[str] = set()
        engine = coordinator.engine
        self._txn: TransactionState = (
            self._outer._txn if self._outer else TransactionState(engine, engine.new_gtid(timeout))
        )

    @property
    def gtid(self) -> str:
        """The global transaction id, as ``quorate txn describe`` takes it."""
        return self._txn.gtid.text

    @property
    def state(self) -> str:
        """One of "active", "prepared", "committing", "committed", "aborted" and "in doubt"."""
        return self._txn.state.value

    def on_commit(self, hook: Callable[[], Any]) -> None:
        """Register a function to call once the transaction has committed.

        Hooks run in the order of registration, before ``commit`` returns, in the thread or task that commits. They
        never run if the transaction is aborted or in doubt. An exception in a hook is logged and otherwise ignored.

        A crash can skip them. They do run before ``NotYetAppliedError`` is raised, although a participant may not show
        the changes yet.

        Args:
            hook: A function without arguments. The asyncio coordinator also accepts a coroutine function.

        Raises:
            UsageError: The transaction is not active, or ``hook`` is not such a function.
        """
        self._txn.on_commit(hook)

    def _enter(self) -> None:
        """Begin the ``with`` block. Raises UsageError inside a transaction that it cannot join."""
        txn = self._txn
        if self._outer is not None:
            txn.check_active()
            if current.is_outside():
                raise UsageError(f"the block would join transaction {self.gtid}; call transaction() inside outside()")
            txn.note_enlist()
            txn.inner_blocks += 1
            self._savepoints_around = txn.savepoints.open_names()
            return
        statements.watch()
        statements.refuse_inside_atomic(txn)
        statements.refuse_inside_dependency(txn)
        txn.enter(self)

    def _leave(self) -> None:
        if self._outer is None:
            self._txn.leave()

    def _end_inner(self, error: BaseException | None) -> None:
        """End a block that has joined another. Raises AbortedError if the outer one has ended first."""
        txn = self._txn
        if error is not None:
            txn.savepoints.failed_blocks.append((type(error).__name__, self._savepoints_around))
        txn.inner_blocks -= 1
        if error is None and not txn.state.is_open:
            raise AbortedError(self.gtid, "it has ended before this inner block")

    @contextmanager
    def _ending(self, error: BaseException | None) -> Iterator[BaseException | None]:
        """Enclose the end of the outermost block, whose exception is ``error``. Yield the reason not to commit."""
        txn = self._txn
        txn.is_in_block = False
        failure, txn.prepare_error = error or txn.prepare_error, None
        if failure is None and (txn.why_doomed or not txn.state.is_open):
            failure = AbortedError(self.gtid, txn.why_doomed or "its prepare was cancelled")
        try:
            yield failure
        except Exception as late:
            self._check_timeout(late)  # A flush at the commit can wait for a lock too.
            raise
        if error is None and failure is not None:
            raise failure
        self._check_timeout(error)

    def _must_roll_back(self) -> bool:
        """Return True if a block that has failed must roll back. A forked child leaves that to its parent."""
        return self._txn.state.is_open and not self._txn.is_inherited

    def _refuse_in_block(self, method: str) -> None:
        """Raise UsageError inside a block, whose later statements would otherwise run outside the transaction."""
        if not self._txn.is_in_block or self._txn.is_inherited:
            return
        if method == "rollback":
            self._txn.savepoints.doom("tx.rollback() was called inside its block")
        raise UsageError(
            f"tx.{method}() cannot be called inside the block of transaction {self.gtid}; leave the block to commit, "
            "or raise an exception to roll back"
        )

    def _check_timeout(self, error: BaseException | None) -> None:
        """Raise AbortedError in place of a driver's error, if the deadline has ended a wait for a lock."""
        is_late = self._txn.state == State.ABORTED and time.time() >= self._txn.gtid.deadline
        if is_late and error is not None and is_lock_wait_timeout(error):
            raise AbortedError(self.gtid, "the time was up while a statement waited for a lock") from error

    def _kv_client(self, kind: type[ClientT]) -> ClientT:
        """Return the client of the store that holds the decision log. Raises UsageError."""
        self._txn.check_active()
        decisions = self.coordinator.engine.log
        if not isinstance(decisions, KvLog):
            raise UsageError("there is no tx.kv, because this coordinator's decision log is not in the key-value store")
        client = decisions.client
        if not isinstance(client, kind):
            raise UsageError("the decision log's client and the coordinator must both be asyncio or both be blocking")
        return client
