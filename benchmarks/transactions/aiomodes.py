"""The asyncio variants of ``modes``, using psycopg's asynchronous connections and aiomysql.

They run on uvloop.
"""

import itertools
import os
from collections.abc import Awaitable, Callable
from typing import Any

import aiomysql  # type: ignore[import-untyped]  # it has no types
import psycopg

from benchmarks.transactions.modes import MY_UPDATE, PG_UPDATE, Endpoints
from quorate.transactions import Coordinator, MariaDB, Postgres

RunTransaction = Callable[[int], Awaitable[None]]


class Mode:
    def __init__(self, endpoints: Endpoints) -> None:
        self.endpoints = endpoints

    async def start(self) -> None:
        return

    async def open(self) -> RunTransaction:
        raise NotImplementedError

    async def close(self) -> None:
        raise NotImplementedError


class Manual(Mode):
    def __init__(self, endpoints: Endpoints) -> None:
        super().__init__(endpoints)
        self._pg: list[Any] = []
        self._my: list[Any] = []
        self._numbers = itertools.count()
        self._xid_prefix = f"hand.aio.{os.getpid()}"

    async def open(self) -> RunTransaction:
        pg = await psycopg.AsyncConnection.connect(self.endpoints.conninfo, autocommit=True)
        parameters = dict(self.endpoints.mariadb)
        parameters["db"] = parameters.pop("database")
        connection = await aiomysql.connect(autocommit=True, **parameters)
        my = await connection.cursor()
        self._pg.append(pg)
        self._my.append(connection)

        async def transact(row: int) -> None:
            name = f"{self._xid_prefix}.{next(self._numbers)}"
            await pg.execute("begin")
            await pg.execute(PG_UPDATE, (row,))
            await my.execute(f"xa start '{name}'")
            await my.execute(MY_UPDATE, (row,))
            await my.execute(f"xa end '{name}'")
            await pg.execute(f"prepare transaction '{name}'".encode())
            await my.execute(f"xa prepare '{name}'")
            await pg.execute(f"commit prepared '{name}'".encode())
            await my.execute(f"xa commit '{name}'")

        return transact

    async def close(self) -> None:
        for pg in self._pg:
            await pg.close()
        for connection in self._my:
            connection.close()


class Quorate(Mode):
    replicated = False

    async def start(self) -> None:
        self._pg = Postgres("orders", self.endpoints.conninfo)
        self._my = MariaDB("stock", **self.endpoints.mariadb)
        decisions = ",".join(self.endpoints.kv) if self.replicated else self._pg
        self._coordinator = Coordinator(decisions, [self._pg, self._my], space="bench", timeout=30)
        self._coordinator.start()

    async def open(self) -> RunTransaction:
        coordinator, orders, stock = self._coordinator, self._pg, self._my

        async def transact(row: int) -> None:
            async with coordinator.transaction() as tx:
                connection = await tx.enlist(orders)
                await connection.execute(PG_UPDATE, (row,))
                connection = await tx.enlist(stock)
                async with connection.cursor() as cursor:
                    await cursor.execute(MY_UPDATE, (row,))

        return transact

    async def close(self) -> None:
        await self._coordinator.close()


class QuorateReplicated(Quorate):
    replicated = True


MODES: dict[str, type[Mode]] = {
    "aio-hand": Manual,
    "aio-database": Quorate,
    "aio-replicated": QuorateReplicated,
}
