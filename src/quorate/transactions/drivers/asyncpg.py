"""The adapter for asyncpg."""

from typing import Any, cast

import asyncpg

from quorate.errors import UsageError
from quorate.transactions.drivers import session as sessions
from quorate.transactions.drivers.session import SqlError, StatementResult
from quorate.transactions.errors import ConnectionBrokenError

_WAITS_FOR_STANDBY = ("commit", "rollback prepared", "prepare transaction")


class AsyncpgSession:
    """The ``PostgresSession`` of an asyncpg connection.

    asyncpg allows cursors and savepoints only inside one of its own ``transaction()`` blocks. So the session opens such
    a block together with the branch, and ``restore`` closes it.
    """

    kind = sessions.POSTGRES
    blocks = False
    is_own = False
    returns_all_rows = False

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self._disconnected = False
        self._unconfirmed = False
        self._in_flight = False
        """True while a response is pending or was never read."""
        self.begin_options = ""
        self._block: Any = None
        self._needs_block = False

    @property
    def backend(self) -> int:
        return int(self.connection.get_server_pid())

    def reported(self, setting: str) -> str | None:
        try:
            return cast(str, getattr(self.connection.get_settings(), setting))
        except AttributeError:  # ``get_settings`` raises it too, once the connection is closed.
            return None

    def state(self) -> str:
        if self._disconnected or self._in_flight or self.connection.is_closed():
            return sessions.BROKEN
        return sessions.OPEN if self.connection.is_in_transaction() else sessions.IDLE

    async def execute(self, statement: str) -> StatementResult:
        if self._disconnected or self._in_flight:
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
                raise UsageError("the connection is busy with another statement") from error
            raise ConnectionBrokenError(str(error)) from error
        finally:
            if ends:
                self.connection.remove_log_listener(self._on_notice)
        if self._unconfirmed:
            self.disconnect()
            raise ConnectionBrokenError(sessions.UNCONFIRMED)
        if found is None:
            # asyncpg returns None if the connection was closed while the statement was running.
            raise ConnectionBrokenError("the connection was closed before the response arrived")
        self._in_flight = False
        return (
            StatementResult(f"SELECT {len(found)}", [tuple(row) for row in found]) if reads else StatementResult(found)
        )

    def _on_notice(self, connection: Any, notice: Any) -> None:
        if notice.server_source_function == sessions.REPLICATION_WAIT:
            self._unconfirmed = True

    def attach(self) -> None:
        self._needs_block = True

    def detach(self) -> None:
        """Do nothing, because closing the block needs requests."""

    async def restore(self) -> None:
        """Close the block after the branch has ended. Raises the errors of ``execute``, or asyncpg's."""
        block, self._block = self._block, None
        if block is not None and self.state() == sessions.IDLE:
            # Without a transaction, the block's ROLLBACK would write a warning to the server's log.
            await self.execute("begin")
            await block.rollback()

    def disconnect(self) -> None:
        self._disconnected = True
        self.connection.terminate()

    close = disconnect

    def fileno(self) -> int:
        return -1
