"""PostgreSQL's requests, as rules see them. The source is the manual's chapter "Frontend/Backend Protocol".

A request is either one Query message, or all messages up to a Sync. The server ends each response with ReadyForQuery.
Messages before a Flush are forwarded immediately, because the client may wait for their results. Outside a transaction
block, the server commits them only at the Sync, so a fault at the Sync still affects the whole request.

The adapter predicts from the SQL whether a request may write. It learns from the command tags in the response whether
the request really wrote.
"""

import zlib
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from quorate.faults.adapter import Adapter, Protocol
from quorate.faults.capture import Capture
from quorate.faults.protocols import postgres_wire as wire
from quorate.faults.protocols.postgres_capture import ExecutionTracker
from quorate.faults.protocols.sql import Script, Statement, analyze
from quorate.faults.protocols.sql_request import ENDS, PART_BYTES, SELECTORS, SqlRequest
from quorate.faults.request import RequestOutcome

_WITH_TABLES: Final = (
    *("SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "COPY", "TRUNCATE", "LOCK", "CALL", "DECLARE", "COMMIT"),
    "PREPARE_TRANSACTION",
)
OPERATIONS: Final = (
    *_WITH_TABLES,
    *("BEGIN", "ROLLBACK", "SAVEPOINT", "RELEASE", "ROLLBACK_TO", "COMMIT_PREPARED", "ROLLBACK_PREPARED", "FETCH"),
    *("DO", "NOTIFY", "LISTEN", "CREATE", "ALTER", "DROP", "REFRESH", "GRANT", "REVOKE", "SET", "SHOW", "OTHER"),
)
ERRORS: Final = {
    "serialization_failure": "40001",
    "deadlock_detected": "40P01",
    "lock_not_available": "55P03",
    "query_canceled": "57014",
    "unique_violation": "23505",
    "foreign_key_violation": "23503",
    "check_violation": "23514",
    "read_only_sql_transaction": "25006",
    "insufficient_privilege": "42501",
    "disk_full": "53100",
    "out_of_memory": "53200",
}
"""Maps the name of each error to its SQLSTATE. The names are from appendix A of the manual."""

_ERROR_NAMES: Final = {code: name for name, code in ERRORS.items()}
_BATCHED: Final = (wire.PARSE, wire.BIND, wire.DESCRIBE, wire.EXECUTE, wire.CLOSE)
_PROMPTS: Final = b"RGW"
"""The messages after which the server waits for the client: authentication, and the start of a COPY."""
_ASYNCHRONOUS: Final = b"NAS"
_LARGE_OBJECT_WRITERS: Final = {
    715: "lo_create",
    764: "lo_import",
    955: "lowrite",
    957: "lo_creat",
    964: "lo_unlink",
    1004: "lo_truncate",
    3172: "lo_truncate64",
    3457: "lo_from_bytea",
    3460: "lo_put",
}
_FAST_PATH: Final = {954: "loread", **_LARGE_OBJECT_WRITERS}
"""The functions that libpq and JDBC call with a FunctionCall message, by their fixed OIDs."""
_BUILT_IN_WRITERS: Final = frozenset(("pg_notify", *_LARGE_OBJECT_WRITERS.values()))
_WRITERS_QUERY: Final = r"""
    select proname::text from pg_catalog.pg_proc where oid >= 16384 and provolatile = 'v' and prolang > 13
    union select command || ' ' || relname
    from (values ('INSERT', 4, '3'), ('COPY', 4, ''), ('DELETE', 8, '4'), ('UPDATE', 16, '2'), ('MERGE', 28, ''))
        as commands (command, bits, event),
    lateral (
        select tgrelid from pg_catalog.pg_trigger join pg_catalog.pg_proc on pg_proc.oid = tgfoid
        where tgtype & bits > 0 and prosrc ~* '\m(insert\s+into|update\s.*\sset|delete\s+from|execute|perform|call)\M'
            and (tgtype & 1 = 0 or tgtype & 66 > 0 and (bits & 4 > 0 or prosrc ~* 'return\s+null'))
        union select ev_class from pg_catalog.pg_rewrite where ev_type::text = event and oid >= 16384
    ) as hooked (id)
    join pg_catalog.pg_class on pg_class.oid = any(
        array(select inhparent from pg_catalog.pg_inherits where inhrelid = id) || id
    )
"""
"""Lists the volatile functions, because only they can write, and the commands that may write behind a count of 0.

The conditions on ``oid`` and ``prolang`` exclude built-in functions and those written in C, such as uuid-ossp's.
A command is listed with its table, as in ``INSERT payments``, if it has a rule or one of these writing triggers: a
statement trigger, or a BEFORE or INSTEAD OF trigger for a row that may then be skipped. Other triggers fire only for
counted rows, so the empty poll of a job queue remains without effect.
"""
_UNKNOWN: Final = Script([], "")


@dataclass(slots=True, kw_only=True)
class PostgresRequest(SqlRequest):
    """One Query message, or all messages up to a Sync."""

    extended: bool = False
    """Whether the request uses the extended protocol, and so ends with a Sync."""
    on_progress: Callable[[Sequence[str], str], None] | None = None
    """Called after each of its statements, with the command tags so far, and the name of the error or ""."""


@dataclass(slots=True)
class _Results:
    """The server's messages since its last ReadyForQuery."""

    tags: list[str] = field(default_factory=list)
    """The command tag of each successful statement. The tag is "" for a suspended or empty statement."""
    error: str = ""
    digest: int | None = 0


class PostgresAdapter(Adapter[PostgresRequest]):
    """One connection to PostgreSQL. It is unencrypted, because ``PlaintextRewriter`` declines encryption."""

    service = "postgres"

    def __init__(self) -> None:
        self._client: str | None = None
        """The application_name, or None before the StartupMessage."""
        self._declined = 0
        """The number of encryption requests that await their responses."""
        self._request_end = self._response_end = 0
        """The offset in each buffer up to which the messages have been scanned."""
        self._prepared: dict[bytes, Script] = {}
        self._portals: dict[bytes, Script] = {}
        self._batch: list[Script] | None = None
        """The SQL that was executed since the last request, or None if nothing at all has been sent."""
        self._awaited: deque[PostgresRequest] = deque()
        self._results = _Results()
        self._completed: PostgresRequest | None = None
        """The request that the current message from the server completes."""
        self._repeats_sync = False
        """True if the server has ignored a Sync during COPY, so that the next Sync belongs to the same request."""
        self._block: list[Statement] | None = None
        """The writes in the open transaction block, as predicted from the requests, or None outside a block."""
        self._has_changes = False
        """Whether the responses so far say that the open transaction has changed something."""
        self._writers: frozenset[str] | None = None
        """The result of ``_WRITERS_QUERY``, or None if the server has yet to be asked."""
        self._question: PostgresRequest | None = None
        self._tracker = ExecutionTracker()

    # ---- Requests

    def request_size(self, buffer: bytearray) -> int:
        if self._client is None:
            if buffer[0]:
                raise ValueError("not a StartupMessage")
            return max(int.from_bytes(buffer[:4]), 4) if len(buffer) >= 4 else 0
        while (at := self._request_end) + wire.HEAD <= len(buffer):
            end = self._request_end = wire.end_of(buffer, at)
            if buffer[at] not in _BATCHED or end > PART_BYTES:
                self._request_end = 0
                return end
        return 0

    def question(self, message: bytes) -> bytes:
        """Ask for the functions that may write, but only between transactions, where a query disturbs nothing."""
        is_idle = self._client is not None and self._block is None and self._batch is None and not self._awaited
        if self._writers is not None or not is_idle or message[0] not in (wire.QUERY, wire.PARSE, wire.BIND):
            return b""
        self._writers, self._question = frozenset(), PostgresRequest("", {})
        self._awaited.append(self._question)
        return wire.own_request(_WRITERS_QUERY)

    def parse(self, message: bytes) -> PostgresRequest | None:
        request = self._startup(message) if self._client is None else self._read(message)
        if request is not None:
            self._awaited.append(request)
        return request

    def capture(self, request: PostgresRequest, message: bytes) -> Capture:
        return self._tracker.end_request()

    def _startup(self, message: bytes) -> PostgresRequest | None:
        if message in wire.ENCRYPTION_REQUESTS:
            self._declined += 1
            return None
        words = message[8:].split(b"\0")
        parameters = dict(zip(words[::2], words[1::2], strict=False))
        self._client = parameters.get(b"application_name", b"").decode(errors="replace")
        replicates = parameters.get(b"replication", b"0") not in (b"0", b"false", b"off", b"no")
        self.opaque = replicates or message[4:6] != b"\0\3"  # A CancelRequest does not have protocol version 3.
        return None if self.opaque else PostgresRequest("", {})

    def _read(self, data: bytes) -> PostgresRequest | None:
        """Process the client's messages. If the last message completes a request, return that request."""
        for kind, body in wire.messages(data):
            if self.keeps_values:
                self._tracker.sent(kind, body)
            if kind in _BATCHED:
                self._follow(kind, body)
            elif kind == wire.SYNC and self._repeats_sync:
                self._repeats_sync = False
            elif kind in (wire.SYNC, wire.QUERY, wire.FUNCTION_CALL):
                scripts, self._batch = self._batch or [], None
                if kind == wire.QUERY:
                    scripts.append(analyze(body.rstrip(b"\0").decode(errors="replace")))
                elif kind == wire.FUNCTION_CALL and int.from_bytes(body[:4]) in _FAST_PATH:
                    scripts.append(analyze(f"SELECT {_FAST_PATH[int.from_bytes(body[:4])]}()"))
                was_in_block = self._block is not None
                request = self._describe(scripts)
                request.extended = kind == wire.SYNC
                is_whole = not was_in_block and not self._results.tags and kind != wire.FUNCTION_CALL
                request.is_transaction = is_whole and request.write and _commits_last(request)
                return request
        return None

    def _follow(self, kind: int, body: bytes) -> None:
        """Note a message of the extended protocol."""
        self._batch = self._batch or []
        name, _, rest = body.partition(b"\0")
        argument = rest.partition(b"\0")[0]
        if kind == wire.PARSE:
            self._prepared[name] = analyze(argument.decode(errors="replace"))
        elif kind == wire.BIND:
            self._portals[name] = self._prepared.get(argument, _UNKNOWN)
        elif kind == wire.EXECUTE:
            self._batch.append(self._portals.get(name, _UNKNOWN))
        elif kind == wire.CLOSE:
            (self._prepared if name.startswith(b"S") else self._portals).pop(name[1:], None)

    def _resolve(self, statement: Statement) -> Statement:
        """Return what a statement does on this connection. ``calls`` keeps only the functions that may write."""
        if statement.defines:
            self._prepared[statement.prepared.encode()] = Script([statement._replace(defines=False, prepared="")], "")
            return Statement("PREPARE")
        if statement.prepared:
            statement = next(iter(self._prepared.get(statement.prepared.encode(), _UNKNOWN).statements), statement)
        known = self._writers or ()
        if statement.counted and any(f"{statement.command} {table}" in known for table in statement.tables):
            statement = statement._replace(counted=False)
        if not statement.calls:
            return statement
        writers = [name for name in statement.calls if name in _BUILT_IN_WRITERS or name in known]
        return statement._replace(
            calls=writers, writes=statement.writes or bool(writers), counted=statement.counted and not writers
        )

    def _describe(self, scripts: list[Script]) -> PostgresRequest:
        statements = [self._resolve(one) for script in scripts for one in script.statements or [Statement()]]
        if not statements:
            return PostgresRequest("", {})
        is_long_poll = _is_long_poll(statements)
        if is_long_poll:
            statements[-1] = statements[-1]._replace(writes=False)
        request = PostgresRequest("", {}, blocking=is_long_poll, client=self._client or "", statements=statements)
        request.streams = any(one.command == "COPY" and one.writes for one in statements)
        request.describe(scripts, self._predict(statements), OPERATIONS)
        return request

    def _predict(self, statements: list[Statement]) -> list[Statement]:
        """Return the writes that the statements commit if they succeed."""
        in_block, writes = self._block is not None, self._block or []
        committed: list[Statement] = []
        for statement in statements:
            if statement.command == "BEGIN":
                in_block = True
            elif statement.command in ENDS:
                committed += [] if statement.command == "ROLLBACK" else writes
                in_block, writes = False, []
            elif statement.writes and statement not in writes:
                writes.append(statement)
        self._block = writes if in_block else None
        return committed if in_block else committed + writes

    # ---- Responses

    def response_size(self, buffer: bytearray) -> int:
        """Return the size of a whole response, or of a part that must be forwarded now. Return 0 to wait for more."""
        if self._declined:
            self._declined -= 1
            return 1
        while (at := self._response_end) + wire.HEAD <= len(buffer):
            kind, end = buffer[at], wire.end_of(buffer, at)
            if kind in (wire.ROW, wire.COPY_DATA):
                is_last = end > PART_BYTES and self._question is None
            elif end > len(buffer):
                return 0
            else:
                self._note(kind, bytes(buffer[at + wire.HEAD : end]))
                is_last = kind == wire.READY or kind in _PROMPTS or (kind in _ASYNCHRONOUS and not at)
            if self.keeps_values:
                self._tracker.received(kind, buffer, at + wire.HEAD, end)
                self._add_to_digest(kind, buffer, at, end)
            if is_last or not self._awaited:
                self._response_end = 0
                return end
            self._response_end = end
        return 0

    def _add_to_digest(self, kind: int, buffer: bytearray, start: int, end: int) -> None:
        results = self._results
        if results.digest is not None and kind in (wire.ROW, wire.COPY_DATA, wire.COMPLETE, wire.ERROR):
            results.digest = zlib.crc32(buffer[start:end], results.digest) if end <= len(buffer) else None

    def _note(self, kind: int, body: bytes) -> None:
        if kind in (wire.COMPLETE, wire.EMPTY, wire.SUSPENDED):
            self._results.tags.append(body[:-1].decode("latin-1"))
            self._report_progress()
        elif kind == wire.FUNCTION_RESULT:
            self._results.tags.append("SELECT 1")
        elif kind == wire.ERROR:
            code = wire.error_code(body)
            self._results.error = _ERROR_NAMES.get(code, code)
            self._report_progress()
        elif kind == wire.COPY_IN:
            self._repeats_sync = bool(self._awaited) and self._awaited[0].extended
        elif kind == wire.READY and self._awaited:
            is_idle = body[0] == wire.IDLE
            self._completed = self._awaited.popleft()
            self._completed.digest = self._results.digest if self.keeps_values else None
            self._completed.outcome = self._conclude(self._completed.statements, is_idle)
            if not self._awaited:  # Replace the predicted transaction state with the one that the server reports.
                self._block = None if is_idle else self._block or []

    def _report_progress(self) -> None:
        if self._awaited and self._awaited[0].on_progress:
            self._awaited[0].on_progress(self._results.tags, self._results.error)

    def _conclude(self, statements: Sequence[Statement], is_idle: bool) -> RequestOutcome:
        results, self._results = self._results, _Results()
        effect, error = False, results.error
        shapes: dict[str, None] = {}
        for statement, tag in zip(statements, results.tags, strict=False):
            verb, no_rows = tag.rstrip("0123456789 "), tag.endswith(" 0")
            shapes[f"{verb} 0" if no_rows else verb] = None
            if statement.command in ENDS:
                effect |= self._has_changes and tag != "ROLLBACK"
                self._has_changes = False
                if tag == "ROLLBACK" and statement.command != "ROLLBACK":
                    error = error or "rolled back"
            elif statement.writes:
                changed_nothing = no_rows and statement.counted and verb == statement.command
                self._has_changes |= not changed_nothing
            if verb.endswith((" FUNCTION", " PROCEDURE", " EXTENSION", " TRIGGER", " RULE")):
                self._writers = None
        if is_idle:
            effect |= self._has_changes and not results.error
            self._has_changes = False
        return RequestOutcome(error, effect, ", ".join(shapes))

    def response_id(self, message: bytes) -> bytes | None:
        completed, self._completed = self._completed, None
        if completed is None:
            return None
        if completed is self._question:
            # Skip the first 6 bytes of each row, which hold the column count and the length of the only column.
            rows = [body[6:] for kind, body in wire.messages(message) if kind == wire.ROW]
            self._writers, self._question = frozenset(row.decode(errors="replace") for row in rows), None
        return b""

    def unsolicited(self, response: bytes) -> bytes:
        return b"".join(wire.message(kind, body) for kind, body in wire.messages(response) if kind in b"AS")

    def outcome(self, request: PostgresRequest, response: bytes) -> RequestOutcome:
        return request.outcome

    # ---- Faults

    def no_op(self, request: PostgresRequest) -> bytes:
        """Return a request that leaves the transaction in the same state as a real error would.

        A refused commit rolls the transaction back. Any other refused statement leaves it in the failed state.
        """
        statements, request.statements = request.statements, ()
        if statements[0].command in ENDS:
            return wire.own_request("rollback")
        begin = ["begin"] if statements[0].command == "BEGIN" and statements[1:] else []
        return wire.own_request(*begin, "select 'a fault rule refused the request'::int")

    def error(self, request: PostgresRequest, name: str, response: bytes) -> bytes:
        ready_for_query = response[-wire.HEAD - 1 :]
        return wire.error_response(ERRORS[name], f"{name}, injected by a fault rule") + ready_for_query


def _is_long_poll(statements: Sequence[Statement]) -> bool:
    """Return whether a request ends with a read-only DO block.

    Such a block can neither write nor return rows, so its purpose is assumed to be waiting.
    """
    return statements[-1].command == "DO" and any(
        statement.names == {"set", "transaction", "read", "only"} for statement in statements
    )


def _commits_last(request: PostgresRequest) -> bool:
    """Return whether a request commits only at its very end: at its Sync, or at the end of its Query."""
    commands = [statement.command for statement in request.statements]
    if not request.extended and commands[-1] == "COMMIT":
        commands.pop()
    return not request.streams and {*ENDS, "COMMIT_PREPARED"}.isdisjoint(commands)


PROTOCOL: Final = Protocol(
    adapters=lambda: PostgresAdapter,
    operations=OPERATIONS,
    errors=ERRORS,
    selectors=SELECTORS,
    selectors_of=lambda operation: SELECTORS if operation in _WITH_TABLES else ("client",),
    retriable=dict.fromkeys(_WITH_TABLES, "serialization_failure"),
    permanent=dict.fromkeys(_WITH_TABLES, "disk_full"),
)
