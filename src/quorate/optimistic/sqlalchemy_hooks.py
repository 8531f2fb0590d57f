"""Tells the running attempts what SQLAlchemy commits. Importing the module adds the listeners to all engines."""

from typing import Any, Final
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, Engine, event
from sqlalchemy.engine import ExceptionContext

from quorate.optimistic.attempts import has_written, running_attempts
from quorate.optimistic.ownership import is_managed
from quorate.runtime.coroutines import run_blocking
from quorate.sql.sqlalchemy import SqlAlchemyConnection


class _SqlAlchemyWrite:
    """An ``OrmWrite`` for one transaction."""

    def __init__(self, *, is_committed: bool) -> None:
        self.is_committed = is_committed

    def __str__(self) -> str:
        return "a commit through SQLAlchemy"

    def remains(self) -> bool:
        return self.is_committed

    def detach(self) -> None:
        pass


_writes: Final[WeakKeyDictionary[Any, _SqlAlchemyWrite]] = WeakKeyDictionary()
"""The writes by their outermost transaction."""


@event.listens_for(Engine, "after_cursor_execute")
def _on_statement(connection: Connection, cursor: Any, statement: str, *_: object) -> None:
    attempts, transaction = running_attempts(), connection.get_transaction()
    if not attempts or transaction is None or not has_written(statement, cursor, connection.dialect.name):
        return
    if is_managed(connection):  # Quorate notes its own commits, and knows more about their outcome.
        return
    if transaction not in _writes:
        autocommits = run_blocking(SqlAlchemyConnection(connection, is_async=False).autocommits())
        _writes[transaction] = _SqlAlchemyWrite(is_committed=autocommits)
    for attempt in attempts:
        attempt.orm_writes[transaction] = _writes[transaction]


@event.listens_for(Engine, "commit")
@event.listens_for(Engine, "commit_twophase")
def _before_commit(connection: Connection, *_: object) -> None:
    _set_committed(connection, is_committed=True)


@event.listens_for(Engine, "handle_error")
def _on_error(context: ExceptionContext) -> None:
    """Take a commit back if the database has refused it. SQLAlchemy has no event after a successful one."""
    if context.connection is not None and context.statement is None and not context.is_disconnect:
        _set_committed(context.connection, is_committed=False)


def _set_committed(connection: Connection, *, is_committed: bool) -> None:
    transaction = connection.get_transaction()
    if transaction is not None and transaction in _writes:
        _writes[transaction].is_committed = is_committed
