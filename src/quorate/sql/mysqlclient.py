"""The session for mysqlclient. It has no adapter, because it does not reveal whether a transaction is open."""

from MySQLdb.cursors import Cursor

from quorate.sql.mysql import BlockingMySqlSession


class MysqlclientSession(BlockingMySqlSession):
    """The session of a connection."""

    _cursor_class = Cursor
    _backend = 0

    @property
    def backend(self) -> int:
        if self._is_open():  # A closed connection raises an error instead.
            self._backend = super().backend
        return self._backend

    def may_have_reconnected(self, backend: int) -> bool:
        # A closed connection does not reveal its last server session. Frameworks do not reconnect in a transaction.
        return super().may_have_reconnected(backend) or not (self.is_watched or self._is_open())

    def _is_open(self) -> bool:
        # The attribute ``open`` stays true when a connection is closed after ``ping(True)``.
        return self.fileno() >= 0

    def fileno(self) -> int:
        try:
            return int(self.connection.fileno())
        except self.connection.Error:
            return -1
