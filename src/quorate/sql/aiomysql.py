"""The adapter and the session for aiomysql."""

from typing import Any

import aiomysql  # type: ignore[import-untyped]

from quorate.sql.mysql import AsyncMySqlSession
from quorate.sql.pymysql import PyMySql


class Aiomysql(PyMySql):
    """A connection, which has the methods of PyMySQL as coroutines."""

    def _cursor(self) -> Any:
        return self.connection.cursor(aiomysql.Cursor)


class AiomysqlSession(AsyncMySqlSession):
    """The session of a connection."""

    _cursor_class = aiomysql.Cursor

    def _is_open(self) -> bool:
        return not self.connection.closed
