"""A fault that pauses a transaction before its commit, even if the whole transaction is a single request.

In autocommit mode, ``INSERT … WHERE NOT EXISTS`` reads, writes and commits in one round trip, so a pause between
requests cannot expose its race.

In PostgreSQL's extended protocol, the commit happens only at the Sync message (see "Pipelining" in the manual). The
fault therefore sends a Flush in its place, and sends the Sync after the pause. A simple Query is first translated to
the extended protocol.

For MySQL, the fault sends BEGIN before the statement, and COMMIT after the pause. That resets ``ROW_COUNT()`` and
the warnings. So the fault reads the warnings first, and the adapter brings back either if the client asks for it.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import sqlparse

from quorate.faults.kinds import Hold
from quorate.faults.policy import Exchange, Link
from quorate.faults.protocols import mysql_wire
from quorate.faults.protocols import postgres_wire as wire
from quorate.faults.protocols.postgres import PostgresRequest
from quorate.faults.protocols.sql import analyze

if TYPE_CHECKING:  # A real import would load sqlglot, and so delay a search that does not use MySQL.
    from quorate.faults.protocols.mysql import MySqlRequest

_NOT_IN_SIMPLE_RESPONSE: Final = b"12nAS"
"""The message types to remove when the response is translated back for a simple Query.

They are ParseComplete, BindComplete and NoData, and the two notifications that the interceptor forwards separately.
"""


class HoldCommit(Hold):
    """Holds the commit of a request whose ``is_transaction`` is true.

    The policy must return this fault from both ``arrived`` and ``responded``.

    Args:
        on_executed: Called once the server has executed the statements. Its argument says whether they may have changed
            a row.
    """

    def __init__(self, on_executed: Callable[[bool], None]) -> None:
        super().__init__()
        self._on_executed = on_executed

    def before(self, link: Link, exchange: Exchange, message: bytes) -> bytes:
        request = exchange.request
        if not isinstance(request, PostgresRequest):
            cast("MySqlRequest", request).on_executed = self._on_executed
            super().before(link, exchange, mysql_wire.query("SHOW WARNINGS") + mysql_wire.query("COMMIT"))
            return mysql_wire.query("BEGIN") + message
        count = sum(statement.command != "COMMIT" for statement in request.statements)
        if request.extended:
            work, commit = message[: -wire.HEAD], b""
        else:
            # Latin-1 keeps the bytes, whatever the client's encoding is.
            texts = sqlparse.split(message[wire.HEAD : -1].decode("latin-1"))
            executions = [wire.execution(text.encode("latin-1")) for text in texts if analyze(text).statements]
            work, commit = b"".join(executions[:count]), b"".join(executions[count:])
        request.on_progress = partial(self._note_progress, request, count)
        super().before(link, exchange, commit + wire.message(wire.SYNC))
        return work + wire.message(wire.FLUSH)

    def _note_progress(self, request: PostgresRequest, count: int, tags: Sequence[str], error: str) -> None:
        if error or len(tags) == count:
            request.on_progress = None
            writes = [tag for statement, tag in zip(request.statements, tags, strict=False) if statement.writes]
            self._on_executed(not error and not all(tag.endswith(" 0") for tag in writes))

    def after(self, link: Link, exchange: Exchange, response: bytes) -> None:
        if not isinstance(exchange.request, PostgresRequest):
            skipped = cast("MySqlRequest", exchange.request).warning_packets
            link.replace_response(exchange, "", mysql_wire.as_autocommitted(response, skipped))
        elif not exchange.request.extended:
            kept = [(kind, body) for kind, body in wire.messages(response) if kind not in _NOT_IN_SIMPLE_RESPONSE]
            link.replace_response(exchange, "", b"".join(wire.message(kind, body) for kind, body in kept))
