"""The SQL that ``database_log.log`` needs, in one dialect for PostgreSQL and one for MariaDB and MySQL.

The log refuses a decision if the transaction's deadline is before the log's *horizon*. Two rules make that check
reliable. First, the insert of a decision must see the latest horizon, whatever the isolation level of the application's
transaction. Second, the horizon must not rise until that insert has committed.

In InnoDB, a shared row lock ensures both. In PostgreSQL, such a lock would abort a transaction at REPEATABLE READ
whenever the horizon has changed. So a shared advisory lock keeps the horizon from rising there. A branch reads the
horizon from a sequence, because snapshots do not apply to sequences. All spaces share that sequence. Its value is never
far ahead of the server's clock, so it refuses only transactions that are overdue anyway.
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any

from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.sql.session import Session, StatementResult
from quorate.sql.versions import comments_in_mysql, comments_in_postgres
from quorate.transactions.participants.database import LOCK_TIMEOUT, DatabaseParticipant
from quorate.transactions.participants.postgres import DURABLE, VOTE_IN_PROCEDURE, PostgresParticipant
from quorate.transactions.participants.postgres_witnesses import CREATE_SCHEMA, GRANT_SCHEMA, SCHEMA, SCHEMA_LOCK
from quorate.transactions.participants.xa import XaParticipant
from quorate.transactions.protocol.flow import Flow
from quorate.transactions.protocol.participant import Branch

DECISIONS, REGISTERS, HORIZON = "quorate_decisions", "quorate_registers", "quorate_horizon"
PROCEDURE = "quorate_decide"
_HORIZON_LOCK = SCHEMA_LOCK


class Dialect(ABC):
    """The statements for one database. ``decisions`` and ``registers`` are the qualified names of the tables."""

    duplicate: str
    """The error code for a key that exists."""
    null: str
    """The error code for a NULL in a NOT NULL column. An insert below the horizon fails with this error."""
    denied: tuple[str, ...]
    """The error codes for a missing privilege."""
    decisions: str
    registers: str

    @abstractmethod
    def text(self, value: str) -> str:
        """Return the literal of an ASCII string."""

    @abstractmethod
    def data(self, value: bytes) -> str:
        """Return the literal of a register's value."""

    @abstractmethod
    def hex(self, column: str) -> str:
        """Return the expression for a column's bytes as hex digits."""

    @abstractmethod
    def run(self, session: Session, what: str, *statements: str) -> Flow[StatementResult]:
        """Execute and commit statements at READ COMMITTED, on a pooled session. Only the last one may write.

        A server that is read only raises ConnectionBrokenError, so that the pool connects again.
        """

    @abstractmethod
    def count(self, session: Session, what: str, update: str) -> Flow[int]:
        """Run an update, and return the number of rows that it has changed."""

    @abstractmethod
    def comments(self, session: Session) -> Flow[StatementResult]:
        """Return the rows for ``sql.versions.why_newer``."""

    @abstractmethod
    def exists(self, session: Session) -> Flow[bool]:
        """Return True if the tables exist."""

    @abstractmethod
    def definitions(self) -> list[str]:
        """Return the statements that create the tables."""

    @abstractmethod
    def create(self, session: Session) -> Flow[None]:
        """Create the tables, even if another process does so too."""

    @abstractmethod
    def grants(self) -> str:
        """Return the statements that give a user the necessary privileges."""

    @abstractmethod
    def insert(self, key: str, record: str, horizon: str, until: int) -> Sequence[str]:
        """Return the statements that insert a decision, unless the horizon is after ``until``.

        Args:
            key: The values of the columns before the record.
            record: The record's literal.
            horizon: The SQL condition that selects the horizon's register. That register's version is the horizon.
            until: The deadline in Unix milliseconds.
        """

    @abstractmethod
    def commit_with(self, branch: Branch, key: str, record: str, horizon: str, until: int) -> Flow[None]:
        """Insert a decision as ``insert`` does, but inside a branch, and commit the branch.

        The branch may have committed even if this raises an error.
        """

    def before_raising(self, horizon: int) -> Sequence[str]:
        """Return the statements that precede the update of the horizon."""
        return ()


class PostgresDialect(Dialect):
    """PostgreSQL. The tables are in Quorate's schema."""

    duplicate, null, denied = "23505", "23502", ("42501",)

    def __init__(self, database: PostgresParticipant) -> None:
        self._database = database
        self.decisions, self.registers, self._horizon, self._procedure = (
            f"{SCHEMA}.{name}" for name in (DECISIONS, REGISTERS, HORIZON, PROCEDURE)
        )
        self._is_procedure = f"oid = to_regproc('{self._procedure}') and prokind = 'p'"
        database.never_prepares()

    def text(self, value: str) -> str:
        return "E'" + value.replace("\\", "\\\\").replace("'", "''") + "'"

    def data(self, value: bytes) -> str:
        return f"decode('{value.hex()}', 'hex')"

    def hex(self, column: str) -> str:
        return f"encode({column}, 'hex')"

    def run(self, session: Session, what: str, *statements: str) -> Flow[StatementResult]:
        return self._database.execute_on_primary(
            session, what, f"delete from {self.registers} where false", *statements
        )

    def count(self, session: Session, what: str, update: str) -> Flow[int]:
        return int((yield from self.run(session, what, update)).tag.rpartition(" ")[2])

    def comments(self, session: Session) -> Flow[StatementResult]:
        query = comments_in_postgres(self.decisions, self.registers)
        return self._database.execute_on_primary(session, "check the log's version", query)

    def exists(self, session: Session) -> Flow[bool]:
        result = yield from self._database.execute_on_primary(
            session,
            "check the log",
            f"select num_nonnulls(to_regclass('{self.decisions}'), to_regclass('{self.registers}'), "
            f"to_regclass('{self._horizon}'), (select 1 from pg_proc where {self._is_procedure})) = 4",
        )
        return bool(result.rows[0][0] == "t")

    def definitions(self) -> list[str]:
        return [
            CREATE_SCHEMA,
            f'create table if not exists {self.decisions} (gtid text collate "C" primary key, '
            "version bigint not null, settled smallint not null, record text not null)",
            f"create index if not exists quorate_unsettled on {self.decisions} (gtid) where settled = 0",
            f'create table if not exists {self.registers} (name text collate "C" primary key, '
            "version bigint not null, value bytea not null)",
            f"create sequence if not exists {self._horizon}",
            # An earlier version has a function of the same name.
            f"do $$ begin if not exists (select from pg_proc where {self._is_procedure}) then "
            f"drop function if exists {self._procedure}; end if; end $$",
            # Use a procedure, because the server caches its query plans with every driver and behind a pooler.
            f"create or replace procedure {self._procedure}(bigint, text, text, int, int, text, bigint) "
            f"language plpgsql as $$ declare effects text := concat({VOTE_IN_PROCEDURE}, "
            f"pg_advisory_xact_lock_shared({_HORIZON_LOCK}), {DURABLE}); begin insert into {self.decisions} values "
            f"($3, $4, $5, (select $6 from {self._horizon} where last_value <= $7)); end $$",
        ]

    def create(self, session: Session) -> Flow[None]:
        lock = f"select pg_advisory_xact_lock({SCHEMA_LOCK})"
        yield from self._database.execute_on_primary(session, "check: create the log", lock, *self.definitions())

    def grants(self) -> str:
        return (
            f"{GRANT_SCHEMA}; grant select, insert, update, delete on {self.decisions}, {self.registers} to USER; "
            f"grant select, update on {self._horizon} to USER"
        )

    def insert(self, key: str, record: str, horizon: str, until: int) -> Sequence[str]:
        return (
            f"select pg_advisory_xact_lock_shared({_HORIZON_LOCK})",
            f"insert into {self.decisions} values ({key}, "
            f"(select {record} from {self.registers} where {horizon} and version <= {until}))",
        )

    def commit_with(self, branch: Branch, key: str, record: str, horizon: str, until: int) -> Flow[None]:
        return self._database.commit_with(branch, self._procedure, f"{key}, {record}, {until}")

    def before_raising(self, horizon: int) -> Sequence[str]:
        return (
            f"select pg_advisory_xact_lock({_HORIZON_LOCK})",
            f"select setval({self.text(self._horizon)}, {horizon}) from {self._horizon} where last_value < {horizon}",
        )


class XaDialect(Dialect):
    """MariaDB and MySQL. The tables are in the participant's database."""

    duplicate, null, denied = "1062", "1048", ("1142", "1143", "1044")

    def __init__(self, database: XaParticipant) -> None:
        self._database = database
        schema = f"`{database.database.replace('`', '``')}`"
        self.decisions, self.registers = f"{schema}.{DECISIONS}", f"{schema}.{REGISTERS}"
        database.decisions = self.decisions

    def text(self, value: str) -> str:
        return self.data(value.encode())

    def data(self, value: bytes) -> str:
        return f"X'{value.hex()}'"

    def hex(self, column: str) -> str:
        return f"hex({column})"

    def run(self, session: Session, what: str, *statements: str) -> Flow[StatementResult]:
        # Use READ COMMITTED, at which InnoDB takes no gap locks. Those would block the applications' inserts.
        return self._database.execute_on_source(
            session,
            what,
            f"SET SESSION innodb_lock_wait_timeout = {LOCK_TIMEOUT // SECOND}",
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED",
            *statements,
        )

    def count(self, session: Session, what: str, update: str) -> Flow[int]:
        return int((yield from self.run(session, what, update, "SELECT ROW_COUNT()")).rows[0][0])

    def comments(self, session: Session) -> Flow[StatementResult]:
        query = comments_in_mysql(DECISIONS, REGISTERS, schema=self.text(self._database.database))
        return self.run(session, "check the log's version", query)

    def exists(self, session: Session) -> Flow[bool]:
        result = yield from self.run(
            session,
            "check the log",
            f"SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA = {self.text(self._database.database)} "
            f"AND TABLE_NAME IN ('{DECISIONS}', '{REGISTERS}')",
        )
        return int(result.rows[0][0]) == 2

    def definitions(self) -> list[str]:
        return [
            f"create table if not exists {self.decisions} (gtid varbinary(64) primary key, version bigint not null, "
            "settled tinyint not null, record mediumblob not null, key (settled)) engine = InnoDB",
            f"create table if not exists {self.registers} (name varbinary(128) primary key, version bigint not null, "
            "value mediumblob not null) engine = InnoDB",
        ]

    def create(self, session: Session) -> Flow[None]:
        yield from self.run(session, "check: create the log", *self.definitions())

    def grants(self) -> str:
        tables = (self.decisions, self.registers)
        return "; ".join(f"grant select, insert, update, delete on {table} to USER" for table in tables)

    def insert(self, key: str, record: str, horizon: str, until: int) -> Sequence[str]:
        # Turn snapshot isolation off. Otherwise newer versions of MariaDB would refuse to lock a row that has changed
        # since the transaction's snapshot.
        return (
            f"/*M!110602 SET STATEMENT innodb_snapshot_isolation = OFF FOR */ insert into {self.decisions} values "
            f"({key}, (select {record} from {self.registers} where {horizon} and version <= {until} "
            "lock in share mode))",
        )

    def commit_with(self, branch: Branch, key: str, record: str, horizon: str, until: int) -> Flow[None]:
        # Make the insert fail if the session was reset or reconnected. Such a session has lost its branch, and also the
        # variable @quorate_wait.
        (insert,) = self.insert(key, record, f"{horizon} and @quorate_wait is not null", until)
        return self._database.commit_with(branch, insert)


def dialect_of(database: DatabaseParticipant[Any]) -> Dialect:
    """Return the dialect of a participant. Raises UsageError."""
    if isinstance(database, PostgresParticipant):
        return PostgresDialect(database)
    if isinstance(database, XaParticipant):
        return XaDialect(database)
    raise UsageError(f"{database.name} cannot hold the decision log, expected PostgreSQL, MariaDB or MySQL")
