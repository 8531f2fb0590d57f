"""A request to a SQL database, whatever its protocol is."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Final

from quorate.faults.protocols.sql import Script, Statement
from quorate.faults.request import Request, RequestOutcome

SELECTORS: Final = ("table", "function", "client")
ENDS: Final = ("COMMIT", "ROLLBACK", "PREPARE_TRANSACTION", "XA_PREPARE", "XA_COMMIT", "XA_ROLLBACK")
"""The commands whose purpose is to end a transaction."""
PART_BYTES: Final = 1 << 20
"""The size above which a batch or result is forwarded in parts, so that the proxy's memory stays bounded."""
_TEXT_MAX: Final = 300


@dataclass(slots=True, kw_only=True)
class SqlRequest(Request):
    """A request, and what its response has said so far."""

    statements: Sequence[Statement] = ()
    is_transaction: bool = False
    """Whether the request is a whole writing transaction, whose commit ``HoldCommit`` can delay."""
    outcome: RequestOutcome = field(default_factory=RequestOutcome)
    changed_tables: tuple[str, ...] = ()
    """The tables in which the request has changed rows. Only MySQL needs this, for engines without transactions."""
    digest: int | None = None
    """A checksum of the result's rows and row counts, or None if they were not captured completely."""

    def describe(self, scripts: Sequence[Script], committed: Sequence[Statement], operations: Collection[str]) -> None:
        """Set the fields that rules match, based on ``statements`` and on the writes that they would commit."""
        statements = self.statements
        main = max(statements, key=lambda one: (one.command in ENDS, one.writes, one.command != "BEGIN"))
        named = committed or [one for one in statements if one.writes] or statements
        self.also = [one.command if one.command in operations else "OTHER" for one in statements]
        self.operation = self.also[statements.index(main)]
        self.names = {
            "table": sorted({table for one in named for table in one.tables}),
            "function": sorted({function for one in named for function in one.calls}),
        }
        self.write = bool(committed)
        self.statement = "; ".join(dict.fromkeys(script.text for script in scripts))[:_TEXT_MAX]
