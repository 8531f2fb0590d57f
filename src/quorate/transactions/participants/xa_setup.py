"""Checks that a MariaDB or MySQL server and a connection to it can take part. Each is checked once, before any work.

The needs of recovery are checked here too, because otherwise a problem would appear only after the first crash.
Recovery needs the witness table (see ``xa``), the privileges on that table, and the privilege to kill the application's
connections. It must also connect to the same server as the application.
"""

import re
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

from quorate.sql.session import Session, SqlError, StatementResult
from quorate.sql.versions import comments_in_mysql, why_newer
from quorate.transactions.errors import ConfigurationError
from quorate.transactions.executors.semaphore import Semaphore
from quorate.transactions.participants.pool import Pool
from quorate.transactions.protocol.flow import Flow

_DENIED = ("1142", "1143", "1044")
_READ_ONLY = "1290"
_MAY_KILL = ("CONNECTION ADMIN", "CONNECTION_ADMIN", "SUPER", "ALL PRIVILEGES")
Execute = Callable[[str, str], Flow[StatementResult]]


class XaSetup(ABC):
    """The setup checks of one participant. They add their warnings to ``warnings``.

    Args:
        name: The participant's name.
        database: The database of the witness table.
        schema: The same name as a hex literal.
        table: The quoted name of the witness table.
        ignored: The tables that are known to be non-transactional.
        execute: Executes a statement on a given session.
        pool: Recovery's sessions.
    """

    product: str
    """The server's name, which is also that of the public class."""
    kill_right: str
    """The privilege to end the connections of other users, as the server spells it."""
    binary_log_warning: str

    def __init__(
        self,
        name: str,
        *,
        database: str,
        schema: str,
        table: str,
        ignored: frozenset[str],
        execute: Callable[[Session, str, str], Flow[StatementResult]],
        pool: Pool,
    ) -> None:
        self._name = name
        self._database = database
        self._schema = schema
        self._table = table
        self._ignored = ignored
        self._execute = execute
        self._pool = pool
        self._user = ""
        """Recovery's user, or "" until the server has been checked."""
        self._may_kill = False
        self._is_durable = False
        self._checking = Semaphore(1)
        """Lets concurrent first transactions share one check of the server."""
        self._seen: weakref.WeakSet[Any] = weakref.WeakSet()
        self.warnings: list[str] = []

    def forked(self) -> None:
        """Reset the state in a forked child. See ``runtime.process.fork``."""
        self._checking.forked()

    def check(self, session: Session, lock: str, on_source: Execute) -> Flow[None]:
        """Check a connection and its server. Raises ConfigurationError.

        Args:
            session: The connection.
            lock: The quoted name of an unused user lock.
            on_source: Executes a statement on one of recovery's sessions whose server is writable.
        """
        if session.connection in self._seen:
            return
        yield from self.check_server()
        yield from self._check_connection(session, lock, on_source)
        self._seen.add(session.connection)

    # ---- The server, through recovery's connection

    def check_server(self) -> Flow[None]:
        """Check the server, once. Raises ConfigurationError."""
        if self._user:
            return
        yield from self._checking.acquire(f"{self._name}: check, by another transaction")
        try:
            if not self._user:
                yield from self._check_server()
        finally:
            self._checking.release()

    def check_durability(self) -> Flow[None]:
        """Check once that the server flushes each commit. Unlike PostgreSQL, it does not let a session ask for that.

        A server without a doublewrite buffer only gets a warning. A power failure can corrupt it anyway, so it is set
        up for temporary data, as those of ``quorate run`` are.
        """
        if self._is_durable:
            return
        result = yield from self._execute_pooled(
            "SELECT @@innodb_flush_log_at_trx_commit, @@log_bin, @@sync_binlog, @@innodb_doublewrite", "check the flush"
        )
        flush, binary_log, sync_binlog, doublewrite = map(str, result.rows[0])
        wrong = [f"innodb_flush_log_at_trx_commit is {flush}"] if flush in ("0", "2") else []
        if binary_log in ("1", "ON") and sync_binlog != "1":
            wrong.append(f"sync_binlog is {sync_binlog}")
        if wrong:
            message = f"{self._name}: {' and '.join(wrong)}, expected 1, because a power failure could lose decisions"
            if doublewrite not in ("0", "OFF"):
                raise ConfigurationError(message)
            self.warnings.append(message)
        self._is_durable = True

    def _execute_pooled(self, statement: str, what: str) -> Flow[StatementResult]:
        return self._pool.use(lambda session: self._execute(session, statement, what))

    def _describe_server(self, session: Session) -> Flow[tuple[str, ...]]:
        """Return the version, ``log_bin``, the user and ``wsrep_on`` of a writable server of the expected product."""
        # Both MariaDB and MySQL must understand this query. Only MariaDB executes the part in /*M! ... */.
        result = yield from self._execute(
            session,
            "SELECT VERSION(), @@innodb_read_only, @@read_only, @@log_bin, CURRENT_USER(), COALESCE(/*M! (SELECT "
            "VARIABLE_VALUE FROM information_schema.GLOBAL_VARIABLES WHERE VARIABLE_NAME = 'WSREP_ON'), */ 'OFF')",
            "check",
        )
        ((version, *read_only, binary_log, user, cluster),) = result.rows
        found = "MariaDB" if "MariaDB" in str(version) else "MySQL"
        if found != self.product:
            raise ConfigurationError(
                f"{self._name}: the server is {found} {version}, expected {self.product}; use {found}(...), or "
                f'kind = "{found.lower()}" in the configuration file or for Django'
            )
        if any(str(value) not in ("0", "OFF") for value in read_only):
            # Make the pool connect again. After a failover, a new connection leads to the new source.
            session.disconnect()
            raise ConfigurationError(f"{self._name}: the server is read only, expected the writable source")
        return tuple(map(str, (version, binary_log, user, cluster)))

    def _check_server(self) -> Flow[None]:
        version, binary_log, user, cluster = yield from self._pool.use(self._describe_server)
        yield from self._check_product(tuple(map(int, re.findall(r"\d+", version)[:3])), user)
        if cluster in ("1", "ON"):
            raise ConfigurationError(f"{self._name}: the server is part of a Galera Cluster, which has no XA")
        yield from self._check_engines()
        yield from self._check_witness()
        grants = yield from self._execute_pooled("SHOW GRANTS", "check grants")
        self._may_kill = any(
            " ON *.* " in f"{grant} " and any(right in str(grant) for right in _MAY_KILL) for (grant,) in grants.rows
        )
        if binary_log in ("1", "ON"):
            self.warnings.append(f"{self._name}: the server writes a binary log: {self.binary_log_warning}")
        self._user = user

    @abstractmethod
    def _check_product(self, version: tuple[int, ...], user: str) -> Flow[None]:
        """Check the version and the product's other requirements. Raises ConfigurationError.

        ``user`` is the database user of recovery.
        """

    def _check_engines(self) -> Flow[None]:
        result = yield from self._execute_pooled(
            "SELECT t.TABLE_NAME, t.ENGINE FROM information_schema.TABLES t JOIN information_schema.ENGINES e ON "
            "e.ENGINE = t.ENGINE "
            f"WHERE t.TABLE_SCHEMA = {self._schema} AND t.TABLE_TYPE = 'BASE TABLE' AND e.XA <> 'YES' ORDER BY "
            "t.TABLE_NAME",
            "check engines",
        )
        wrong = [(str(table), str(engine)) for table, engine in result.rows if str(table) not in self._ignored]
        if wrong:
            table, engine = wrong[0]
            more = f" (and {len(wrong) - 1} more)" if len(wrong) > 1 else ""
            raise ConfigurationError(
                f"{self._name}: the table {table}{more} uses the engine {engine}, which is not transactional: its "
                "rows would survive a rollback; "
                "make it InnoDB, or name it in ignore_tables"
            )

    def _check_witness(self) -> Flow[None]:
        try:
            query = comments_in_mysql("quorate_txn", schema=self._schema)
            there = yield from self._execute_pooled(query, "look for the witness table")
            if why := why_newer(there.rows):
                raise ConfigurationError(f"{self._name}: {why}")
            if not there.rows:
                yield from self._execute_pooled(
                    f"CREATE TABLE IF NOT EXISTS {self._table} (until BIGINT NOT NULL, gtrid VARBINARY(64) NOT NULL, "
                    "branch VARBINARY(64) NOT NULL, "
                    "kind TINYINT NOT NULL, PRIMARY KEY (until, gtrid, branch)) ENGINE = InnoDB",
                    "make the witness table",
                )
        except SqlError as error:
            raise ConfigurationError(
                f"{self._name}: the witness table {self._database}.quorate_txn is missing and cannot be created "
                f"({error})"
            ) from error
        # These statements test only the privileges. They touch no row, because even the table's first row may be locked
        # by a prepared branch.
        for statement in (
            f"SELECT kind FROM {self._table} WHERE 1 = 0",
            f"INSERT INTO {self._table} SELECT 0, '', '', 0 FROM DUAL WHERE 1 = 0",
            f"DELETE FROM {self._table} WHERE 1 = 0",
        ):
            try:
                yield from self._execute_pooled(statement, "check rights")
            except SqlError as error:
                raise self._refused(error, "recovery's user", "SELECT, INSERT and DELETE") from error

    def _refused(self, error: SqlError, whose: str, rights: str) -> Exception:
        if error.code == _READ_ONLY:
            return ConfigurationError(f"{self._name}: the server is read only ({error})")
        if error.code in _DENIED:
            return ConfigurationError(
                f"{self._name}: {whose} lacks {rights} on the witness table {self._database}.quorate_txn ({error})"
            )
        return error

    # ---- The connection

    def _check_connection(self, session: Session, lock: str, on_source: Execute) -> Flow[None]:
        result = yield from self._execute(
            session, f"SELECT CURRENT_USER(), CONNECTION_ID(), GET_LOCK({lock}, 0)", "check connection"
        )
        ((user, connection, _),) = result.rows
        found = yield from on_source(f"SELECT IS_USED_LOCK({lock})", "check the server")
        yield from self._execute(session, f"DO RELEASE_LOCK({lock})", "check connection, done")
        holder = found.rows[0][0]
        if holder is None or int(holder) != int(connection):
            raise ConfigurationError(
                f"{self._name}: the connection is to another server than recovery's, which would not find what is "
                "prepared on it"
            )
        if str(user) == self._user:
            return
        # The INSERT is only prepared. Without autocommit, executing it would begin a transaction.
        insert = f"INSERT INTO {self._table} VALUES (0, '', '', 0)".encode().hex()
        try:
            for statement in (
                f"SET @quorate_check = _utf8mb4 X'{insert}'",
                "PREPARE quorate_check FROM @quorate_check",
                "DEALLOCATE PREPARE quorate_check",
            ):
                yield from self._execute(session, statement, "check the connection's rights")
        except SqlError as error:
            raise self._refused(error, f"the connection's user {user}", "INSERT") from error
        if not self._may_kill:
            raise ConfigurationError(
                f"{self._name}: the connection's user is {user}, and recovery's is {self._user}, who lacks the right "
                f"{self.kill_right} to end a connection "
                "of another: recovery could not end what it prepared while the connection lives; grant it, or use "
                "one user for both"
            )
