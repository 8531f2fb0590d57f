"""The adapter for aiomysql."""

from typing import Any

import aiomysql  # type: ignore[import-untyped]

from quorate.sql.pymysql import PyMySql


class Aiomysql(PyMySql):
    """A connection, which has the methods of PyMySQL as coroutines."""

    def _cursor(self) -> Any:
        return self.connection.cursor(aiomysql.Cursor)
