"""The adapter for mysqlclient. Its calls block, so concurrent statements run in threads."""

from typing import Any

import MySQLdb
import MySQLdb.cursors
from MySQLdb.constants import CLIENT

from quorate.transactions.drivers import session as sessions
from quorate.transactions.drivers.pymysql import BaseMySQLSession, translated
from quorate.transactions.drivers.session import Script, StatementResult
from quorate.transactions.errors import ConnectionBrokenError

_SEVERAL_ON, _SEVERAL_OFF = 0, 1
"""The server options that allow and forbid several statements in one packet."""


class MysqlclientSession(BaseMySQLSession):
    """The ``Session`` of a mysqlclient connection."""

    blocks = True

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._in_flight = False
        """True while a response is pending or was never read."""

    def state(self) -> str:
        if self._disconnected or self._in_flight or not self.connection.open:
            return sessions.BROKEN
        return sessions.OPEN if self._attached else sessions.IDLE

    def execute(self, statement: str) -> StatementResult:
        if self._disconnected or self._in_flight:
            raise ConnectionBrokenError("the connection is lost")
        self._in_flight = True
        rows: list[Any] = []
        try:
            # Use the plain cursor, because the connection's own cursor class may return dicts.
            cursor = self.connection.cursor(MySQLdb.cursors.Cursor)
            switches = isinstance(statement, Script) and not self.connection.client_flag & CLIENT.MULTI_STATEMENTS
            if switches:
                self.connection.set_server_option(_SEVERAL_ON)
            try:
                cursor.execute(statement)
                rows += cursor.fetchall()
                while cursor.nextset():
                    rows += cursor.fetchall()
            finally:
                cursor.close()
                if switches:
                    self.connection.set_server_option(_SEVERAL_OFF)
        except MySQLdb.Error as error:
            found = translated(error)
            self._in_flight = isinstance(found, ConnectionBrokenError)
            raise found from error
        self._in_flight = False
        return StatementResult("", rows)

    def fileno(self) -> int:
        return int(self.connection.fileno()) if self.connection.open else -1

    def close(self) -> None:
        self._disconnected = True
        self.connection.close()
