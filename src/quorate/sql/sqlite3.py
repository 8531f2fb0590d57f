"""The adapter for Python's sqlite3."""

from typing import Any

from quorate.sql.adapter import CursorAdapter


class Sqlite(CursorAdapter):
    """A connection, in any of the driver's transaction modes."""

    vendor = "sqlite"
    placeholder = "?"

    async def in_transaction(self) -> bool:
        return bool(self.connection.in_transaction)

    async def autocommits(self) -> bool:
        is_enabled = getattr(self.connection, "autocommit", None) is True or self.connection.isolation_level is None
        return is_enabled and not self.connection.in_transaction

    def _cursor(self) -> Any:
        cursor = self.connection.cursor()
        cursor.row_factory = None
        return cursor
