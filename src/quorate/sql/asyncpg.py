"""The adapter and the session for asyncpg."""

from asyncio import CancelledError
from typing import Any, cast

import asyncpg

from quorate.errors import UsageError
from quorate.sql import session
from quorate.sql.adapter import BlockAdapter, Columns, numbered
from quorate.sql.session import ConnectionBrokenError, PostgresSession, Protection, SqlError, StatementResult

_WAITS_FOR_STANDBY = ("commit", "rollback prepared", "prepare transaction")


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


class AsyncpgSession(PostgresSession):
    """The session of a connection.

    asyncpg allows cursors and savepoints only inside one of its own ``transaction()`` blocks. So the session opens such
    a block together with the branch, and ``restore`` closes it.
    """

    returns_all_rows = False
    options = ""
    """The result of ``begin_options``. asyncpg has no such settings, but SQLAlchemy's adapter for it does."""
    _is_unconfirmed = False
    _in_flight = False
    """True while a response is pending or was never read."""
    _block: Any = None
    _settings: Any = None
    """The driver's record of the reported settings. It is kept because a closed connection does not return it."""
    _needs_block = False

    def begin_options(self) -> str:
        return self.options

    @property
    def backend(self) -> int:
        return int(self.connection.get_server_pid())

    @property
    def protection(self) -> Protection:
        parameters = getattr(self.connection, "_params", None)
        is_optional = getattr(getattr(parameters, "sslmode", None), "name", "") in ("allow", "prefer")
        return Protection.NONE if is_optional else Protection.of(getattr(parameters, "ssl", None))

    def reported(self, setting: str) -> str | None:
        try:
            if self._settings is None:
                self._settings = self.connection.get_settings()
            return cast(str, getattr(self._settings, setting))
        except AttributeError:  # ``get_settings`` raises it too, once the connection is closed.
            return None

    def state(self) -> str:
        if self._is_disconnected or self._in_flight or self.connection.is_closed():
            return session.BROKEN
        return session.OPEN if self.connection.is_in_transaction() else session.IDLE

    async def execute(self, statement: str) -> StatementResult:
        if self._is_disconnected or self._in_flight:
            raise ConnectionBrokenError("the connection is lost")
        self._in_flight = True
        reads = statement.startswith("select") and ";" not in statement
        ends = (
            statement.startswith(_WAITS_FOR_STANDBY)
            or statement.endswith("; commit")
            or "; prepare transaction" in statement
        )
        try:
            if ends:
                self.connection.add_log_listener(self._on_notice)
            if self._needs_block:
                self._needs_block = False
                self._block = self.connection.transaction()
                await self._block.start()
                statement = f"commit; {statement}"
            found = await (self.connection.fetch if reads else self.connection.execute)(statement)
        except asyncpg.PostgresError as error:
            code = error.sqlstate or ""
            if code.startswith(("57P", "08")):
                raise ConnectionBrokenError(str(error), code) from error
            self._in_flight = False
            raise SqlError(f"{error} ({code})", code) from error
        except (OSError, asyncpg.InterfaceError, asyncpg.InternalClientError) as error:
            if isinstance(error, asyncpg.InterfaceError) and "another operation" in str(error):
                self.was_busy = True
                raise UsageError("the connection is busy with another statement") from error
            raise ConnectionBrokenError(str(error)) from error
        finally:
            if ends:
                self.connection.remove_log_listener(self._on_notice)
        if self._is_unconfirmed:
            self.disconnect()
            raise ConnectionBrokenError(session.UNCONFIRMED)
        if found is None:
            # asyncpg returns None if the connection was closed while the statement was running.
            raise ConnectionBrokenError("the connection was closed before the response arrived")
        self._in_flight = False
        return (
            StatementResult(f"SELECT {len(found)}", [tuple(row) for row in found]) if reads else StatementResult(found)
        )

    def _on_notice(self, connection: Any, notice: Any) -> None:
        if notice.server_source_function == session.REPLICATION_WAIT:
            self._is_unconfirmed = True

    def attach(self) -> None:
        self._needs_block = True

    async def restore(self) -> None:
        """Close the block after the branch has ended. Raises the errors of ``execute``, or asyncpg's."""
        block, self._block = self._block, None
        if block is not None and self.state() == session.IDLE:
            # Without a transaction, the block's ROLLBACK would write a warning to the server's log.
            await self.execute("begin")
            await block.rollback()

    def disconnect(self) -> None:
        self._is_disconnected = True
        self.connection.terminate()
