"""The adapter for psycopg2."""

from typing import Any

from psycopg2.extensions import TRANSACTION_STATUS_IDLE, cursor

from quorate.sql.adapter import CursorAdapter


class Psycopg2(CursorAdapter):
    """A connection. In autocommit mode, ``commit()`` and ``rollback()`` do nothing, so SQL is sent instead."""

    vendor = "postgresql"

    async def in_transaction(self) -> bool:
        return bool(self.connection.info.transaction_status != TRANSACTION_STATUS_IDLE)

    async def autocommits(self) -> bool:
        return self.connection.autocommit and not await self.in_transaction()

    def _cursor(self) -> Any:
        return self.connection.cursor(cursor_factory=cursor)

    async def _begin(self) -> None:
        # Without autocommit, the driver sends BEGIN before the first statement. SHOW triggers that without taking a
        # snapshot.
        await self.execute("begin" if self.connection.autocommit else "show transaction_isolation")

    async def _commit(self) -> None:
        if self.connection.autocommit:
            await super()._commit()
        else:
            self.connection.commit()

    async def _rollback(self, error: BaseException) -> None:
        if self.connection.autocommit:
            await super()._rollback(error)
        else:
            self.connection.rollback()
