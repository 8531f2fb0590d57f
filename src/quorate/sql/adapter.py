"""The interface that each driver's module implements."""

import itertools
import re
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from enum import Enum, auto
from typing import Any, Final

from quorate.errors import UsageError
from quorate.runtime.coroutines import enter, resolved

type Columns = dict[str, Any]

_UNQUOTABLE: Final = re.compile(r'["`%:\\\0]')
"""The characters that identifiers must not contain.

Drivers treat ``%`` and ``:`` as placeholders even inside quotes.
"""
_savepoint_numbers: Final = itertools.count(1)


class Stage(Enum):
    """The progress of a transaction. It says what an exception from ``Adapter.transaction`` means."""

    OPEN = auto()
    """No COMMIT was sent, so the transaction has had no effect."""
    ENDED_EARLY = auto()
    """The application has ended the transaction itself, and may have committed it."""
    COMMITTING = auto()
    """The COMMIT has failed, or its response was lost."""
    COMMITTED = auto()
    """The COMMIT has succeeded. The exception comes from a hook of the application."""


class Adapter(ABC):
    """A connection or session. Statements have ``%s`` for each parameter, and raise the driver's own errors.

    The methods are coroutines for blocking drivers too: see ``quorate.runtime.coroutines``.

    Attributes:
        connection: The application's object.
        vendor: The kind of database, such as ``postgresql``, ``mysql``, ``mariadb`` or ``sqlite``.
        stage: The progress of the last call of ``transaction``.
    """

    vendor: str

    def __init__(self, connection: Any, is_async: bool) -> None:
        self.connection = connection
        self.is_async = is_async
        self.stage = Stage.OPEN

    @abstractmethod
    async def in_transaction(self) -> bool:
        """Return whether a transaction is open."""

    @abstractmethod
    async def autocommits(self) -> bool:
        """Return whether the next write would commit by itself."""

    @abstractmethod
    async def execute(self, sql: str, *parameters: object) -> int:
        """Run a statement, and return the number of rows that it has written."""

    @abstractmethod
    async def fetch(self, sql: str, *parameters: object) -> list[Columns]:
        """Run a statement, and return its rows."""

    async def execute_two(self, first: str, parameters: Sequence[object], second: str) -> int:
        """Run two statements, in one round trip if the driver supports that.

        ``parameters`` are for the first statement, and the result is the first statement's row count.
        """
        count = await self.execute(first, *parameters)
        await self.execute(second)
        return count

    def quoted(self, name: str) -> str:
        """Quote an identifier, which may come from a request. Raises UsageError."""
        if _UNQUOTABLE.search(name):
            raise UsageError(f"{name!r} is not a name of a table or column, expected no quote, %, : or backslash")
        # SQLite gets backticks, because it treats an unknown name in double quotes as a string.
        return f'"{name}"' if self.vendor == "postgresql" else f"`{name}`"

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        """Begin a transaction on an idle connection. Commit it at the end, or roll it back after an exception."""
        self.stage = Stage.OPEN
        try:
            await self._begin()
            yield
            self.stage = Stage.COMMITTING
            await self._commit()
        except BaseException as error:
            with suppress(Exception):  # Keep the original error, which says why the connection is broken.
                await self._rollback(error)
            raise

    def reading(self) -> AbstractAsyncContextManager[None]:
        """Return a context manager for reading on an idle connection, which leaves no transaction open."""
        return self.transaction()

    @asynccontextmanager
    async def savepoint(self) -> AsyncIterator[None]:
        """Undo the block's writes after an exception, and leave the caller's transaction open."""
        name = savepoint_name()
        await self.execute(f"savepoint {name}")
        try:
            yield
        except BaseException:
            with suppress(Exception):  # The error may have ended the whole transaction.
                await self.execute(f"rollback to savepoint {name}")
                await self.execute(f"release savepoint {name}")
            raise
        await self.execute(f"release savepoint {name}")

    async def _begin(self) -> None:
        await self.execute("begin")

    async def _commit(self) -> None:
        await self.execute("commit")

    async def _rollback(self, error: BaseException) -> None:
        await self.execute("rollback")


class BlockAdapter(Adapter):
    """An adapter whose library keeps track of transactions with a context manager of its own."""

    @abstractmethod
    def _block(self) -> Any:
        """Return that context manager."""

    async def _begin(self) -> None:
        self._stack = AsyncExitStack()
        await enter(self._stack, self._block())

    async def _commit(self) -> None:
        await self._stack.aclose()

    async def _rollback(self, error: BaseException) -> None:
        await self._stack.__aexit__(type(error), error, None)


class CursorAdapter(Adapter):
    """An adapter whose library has the cursors of the DB-API (PEP 249)."""

    placeholder = "%s"

    @abstractmethod
    def _cursor(self) -> Any:
        """Return a cursor whose rows are tuples, regardless of the row type that the application has configured."""

    async def execute(self, sql: str, *parameters: object) -> int:
        async with self._executing(sql, parameters) as cursor:
            return int(cursor.rowcount)

    async def fetch(self, sql: str, *parameters: object) -> list[Columns]:
        async with self._executing(sql, parameters) as cursor:
            names = [column[0] for column in cursor.description]
            return [dict(zip(names, row, strict=True)) for row in await resolved(cursor.fetchall())]

    @asynccontextmanager
    async def _executing(self, sql: str, parameters: Sequence[object]) -> AsyncIterator[Any]:
        cursor = await resolved(self._cursor())
        try:
            await resolved(cursor.execute(sql.replace("%s", self.placeholder), parameters))
            yield cursor
        finally:
            with suppress(Exception):  # Closing the cursor can fail if the connection is broken.
                await resolved(cursor.close())


def savepoint_name() -> str:
    """Return a new savepoint name, because in MySQL a savepoint would replace an outer one of the same name."""
    return f"quorate_{next(_savepoint_numbers)}"


def numbered(sql: str, prefix: str) -> str:
    """Replace each ``%s`` with the prefix and a number from 1."""
    numbers = itertools.count(1)
    return re.sub("%s", lambda _: f"{prefix}{next(numbers)}", sql)
