"""The session for asyncmy."""

from asyncmy.cursors import Cursor

from quorate.sql.mysql import AsyncMySqlSession


class AsyncmySession(AsyncMySqlSession):
    """The session of a connection."""

    _cursor_class = Cursor

    def _is_open(self) -> bool:
        return bool(self.connection.connected)
