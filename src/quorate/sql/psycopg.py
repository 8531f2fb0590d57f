"""The adapter for psycopg 3, blocking and for asyncio."""

from asyncio import CancelledError
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import cached_property
from typing import Any

import psycopg
from psycopg.pq import TransactionStatus
from psycopg.rows import dict_row

from quorate.runtime.coroutines import enter, resolved
from quorate.sql.adapter import BlockAdapter, Columns


class Psycopg(BlockAdapter):
    """A ``Connection`` or ``AsyncConnection``."""

    vendor = "postgresql"

    async def in_transaction(self) -> bool:
        await self._synchronize()
        return self.connection.info.transaction_status is not TransactionStatus.IDLE

    async def autocommits(self) -> bool:
        return self.connection.autocommit and not await self.in_transaction()

    async def execute(self, sql: str, *parameters: object) -> int:
        await resolved(self._cursor.execute(sql, parameters or None))
        await self._synchronize()
        return int(self._cursor.rowcount)

    async def fetch(self, sql: str, *parameters: object) -> list[Columns]:
        await self.execute(sql, *parameters)
        return list(await resolved(self._cursor.fetchall()))

    async def execute_two(self, first: str, parameters: Sequence[object], second: str) -> int:
        # Use a client-side cursor, because the server binds parameters only for a single statement.
        await resolved(self._client_cursor.execute(f"{first}; {second}", parameters))
        return int(self._client_cursor.rowcount)

    @cached_property
    def _client_cursor(self) -> Any:
        factory: Any = psycopg.AsyncClientCursor if self.is_async else psycopg.ClientCursor
        return factory(self.connection, row_factory=dict_row)

    @cached_property
    def _cursor(self) -> Any:
        """The cursor for all statements. It is reused because creating one is expensive.

        It does not come from the application's cursor factory, which may not support ``%s`` placeholders.
        """
        factory: Any = psycopg.AsyncCursor if self.is_async else psycopg.Cursor
        return factory(self.connection, row_factory=dict_row)

    async def _synchronize(self) -> None:
        """In pipeline mode, wait for the results of the statements so far."""
        if self.connection.pgconn.pipeline_status:
            async with AsyncExitStack() as stack:
                await enter(stack, self.connection.pipeline())

    def _block(self) -> Any:
        return self.connection.transaction()

    async def _rollback(self, error: BaseException) -> None:
        is_reading = self.connection.info.transaction_status is TransactionStatus.ACTIVE
        if is_reading and not self.connection.pgconn.pipeline_status:
            # Close instead: an unfinished ``stream()`` holds the connection's lock, so a rollback would wait forever.
            await resolved(self.connection.close())
        await super()._rollback(error)

    async def _begin(self) -> None:
        try:
            await super()._begin()
        except CancelledError:
            # Close the connection. psycopg cannot roll back a transaction whose start was canceled, so the caller's
            # later statements would run in it and never be committed.
            await self.connection.close()
            raise
