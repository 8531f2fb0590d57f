"""The adapter for Django's database connections."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from django.db import connections, transaction

from quorate.sql.adapter import BlockAdapter, CursorAdapter, Stage


class Django(BlockAdapter, CursorAdapter):
    """``django.db.connection``, or an item of ``django.db.connections``."""

    def __init__(self, connection: Any, is_async: bool) -> None:
        # Look up the current thread's connection for the alias, because that is the one that ``atomic`` uses.
        super().__init__(connections[connection.alias], is_async)
        self.vendor = connection.vendor

    async def in_transaction(self) -> bool:
        return not await self.autocommits()

    async def autocommits(self) -> bool:
        return bool(self.connection.get_autocommit())

    @asynccontextmanager
    async def savepoint(self) -> AsyncIterator[None]:
        # Unlike ROLLBACK TO SAVEPOINT, ``atomic`` also discards the block's ``on_commit`` hooks after an error.
        with self._block():
            yield

    def _cursor(self) -> Any:
        return self.connection.cursor()

    def _block(self) -> Any:
        return transaction.atomic(self.connection.alias)

    async def _begin(self) -> None:
        await super()._begin()
        # Hooks run in the order of their registration, so this one precedes the application's.
        transaction.on_commit(self._note_commit, self.connection.alias)

    def _note_commit(self) -> None:
        self.stage = Stage.COMMITTED
