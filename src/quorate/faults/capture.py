"""The bytes of a request and of its response, from which a report can later show the values.

The bytes are kept only for a policy with ``keeps_values``, and are never logged. Nothing is decoded here, because few
requests ever appear in a report.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

CAPTURE_MAX: Final = 64 << 10
"""The number of bytes that are kept of one message. BullMQ's longest Lua scripts must fit."""
ROWS_MAX: Final = 3


@dataclass(slots=True)
class Prepared:
    """An SQL statement, with the bodies of the messages that describe it."""

    sql: bytes = b""
    parameter_types: bytes = b""
    columns: bytes = b""


@dataclass(slots=True)
class Execution:
    """One execution of an SQL statement."""

    statement: Prepared
    bind: bytes = b""
    """The body of its Bind message or COM_STMT_EXECUTE. A simple Query has none."""
    rows: list[bytes] = field(default_factory=list)
    """The message bodies of the first rows of its result."""
    tag: bytes = b""


@dataclass(slots=True, repr=False)
class Capture:
    """The first bytes of a request and of its response. A request to an SQL database has ``executions`` instead."""

    sent: bytes = b""
    received: bytes = b""
    executions: Sequence[Execution] = ()
