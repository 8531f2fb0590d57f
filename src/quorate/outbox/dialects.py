"""The tables, and the SQL that differs between PostgreSQL and MySQL. MariaDB uses MySQL's.

Programs in other languages insert into the outbox directly (docs/fix/outbox-contract.md), so its constraints repeat
the checks of ``add``. They also reject the nil UUID, which is the value of an unset id in Go: an inbox would skip all
such events but the first. The statements contain no percent sign or backslash, because drivers and SQL modes differ in
how they treat those.

The outbox table's constraints reject an id that is not a UUID or is all zeros, an empty name, an invalid character in
``aggregatetype``, and ``headers`` that are not a JSON object. PostgreSQL also rejects a header value that is not a
string. In MySQL and MariaDB, the relay reports such a row as a failing event. MySQL enforces constraints only from
version 8.0.16.

Source: "Basic outbox table" in the documentation of Debezium's outbox event router, for the first five columns.
"""

from typing import Final, NamedTuple

from quorate.errors import UsageError
from quorate.sql.versions import comments_in_mysql, comments_in_postgres

NAME_MAX: Final = 255
"""The length of the columns for names and ids. MySQL may truncate a longer value without an error."""
_TABLES: Final = ("quorate_outbox", "quorate_outbox_lease", "quorate_inbox", "quorate_dead_letters")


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
    versions: str
    """The query for ``sql.versions.why_newer``."""

    def after(self, seconds: float) -> str:
        """Return an expression for the database's time plus ``seconds``, which may be negative."""
        return f"{self.now} + {self.interval.format(round(seconds * 1e6))}"


POSTGRESQL: Final = Dialect(
    ddl=(
        # The check of the headers replaces escaped null characters, which are valid in a header but not in jsonb.
        """create table if not exists quorate_outbox (
    id uuid not null,
    aggregatetype varchar(255) not null,
    aggregateid varchar(255) not null,
    type varchar(255) not null,
    payload bytea,
    traceparent text,
    tracestate text,
    headers text,
    sequence_number bigint generated always as identity primary key,
    created_at timestamptz not null default statement_timestamp(),
    error text,
    constraint quorate_outbox_id_is_uuid check (id <> '00000000-0000-0000-0000-000000000000'),
    constraint quorate_outbox_aggregatetype_fits_topic check (aggregatetype ~ '^[A-Za-z0-9._-]+$'),
    constraint quorate_outbox_names_not_empty check (aggregateid <> '' and type <> ''),
    constraint quorate_outbox_headers_are_object check (
        jsonb_typeof(replace(headers, 'u0000', 'u0001')::jsonb) = 'object'
        and not replace(headers, 'u0000', 'u0001')::jsonb @@ 'strict $.*.type() != "string"'
    )
)""",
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
        """create table if not exists quorate_dead_letters (
    consumer varchar(255) not null,
    id varchar(400) not null,
    topic varchar(255) not null,
    event text not null,
    error text not null,
    failed_at timestamptz not null default statement_timestamp(),
    replay boolean not null default false,
    primary key (consumer, id)
)""",
        "create index if not exists quorate_dead_letters_replay on quorate_dead_letters (consumer, replay, failed_at)",
    ),
    now="statement_timestamp()",
    interval="{} * interval '1 microsecond'",
    age="extract(epoch from statement_timestamp() - {})",
    insert_new="insert into {} on conflict do nothing",
    versions=comments_in_postgres(*_TABLES),
)

MYSQL: Final = Dialect(
    ddl=(
        """create table if not exists quorate_outbox (
    id char(36) not null,
    aggregatetype varchar(255) not null,
    aggregateid varchar(255) not null,
    type varchar(255) not null,
    payload longblob,
    traceparent text,
    tracestate text,
    headers longtext,
    sequence_number bigint not null auto_increment primary key,
    created_at datetime(6) not null default (utc_timestamp(6)),
    error text,
    constraint quorate_outbox_id_is_uuid check (
        id regexp '^[0-9A-Fa-f]{8}(-[0-9A-Fa-f]{4}){3}-[0-9A-Fa-f]{12}$'
        and id <> '00000000-0000-0000-0000-000000000000'
    ),
    constraint quorate_outbox_aggregatetype_fits_topic check (
        char_length(aggregatetype) > 0 and aggregatetype not regexp '[^A-Za-z0-9._-]'
    ),
    constraint quorate_outbox_names_not_empty check (char_length(aggregateid) > 0 and char_length(type) > 0),
    constraint quorate_outbox_headers_are_object check (
        headers is null or (json_valid(headers) and json_type(headers) = 'OBJECT')
    )
) engine = InnoDB character set utf8mb4 collate utf8mb4_bin""",
        """create table if not exists quorate_outbox_lease (
    id integer primary key,
    holder varchar(255) not null,
    expires_at datetime(6) not null
) engine = InnoDB character set utf8mb4 collate utf8mb4_bin""",
        # The key columns are binary, because text columns would ignore trailing spaces in a comparison.
        """create table if not exists quorate_inbox (
    consumer varbinary(1020) not null,
    id varbinary(1020) not null,
    received_at datetime(6) not null default (utc_timestamp(6)),
    primary key (consumer, id),
    index quorate_inbox_age (consumer, received_at)
) engine = InnoDB""",
        """create table if not exists quorate_dead_letters (
    consumer varchar(255) not null,
    id varchar(400) not null,
    topic varchar(255) not null,
    event longtext not null,
    error text not null,
    failed_at datetime(6) not null default (utc_timestamp(6)),
    replay boolean not null default false,
    primary key (consumer, id),
    index quorate_dead_letters_replay (consumer, replay, failed_at)
) engine = InnoDB character set utf8mb4 collate utf8mb4_bin""",
    ),
    now="utc_timestamp(6)",
    interval="interval {} microsecond",
    age="timestampdiff(microsecond, {}, utc_timestamp(6)) / 1e6",
    # With "on duplicate key", the count of rows would depend on a flag of the connection.
    insert_new="insert ignore into {}",
    versions=comments_in_mysql(*_TABLES),
)

SQLITE: Final = POSTGRESQL._replace(
    ddl=(
        """create table if not exists quorate_outbox (
    id text not null,
    aggregatetype text not null,
    aggregateid text not null,
    type text not null,
    payload blob,
    traceparent text,
    tracestate text,
    headers text,
    sequence_number integer primary key autoincrement,
    created_at real not null default (julianday('now')),
    error text
)""",
        """create table if not exists quorate_outbox_lease (
    id integer primary key,
    holder text not null,
    expires_at real not null
)""",
        """create table if not exists quorate_inbox (
    consumer text not null,
    id text not null,
    received_at real not null default (julianday('now')),
    primary key (consumer, id)
)""",
        """create table if not exists quorate_dead_letters (
    consumer text not null,
    id text not null,
    topic text not null,
    event text not null,
    error text not null,
    failed_at real not null default (julianday('now')),
    replay boolean not null default false,
    primary key (consumer, id)
)""",
    ),
    now="julianday('now')",
    interval="{} / 86400e6",
    age="(julianday('now') - {}) * 86400",
    versions="select 1 where 0",
)
"""The dialect for unit tests. The relay does not support it, but it has all tables, so the same migrations work."""

DIALECTS: Final = {"postgresql": POSTGRESQL, "mysql": MYSQL, "mariadb": MYSQL, "sqlite": SQLITE}
"""The dialects by their names in SQLAlchemy and Django."""


def dialect_of(name: str) -> Dialect:
    """Return the dialect with this name. Raises UsageError."""
    if name not in DIALECTS:
        raise UsageError(f"the database is {name!r}, expected postgresql, mysql, mariadb or sqlite")
    return DIALECTS[name]


def ddl(database: str) -> list[str]:
    """Return the statements that create the tables of the outbox and the inbox, unless they exist.

    Alembic 1.18 and later ignore these tables when they generate migrations. Django has no models for them, so
    ``TransactionTestCase`` does not empty them between tests.

    Args:
        database: ``postgresql``, ``mysql``, ``mariadb``, or ``sqlite`` for unit tests.

    Raises:
        UsageError: ``database`` is not one of these names.

    Examples:
        >>> for statement in outbox.ddl("sqlite"):
        ...     cursor = connection.execute(statement)
        >>> connection.execute("select count(*) from quorate_outbox").fetchone()
        (0,)
    """
    return list(dialect_of(database).ddl)


def checked_name(what: str, value: object) -> str:
    """Check that a value fits into a name column, and return it. Raises TypeError or ValueError."""
    if not isinstance(value, str):
        raise TypeError(f"{what} is of type {type(value).__name__}, expected str")
    if not 0 < len(value) <= NAME_MAX:
        raise ValueError(f"{what} has {len(value)} characters, expected 1 to {NAME_MAX}")
    return value
