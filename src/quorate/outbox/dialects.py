"""The tables, and the SQL that differs between PostgreSQL and MySQL. MariaDB uses MySQL's.

Source: "Basic outbox table" in the documentation of Debezium's outbox event router, for the first five columns.
"""

from typing import Final, NamedTuple

from quorate.errors import UsageError

NAME_MAX: Final = 255
"""The length of the columns for names and ids. MySQL may truncate a longer value without an error."""
CHANNEL: Final = "quorate_outbox"
LOCK_CLASS: Final = 0x51554F52
"""With the table's OID, the key of the advisory lock that a relay holds while it waits for a notification."""


class Dialect(NamedTuple):
    """The fragments of SQL for one kind of database."""

    ddl: tuple[str, ...]
    now: str
    interval: str
    """A template for a number of microseconds."""
    age: str
    """A template for the seconds since a time."""
    insert_new: str
    """A template for an insert that skips an existing key. It waits for a transaction that is inserting that key."""
    delete: str
    """A template for a delete by primary key. A scan of the table would wait for the rows of open transactions."""
    negation: str
    """A template for "not exists". PostgreSQL would plan a join, which stale statistics can make quadratic."""
    ids: str
    """The operand of "in", for a parameter with thousands of ids. PostgreSQL 14 would search a list linearly."""

    def after(self, seconds: float) -> str:
        """Return an expression for the database's time plus ``seconds``, which may be negative."""
        return f"{self.now} + {self.interval.format(round(seconds * 1e6))}"


POSTGRESQL: Final = Dialect(
    ddl=(
        """create table if not exists quorate_outbox (
    id uuid not null,
    aggregatetype varchar(255) not null,
    aggregateid varchar(255) not null,
    type varchar(255) not null,
    payload text,
    sequence_number bigint generated always as identity primary key,
    created_at timestamptz not null default statement_timestamp(),
    refused boolean not null default false,
    error text
)""",
        """create index if not exists quorate_outbox_refused on quorate_outbox (aggregatetype, aggregateid)
    where refused""",
        # Transactions that notify commit one at a time, so they notify only if a relay sleeps. Otherwise their shared
        # lock keeps the relays from falling asleep before the commit.
        f"""create or replace function quorate_outbox_notify() returns trigger language plpgsql as $$
begin
    if not pg_try_advisory_xact_lock_shared({LOCK_CLASS}, cast(tg_relid as integer)) then
        notify {CHANNEL};
    end if;
    return null;
end $$""",
        """create or replace trigger quorate_outbox_notify after insert on quorate_outbox
    for each statement execute function quorate_outbox_notify()""",
        """create table if not exists quorate_outbox_lease (
    id integer primary key,
    holder varchar(255) not null,
    expires_at timestamptz not null
)""",
        """create table if not exists quorate_inbox (
    consumer varchar(255) not null,
    id varchar(400) not null,
    received_at timestamptz not null default statement_timestamp(),
    primary key (consumer, id)
)""",
        "create index if not exists quorate_inbox_age on quorate_inbox (consumer, received_at)",
    ),
    now="statement_timestamp()",
    interval="{} * interval '1 microsecond'",
    age="extract(epoch from statement_timestamp() - {})",
    insert_new="insert into {} on conflict do nothing returning 1",
    delete="delete from {0}",
    negation="{} is not true",
    ids="(select unnest(cast(%s as uuid[])))",
)

MYSQL: Final = Dialect(
    ddl=(
        """create table if not exists quorate_outbox (
    id char(36) not null,
    aggregatetype varchar(255) not null,
    aggregateid varchar(255) not null,
    type varchar(255) not null,
    payload longtext,
    sequence_number bigint not null auto_increment primary key,
    created_at datetime(6) not null default (utc_timestamp(6)),
    refused boolean not null default false,
    error text,
    index quorate_outbox_refused (refused, aggregatetype, aggregateid)
) engine = InnoDB character set utf8mb4 collate utf8mb4_bin""",
        """create table if not exists quorate_outbox_lease (
    id integer primary key,
    holder varchar(255) not null,
    expires_at datetime(6) not null
) engine = InnoDB character set utf8mb4 collate utf8mb4_bin""",
        # Text columns would ignore trailing spaces in a comparison.
        """create table if not exists quorate_inbox (
    consumer varbinary(1020) not null,
    id varbinary(1020) not null,
    received_at datetime(6) not null default (utc_timestamp(6)),
    primary key (consumer, id),
    index quorate_inbox_age (consumer, received_at)
) engine = InnoDB""",
    ),
    now="utc_timestamp(6)",
    interval="interval {} microsecond",
    age="timestampdiff(microsecond, {}, utc_timestamp(6)) / 1e6",
    # With "on duplicate key", the count of rows would depend on a flag of the connection.
    insert_new="insert ignore into {}",
    delete="delete {0} from {0} force index (primary)",
    negation="not {}",
    ids="%s",
)

DIALECTS: Final = {"postgresql": POSTGRESQL, "mysql": MYSQL, "mariadb": MYSQL}
"""The dialects by their names in SQLAlchemy and Django."""


def dialect_of(name: str) -> Dialect:
    """Return the dialect with this name. Raises UsageError."""
    if name not in DIALECTS:
        raise UsageError(f"the database is {name!r}, expected postgresql, mysql or mariadb")
    return DIALECTS[name]


def ddl(database: str) -> list[str]:
    """Return the statements that create the tables of the outbox and the inbox, unless they exist.

    Args:
        database: ``postgresql``, ``mysql`` or ``mariadb``.

    Raises:
        UsageError: The name is another one.
    """
    return list(dialect_of(database).ddl)


def checked_name(what: str, value: object) -> str:
    """Return a text that fits a column for names. Raises TypeError or ValueError."""
    if not isinstance(value, str):
        raise TypeError(f"{what} is of type {type(value).__name__}, expected str")
    if not 0 < len(value) <= NAME_MAX:
        raise ValueError(f"{what} has {len(value)} characters, expected 1 to {NAME_MAX}")
    return value
