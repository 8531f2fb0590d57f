"""The requests of MySQL and MariaDB, as rules see them.

A request is one command. The adapter predicts from the SQL whether the command may write. It learns whether the command
really wrote from the row counts and status flags in the response. The flags are needed because a transaction has no
BEGIN when autocommit is off.

The meaning of a packet depends on the packets before it. Each response is therefore parsed by a generator, which
receives the packets' bodies one at a time through ``send``.
"""

import re
import secrets
import zlib
from collections import deque
from collections.abc import Callable, Generator, Sequence
from copy import copy
from dataclasses import dataclass, field
from functools import partial
from io import BytesIO
from typing import Final

from quorate.faults.adapter import Adapter, Protocol
from quorate.faults.capture import CAPTURE_MAX, ROWS_MAX, Capture, Execution, Prepared
from quorate.faults.protocols import mysql_wire as wire
from quorate.faults.protocols.mysql_session import Session
from quorate.faults.protocols.mysql_sql import CHANGES, DEFINITIONS, analyze
from quorate.faults.protocols.sql import Script, Statement
from quorate.faults.protocols.sql_request import PART_BYTES, SELECTORS, SqlRequest
from quorate.faults.request import RequestOutcome

_WITH_TABLES: Final = ("SELECT", *CHANGES, "LOAD", "TRUNCATE", "LOCK", "CALL", "COMMIT", "XA_PREPARE")
_SHOW_WARNINGS: Final = re.compile(r"\s*show\s+warnings(?P<limit>\s+limit\s[\d\s,]+)?[\s;]*", re.IGNORECASE)
OPERATIONS: Final = (
    *_WITH_TABLES,
    *("BEGIN", "ROLLBACK", "SAVEPOINT", "RELEASE", "ROLLBACK_TO", "XA_START", "XA_END", "XA_COMMIT", "XA_ROLLBACK"),
    *("UNLOCK", "EXECUTE", "DO", "CREATE", "ALTER", "DROP", "RENAME", "GRANT", "REVOKE", "SET", "SHOW", "OTHER"),
)
ERRORS: Final = {
    "lock_deadlock": (1213, "40001"),
    "lock_wait_timeout": (1205, "HY000"),
    "query_interrupted": (1317, "70100"),
    "dup_entry": (1062, "23000"),
    "no_referenced_row_2": (1452, "23000"),
    "option_prevents_statement": (1290, "HY000"),
    "tableaccess_denied_error": (1142, "42000"),
    "record_file_full": (1114, "HY000"),
    "outofmemory": (1037, "HY001"),
}
"""Each error's number and SQLSTATE.

The keys are the symbols in the "Server Error Message Reference", without ``ER_``.
"""

_ERROR_NAMES: Final = {number: name for name, (number, _) in ERRORS.items()}
_WRITERS_QUERY: Final = wire.query(
    "select lower(routine_name) from information_schema.routines where routine_type = 'FUNCTION'"
    " and routine_schema <> 'sys' and sql_data_access in ('CONTAINS SQL', 'MODIFIES SQL DATA')"
    " union all select concat('insert ', lower(event_object_table)) from information_schema.triggers"
    " where event_object_schema = database() and action_timing = 'BEFORE' and event_manipulation <> 'DELETE'"
    " and lower(action_statement) regexp 'insert|replace|update|delete|call'"
)
"""Lists the functions that may write, and the tables whose triggers may write even if an INSERT skips its row."""
_PARSE_ERROR: Final = 1064
_LAST_PREPARED: Final = b"\xff" * 4
"""MariaDB's id for the statement that was prepared last."""
_Reader = Generator[None, bytes]


@dataclass(slots=True)
class _PreparedStatement:
    script: Script
    sql: bytes
    parameter_count: int = 0
    parameter_types: bytes = b""
    """The parameter types from the latest execution.

    They are kept because a client sends them only when they change.
    """
    has_long_data: bool = False


@dataclass(slots=True, kw_only=True)
class MySqlRequest(SqlRequest):
    """A command."""

    command: int = wire.QUERY
    prepared: _PreparedStatement | None = None
    execution: Execution = field(default_factory=lambda: Execution(Prepared()))
    on_executed: Callable[[bool], None] | None = None
    """The callback of ``HoldCommit``, which wraps the command in BEGIN and COMMIT.

    If it is set, the adapter treats all of these responses as one.
    """
    warning_packets: int = 0
    """The number of packets in the response to the SHOW WARNINGS of ``HoldCommit``."""
    is_question: bool = False
    has_long_data: bool = False


class MySqlAdapter(Adapter[MySqlRequest]):
    """One connection, whose capabilities ``HandshakeRewriter`` has reduced.

    Args:
        writers: The result of ``_WRITERS_QUERY``. All connections share and extend this set.
    """

    service = "mysql"

    def __init__(self, writers: set[str]) -> None:
        self._writers = writers
        self._client: str | None = None
        """The program_name, or None before the login."""
        self._session = Session()
        self._is_new = True
        self._prepared: dict[bytes, _PreparedStatement] = {}
        self._awaited: deque[MySqlRequest] = deque()
        self._reader: _Reader | None = None
        self._response_end = 0
        """The offset in the buffer up to which the packets have been read."""
        self._continues = False
        """Whether the server's next packet is the rest of a long one."""
        self._is_complete = False
        """Whether the current message from the server completes a response."""
        self._is_prompted = False
        """Whether the server has paused its response until the client sends a password or a file."""
        self._row_count = 0
        """The value of ``ROW_COUNT()`` after the latest statement."""
        self._has_reset_row_count = False
        """Whether the COMMIT of ``HoldCommit`` has followed that statement."""
        self._cleared_warnings: list[bytes] = []
        """The rows of SHOW WARNINGS before that COMMIT."""

    # ---- Requests

    def request_size(self, buffer: bytearray) -> int:
        return wire.end_of(buffer, 0) if len(buffer) >= wire.HEAD else 0

    def question(self, message: bytes) -> bytes:
        """Ask for the functions that may write, but only before the first command, where a query disturbs nothing.

        After a held commit, set ``ROW_COUNT()`` back instead, if the client is about to read it.
        """
        if self._has_reset_row_count and not self._awaited and self._reads_row_count(message):
            self._has_reset_row_count = False
            self._awaited.append(MySqlRequest("", {}, is_question=True))
            return wire.query(_statement_with_row_count(self._row_count))
        if not self._is_new or self._client is None or self._awaited or not self._session.autocommit:
            return b""
        self._is_new = False
        self._awaited.append(MySqlRequest("", {}, is_question=True))
        return _WRITERS_QUERY

    def substitute(self, message: bytes) -> bytes:
        """After a held commit, answer SHOW WARNINGS with a query that selects the same rows."""
        if not self._cleared_warnings:
            return message
        found = _SHOW_WARNINGS.fullmatch(message[wire.HEAD + 1 :].decode(errors="replace"))
        return wire.query(_select_warnings(self._cleared_warnings) + (found["limit"] or "")) if found else message

    def _reads_row_count(self, message: bytes) -> bool:
        command, body = message[wire.HEAD], message[wire.HEAD + 1 :]
        if command == wire.EXECUTE and body[:4] in self._prepared:
            return b"row_count" in self._prepared[body[:4]].sql.lower()
        return command == wire.QUERY and b"row_count" in body.lower()

    def parse(self, message: bytes) -> MySqlRequest | None:
        request = None
        if self._client is None:
            self._client = wire.program_name(message)
            request = MySqlRequest("", {}, command=wire.CHANGE_USER)
        elif message[3] == 0 and not self._is_prompted:  # Only a command has the sequence number 0.
            self._is_new = False
            request = self._command(message[wire.HEAD], message[wire.HEAD + 1 :])
        if request is not None:
            self._awaited.append(request)
        return request

    def capture(self, request: MySqlRequest, message: bytes) -> Capture:
        return Capture(executions=[request.execution])

    def _command(self, command: int, body: bytes) -> MySqlRequest | None:
        request = MySqlRequest("", {}, command=command, client=self._client or "")
        prepared = self._prepared.get(body[:4])
        if command == wire.QUERY:
            request.execution.statement.sql = body[:CAPTURE_MAX]
            self._describe(request, analyze(body.decode(errors="replace")))
        elif command == wire.PREPARE:
            request.prepared = _PreparedStatement(analyze(body.decode(errors="replace")), body[:CAPTURE_MAX])
            self._prepared[_LAST_PREPARED] = request.prepared
        elif command == wire.EXECUTE and prepared:
            request.has_long_data = prepared.has_long_data
            request.execution = _execution(prepared, body[:CAPTURE_MAX])
            self._describe(request, prepared.script)
        elif command == wire.SEND_LONG_DATA and prepared:
            prepared.has_long_data = True
        elif command == wire.CLOSE:
            self._prepared.pop(body[:4], None)
        elif command in wire.BINLOG_DUMPS:
            self.opaque = True
        return None if self.opaque or command in (wire.QUIT, wire.SEND_LONG_DATA, wire.CLOSE) else request

    def _resolve(self, statement: Statement) -> Statement:
        """Return a copy of the statement whose ``calls`` lists only the routines that may write."""
        calls = statement.calls
        if statement.command == "CREATE" and "function" in statement.names and "reads" not in statement.names:
            self._writers.update(calls[:1] if "returns" in statement.names else ())
        writers = calls[:1] if statement.command == "CALL" else [name for name in calls if name in self._writers]
        has_trigger = statement.command == "INSERT" and any(
            f"insert {table.lower()}" in self._writers for table in statement.tables
        )
        return statement._replace(
            calls=writers, writes=statement.writes or bool(writers), counted=statement.counted and not has_trigger
        )

    def _describe(self, request: MySqlRequest, script: Script) -> None:
        statements = request.statements = [self._resolve(one) for one in script.statements or [Statement()]]
        session = copy(self._session)
        for earlier in self._awaited:
            for statement in earlier.statements:
                session.execute(statement)
        # ``HoldCommit`` cannot be used after LOCK TABLES, because its BEGIN would release the locks.
        is_whole = session.commits_each_statement and not session.locks_tables and len(statements) == 1
        request.describe([script], [write for one in statements for write in session.execute(one)[0]], OPERATIONS)
        request.is_transaction = is_whole and request.write and request.operation in ("SELECT", *CHANGES)
        request.streams = any(one.command == "LOAD" and "local" in one.names for one in statements)

    # ---- Responses

    def response_size(self, buffer: bytearray) -> int:
        """Return the size of a whole response, or of a part that must be forwarded now. Return 0 to wait for more."""
        while (at := self._response_end) + wire.HEAD <= len(buffer):
            start, end = at + wire.HEAD, wire.end_of(buffer, at)
            if not self._awaited:  # The greeting, or the error before the server closes the connection.
                return end
            request, kept = self._awaited[0], min(end, start + CAPTURE_MAX)
            if kept > len(buffer):
                return 0
            if not self._continues:
                self._read(request, bytes(buffer[start:kept]))
            self._continues = end - start == wire.BODY_MAX
            is_part = end > PART_BYTES and not (request.is_question or request.on_executed)
            if self._is_complete or self._is_prompted or is_part:
                self._response_end = 0
                return end
            self._response_end = end
        return 0

    def _read(self, request: MySqlRequest, body: bytes) -> None:
        if self._reader is None:
            request.digest = 0 if self.keeps_values else None
            self._reader = self._response(request)
            next(self._reader)
        self._is_prompted = False
        try:
            self._reader.send(body)
        except StopIteration:
            self._reader, self._is_complete = None, True
            self._awaited.popleft()

    def _response(self, request: MySqlRequest) -> _Reader:
        if request.on_executed:
            yield  # The response to BEGIN.
            yield from self._results(request, request.statements)
            request.on_executed(self._session.has_changes)
            self._has_reset_row_count = self._row_count != 0
            yield from self._warnings(request)
            if (body := (yield))[0] == wire.ERROR:
                self._fail(request, Statement("COMMIT"), body)
            else:
                _, effect = self._session.execute(Statement("COMMIT"), wire.status(body))
                request.outcome = request.outcome._replace(effect=effect)
        elif request.command in (wire.QUERY, wire.EXECUTE):
            yield from self._results(request, request.statements)
        elif request.prepared:
            yield from self._preparation(request.prepared)
        elif request.command in (wire.FETCH, wire.FIELD_LIST):
            while not _ends_list((yield)):
                pass
        elif request.command in (wire.CHANGE_USER, wire.RESET_CONNECTION):
            while (body := (yield))[0] not in (wire.OK, wire.ERROR):
                self._is_prompted = True
            if body[0] == wire.OK:
                self._session = Session(autocommit=bool(wire.status(body) & wire.AUTOCOMMIT))
                self._prepared.clear()
        else:
            yield

    def _preparation(self, prepared: _PreparedStatement) -> _Reader:
        body = yield
        if body[0] == wire.OK:
            self._prepared[body[1:5]] = prepared
            prepared.parameter_count = wire.integer(body[7:9])
            for count in (prepared.parameter_count, wire.integer(body[5:7])):
                while count and not _ends_list((yield)):
                    pass

    def _warnings(self, request: MySqlRequest) -> _Reader:
        bodies = [(yield)]
        if bodies[0][0] != wire.ERROR:
            for _ in ("columns", "rows"):
                bodies.append((yield))
                while not _ends_list(bodies[-1]):
                    bodies.append((yield))
        request.warning_packets = len(bodies)
        self._cleared_warnings = bodies[2 + bodies[0][0] : -1]  # The first packet has the number of columns.

    def _results(self, request: MySqlRequest, statements: Sequence[Statement]) -> _Reader:
        remaining, status = deque(statements), wire.MORE_RESULTS
        shapes: dict[str, None] = {}
        self._has_reset_row_count = False
        if not all("warnings" in statement.names for statement in statements):
            self._cleared_warnings = []
        while status & wire.MORE_RESULTS:
            statement = remaining.popleft() if remaining else Statement()
            body = yield
            if body[0] == wire.LOCAL_INFILE:
                self._is_prompted = True
                body = yield
            count = wire.row_count(body) if body[0] == wire.OK else 0
            self._row_count = wire.read_length(BytesIO(body[1:])) if body[0] == wire.OK else -1
            if body[0] not in (wire.OK, wire.ERROR):
                body, count = yield from self._result_set(request, wire.read_length(BytesIO(body)))
            if body[0] == wire.ERROR:
                self._fail(request, statement, body)
                return
            status, has_result_set = wire.status(body), body[0] == wire.EOF
            if statement.command == "CALL" and has_result_set:  # An OK packet follows a procedure's result sets.
                remaining.appendleft(statement)
                continue
            if has_result_set and self._session.commits_each_statement and not request.on_executed:
                # The server may send the end of the rows before it commits, so the flag is out of date.
                status &= ~wire.IN_TRANSACTION
            _, effect = self._session.execute(statement, status, has_rows=count > 0)
            if statement.writes and count:
                request.changed_tables += tuple(statement.tables)
            is_counted = has_result_set or statement.counted
            shapes[f"{statement.command} 0" if is_counted and not count else statement.command] = None
            request.outcome = RequestOutcome("", request.outcome.effect or effect, ", ".join(shapes))
            request.execution.tag = str(count).encode() if is_counted else b""
            _add_to_digest(request, request.execution.tag)

    def _result_set(self, request: MySqlRequest, width: int) -> Generator[None, bytes, tuple[bytes, int]]:
        """Return the packet that ends a result set, and the number of its rows."""
        execution, columns = request.execution, []
        for _ in range(width):
            columns.append(wire.packet((yield)))
        execution.statement.columns, execution.rows = b"".join(columns), []
        body, count = (yield), 0
        if body[0] == wire.ERROR or wire.status(body) & wire.CURSOR_EXISTS:
            request.digest = None
            return body, 0
        while not _ends_list(body := (yield)):
            count += 1
            _add_to_digest(request, body)
            if request.is_question:
                self._writers.add(body[1:].decode(errors="replace"))
            elif self.keeps_values and count <= ROWS_MAX:
                execution.rows.append(body)
        return body, count

    def _fail(self, request: MySqlRequest, statement: Statement, body: bytes) -> None:
        """Note an error packet, which has no status flags. Most errors undo only their statement."""
        number, effect = wire.integer(body[1:3]), False
        error = _ERROR_NAMES.get(number, str(number))
        if _ends_transaction(statement, error):
            self._session.roll_back()
        elif statement.command == "CALL":  # The procedure's earlier statements are not undone.
            _, effect = self._session.execute(statement)
        # A DDL statement implicitly commits the open transaction, even if the statement then fails.
        elif statement.command in DEFINITIONS and number != _PARSE_ERROR:
            _, effect = self._session.execute(Statement("COMMIT"))
        request.outcome = request.outcome._replace(error=error, effect=request.outcome.effect or effect)
        _add_to_digest(request, body)

    def response_id(self, message: bytes) -> bytes | None:
        is_complete, self._is_complete = self._is_complete, False
        return b"" if is_complete else None

    def outcome(self, request: MySqlRequest, response: bytes) -> RequestOutcome:
        return request.outcome

    # ---- Faults

    def no_op(self, request: MySqlRequest) -> bytes:
        """Return a request that leaves the transaction as the real error would."""
        if _ends_transaction(request.statements[0], request.injected_error):
            request.statements = [Statement("ROLLBACK")]
            return wire.query("ROLLBACK")
        request.statements = ()
        return wire.packet(bytes([wire.PING]))

    def can_fail(self, request: MySqlRequest, name: str) -> bool:
        """Return whether the request can be refused with an error.

        It cannot be refused after COM_STMT_SEND_LONG_DATA, because the server would keep that data for the next
        execution.
        """
        return not request.has_long_data

    def error(self, request: MySqlRequest, name: str, response: bytes) -> bytes:
        # The error takes the sequence number of the packet that it replaces.
        return wire.error_packet(*ERRORS[name], f"{name}, injected by a fault rule", response[3])


def _statement_with_row_count(count: int) -> str:
    """Return a statement that changes none of the application's data, and after which ``ROW_COUNT()`` is ``count``."""
    if count < 0:
        return "SELECT 1 FROM DUAL WHERE FALSE"
    if count == 1:
        return "SELECT 1 INTO @quorate_row_count"
    items = f"CONCAT('[0', REPEAT(',0', {count - 1}), ']')"
    rows = f"SELECT n FROM JSON_TABLE({items}, '$[*]' COLUMNS (n FOR ORDINALITY)) AS items"
    return f"CREATE TEMPORARY TABLE mysql.quorate_{secrets.token_hex(8)} {rows}"


def _select_warnings(rows: Sequence[bytes]) -> str:
    selects = []
    for row in map(BytesIO, rows):
        level, code, text = (row.read(wire.read_length(row)) for _ in range(3))
        level_sql, text_sql = (f"CONVERT(X'{value.hex()}' USING utf8mb4)" for value in (level, text))
        selects.append(f"SELECT {level_sql} AS Level, {int(code)} AS Code, {text_sql} AS Message")
    return " UNION ALL ".join(selects)


def _ends_transaction(statement: Statement, error: str) -> bool:
    return error == "lock_deadlock" or statement.command in ("COMMIT", "ROLLBACK")


def _ends_list(body: bytes) -> bool:
    return body[0] == wire.ERROR or (body[0] == wire.EOF and len(body) < wire.EOF_LIMIT)


def _add_to_digest(request: MySqlRequest, body: bytes) -> None:
    if request.digest is not None:
        request.digest = zlib.crc32(body, request.digest) if len(body) < CAPTURE_MAX else None


def _execution(prepared: _PreparedStatement, body: bytes) -> Execution:
    """Return the capture of a COM_STMT_EXECUTE. If a parameter was sent as long data, no parameter can be decoded."""
    at = wire.NULL_BITMAP + (prepared.parameter_count + 7) // 8
    if body[at : at + 1] == b"\1":
        prepared.parameter_types = body[at + 1 : at + 1 + 2 * prepared.parameter_count]
    types = b"" if prepared.has_long_data else prepared.parameter_types
    prepared.has_long_data = False
    return Execution(Prepared(prepared.sql, types), body)


PROTOCOL: Final = Protocol(
    adapters=lambda: partial(MySqlAdapter, set()),
    operations=OPERATIONS,
    errors=ERRORS,
    selectors=SELECTORS,
    selectors_of=lambda operation: SELECTORS if operation in _WITH_TABLES else ("client",),
    retriable=dict.fromkeys(_WITH_TABLES, "lock_deadlock"),
    permanent=dict.fromkeys(_WITH_TABLES, "record_file_full"),
)
