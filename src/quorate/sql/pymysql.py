"""The adapter and the session for PyMySQL."""

from typing import Any

from pymysql.constants.SERVER_STATUS import SERVER_STATUS_IN_TRANS
from pymysql.cursors import Cursor

from quorate.runtime.coroutines import resolved
from quorate.sql.adapter import CursorAdapter
from quorate.sql.mysql import BlockingMySqlSession
from quorate.sql.session import Protection


class PyMySql(CursorAdapter):
    """A connection to MySQL or MariaDB."""

    vendor = "mysql"

    async def in_transaction(self) -> bool:
        # The ping refreshes the driver's status, which is not updated when a query begins a transaction or an error
        # ends one.
        await resolved(self.connection.ping(False))
        return bool(self.connection.server_status & SERVER_STATUS_IN_TRANS)

    async def autocommits(self) -> bool:
        return self.connection.get_autocommit() and not await self.in_transaction()

    def _cursor(self) -> Any:
        return self.connection.cursor(Cursor)


class PyMySqlSession(BlockingMySqlSession):
    """The session of a connection."""

    _cursor_class = Cursor

    @property
    def protection(self) -> Protection:
        connection = self.connection
        if connection.unix_socket:
            return Protection.LOCAL
        # Since version 1.2, PyMySQL has a context even if TLS is only preferred.
        is_required = getattr(connection, "_ssl_required", connection.ssl)
        return Protection.of(connection.ctx) if is_required else Protection.NONE

    def _is_open(self) -> bool:
        return bool(self.connection.open)

    def fileno(self) -> int:
        # PyMySQL has no public way to interrupt a statement from another thread. ``close`` would wait for the response.
        sock = self.connection._sock
        return -1 if sock is None else int(sock.fileno())
