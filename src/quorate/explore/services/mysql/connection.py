"""The store's own connection to MySQL or MariaDB. Its methods block."""

from collections.abc import Iterator, Sequence
from typing import Any, Final
from urllib.parse import unquote, urlsplit

import pymysql
from pymysql.cursors import SSCursor

SESSION: Final = """
    SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', time_zone = '+00:00', foreign_key_checks = 0,
        sql_safe_updates = 0, lock_wait_timeout = 2, innodb_lock_wait_timeout = 2, wait_timeout = 86400
"""
_PACKET_MAX: Final = 1 << 30


class Connection:
    """Connects at the first statement. With ``is_admin``, it can read and write values of any size."""

    def __init__(self, url: str, *, is_admin: bool) -> None:
        self._url = urlsplit(url)
        self._is_admin = is_admin
        self._connection: pymysql.Connection[Any] | None = None

    def execute(self, statement: str) -> Sequence[tuple[Any, ...]]:
        with self._connected().cursor() as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall())

    def write(self, statement: str) -> int:
        """Return the number of rows that a statement has changed."""
        with self._connected().cursor() as cursor:
            return int(cursor.execute(statement))

    def stream(self, query: str) -> Iterator[tuple[Any, ...]]:
        """Yield the rows of a result that may not fit into memory."""
        with self._connected().cursor(SSCursor) as cursor:
            cursor.execute(query)
            yield from iter(cursor.fetchone, None)

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def _connected(self) -> pymysql.Connection[Any]:
        if self._connection is None:
            self._connection = self._connect_without_limit() if self._is_admin else self._connect()
            self.execute("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
        return self._connection

    def _connect_without_limit(self) -> pymysql.Connection[Any]:
        """Raise max_allowed_packet just for this connection, which copies the global value when it logs in."""
        with self._connect() as first, first.cursor() as cursor:
            cursor.execute("SELECT @@global.max_allowed_packet")
            [(usual,)] = cursor.fetchall()
            cursor.execute(f"SET GLOBAL max_allowed_packet = {_PACKET_MAX}")
            try:
                return self._connect()
            finally:
                cursor.execute(f"SET GLOBAL max_allowed_packet = {usual}")

    def _connect(self) -> pymysql.Connection[Any]:
        url = self._url
        return pymysql.connect(
            host=url.hostname,
            port=url.port or 3306,
            user=unquote(url.username or ""),
            password=unquote(url.password or "").encode(),
            ssl_disabled=True,
            autocommit=True,
            init_command=SESSION,
        )
