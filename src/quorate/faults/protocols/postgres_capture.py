"""Pairs the parameters and the rows on a connection to PostgreSQL with their statements.

A driver prepares and describes a statement once, so the bytes of a later request cannot be read on their own.
"""

from collections import deque
from typing import Final

from quorate.faults.capture import CAPTURE_MAX, ROWS_MAX, Capture, Execution, Prepared
from quorate.faults.protocols import postgres_wire as wire

_EXECUTIONS_MAX: Final = 10


class ExecutionTracker:
    """Follows the messages of one connection in both directions."""

    def __init__(self) -> None:
        self._statements: dict[bytes, Prepared] = {}
        self._portals: dict[bytes, Execution] = {}
        self._executions: list[Execution] = []
        self._awaited: deque[Prepared | Execution | None] = deque()
        """The descriptions and results that the server has yet to send, in order. None stands for ReadyForQuery."""

    def sent(self, kind: int, body: bytes) -> None:
        """Note a message of the client."""
        body = body[:CAPTURE_MAX]
        name, _, rest = body.partition(b"\0")
        argument, _, rest = rest.partition(b"\0")
        if kind == wire.PARSE:
            self._statements[name] = Prepared(argument, rest)
        elif kind == wire.BIND:
            self._portals[name] = Execution(self._statements.get(argument) or Prepared(), body)
        elif kind == wire.DESCRIBE and name.startswith(b"S"):
            self._awaited.append(self._statements.get(name[1:]) or Prepared())
        elif kind == wire.DESCRIBE and name[1:] in self._portals:
            self._awaited.append(self._portals[name[1:]].statement)
        elif kind == wire.EXECUTE and name in self._portals:
            self._execute(self._portals[name])
        elif kind == wire.CLOSE:
            (self._statements if name.startswith(b"S") else self._portals).pop(name[1:], None)
        elif kind == wire.QUERY:
            self._execute(Execution(Prepared(name)))

    def _execute(self, execution: Execution) -> None:
        self._awaited.append(execution)
        if len(self._executions) < _EXECUTIONS_MAX:
            self._executions.append(execution)

    def end_request(self) -> Capture:
        """Return the executions since the previous request. They get their results when these arrive."""
        self._awaited.append(None)
        executions, self._executions = self._executions, []
        return Capture(executions=executions)

    def received(self, kind: int, buffer: bytearray, start: int, end: int) -> None:
        """Note a message of the server, whose body is at these offsets."""
        if kind == wire.READY:
            while self._awaited and self._awaited.popleft():
                pass  # After an error, the server skips the rest of the request.
            return
        first = self._awaited[0] if self._awaited else None
        if first is None or (kind == wire.ROW and isinstance(first, Execution) and len(first.rows) == ROWS_MAX):
            return
        body = bytes(buffer[start : min(end, start + CAPTURE_MAX)])
        if isinstance(first, Prepared):
            if kind == wire.PARAMETER_DESCRIPTION:
                first.parameter_types = body
            elif kind in (wire.ROW_DESCRIPTION, wire.NO_DATA):
                first.columns = body
                self._awaited.popleft()
        elif kind == wire.ROW:
            first.rows.append(body)
        elif kind == wire.ROW_DESCRIPTION:  # If a Query has several statements, only the last result's rows are kept.
            first.statement.columns, first.rows = body, []
        elif kind in (wire.COMPLETE, wire.EMPTY, wire.SUSPENDED):
            first.tag = body[:-1]
            if first.bind:
                self._awaited.popleft()
