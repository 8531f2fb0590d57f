"""Lets a Session be enlisted after it has run read-only queries, for example to look up the request's user.

A branch cannot take over a transaction that is open on the server. So if that transaction holds neither writes nor
locks, it is committed without telling SQLAlchemy. The branch then begins on the same connection. The Session keeps its
objects and their pending changes.

Only PostgreSQL can be asked whether a transaction has writes or locks, so a Session of MariaDB or MySQL is refused.
"""

from sqlalchemy.engine import Connection
from sqlalchemy.orm import Session, SessionTransactionOrigin

from quorate.errors import UsageError
from quorate.transactions.sqlalchemy.scope import enlistment_of

_HOLDS_NOTHING = (
    "select pg_current_xact_id_if_assigned() is null and current_setting('transaction_isolation') = 'read committed' "
    "and not exists (select from pg_locks where pid = pg_backend_pid() and locktype <> 'virtualxid' "
    "and mode <> 'AccessShareLock')"
)
_SETTINGS = "select current_user::text, array(select name || setting from pg_settings where source = 'session')::text"
"""Selects the role and the changed settings, except for custom ones, which PostgreSQL does not list."""


def end_reads(session: Session) -> list[Connection]:
    """End the Session's transactions on their servers, and return its connections.

    Raises:
        UsageError: A transaction has done more than read. Usually no transaction is ended in that case. However, a
            changed setting is detected only after the commit, and the Session is then rolled back.
    """
    root = session.get_transaction()
    if root is None:
        return []
    connections = list(root.connections)
    if root.origin is not SessionTransactionOrigin.AUTOBEGIN or session.in_nested_transaction() or not root.is_active:
        raise _error("that was begun explicitly, or has failed")
    for connection in connections:
        if connection in (session.bind, *session.binds.values()) or enlistment_of(connection) is not None:
            raise _error("that belongs to a Connection")
        if len(session.dispatch.after_begin) > 1:  # The first listener is Quorate's own.
            raise _error("whose after_begin listeners would not run for the branch")
        if connection.dialect.name != "postgresql" or not connection.exec_driver_sql(_HOLDS_NOTHING).scalar():
            raise _error("that may hold writes, locks or a snapshot")
    if not all(_end(connection) for connection in connections):
        session.rollback()
        raise _error("whose SET LOCAL would not apply to the branch")
    return connections


def _end(connection: Connection) -> bool:
    """End the transaction on the server. Return False if that has changed the role or a setting."""
    settings = []
    for _ in range(2):
        settings.append(connection.exec_driver_sql(_SETTINGS).one())
        connection.connection.commit()
    return settings[0] == settings[1]


def _error(which: str) -> UsageError:
    return UsageError(f"the Session is in a transaction already, {which}; enlist it earlier, or commit or roll back")
