"""PyMySQL. A statement is sent, and its answer is read when it comes, so that one thread has several under way."""

from collections.abc import Mapping, Sequence
from struct import Struct
from typing import Any

import pymysql
from pymysql.constants import COMMAND, SERVER_STATUS

from quorate.transactions.drivers import session as sessions
from quorate.transactions.drivers import shut_down
from quorate.transactions.drivers.guard import MYSQL_ENDINGS, allow, refuse
from quorate.transactions.drivers.session import SqlError, StatementResult
from quorate.transactions.errors import ConnectionBrokenError

CUT_OFF = (0, 1053, 1317, 1927, 2006, 2013, 2014, 2027, 2055)
"""Errors after which there is no connection: of the client's, or because the server goes down or was told to end it."""


_RESET_CONNECTION = 31
"""COM_RESET_CONNECTION, which PyMySQL does not know."""
_COMMAND = Struct("<IB")
_DONE = Struct("<5s2xH2x")
"""An OK packet without a message: its head, rows and insert id of one byte each, the status, warnings."""
_DONE_HEAD = b"\x07\0\0\x01\0"
_SETTINGS = ("charset", "collation", "encoding", "cursorclass")
"""Attributes of a connection that programs may change."""


class PyMySQLSession:
    kind = sessions.MARIADB
    blocks = False

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self._attached = False
        self._disconnected = False
        self.is_own = False
        self._is_used = False
        """It is to be reset with the next statement."""
        self._is_plain = not connection.init_command and connection.sql_mode is None
        """Its settings can be said in a compound statement: before no command of the program's, and no mode that ends with that statement."""
        self._resetting: list[bytes] = []
        """Packets that do so, once they were needed."""
        self._in_flight: PyMySQLRequest | None = None
        """Its answer is still to come: the connection is of no use to anybody else, for they would be given that answer."""
        self._as_opened = {name: getattr(connection, name) for name in _SETTINGS}

    def state(self) -> str:
        if (
            self._disconnected
            or not self.connection.open
            or (self._in_flight is not None and not self._in_flight.complete)
        ):
            return sessions.BROKEN
        if self._attached or self.connection.server_status & SERVER_STATUS.SERVER_STATUS_IN_TRANS:
            return sessions.OPEN
        return sessions.IDLE

    @property
    def settings(self) -> str:
        """For SET in the next statement, where that costs less than a command of its own: what a reset leaves to it."""
        return _settings(self.connection, self.connection.collation) if self._is_used and self._is_plain else ""

    def execute(self, statement: str) -> "PyMySQLRequest":
        if self._disconnected or (self._in_flight is not None and not self._in_flight.complete):
            raise ConnectionBrokenError("the connection is lost")
        first: list[bytes] = []
        if self._is_used:
            self._is_used = False
            if not self._resetting:
                commands = resetting(self.connection, self.connection.collation)
                self._resetting = [packet(*one) for one in (commands[:-1] if self._is_plain else commands)]
            first = self._resetting
        self._in_flight = PyMySQLRequest(self.connection, statement, first)
        return self._in_flight

    def attach(self, why: str) -> None:
        self._attached = True
        refuse(self.connection, MYSQL_ENDINGS, why)

    def detach(self) -> None:
        self._attached = False
        allow(self.connection, MYSQL_ENDINGS)

    def reset(self) -> None:
        for name, value in self._as_opened.items():
            setattr(self.connection, name, value)
        self._is_used = True

    def disconnect(self) -> None:
        self._disconnected = True
        shut_down(self.fileno())

    def fileno(self) -> int:
        sock = getattr(self.connection, "_sock", None)
        return -1 if sock is None else int(sock.fileno())

    def close(self) -> None:
        self._disconnected = True
        if self.connection.open:
            self.connection.close()


class PyMySQLRequest:
    """PyMySQL has no public way to send without reading: these two calls are what its ``query`` consists of, since 2014."""

    def __init__(self, connection: Any, statement: str, first: Sequence[bytes] = ()) -> None:
        """``first``: packets of commands that go before it."""
        self._connection = connection
        self._first = len(first)
        self._rows: list[Sequence[Any]] = []
        self.complete = False
        self._descriptor = -1
        try:
            self._descriptor = connection._sock.fileno() if connection.open else -1
            if first:
                connection._write_bytes(b"".join([*first, packet(COMMAND.COM_QUERY, statement.encode())]))
                connection._next_seq_id = 1
            else:
                connection._execute_command(COMMAND.COM_QUERY, statement)
        except (pymysql.Error, OSError) as error:
            raise translated(error) from error

    def fileno(self) -> int:
        return self._descriptor

    def advance(self) -> bool:
        """What follows the first byte follows at once: it is read to its end."""
        if self._read_done():
            self.complete = True
            return True
        if self._first:
            self._read_first()
        try:
            while True:
                self._connection._read_query_result()
                result = self._connection._result
                if result.rows:
                    self._rows += result.rows
                if not result.has_next:
                    self.complete = True
                    return True
        except (pymysql.Error, OSError) as error:
            # an error of the server's is the whole answer; after any other the connection is closed
            self.complete = True
            raise translated(error) from error

    def _read_done(self) -> bool:
        """Take the answers that say nothing but "done", without PyMySQL's parser. Whether all were such."""
        connection = self._connection
        file = connection._rfile
        # the socket still has the timeout of the write
        if file is None or connection._read_timeout != connection._write_timeout:
            return False
        try:
            while len(data := file.peek(1)) >= _DONE.size:
                head, status = _DONE.unpack_from(data)
                if head != _DONE_HEAD or status & SERVER_STATUS.SERVER_MORE_RESULTS_EXISTS:
                    break
                file.read(_DONE.size)
                if not self._first:
                    connection.server_status = status
                    return True
                self._first -= 1
        except OSError as error:
            connection._force_close()
            raise translated(error) from error
        return False

    def _read_first(self) -> None:
        connection = self._connection
        own = 1 if connection.init_command else 0
        try:
            for left in range(self._first, 0, -1):
                connection._next_seq_id = 1
                if left > own:
                    # a bare "done", or the error that is raised
                    connection._read_packet()
                    continue
                connection._read_query_result()
                while connection._result.has_next:
                    connection._read_query_result()
        except (pymysql.Error, OSError) as error:
            raise ConnectionBrokenError(str(translated(error))) from error
        self._first = 0
        connection._next_seq_id = 1

    def result(self) -> StatementResult:
        return StatementResult("", self._rows)


def resetting(connection: Any, collation: str | None = None) -> list[tuple[int, bytes]]:
    """Commands, with their arguments, that make a session of PyMySQL's or aiomysql's as it was when it was opened. COM_RESET_CONNECTION leaves the server's defaults, so
    that the rest has to be said again."""
    settings = f"SET {_settings(connection, collation)}"
    if connection.sql_mode is not None:
        settings += f", sql_mode = '{pymysql.converters.escape_string(connection.sql_mode)}'"
    found = [(_RESET_CONNECTION, b"")]
    if connection.db:
        found.append((COMMAND.COM_INIT_DB, _encoded(connection.db)))
    found.append((COMMAND.COM_QUERY, settings.encode()))
    if connection.init_command:
        found.append((COMMAND.COM_QUERY, _encoded(connection.init_command)))
    return found


def _settings(connection: Any, collation: str | None) -> str:
    return f"NAMES {connection.charset}" + (f" COLLATE {collation}" if collation else "") + ", autocommit = 1"


def packet(command: int, argument: bytes) -> bytes:
    """Its length, its number, which is 0, the command and its argument."""
    return _COMMAND.pack(1 + len(argument), command) + argument


def _encoded(text: Any) -> bytes:
    return text if isinstance(text, bytes) else str(text).encode()


def translated(error: Exception) -> SqlError | ConnectionBrokenError:
    code = error.args[0] if error.args and isinstance(error.args[0], int) else 0
    message = str(error.args[1]) if len(error.args) > 1 else str(error)
    if code in CUT_OFF or isinstance(error, OSError):
        return ConnectionBrokenError(f"{message} ({code})" if code else message, str(code))
    return SqlError(f"{message} ({code})", str(code))


def connect(parameters: Mapping[str, Any], seconds: float) -> PyMySQLSession:
    """Raises ConnectionBroken."""
    # PyMySQL limits how long it takes to reach the server, and not how long the server takes to greet
    chosen = {"read_timeout": seconds, **parameters, "autocommit": True, "connect_timeout": seconds}
    try:
        connection = pymysql.connect(**chosen)
        connection._read_timeout = parameters.get("read_timeout")  # type: ignore[attr-defined]  # it has no public way
        return PyMySQLSession(connection)
    except (pymysql.Error, OSError) as error:
        raise ConnectionBrokenError(str(translated(error))) from error
