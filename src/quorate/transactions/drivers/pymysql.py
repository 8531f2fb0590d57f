"""The adapter for PyMySQL. Sending and reading are separate, so one thread can have several statements in flight."""

import configparser
import socket
import ssl
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from struct import Struct
from typing import Any

import pymysql
from pymysql.constants import CLIENT, COMMAND, SERVER_STATUS

from quorate.transactions.drivers import mysql_tls, private_apis, shut_down
from quorate.transactions.drivers import session as sessions
from quorate.transactions.drivers.guard import MYSQL_ENDINGS, allow, refuse
from quorate.transactions.drivers.session import Script, SqlError, StatementResult
from quorate.transactions.errors import ConnectionBrokenError

DISCONNECT_CODES = (0, 1053, 1317, 1927, 2006, 2013, 2014, 2027, 2055)
"""The errors that end the connection: client errors, a server shutdown, or a KILL."""


_RESET_CONNECTION = 31
"""COM_RESET_CONNECTION, which PyMySQL does not define."""
_SET_OPTION = 27
_SEVERAL_ON, _SEVERAL_OFF = b"\0\0", b"\1\0"
"""The arguments of COM_SET_OPTION that allow and forbid several statements in one packet."""
_COMMAND = Struct("<IB")
_DONE = Struct("<5s2xH2x")
"""An OK packet without a message: the header, one byte each for rows and insert id, the status, and warnings."""
_DONE_HEAD = b"\x07\0\0\x01\0"
_SETTINGS = ("charset", "collation", "encoding", "cursorclass")
"""The attributes of a connection that applications may change."""


class BaseMySQLSession(ABC):
    """The part of a ``Session`` that is the same for all drivers of MariaDB and MySQL."""

    kind = sessions.MYSQL

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self._attached = False
        self._disconnected = False

    def attach(self, why: str) -> None:
        self._attached = True
        refuse(self.connection, MYSQL_ENDINGS, why)

    def detach(self) -> None:
        self._attached = False
        allow(self.connection, MYSQL_ENDINGS)

    def disconnect(self) -> None:
        self._disconnected = True
        shut_down(self.fileno())

    @abstractmethod
    def fileno(self) -> int: ...


class PyMySQLSession(BaseMySQLSession):
    """The ``Session`` of a PyMySQL connection."""

    blocks = False

    def __init__(self, connection: Any) -> None:
        if connection.open:  # Connecting creates some of the attributes.
            private_apis.PYMYSQL.check(connection)
        super().__init__(connection)
        self.is_own = False
        self._is_used = False
        """True if the session must be reset with the next statement."""
        self._is_plain = not connection.init_command and connection.sql_mode is None
        """True if the settings can be restored inside a compound statement.

        This is false with an ``init_command``, which must run after the settings. It is also false with a ``sql_mode``,
        which would last only until the compound statement ends.
        """
        self._resetting: list[bytes] = []
        """The packets that reset the session, built on first use."""
        self._in_flight: PyMySQLRequest | None = None
        """The last request.

        Until it is complete the connection is unusable, because the next caller would get its response.
        """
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
        """The settings that the next statement must restore with SET, which is cheaper than a separate command."""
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
        request = PyMySQLScript if isinstance(statement, Script) else PyMySQLRequest
        self._in_flight = request(self.connection, statement, first)
        return self._in_flight

    def reset(self) -> None:
        for name, value in self._as_opened.items():
            setattr(self.connection, name, value)
        self._is_used = True

    def fileno(self) -> int:
        sock = getattr(self.connection, "_sock", None)
        return -1 if sock is None else int(sock.fileno())

    def close(self) -> None:
        self._disconnected = True
        if self.connection.open:
            self.connection.close()


class PyMySQLRequest:
    """A statement in flight.

    PyMySQL has no public way to send without reading. Its ``query`` has consisted of the two private calls used here
    since 2014.
    """

    def __init__(self, connection: Any, statement: str, first: Sequence[bytes] = ()) -> None:
        """Send a statement, preceded by the command packets in ``first``."""
        self._connection = connection
        self._first = len(first)
        self._rows: list[Sequence[Any]] = []
        self.complete = False
        self._descriptor = -1
        try:
            self._descriptor = connection._sock.fileno() if connection.open else -1
            if first:
                connection._write_bytes(b"".join([*first, _query(connection, statement)]))
                connection._next_seq_id = 1
            else:
                connection._execute_command(COMMAND.COM_QUERY, statement)
        except (pymysql.Error, OSError) as error:
            raise translated(error) from error

    def fileno(self) -> int:
        return self._descriptor

    def advance(self) -> bool:
        """Read the whole response. Once its first byte has arrived, the rest follows immediately."""
        if self._read_done():
            self.complete = True
            return True
        sock = self._connection._sock
        if sock is not None:
            # Restore the socket's blocking mode. uvloop makes the descriptors that it watches non-blocking, and PyMySQL
            # would then fail on a packet that arrives late.
            sock.settimeout(sock.gettimeout())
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
            # A server error is the whole response. After any other error, the connection is closed.
            self.complete = True
            raise translated(error) from error

    def _read_done(self) -> bool:
        """Consume plain OK packets without PyMySQL's parser. Return True if the whole response consisted of them."""
        connection = self._connection
        file = connection._rfile
        # The socket still has the write timeout, so this shortcut works only if the read timeout is the same.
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
                    # This reads a plain OK packet, or raises the error.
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


class PyMySQLScript(PyMySQLRequest):
    """Several statements in flight.

    By default, PyMySQL forbids several statements in one query, to protect applications from injected statements. So
    three commands are sent in one write: allow several statements, run the script, and forbid them again. If the
    connection already allows them, only the script is sent.
    """

    def __init__(self, connection: Any, statement: str, first: Sequence[bytes] = ()) -> None:
        """Send the statements, preceded by the command packets in ``first``."""
        self._connection = connection
        self._rows = []
        self.complete = False
        packets = [_query(connection, statement)]
        if not connection.client_flag & CLIENT.MULTI_STATEMENTS:
            packets = [packet(_SET_OPTION, _SEVERAL_ON), *packets, packet(_SET_OPTION, _SEVERAL_OFF)]
        self._responses = self._read(len(first), len(packets) > 1)
        try:
            if not connection.open:
                raise ConnectionBrokenError("the connection is lost")
            self._descriptor = connection._sock.fileno()
            _discard_unread(connection)
            connection._write_bytes(b"".join([*first, *packets]))
        except (pymysql.Error, OSError) as error:
            raise translated(error) from error

    def advance(self) -> bool:
        """Read the responses that have arrived.

        The server sends each statement's response immediately, but the next statement may have to wait for a lock.
        """
        try:
            while self._has_data():
                if next(self._responses, True):
                    return True
        except (pymysql.Error, OSError) as error:
            self._connection._force_close()
            raise ConnectionBrokenError(str(translated(error))) from error
        return False

    def _has_data(self) -> bool:
        """Return True if a read would not block. Data may wait in the buffers of the file or of TLS."""
        sock = self._connection._sock
        if sock is None:
            raise ConnectionBrokenError("the connection is lost")
        timeout = sock.gettimeout()
        sock.settimeout(0)
        try:
            # An empty result means either no data or the end of the stream, which only the socket tells apart.
            return bool(self._connection._rfile.peek(1)) or isinstance(sock, ssl.SSLSocket) or _is_readable(sock)
        except ssl.SSLWantReadError:
            return False
        finally:
            sock.settimeout(timeout)

    def _read(self, first: int, switches: bool) -> Iterator[bool]:
        """Read one response at each step, and yield False if another response follows.

        If a statement of the script failed, its error is raised after all responses have been read. An error in the
        ``first`` responses, which precede those of the script, is raised at once.
        """
        connection = self._connection
        for _ in range(first):
            yield from self._read_results([])
            yield False
        if switches:
            connection._next_seq_id = 1
            connection._read_packet()
            yield False
        failure = None
        try:
            yield from self._read_results(self._rows)
        except pymysql.Error as error:
            failure = translated(error)
            if isinstance(failure, ConnectionBrokenError):
                raise
        if switches:
            yield False
            connection._next_seq_id = 1
            connection._read_packet()
        self.complete = True
        if failure is not None:
            raise failure

    def _read_results(self, rows: list[Sequence[Any]]) -> Iterator[bool]:
        connection = self._connection
        connection._next_seq_id = 1
        while True:
            connection._read_query_result()
            rows += connection._result.rows or ()
            if not connection._result.has_next:
                return
            yield False


def _query(connection: Any, statement: str) -> bytes:
    return packet(COMMAND.COM_QUERY, statement.encode(connection.encoding))


def _discard_unread(connection: Any) -> None:
    """Read the rest of the application's last response, as PyMySQL does before each of its own commands."""
    while (result := connection._result) is not None:
        if result.unbuffered_active:
            private_apis.PYMYSQL_RESULT.check(result)
            result._finish_unbuffered_query()
        if result.has_next:
            connection.next_result()
        else:
            connection._result = None


def _is_readable(sock: socket.socket) -> bool:
    try:
        sock.recv(1, socket.MSG_PEEK)
    except BlockingIOError:
        return False
    return True


def resetting(connection: Any, collation: str | None = None) -> list[tuple[int, bytes]]:
    """Return the commands and arguments that restore a PyMySQL or aiomysql session to its initial state.

    COM_RESET_CONNECTION restores the server's defaults, so the client's settings must be sent again.
    """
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
    """Encode a command packet: its length, the sequence number 0, the command and its argument."""
    return _COMMAND.pack(1 + len(argument), command) + argument


def _encoded(text: Any) -> bytes:
    return text if isinstance(text, bytes) else str(text).encode()


def translated(error: Exception) -> SqlError | ConnectionBrokenError:
    code = error.args[0] if error.args and isinstance(error.args[0], int) else 0
    message = str(error.args[1]) if len(error.args) > 1 else str(error)
    if code in DISCONNECT_CODES or isinstance(error, OSError):
        return ConnectionBrokenError(f"{message} ({code})" if code else message, str(code))
    return SqlError(f"{message} ({code})", str(code))


def unopened(parameters: Mapping[str, Any]) -> tuple[Any, str]:
    """Return a connection that has its settings but is not open yet, and its TLS mode. See ``mysql_tls.resolve``."""
    chosen, mode = mysql_tls.resolve(parameters)
    try:
        connection: Any = pymysql.connect(**{**chosen, "defer_connect": True})
    except configparser.Error as error:
        # Omit the parser's message. It quotes the line, which may hold the password.
        where = f"{getattr(error, 'source', 'the option file')}:{getattr(error, 'lineno', '')}".rstrip(":")
        expected = "each [group] once, each with its options once, and only comments before the first"
        raise ConnectionBrokenError(f"{where}: expected {expected}") from None
    if connection.ssl:
        mysql_tls.enforce(connection.ctx, mode)
    return connection, mode


def connect(parameters: Mapping[str, Any], seconds: float, setup: Sequence[str] = ()) -> PyMySQLSession:
    """Open a session in autocommit mode, and execute the statements in ``setup``. Raises ConnectionBrokenError."""
    # PyMySQL's connect timeout does not cover the server's handshake, so a read timeout is set too.
    chosen = {"read_timeout": seconds, **parameters, "autocommit": True, "connect_timeout": seconds}
    try:
        connection, _ = unopened(chosen)
        connection.connect()
        for statement in setup:
            connection.query(statement)
        # Restore the configured read timeout. PyMySQL has no public setter for it.
        connection._read_timeout = parameters.get("read_timeout")
        return PyMySQLSession(connection)
    except (pymysql.Error, OSError) as error:
        raise ConnectionBrokenError(str(translated(error))) from error
