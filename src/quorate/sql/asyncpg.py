"""The adapter for asyncpg."""

from asyncio import CancelledError
from typing import Any

from quorate.sql.adapter import BlockAdapter, Columns, numbered


class Asyncpg(BlockAdapter):
    """A connection, which may come from a pool."""

    vendor = "postgresql"

    async def in_transaction(self) -> bool:
        return bool(self.connection.is_in_transaction())

    async def autocommits(self) -> bool:
        return not await self.in_transaction()

    async def execute(self, sql: str, *parameters: object) -> int:
        command_tag = await self.connection.execute(numbered(sql, "$"), *parameters)
        count = command_tag.rpartition(" ")[2]
        return int(count) if count.isdecimal() else 0

    async def fetch(self, sql: str, *parameters: object) -> list[Columns]:
        return [dict(row) for row in await self.connection.fetch(numbered(sql, "$"), *parameters)]

    def _block(self) -> Any:
        return self.connection.transaction()

    async def _begin(self) -> None:
        try:
            await super()._begin()
        except CancelledError:
            # Close the connection. asyncpg cannot roll back a transaction whose start was canceled, so the caller's
            # later statements would run in it and never be committed.
            self.connection.terminate()
            raise
