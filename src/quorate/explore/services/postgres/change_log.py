"""Reads and rewrites single rows of a large table. A trigger logs the keys of the rows that are written.

Unlike logical decoding, a trigger needs no server setting, covers unlogged tables, and shows a commit before it is
flushed. It fires for cascades, and for the writes of other triggers. Only TRUNCATE, a rewrite of the table and the
refresh of a view escape it, and they change ``Relation.log_version``. A row is the text of its record.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import islice
from typing import Final

from psycopg.sql import SQL, Composable, Identifier

from quorate.explore.services.large_table import ROWS_MAX, KeyedRow, Scan
from quorate.explore.services.postgres.tables import Cursor, Relation
from quorate.explore.services.schema import OWN_SCHEMA

_BATCH: Final = 5000
_SCHEMA: Final = "information_schema"
"""The schema of the log and of its functions. Migration tools skip it, even when they compare all schemas."""
_LOG: Final = Identifier(_SCHEMA, f"{OWN_SCHEMA}_keys")
_INSTALL: Final = SQL("""
    CREATE UNLOGGED TABLE IF NOT EXISTS {log} (relation oid, key text);
    CREATE OR REPLACE FUNCTION {function}() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
        SET TimeZone FROM CURRENT SET DateStyle FROM CURRENT SET IntervalStyle FROM CURRENT
        SET extra_float_digits FROM CURRENT SET bytea_output FROM CURRENT SET search_path FROM CURRENT AS {body};
    DROP TRIGGER IF EXISTS {trigger} ON {table};
    CREATE TRIGGER {trigger} AFTER INSERT OR UPDATE OR DELETE ON {table} FOR EACH ROW EXECUTE FUNCTION {function}();
    ALTER TABLE {table} ENABLE ALWAYS TRIGGER {trigger}
""")
"""The function has the store's settings, because the text of a key must not depend on the application's session."""
_BODY: Final = SQL("""
    BEGIN
        IF TG_OP <> 'INSERT' THEN INSERT INTO {log} VALUES (TG_RELID, {old}); END IF;
        IF TG_OP <> 'DELETE' THEN INSERT INTO {log} VALUES (TG_RELID, {new}); END IF;
        RETURN NULL;
    END
""")


def _key(table: Relation, record: str) -> Composable:
    """Return the expression for a row's key. Without a primary key, that is a hash of the row."""
    if not table.primary_key:
        return SQL("hashtextextended(ROW({}.*)::text, 0)::text").format(Identifier(record))
    parts = [SQL("{}::text").format(Identifier(record, name)) for name in table.primary_key]
    return SQL("json_build_array({})::text").format(SQL(", ").join(parts))


def _has_key(table: Relation, keys: Collection[str]) -> Composable:
    if not table.primary_key:
        return SQL("{} = ANY({}::text[])").format(_key(table, "one"), list(keys))
    types = [column.type for column in table.columns if column.is_key]
    return SQL("({}) IN (SELECT {} FROM unnest({}::json[]) AS wanted (key))").format(
        SQL(", ").join(Identifier("one", name) for name in table.primary_key),
        SQL(", ").join(SQL("(wanted.key ->> {})::{}").format(index, SQL(kind)) for index, kind in enumerate(types)),
        list(keys),
    )


def _select(table: Relation) -> Composable:
    return SQL("SELECT {}, ROW(one.*)::text FROM ONLY {} one").format(_key(table, "one"), table.identifier)


async def is_large(cursor: Cursor, table: Relation) -> bool:
    if not table.is_populated or table.schema == "pg_catalog":
        return False
    await cursor.execute(SQL("SELECT FROM ONLY {} OFFSET {} LIMIT 1").format(table.identifier, ROWS_MAX))
    return bool(cursor.rowcount)


async def install(cursor: Cursor, table: Relation) -> None:
    """Begin to log the writes to a table, unless it is a view."""
    if not table.is_view:
        body = _BODY.format(log=_LOG, old=_key(table, "old"), new=_key(table, "new")).as_string(cursor)
        function = Identifier(_SCHEMA, f"{OWN_SCHEMA}_{table.oid}")
        names = {"trigger": Identifier(OWN_SCHEMA), "log": _LOG, "function": function, "table": table.identifier}
        await cursor.execute(_INSTALL.format(body=body, **names))


async def take_keys(cursor: Cursor) -> Mapping[int, set[str]]:
    """Empty the log, and return its keys by the OID of their table."""
    keys = defaultdict(set)
    await cursor.execute(SQL("DELETE FROM {} RETURNING relation, key").format(_LOG))
    for oid, key in await cursor.fetchall():
        keys[oid].add(key)
    return keys


async def add_keys(cursor: Cursor, table: Relation, keys: Collection[str]) -> None:
    """Log keys that were written inside ``tables.writable``, which may switch the trigger off."""
    if not table.is_view:
        await cursor.execute(SQL("INSERT INTO {} SELECT {}, unnest({}::text[])").format(_LOG, table.oid, list(keys)))


async def scan(cursor: Cursor, table: Relation) -> Scan:
    rows = Scan()
    if table.is_populated:
        async with cursor.connection.cursor("scan") as portal:
            await portal.execute(SQL("{}").format(_select(table)))
            while batch := await portal.fetchmany(_BATCH):
                rows.add(batch)
    return rows


async def fetch(cursor: Cursor, table: Relation, keys: Collection[str]) -> list[KeyedRow]:
    await cursor.execute(SQL("{} WHERE {}").format(_select(table), _has_key(table, keys)))
    return await cursor.fetchall()


async def delete(cursor: Cursor, table: Relation, keys: Collection[str]) -> None:
    await cursor.execute(SQL("DELETE FROM ONLY {} one WHERE {}").format(table.identifier, _has_key(table, keys)))


async def insert(cursor: Cursor, table: Relation, rows: Iterable[str]) -> None:
    statement = SQL("INSERT INTO {0} ({1}) OVERRIDING SYSTEM VALUE SELECT {1} FROM unnest({2}::text[]::{0}[])")
    columns, remaining = SQL(", ").join(map(Identifier, table.stored_columns)), iter(rows)
    while batch := list(islice(remaining, _BATCH)):
        await cursor.execute(statement.format(table.identifier, columns, batch))


async def as_json(cursor: Cursor, table: Relation, rows: Sequence[str]) -> dict[str, str]:
    """Map rows to the form that ``tables.entry`` parses."""
    if not rows:
        return {}
    statement = SQL("SELECT row, row_to_json(row::{})::text FROM unnest({}::text[]) AS rows (row)")
    await cursor.execute(statement.format(table.identifier, list(rows)))
    return dict(await cursor.fetchall())
