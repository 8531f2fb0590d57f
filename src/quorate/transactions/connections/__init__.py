"""Opens a coordinator's own connections: those that it lends to transactions, and those for recovery.

A connection to a database is used through a session of ``quorate.sql``, like the connections of the application.
"""

from collections.abc import Iterable

from quorate.runtime.process import fork
from quorate.sql.session import Session


def leave_to_parent(inherited: Iterable[Session]) -> None:
    """Give up the sessions that a forked child has inherited, without disturbing the parent's use of them."""
    for session in inherited:
        fork.leave_to_parent(session, session.fileno())
