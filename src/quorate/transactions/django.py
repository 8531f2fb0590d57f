"""The Django integration: enlist Django's connections in a coordinator's transaction.

Example::

    with coordinator.transaction() as tx:
        tx.enlist(connections["default"])
        tx.enlist(connections["stock"])
        Order.objects.create(item="apples")     # commits atomically with all other participants

To Django, the transaction is an outermost ``atomic`` block. Quorate enters a real ``atomic`` block when the connection
is enlisted, and leaves it when the transaction has ended. So Django behaves as it does inside such a block: ``atomic``
creates savepoints, ``select_for_update`` works, and ``transaction.commit`` is rejected. The coordinator has ended the
branch before the block is left. See ``savepoints`` for the rollback of an inner block.

Django's ``TestCase`` keeps each test in a transaction that never commits. There, a savepoint stands in for the branch.

``participant`` creates the participant for a database in the settings.
"""

import re
import sys
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Any

from quorate.common.extras import importing
from quorate.errors import UsageError
from quorate.sql import session as sessions
from quorate.sql.current import Outside
from quorate.sql.session import Session
from quorate.transactions.connections.urls import libpq_conninfo
from quorate.transactions.databases import Database, MariaDB, MySQL, Postgres
from quorate.transactions.engine import database_of
from quorate.transactions.errors import AbortedError, ConfigurationError, ConnectionBrokenError
from quorate.transactions.framework_api import TransactionApi
from quorate.transactions.participants.database import BranchOptions
from quorate.transactions.protocol.commit import EnlistedBranch
from quorate.transactions.protocol.flow import call
from quorate.transactions.statements import is_in_test_case, owners

with importing("django", "quorate.transactions.django"):
    from django.db import Error, InterfaceError, OperationalError, connections, transaction
    from django.db.backends.base.base import NO_DB_ALIAS, BaseDatabaseWrapper
    from django.db.backends.signals import connection_created
    from django.utils.connection import ConnectionProxy

_MYSQL_KEYS = (
    "charset", "host", "password", "port", "read_default_file", "read_default_group", "ssl", "ssl_ca", "ssl_cert",
    "ssl_disabled", "ssl_key", "ssl_key_password", "ssl_mode", "ssl_verify_cert", "ssl_verify_identity", "unix_socket",
    "user",
)  # fmt: skip
_KINDS: dict[str, type[MariaDB | MySQL]] = {"mariadb": MariaDB, "mysql": MySQL}


def participant(alias: str = "default", name: str = "", kind: str = "mariadb", *, direct: str = "") -> Database:
    """Create the coordinator's participant for a database in ``settings.DATABASES``, without connecting to it.

    The participant follows the alias when Django's test runner switches it to a test database.

    The driver can be psycopg 3, mysqlclient or PyMySQL. Django treats the coordinator's transaction as an outermost
    ``atomic`` block:

    - An inner ``atomic`` block sets a savepoint in every enlisted database.
    - A callback of ``transaction.on_commit`` runs after the coordinator commits. Its exceptions are logged instead of
      being raised.
    - After ``set_rollback(True)``, or if you catch a database error without an inner ``atomic`` block, the transaction
      ends with ``AbortedError``.
    - ``commit``, ``rollback``, ``set_autocommit`` and ``atomic(durable=True)`` raise an error.

    Args:
        alias: The database's alias.
        name: The participant's name, by which recovery finds its branches. The default is the alias.
        kind: "mariadb" or "mysql", for Django's MySQL backend, which serves both.
        direct: The address of the PostgreSQL server itself, if the settings point to a pooler. See ``Postgres``.

    Raises:
        UsageError: The database is not PostgreSQL, MariaDB or MySQL, or an argument is invalid.

    Example:
        ```python
        import os

        from django.conf import settings
        from django.db import connections

        from quorate.transactions.django import participant
        from quorate.transactions.sync import Coordinator

        database = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}
        settings.configure(DATABASES={"default": database})

        with Coordinator(participant("default"), [], space="shop") as coordinator, coordinator.transaction() as tx:
            tx.enlist(connections["default"]).cursor().execute("update stock set units = units - 1")
        ```
    """
    return _Alias(alias, name or alias, kind, direct).participant


class _Alias:
    """The ``database.FrameworkSettings`` of a participant. The arguments are those of ``participant``."""

    def __init__(self, alias: str, name: str, kind: str, direct: str) -> None:
        self._alias, self._name, self._kind, self._direct = alias, name, kind, direct
        participant_class, arguments = self._describe(direct)
        self.participant: Database = participant_class(name, **arguments)
        self.participant.settings = self
        self._applied = self.location()
        self.coordinators: weakref.WeakSet[Any] = weakref.WeakSet()
        _aliases.add(self)

    def location(self) -> str:
        name = str(connections.settings[self._alias]["NAME"])
        # Django creates no test database for an alias that no test lists. Its real one must not be written to.
        return f"test_{name}" if _uses_test_databases() and not _is_test_database(self._alias, name) else name

    def apply(self, coordinator: Any) -> str:
        self.coordinators.add(coordinator)
        if self._applied != self.location():
            self._applied = self.location()
            self.participant.close()
            # Keep the object, because the application may refer to it.
            participant_class, arguments = self._describe(self._direct and _in_database(self._direct, self._applied))
            participant_class.__init__(self.participant, self._name, **arguments)
        return self._applied

    @property
    def is_in_test(self) -> bool:
        """True if the participant points at one of Django's test databases."""
        return _is_test_database(self._alias, self._applied)

    @property
    def is_temporary(self) -> bool:
        return self.is_in_test and _uses_test_databases()

    def _describe(self, direct: str) -> tuple[Any, dict[str, Any]]:
        """Return the participant's class, and its arguments after the name."""
        wrapper = connections[self._alias]
        parameters = {key: value for key, value in wrapper.get_connection_params().items() if value not in (None, "")}
        name = self.location()
        if wrapper.vendor == "postgresql":
            from quorate.transactions.connections.postgres import conninfo_of

            if name != str(wrapper.settings_dict["NAME"]):
                parameters["dbname"] = name
            return Postgres, {"conninfo": conninfo_of(parameters), "direct": direct}
        if wrapper.vendor != "mysql":
            found = wrapper.display_name
            raise UsageError(f"the database {self._alias!r} is {found}, expected PostgreSQL, MariaDB or MySQL")
        if self._kind not in _KINDS:
            raise UsageError(f"kind is {self._kind!r}, expected one of {', '.join(_KINDS)}")
        chosen = {key: value for key, value in parameters.items() if key in _MYSQL_KEYS}
        return _KINDS[self._kind], {"database": name, **chosen}


_aliases: weakref.WeakSet[_Alias] = weakref.WeakSet()


def _uses_test_databases() -> bool:
    """Return True if a test runner has switched an alias to a test database. ``mail.outbox`` exists only in tests."""
    return hasattr(sys.modules.get("django.core.mail"), "outbox") and any(
        _is_test_database(alias, str(settings["NAME"])) for alias, settings in connections.settings.items()
    )


def _is_test_database(alias: str, name: str) -> bool:
    """The copies that ``test --parallel`` makes have the worker's number as a suffix."""
    chosen = connections.settings[alias]["TEST"]["NAME"]
    return name.startswith("test_") or chosen in (name, re.sub(r"_\d+$", "", name))


def _in_database(address: str, name: str) -> str:
    """Return a PostgreSQL address for another database of the same server."""
    from psycopg.conninfo import make_conninfo

    return make_conninfo(libpq_conninfo(name, address), dbname=name)


def _leave_test_databases(connection: Any, **_: object) -> None:
    """Disconnect before Django drops or copies its test databases, which PostgreSQL refuses while they are in use.

    No signal announces that, but Django first opens a connection without a database.
    """
    if connection.alias == NO_DB_ALIAS:
        for alias in [alias for alias in _aliases if alias.is_in_test]:
            for coordinator in [one for one in alias.coordinators if not one.engine.asynchronous]:
                coordinator.suspend()


connection_created.connect(_leave_test_databases)


class AtomicBlock(ABC):
    """The atomic block of an enlisted connection. As a buffer of ``savepoints``, it covers what Django keeps in memory.

    Args:
        tx: The transaction in which the connection is enlisted.
        wrapper: Django's connection.
    """

    name: str
    """The name under which ``savepoints`` knows the database."""

    def __init__(self, tx: TransactionApi, wrapper: Any) -> None:
        self.wrapper = wrapper
        self.writers: list[object] = []
        self._tx = tx
        self._atomic = transaction.atomic(wrapper.alias)
        try:
            self._atomic.__enter__()
        except (InterfaceError, OperationalError) as error:
            wrapper.close()
            raise ConnectionBrokenError(f"{wrapper.alias}: {' '.join(str(error).split())}") from error
        self._depth = len(wrapper.savepoint_ids)
        self._undo_all = self.mark()

    def watch(self) -> None:
        """Let the connection's statements run in the transaction."""
        # Django removes the application's own wrappers from the end of this list.
        self.wrapper.execute_wrappers.insert(0, self._execute)
        owners[self.wrapper] = self._tx._txn
        self._tx._txn.savepoints.django.append(self)

    def _execute(self, execute: Callable[..., Any], statement: Any, *arguments: Any) -> Any:
        result = execute(statement, *arguments)
        if following := self._tx._txn.savepoints.executed(self.name, str(statement)):
            self._tx.coordinator.executor.run(following)
        return result

    def mark(self) -> Callable[[], None]:
        return partial(self._restore, list(self.wrapper.run_on_commit), self.wrapper.needs_rollback)

    def clear(self) -> None:
        self._undo_all()

    def _restore(self, hooks: list[Any], needs_rollback: bool) -> None:
        # Django copies its entries at a rollback, but each one keeps its own set of savepoints.
        earlier = {id(hook[0]) for hook in hooks}
        self.wrapper.run_on_commit = [hook for hook in self.wrapper.run_on_commit if id(hook[0]) in earlier]
        self.wrapper.needs_rollback = needs_rollback or self.wrapper.closed_in_transaction

    def why_not(self) -> tuple[str, BaseException | None] | None:
        """Return the reason why Django would not commit, and its cause. Return None if it would commit."""
        wrapper = self.wrapper
        if len(wrapper.savepoint_ids) > self._depth:
            raise UsageError(f"an atomic block of the database {wrapper.alias!r} is open: leave it before the commit")
        if wrapper.needs_rollback:
            cause = getattr(wrapper, "rollback_exc", None)
            said = f" ({' '.join(str(cause).split())})" if cause else ""
            return f"{wrapper.alias}: Django marked the transaction for rollback{said}", cause
        return None

    def leave(self, committed: bool) -> list[Callable[[], Any]]:
        """Leave the block after the transaction has ended. Return the ``on_commit`` hooks of Django that are due."""
        self.wrapper.execute_wrappers.remove(self._execute)
        del owners[self.wrapper]
        return self._exit(committed)

    @abstractmethod
    def _exit(self, committed: bool) -> list[Callable[[], Any]]: ...


class _TestBlock(AtomicBlock):
    """A block inside the transaction of a ``TestCase``. Django's hooks wait for the test, as after any ``atomic``."""

    def __init__(self, tx: TransactionApi, wrapper: Any) -> None:
        super().__init__(tx, wrapper)
        self.name = f"connections[{wrapper.alias!r}]"
        savepoints = tx._txn.savepoints
        savepoints.stand_ins[self.name] = lambda statement: call(f"{self.name}: savepoint", self._send, statement)
        tx.coordinator.executor.run(savepoints.extend_to(self.name))

    def _send(self, statement: str) -> None:
        with closing(self.wrapper.connection.cursor()) as cursor:
            cursor.execute(statement)

    def _exit(self, committed: bool) -> list[Callable[[], Any]]:
        self.wrapper.needs_rollback = not committed
        with Outside():
            self._atomic.__exit__(None, None, None)
        return []


class _BranchBlock(AtomicBlock):
    """The outermost atomic block of a connection that has a branch. The arguments are those of ``enlist``."""

    def __init__(self, tx: TransactionApi, wrapper: Any, resource: Any, modes: BranchOptions) -> None:
        super().__init__(tx, wrapper)
        self._session: Session | None = None
        try:
            self.enlisted: EnlistedBranch = tx.coordinator.executor.run(
                tx._txn.enlist(wrapper.connection, resource, modes)
            )
        except BaseException as error:
            if isinstance(error, ConfigurationError) or not isinstance(error, UsageError):
                # Close the connection, which may be broken or lead to a replica. Django has not seen the error, so it
                # would keep using the connection.
                with suppress(Exception):
                    wrapper.close()
            self._exit(False)
            raise
        self.name = self.enlisted.name
        self._session = database_of(self.enlisted).session_of(self.enlisted.branch)
        if self._session is not None:
            self._session.is_watched = True

    def _execute(self, execute: Callable[..., Any], statement: Any, *arguments: Any) -> Any:
        if self._session is not None:
            if self.wrapper.connection is not self._session.connection:
                message = f"{self.wrapper.alias}: the connection was closed inside the transaction"
                raise AbortedError(self._tx.gtid, message)
            self._session.note_statement(statement)
        return super()._execute(execute, statement, *arguments)

    def _exit(self, committed: bool) -> list[Callable[[], Any]]:
        wrapper = self.wrapper
        hooks = [hook for _, hook, *_ in wrapper.run_on_commit] if committed else []
        wrapper.run_on_commit = []
        # Inner blocks that are still open must find that the transaction has ended.
        wrapper.savepoint_ids, wrapper.atomic_blocks = [], [self._atomic]
        if self._session is not None and self._session.state() != sessions.IDLE:
            with suppress(Exception):
                wrapper.close()
        # The connection is outside any transaction, so this rollback undoes nothing, and its failure is harmless.
        wrapper.needs_rollback = True
        with suppress(Error):
            self._atomic.__exit__(None, None, None)
        return hooks


def enlist(tx: TransactionApi, blocks: list[AtomicBlock], what: Any, resource: Any, modes: BranchOptions) -> Any:
    """Enlist a Django connection and return it. Applications call ``Transaction.enlist`` instead.

    Args:
        tx: The transaction.
        blocks: The transaction's atomic blocks. The connection's block is appended to this list.
        what: Django's connection, such as ``connections["default"]``.
        resource: The connection's participant, or its name. With None, the coordinator identifies the participant.
        modes: The options of the branch.
    """
    if not isinstance(what, BaseDatabaseWrapper | ConnectionProxy):
        raise UsageError(
            f"{type(what).__qualname__} cannot be enlisted; expected a Django connection, such as "
            "connections['default']"
        )
    wrapper = connections[what.alias]
    if isinstance(what, BaseDatabaseWrapper) and what is not wrapper:
        raise UsageError(f"this connection is not the one that Django uses for {wrapper.alias!r} in this thread")
    tx._txn.note_enlist()
    for block in blocks:
        if block.wrapper is wrapper:
            if isinstance(block, _BranchBlock):
                tx._txn.branch_of(block.enlisted.participant, None, modes)
            return what
    with Outside():  # Django runs statements of its own when it connects.
        block = _TestBlock(tx, wrapper) if is_in_test_case(wrapper) else _begin(tx, wrapper, resource, modes)
    block.watch()
    blocks.append(block)
    return what


def _begin(tx: TransactionApi, wrapper: Any, resource: Any, modes: BranchOptions) -> AtomicBlock:
    if wrapper.in_atomic_block:
        raise UsageError(
            f"the database {wrapper.alias!r} is in an atomic block already, which Django would commit by itself: "
            "enlist it outside of such blocks (with ATOMIC_REQUESTS the view needs @transaction.non_atomic_requests)"
        )
    try:
        wrapper.ensure_connection()
    except OperationalError as error:
        raise ConnectionBrokenError(f"{wrapper.alias}: {' '.join(str(error).split())}") from error
    if not wrapper.get_autocommit():
        raise UsageError(
            f"the database {wrapper.alias!r} is not in autocommit mode, so it may already be in a transaction"
        )
    return _BranchBlock(tx, wrapper, resource, modes)
