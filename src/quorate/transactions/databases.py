"""The PostgreSQL, MariaDB and MySQL participants, with the settings by which the coordinator and recovery connect.

Example::

    orders = Postgres("orders", "host=db1 dbname=shop user=app")
    stock = MariaDB("stock", host="db2", database="shop", user="app", password="...")
    billing = MySQL("billing", host="db3", database="shop", user="app", password="...")
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from quorate.common.extras import importing
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.runtime.process import fork
from quorate.sql.session import Session
from quorate.transactions.connections.urls import libpq_conninfo, mysql_parameters
from quorate.transactions.errors import ConfigurationError
from quorate.transactions.participants.mariadb import MariaDBParticipant
from quorate.transactions.participants.mysql import MySQLParticipant
from quorate.transactions.participants.pool import Pool
from quorate.transactions.participants.postgres import PostgresParticipant
from quorate.transactions.participants.xa import XaParticipant
from quorate.transactions.protocol.flow import Flow

if TYPE_CHECKING:
    from sqlalchemy import URL

CONNECT_TIMEOUT = 5 * SECOND
MAX_OPEN = 16
"""The default limit on the connections that one coordinator opens for transactions."""
_RECOVERY_SETUP = (
    "SET SESSION sql_mode = 'NO_ENGINE_SUBSTITUTION', autocommit = 1, completion_type = 'NO_CHAIN', "
    "sql_safe_updates = 0, sql_big_selects = 1, sql_select_limit = 18446744073709551615",
    "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
)
"""Makes recovery independent of the defaults of the server and the application.

Autocommit is set explicitly, because PyMySQL does not notice if ``init_connect`` turns it off. At REPEATABLE READ, a
query reads only committed rows and locks none.
"""


def _at_least_one(name: str, max_open: int) -> int:
    if type(max_open) is not int or max_open < 1:
        raise UsageError(f"{name}: max_open is {max_open!r}, expected at least 1")
    return max_open


class Postgres(PostgresParticipant):
    """A PostgreSQL database (version 13 or later) as a participant.

    It needs ``max_prepared_transactions`` above 0, unless it holds the decision log.

    The restrictions on prepared branches, such as that on ``NOTIFY``, apply neither to the database that holds the
    decision log, nor to a transaction with only one participant. To use a foreign table's data, add the remote database
    as a participant.

    Each process needs ``max_open`` + 4 in ``max_connections``. Behind PgBouncer with ``direct``, the server needs only
    PgBouncer's ``pool_size``, plus 4 for each process. Without ``direct``, ``pool_size`` must be ``max_open`` + 4 for
    each process. If your application has its own connection pool, replace ``max_open`` with that pool's size plus its
    overflow. ``max_prepared_transactions`` must be at least the number of concurrent transactions in all processes,
    which can exceed ``pool_size``.

    Examples:
        >>> from quorate.transactions import Postgres
        >>> from quorate.transactions.sync import Coordinator
        >>> stock = Postgres("stock", postgres_url)
        >>> with Coordinator(stock, [], space="shop") as coordinator, coordinator.transaction() as tx:
        ...     print(tx.enlist(stock).execute("select units from stock where item = 'apples'").fetchone())
        (10,)
    """

    def __init__(
        self, name: str, conninfo: str | URL, *, direct: str | URL = "", max_open: int = MAX_OPEN, **options: Any
    ) -> None:
        """Describe the database. No connection is opened yet.

        Args:
            name: The participant's name: 1 to 40 characters of a-z, 0-9, _ and -, the same in every process.
            conninfo: A libpq connection string or URL, or a SQLAlchemy URL. libpq's environment variables and service
                file fill in the rest. If there are several hosts, the writable one is used. Connect as the same user
                as the enlisted connections, or as a superuser, because PostgreSQL lets no other user end a prepared
                transaction.
            direct: The server's own address in the same form, if ``conninfo`` leads to a pooler such as PgBouncer. The
                second phase and recovery use it, so that they never wait for one of the pooler's connections.
            max_open: The maximum number of connections for transactions. Further transactions wait in order.
            **options: Further arguments of ``psycopg.connect`` for those connections, such as ``row_factory``. Set
                ``prepare_threshold=None`` behind a PgBouncer older than 1.21 in transaction pooling mode.

        Raises:
            UsageError: An argument is invalid.
        """
        with importing("postgres", f"the participant {name!r}"):
            import psycopg

        from quorate.transactions.connections.postgres import connect, settings_of, to_writable

        try:
            self.conninfo = to_writable(libpq_conninfo(name, conninfo))
            recovery = to_writable(libpq_conninfo(name, direct)) if direct else self.conninfo
            settings = settings_of(recovery)
        except psycopg.Error as error:
            raise UsageError(f"{name}: {' '.join(str(error).split())}") from error
        if "autocommit" in options:
            raise UsageError(f"{name}: autocommit cannot be set, because the coordinator controls it")
        self.max_open = _at_least_one(name, max_open)
        self._options = options
        # With a service file, the database's name stays unknown, because only libpq reads that file.
        database = "" if "service" in settings else settings.get("dbname") or settings.get("user", "")
        super().__init__(name, Pool(name, lambda: connect(recovery, CONNECT_TIMEOUT / SECOND)), database)
        self.has_direct_address = bool(direct)
        fork.register(self)

    def check_server(self) -> Flow[None]:
        """Check that the server can take part, and that both addresses lead to it. Raises ConfigurationError."""
        yield from super().check_server()
        if self.has_direct_address:
            pool = Pool(self.name, self.connect)
            try:
                yield from pool.use(self._setup.check)
            except ConfigurationError as error:
                raise ConfigurationError(f"{error} (recovery connects to the address in direct)") from None
            finally:
                pool.close()

    def connect(self) -> Session:
        """Open a session for a blocking transaction. Raises ConnectionBrokenError."""
        from quorate.transactions.connections.postgres import connect

        return connect(self.conninfo, CONNECT_TIMEOUT / SECOND, **self._options)

    async def aconnect(self) -> Session:
        """Open a session in autocommit mode for an asyncio transaction.

        Raises:
            ConnectionBrokenError: The connection could not be opened.
        """
        from quorate.transactions.connections.postgres import aconnect

        return await aconnect(self.conninfo, CONNECT_TIMEOUT / SECOND, **self._options)


class XaDatabase(XaParticipant):
    """The connection settings of ``MariaDB`` and ``MySQL``."""

    def __init__(
        self,
        name: str,
        url: str | URL = "",
        *,
        database: str = "",
        ignore_tables: Sequence[str] = (),
        max_open: int = MAX_OPEN,
        **options: Any,
    ) -> None:
        """Describe the database. No connection is opened yet.

        PyMySQL sends one statement at a time, so a branch in MySQL needs ten round trips. If your application never
        builds SQL from strings, pass ``client_flag=pymysql.constants.CLIENT.MULTI_STATEMENTS``, which reduces them to
        three. The other drivers have that flag by default, and MariaDB does not need it.

        Args:
            name: The participant's name: 1 to 40 characters of a-z, 0-9, _ and -, the same in every process.
            url: A SQLAlchemy URL, with any driver. The other arguments override its parts.
            database: The name of the database, unless the URL has it.
            ignore_tables: The tables of the database that are known to be non-transactional. Any other such table is a
                configuration error.
            max_open: The maximum number of connections for transactions. Further transactions wait in order.
            **options: Connection arguments of PyMySQL and aiomysql: ``host`` and ``port``, ``unix_socket`` or
                ``read_default_file``; ``user``, ``password``, ``ssl`` and others. The default host is 127.0.0.1. The
                option file, PyMySQL's TLS arguments and mysqlclient's ``ssl_mode`` apply to both drivers.

        Raises:
            UsageError: An argument is invalid.
        """
        with importing("mysql", f"the participant {name!r}"):
            from pymysql.constants import CLIENT

            from quorate.transactions.connections.mysql import connect

        self.max_open = _at_least_one(name, max_open)
        if url:
            options = mysql_parameters(name, url) | options
            in_url = options.pop("database", "")
            database = database or in_url
        if not database:
            raise UsageError(f"{name}: no database is named, expected database=… or a URL with one")
        if not options.keys() & {"host", "unix_socket", "read_default_file", "read_default_group"}:
            options["host"] = "127.0.0.1"
        self.parameters: dict[str, Any] = {"database": database, **options}
        # Recovery sends no text of the application, so it can allow several statements in one packet.
        recovery = self.parameters | {"client_flag": options.get("client_flag", 0) | CLIENT.MULTI_STATEMENTS}
        pool = Pool(name, lambda: connect(recovery, CONNECT_TIMEOUT / SECOND, _RECOVERY_SETUP))
        super().__init__(name, pool, database, ignore_tables)
        fork.register(self)

    def connect(self) -> Session:
        """Open a session in autocommit mode for a blocking transaction.

        Raises:
            ConnectionBrokenError: The connection could not be opened.
        """
        from quorate.transactions.connections.mysql import connect

        return connect(self.parameters, CONNECT_TIMEOUT / SECOND)

    async def aconnect(self) -> Session:
        """Open a session for an asyncio transaction, with aiomysql.

        Raises:
            ConnectionBrokenError: The connection could not be opened.
        """
        with importing("mysql", f"the participant {self.name!r}"):
            from quorate.transactions.connections.aiomysql import connect

            return await connect(self.parameters, CONNECT_TIMEOUT / SECOND)


class MariaDB(XaDatabase, MariaDBParticipant):
    """A MariaDB database (version 10.5.2 or later) as a participant, through XA.

    The table ``quorate_txn`` is created in the database, to record the outcomes of branches.

    All tables must support XA transactions, and the server's clock must be within a minute of your application's. If
    the database holds the decision log, ``innodb_flush_log_at_trx_commit`` must be 1, and so must ``sync_binlog`` if
    the binary log is on.

    ``ALTER TABLE`` waits for prepared branches, and commits wait while ``FLUSH TABLES WITH READ LOCK`` is in effect. If
    a connection breaks after its branch is prepared, MariaDB can report a commit without committing. Quorate detects
    this, but the branch keeps its locks until you restart the server. docs/fix/transactions-participants.md has the
    limits that can affect your data.

    Examples:
        >>> from quorate.transactions import MariaDB
        >>> from quorate.transactions.sync import Coordinator
        >>> billing = MariaDB("billing", cluster.mysql.url)
        >>> with Coordinator(billing, [], space="shop") as coordinator, coordinator.transaction() as tx:
        ...     with tx.enlist(billing).cursor() as cursor:
        ...         cursor.execute("select 1")
        1
    """


class MySQL(XaDatabase, MySQLParticipant):
    """A MySQL database (version 8.4 or later) as a participant, through XA. Its user needs ``XA_RECOVER_ADMIN``.

    The table ``quorate_txn`` is created in the database, to record the outcomes of branches.

    The user also needs ``SELECT``, ``INSERT``, ``DELETE`` and ``CREATE`` on that table, and ``CONNECTION_ADMIN`` if
    your programs connect as a different user. To show locks, ``quorate txn describe`` needs ``PROCESS``, and ``SELECT``
    on ``performance_schema``.

    The requirements of ``MariaDB`` apply too, as do the waits of ``ALTER TABLE`` and ``FLUSH TABLES``. MySQL also has
    these limits:

    - Using a temporary table in a branch fails with error 4091.
    - Without TLS, asyncmy 0.3.0 fails with error 2061 if it is the first client to log in after MySQL restarts.
    - If you use the certificates that MySQL generates, choose the ``ssl_mode`` ``VERIFY_CA``, because these
      certificates contain no host name to verify.

    Examples:
        >>> from quorate.transactions import MySQL
        >>> from quorate.transactions.sync import Coordinator
        >>> billing = MySQL("billing", mysql_url)
        >>> with Coordinator(billing, [], space="shop") as coordinator, coordinator.transaction() as tx:
        ...     with tx.enlist(billing).cursor() as cursor:
        ...         cursor.execute("select 1")
        1
    """

    def open(self, asynchronous: bool) -> None:
        """Check for the package ``cryptography``. Raises MissingExtraError.

        Without TLS, the drivers need it only for a user's first login after the server's restart. That is when recovery
        must work, so a missing package is reported when the coordinator is created.
        """
        with importing("mysql", f"the participant {self.name!r}"):
            import cryptography  # noqa: F401
        super().open(asynchronous)


Database = Postgres | MariaDB | MySQL
