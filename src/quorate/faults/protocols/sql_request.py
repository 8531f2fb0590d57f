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
"""A longer batch or result passes in parts, so that the proxy's memory stays bounded."""
_TEXT_MAX: Final = 300


@dataclass(slots=True, kw_only=True)
class SqlRequest(Request):
    """A request, and what its response has said so far."""

    statements: Sequence[Statement] = ()
    is_transaction: bool = False
    """Whether it is a whole transaction that writes, and whose commit ``HoldCommit`` can separate from the rest."""
    outcome: RequestOutcome = field(default_factory=RequestOutcome)
    changed_tables: tuple[str, ...] = ()
    """The tables in which MySQL has changed rows for it. Some of its engines do not wait for a commit."""
    digest: int | None = None
    """A checksum of its rows and row counts, if the adapter ``keeps_values`` and has seen them whole."""

    def describe(self, scripts: Sequence[Script], committed: Sequence[Statement], operations: Collection[str]) -> None:
        """Set the fields that rules select by, from its ``statements`` and the writes that these would commit."""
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
