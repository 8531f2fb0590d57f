"""The transaction of a connection to MySQL. The source is the manual's "Statements That Cause an Implicit Commit"."""

from dataclasses import dataclass
from typing import Final

from quorate.faults.protocols import mysql_wire as wire
from quorate.faults.protocols.mysql_sql import DEFINITIONS
from quorate.faults.protocols.sql import Statement

_COMMITS: Final = (
    *("COMMIT", "XA_PREPARE", "XA_COMMIT", "BEGIN", "LOCK", "ANALYZE", "OPTIMIZE", "REPAIR", "FLUSH"),
    *DEFINITIONS,
)


@dataclass(slots=True)
class Session:
    """Tracks a connection's transaction, to tell which statement commits.

    To predict the effect of statements that have not run yet, execute them on a copy of this object.
    """

    autocommit: bool = True
    in_transaction: bool = False
    locks_tables: bool = False
    writes: tuple[Statement, ...] = ()
    """The writes that are not committed yet."""
    has_changes: bool = False
    """Whether one of them may have changed a row."""

    @property
    def commits_each_statement(self) -> bool:
        return self.autocommit and not self.in_transaction

    def execute(
        self, statement: Statement, status: int | None = None, *, has_rows: bool = True
    ) -> tuple[tuple[Statement, ...], bool]:
        """Note a successful statement. Return the writes that it commits, and whether they may have changed a row.

        Without the server's ``status`` flags, this method predicts the flags.
        """
        command = statement.command
        if statement.writes:
            self.writes += () if statement in self.writes else (statement,)
            self.has_changes |= has_rows or not statement.counted or bool(statement.calls)
        enables_autocommit = statement.autocommit and not self.autocommit
        commits = command in _COMMITS or enables_autocommit or (command == "UNLOCK" and self.locks_tables)
        if command in ("LOCK", "UNLOCK", "BEGIN"):
            self.locks_tables = command == "LOCK"
        if statement.autocommit is not None:
            self.autocommit = statement.autocommit
        if command in ("ROLLBACK", "XA_ROLLBACK"):
            self.roll_back()
        if status is not None:
            self.autocommit, self.in_transaction = bool(status & wire.AUTOCOMMIT), bool(status & wire.IN_TRANSACTION)
        elif command in ("BEGIN", "XA_START"):
            self.in_transaction = True
        else:
            self.in_transaction = not commits and not self.commits_each_statement
        if self.in_transaction and not commits:
            return (), False
        committed = self.writes, self.has_changes
        self.writes, self.has_changes = (), False
        return committed

    def roll_back(self) -> None:
        self.in_transaction, self.writes, self.has_changes = False, (), False
