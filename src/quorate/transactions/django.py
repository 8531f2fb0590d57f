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

``participant`` creates the participant for a database in the settings.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from quorate.common.extras import importing
from quorate.errors import UsageError
from quorate.sql import session as sessions
from quorate.sql.session import Session
from quorate.transactions.databases import Database, MariaDB, MySQL, Postgres
from quorate.transactions.engine import database_of
from quorate.transactions.errors import AbortedError, ConfigurationError, ConnectionBrokenError
from quorate.transactions.framework_api import TransactionApi
from quorate.transactions.participants.database import BranchOptions
from quorate.transactions.protocol.commit import EnlistedBranch

with importing("django", "quorate.transactions.django"):
    from django.db import Error, InterfaceError, OperationalError, connections, transaction
    from django.db.backends.base.base import BaseDatabaseWrapper
    from django.utils.connection import ConnectionProxy

_MYSQL_KEYS = (
    "charset", "host", "password", "port", "read_default_file", "read_default_group", "ssl", "ssl_ca", "ssl_cert",
    "ssl_disabled", "ssl_key", "ssl_key_password", "ssl_mode", "ssl_verify_cert", "ssl_verify_identity", "unix_socket",
    "user",
)  # fmt: skip
_KINDS: dict[str, type[MariaDB | MySQL]] = {"mariadb": MariaDB, "mysql": MySQL}


def participant(alias: str = "default", name: str = "", kind: str = "mariadb", *, direct: str = "") -> Database:
    """Create the coordinator's participant for a database in ``settings.DATABASES``, without connecting to it.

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
    wrapper = connections[alias]
    parameters = {key: value for key, value in wrapper.get_connection_params().items() if value not in (None, "")}
    if wrapper.vendor == "postgresql":
        from quorate.transactions.connections.postgres import conninfo_of

        return Postgres(name or alias, conninfo_of(parameters), direct=direct)
    if wrapper.vendor == "mysql":
        chosen = {key: value for key, value in parameters.items() if key in _MYSQL_KEYS}
        if kind not in _KINDS:
            raise UsageError(f"kind is {kind!r}, expected one of {', '.join(_KINDS)}")
        return _KINDS[kind](name or alias, database=wrapper.settings_dict["NAME"], **chosen)
    raise UsageError(f"the database {alias!r} is {wrapper.display_name}, expected PostgreSQL, MariaDB or MySQL")


class AtomicBlock:
    """The outermost atomic block of one connection, which lasts as long as the transaction.

    Args:
        tx: The transaction in which the connection is enlisted.
        wrapper: Django's connection.
        resource: The connection's participant, or its name. With None, the coordinator identifies the participant.
        modes: The options of the branch.
    """

    def __init__(self, tx: TransactionApi, wrapper: Any, resource: Any, modes: BranchOptions) -> None:
        self.wrapper = wrapper
        self._savepoints = tx._txn.savepoints
        self._gtid = tx.gtid
        self._session: Session | None = None
        self._atomic = transaction.atomic(wrapper.alias)
        try:
            self._atomic.__enter__()
        except (InterfaceError, OperationalError) as error:
            wrapper.close()
            raise ConnectionBrokenError(f"{wrapper.alias}: {' '.join(str(error).split())}") from error
        # Django removes the application's own wrappers from the end of this list.
        wrapper.execute_wrappers.insert(0, self._execute)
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
            self.leave(False)
            raise
        self._session = database_of(self.enlisted).session_of(self.enlisted.branch)
        if self._session is not None:
            self._session.is_watched = True

    def _execute(self, execute: Callable[..., Any], statement: Any, *arguments: Any) -> Any:
        if self._session is not None:
            if self.wrapper.connection is not self._session.connection:
                message = f"{self.wrapper.alias}: the connection was closed inside the transaction"
                raise AbortedError(self._gtid, message)
            self._session.note_statement(statement)
        result = execute(statement, *arguments)
        self._savepoints.executed(self.enlisted.name, str(statement))
        return result

    def why_not(self) -> tuple[str, BaseException | None] | None:
        """Return the reason why Django would not commit, and its cause. Return None if it would commit."""
        wrapper = self.wrapper
        if wrapper.savepoint_ids:
            raise UsageError(f"an atomic block of the database {wrapper.alias!r} is open: leave it before the commit")
        if wrapper.needs_rollback:
            cause = getattr(wrapper, "rollback_exc", None)
            said = f" ({' '.join(str(cause).split())})" if cause else ""
            return f"{wrapper.alias}: Django marked the transaction for rollback{said}", cause
        return None

    def leave(self, committed: bool) -> list[Callable[[], Any]]:
        """Leave the block after the transaction has ended. Return Django's ``on_commit`` hooks if it committed."""
        wrapper = self.wrapper
        hooks = [hook for _, hook, *_ in wrapper.run_on_commit] if committed else []
        wrapper.run_on_commit = []
        wrapper.execute_wrappers.remove(self._execute)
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
    for block in blocks:
        if block.wrapper is wrapper:
            tx._txn.branch_of(block.enlisted.participant, None, modes)
            return what
    if wrapper.in_atomic_block:
        raise UsageError(
            f"the database {wrapper.alias!r} is in an atomic block already, which Django would commit by itself: "
            "enlist it outside of such blocks "
            "(with ATOMIC_REQUESTS the view needs @transaction.non_atomic_requests; a test, TransactionTestCase)"
        )
    try:
        wrapper.ensure_connection()
    except OperationalError as error:
        raise ConnectionBrokenError(f"{wrapper.alias}: {' '.join(str(error).split())}") from error
    if not wrapper.get_autocommit():
        raise UsageError(
            f"the database {wrapper.alias!r} is not in autocommit mode, so it may already be in a transaction"
        )
    blocks.append(AtomicBlock(tx, wrapper, resource, modes))
    return what
