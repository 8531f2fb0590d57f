"""The integration with Zope's ``transaction`` package: a coordinator's participants as one of its data managers.

Example::

    with transaction.manager:
        joined = join(coordinator)
        joined.enlist("orders").execute("insert into orders ...")
        zodb_root["last"] = ...

``transaction`` calls ``tpc_begin`` on all data managers in the order of their sort keys, then ``commit`` on all, then
``tpc_vote``, and then ``tpc_finish``. A failure up to the last vote aborts all of them, and ``tpc_finish`` must not
fail. This data manager maps these calls as follows:

- ``commit`` prepares. So a participant votes no before any data manager has voted, including those that commit for good
  in their vote (zope.sqlalchemy without two phases, whose sort keys begin with "~").
- ``tpc_vote`` writes the decision, as the last vote, because its sort key is the highest possible. The decision can
  still fail (the deadline passed, recovery aborted first, or a key of the store changed), so it must be in a vote. No
  data manager may vote no after it, so it must be last.
- ``tpc_finish`` applies the decision after the other data managers have finished, which shortens the window in which a
  crash leaves them behind. It does not fail. Recovery handles unreachable participants.

So a lost response never breaks atomicity among the participants that are enlisted here. Data managers without a
decision log keep their own risks. One that fails in its ``tpc_finish``, or whose process dies between the decision and
its ``tpc_finish``, is left behind. If it is unknown whether the decision was written (``InDoubtError``), they are
aborted.

A transaction has one decision, so it accepts the data manager of only one coordinator.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from quorate.common.extras import importing
from quorate.errors import UsageError
from quorate.optimistic.conflicts import is_conflict
from quorate.transactions.drivers import DJANGO, framework_of
from quorate.transactions.engine import ACTIVE, COMMITTED, IN_DOUBT, PREPARED
from quorate.transactions.errors import InDoubtError
from quorate.transactions.participants.database import DatabaseParticipant
from quorate.transactions.protocol.commit import CommitResult, EnlistedBranch
from quorate.transactions.protocol.flow import Flow, call, with_timeout
from quorate.transactions.savepoints import EventSavepoint
from quorate.transactions.sync import Coordinator, Transaction
from quorate.transactions.write_set import SyncKv

with importing("zope", "quorate.transactions.zope"):
    import transaction as package
    from transaction.interfaces import IDataManagerSavepoint, IRetryDataManager, ISavepointDataManager
    from zope.interface import implementer

log = logging.getLogger("quorate.transactions")

_LAST = "\U0010ffff"
"""The highest code point, which sorts after every key that does not begin with it."""
_OURS = object()
"""The key under which Zope's transaction stores this data manager."""


def join(
    coordinator: Coordinator, transaction: Any = None, *, timeout: float | None = None, acknowledge: str | None = None
) -> "DataManager":
    """Return the coordinator's data manager in a Zope transaction, and create it if there is none.

    Args:
        coordinator: A ``quorate.transactions.sync.Coordinator``.
        transaction: A Zope transaction, or a transaction manager whose current transaction is used. The default is the
            thread's manager.
        timeout: The time limit in seconds, as in ``Coordinator.transaction``. It applies only to a new data manager.
        acknowledge: "applied" or "decided". It applies only to a new data manager.

    Raises:
        UsageError: The coordinator is not a blocking one, or another coordinator has joined the transaction.
    """
    if not isinstance(coordinator, Coordinator):
        raise UsageError(
            f"{type(coordinator).__name__} is not a Coordinator of quorate.transactions.sync, and Zope's transaction "
            "does not support asyncio"
        )
    manager = package.manager if transaction is None else transaction
    if callable(getattr(manager, "get", None)):
        current = manager.get()
    else:
        current, manager = transaction, getattr(transaction, "_manager", None)
    try:
        found: DataManager | None = current.data(_OURS)
    except KeyError:
        found = None
    if found is not None and found.joined:
        if found.coordinator is not coordinator:
            raise UsageError(
                "another coordinator's data manager is in this transaction already, and there can be only one "
                "decision: "
                "give all participants to one coordinator"
            )
        return found
    created = DataManager(coordinator, manager, timeout, acknowledge)
    current.join(created)
    current.set_data(_OURS, created)
    coordinator.engine.metrics.begun()
    return created


@implementer(ISavepointDataManager, IRetryDataManager)
class DataManager:
    """A Zope ``IDataManager`` that wraps a coordinator's transaction. Create it with ``join``.

    Args:
        coordinator: The coordinator that creates the transaction.
        manager: Zope's transaction manager.
        timeout: The time limit in seconds, or None for the coordinator's.
        acknowledge: "applied" or "decided", or None for the coordinator's setting.

    Attributes:
        joined: True while it takes part. After an abort, ``join`` creates a new data manager.
    """

    def __init__(self, coordinator: Coordinator, manager: Any, timeout: float | None, acknowledge: str | None) -> None:
        self.coordinator = coordinator
        self.transaction_manager = manager
        self.joined = True
        self._tx: Transaction = coordinator.transaction(timeout, acknowledge=acknowledge)
        self._ended: CommitResult | None = None
        self._savepoints: list[_Savepoint] = []
        self._names = 0

    @property
    def gtid(self) -> str:
        """The global transaction id."""
        return self._tx.gtid

    @property
    def state(self) -> str:
        """The transaction's state. See ``sync.Transaction.state``."""
        return self._tx.state

    # ---- Work

    def enlist(self, what: Any, resource: Any = None, *, isolation: str = "", read_only: bool = False) -> Any:
        """Start a branch in a participant, and return its connection. See ``aio.Transaction.enlist``."""
        if framework_of(what) == DJANGO:
            raise UsageError(
                "Django's connections take part in a transaction of the coordinator's own, not in one of Zope's"
            )
        known = len(self._tx._txn.parts)
        handle = self._tx.enlist(what, resource, isolation=isolation, read_only=read_only)
        for part in self._tx._txn.parts[known:]:
            # Rolling back to a savepoint from before the enlistment undoes all of this participant's work.
            if self._savepoints and not part.participant.buffers:
                undo = self._mark(part)
                for savepoint in self._savepoints:
                    savepoint.undo.append(undo)
        return handle

    def on_commit(self, hook: Callable[[], Any]) -> None:
        """Register a hook, which runs after the other data managers have finished.

        See ``sync.Transaction.on_commit``.
        """
        self._tx.on_commit(hook)

    @property
    def kv(self) -> SyncKv:
        """The keys of the store that holds the decision log. See ``sync.Transaction.kv``."""
        if self._tx._kv is None:
            undo = self._tx.kv.write_set.mark()
            for savepoint in self._savepoints:
                savepoint.undo.append(undo)
        return self._tx.kv

    # ---- Savepoints

    @property
    def savepoint(self) -> "Callable[[], _Savepoint]":
        """The function that creates a savepoint.

        The attribute is missing while a participant without savepoints is enlisted, which is what ``transaction`` tests
        for.
        """
        for part in self._tx._txn.parts:
            if not (isinstance(part.participant, DatabaseParticipant) or part.participant.buffers):
                raise AttributeError(f"{part.name} has no savepoints")
        return self._savepoint

    def _savepoint(self) -> "_Savepoint":
        txn = self._tx._txn
        created = _Savepoint([self._mark(part) for part in txn.parts if not part.participant.buffers])
        created.undo.append(partial(EventSavepoint(txn).roll_back, txn))
        if self._tx._kv is not None:
            created.undo.append(self._tx._kv.write_set.mark())
        self._savepoints.append(created)
        return created

    def _mark(self, part: EnlistedBranch) -> Callable[[], None]:
        """Set a savepoint in a branch, and return the function that rolls back to it."""
        participant = part.participant
        session = participant.session_of(part.branch) if isinstance(participant, DatabaseParticipant) else None
        if session is None:
            return partial(_cannot, part.name)
        self._names += 1
        name = f"quorate_{self._names}"

        def execute(statement: str) -> Flow[None]:
            yield from call(f"{part.name}: {statement}", session.execute, statement, blocks=session.blocks)

        def run(statement: str) -> None:
            self.coordinator.executor.run(with_timeout(self._tx._txn.left(), execute(statement)))

        run(f"SAVEPOINT {name}")
        return partial(run, f"ROLLBACK TO SAVEPOINT {name}")

    # ---- Two-phase commit

    def sortKey(self) -> str:  # noqa: N802  # the name is IDataManager's
        return f"{_LAST}quorate:{self.gtid}"

    def abort(self, transaction: Any) -> None:
        """Roll back, unless the transaction is decided or in doubt."""
        self._leave()

    def tpc_begin(self, transaction: Any) -> None:
        return

    def commit(self, transaction: Any) -> None:
        """Prepare, unless this is the only data manager. Raises AbortedError."""
        if not self._alone(transaction):
            self._tx.prepare()

    def tpc_vote(self, transaction: Any) -> None:
        """Write the decision. Raises AbortedError or InDoubtError."""
        self._ended = self._tx.decide()

    def tpc_finish(self, transaction: Any) -> None:
        """Apply the decision. It never fails."""
        self._carry_out()

    def tpc_abort(self, transaction: Any) -> None:
        """Roll back, or apply the decision if it is already a commit."""
        if self._ended is not None and not self._ended.applied:
            log.error(
                "%s is committed, and another data manager of its transaction failed after the decision",
                self.gtid, extra={"gtid": self.gtid},
            )  # fmt: skip
            self._carry_out()
        else:
            self._leave()

    def _carry_out(self) -> None:
        self.joined = False
        ended, self._ended = self._ended, None
        if ended is not None and not ended.applied:
            self._apply(ended)
        self._tx.conclude()

    def _apply(self, ended: CommitResult) -> None:
        if self._tx._txn.early and self.coordinator.later(partial(self._tx.apply, ended)):
            return
        try:
            self._tx.apply(ended)
        except Exception:
            # The transaction is decided. Recovery will apply it, and the caller could do nothing about this error.
            log.exception("%s is committed, and was not applied here", self.gtid, extra={"gtid": self.gtid})

    def _leave(self) -> None:
        """Roll back, unless the transaction is decided or in doubt."""
        self.joined = False
        if self._tx.state in (ACTIVE, PREPARED):
            self._tx.rollback()

    def _alone(self, transaction: Any) -> bool:
        """Return True if there is no other data manager, so that a single participant need not prepare.

        ``transaction`` has no public API for this. If its private attribute is missing, the result is False.
        """
        resources = getattr(transaction, "_resources", None)
        return isinstance(resources, list) and len(resources) == 1 and resources[0] is self

    # ---- Retries

    def should_retry(self, exception: BaseException) -> bool:
        """Return True if the exception is a conflict. A transaction that may have committed is never retried."""
        if self._tx.state in (COMMITTED, IN_DOUBT) or isinstance(exception, InDoubtError):
            return False
        return is_conflict(exception, lock_wait_timeout=True)


@implementer(IDataManagerSavepoint)
class _Savepoint:
    """A savepoint, with an undo function for each participant and for the keys."""

    def __init__(self, undo: list[Callable[[], None]]) -> None:
        self.undo = undo

    def rollback(self) -> None:
        for undo in self.undo:
            undo()


def _cannot(name: str) -> None:
    raise TypeError("Savepoints unsupported", name)
