"""Reads and rewrites single rows of a large InnoDB table. Triggers log the keys of the rows that are written.

A cascade fires no trigger, and the binlog omits it too. So each table from which a cascade can start has triggers that
log a row without a key, after which the whole table is read again.

A row of a large table is the JSON of its values, like a row of ``tables.dump``, so that ports can be replaced in it.
"""

import hashlib
import json
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from quorate.explore.services.large_table import ROWS_MAX, KeyedRow, LargeTable, Rows, Scan
from quorate.explore.services.mysql import tables
from quorate.explore.services.mysql.connection import Connection
from quorate.explore.services.mysql.tables import MySqlTable, quoted
from quorate.explore.services.schema import OWN_SCHEMA

_BATCH: Final = 500
_NUMBER, _HAS_KEY = f"{OWN_SCHEMA}_number", f"{OWN_SCHEMA}_has_key"
_UNINDEXED_TYPES: Final = ("float", "bit")
"""The types whose values do not equal their own literals."""


def is_large(connection: Connection, table: MySqlTable) -> bool:
    is_supported = table.engine == "InnoDB" and table.type == "BASE TABLE"
    return is_supported and bool(connection.execute(f"SELECT 1 FROM {table.identifier} LIMIT 1 OFFSET {ROWS_MAX}"))


def _digest(table: MySqlTable) -> str:
    return hashlib.sha256(table.identifier.encode()).hexdigest()[:16]


def _batches(items: Collection[Any]) -> Iterator[Sequence[Any]]:
    ordered = sorted(items)
    return (ordered[start : start + _BATCH] for start in range(0, len(ordered), _BATCH))


class ChangeLog:
    """The log of one table. ``sources`` is its ``Definitions.cascade_sources``."""

    def __init__(
        self, connection: Connection, table: MySqlTable, sources: Mapping[MySqlTable, Collection[str]]
    ) -> None:
        self._connection = connection
        self._table = table
        self._sources = sources
        self._log = f"{OWN_SCHEMA}.keys_{_digest(table)}"
        self._key = table.primary_key or table.columns
        self._key_expression = tables.row_expression(self._key)
        self._select = f"SELECT {self._key_expression}, {tables.row_expression(table.columns)} FROM {table.identifier}"

    @property
    def triggers(self) -> dict[tuple[str, str], str]:
        """The definition of each trigger, by its schema and its name."""
        table, names = self._table, ", ".join(quoted(column.name) for column in self._key)

        def values(record: str) -> str:
            return f"(UUID_SHORT(), 1, {', '.join(f'{record}.{quoted(column.name)}' for column in self._key)})"

        log_key = f"INSERT INTO {self._log} ({_NUMBER}, {_HAS_KEY}, {names}) VALUES"
        log_all = f"INSERT INTO {self._log} ({_NUMBER}, {_HAS_KEY}) VALUES (UUID_SHORT(), 0)"
        bodies = [
            (table, "INSERT", f"{log_key} {values('NEW')}"),
            (table, "UPDATE", f"{log_key} {values('OLD')}, {values('NEW')}"),
            (table, "DELETE", f"{log_key} {values('OLD')}"),
        ]
        for source, columns in self._sources.items():
            bodies.append((source, "DELETE", f"IF @@foreign_key_checks THEN {log_all}; END IF"))
            if columns:
                same = [f"CAST(OLD.{name} AS BINARY) <=> CAST(NEW.{name} AS BINARY)" for name in map(quoted, columns)]
                bodies.append((source, "UPDATE", f"IF NOT ({' AND '.join(sorted(same))}) THEN {log_all}; END IF"))
        return {
            (owner.schema, f"{OWN_SCHEMA}_{_digest(table)}_{number}"): (
                f"AFTER {event} ON {owner.identifier} FOR EACH ROW {body}"
            )
            for number, (owner, event, body) in enumerate(bodies)
        }

    def uninstall(self, own_triggers: Iterable[tuple[str, str]]) -> None:
        for schema, name in own_triggers:
            if name.startswith(f"{OWN_SCHEMA}_{_digest(self._table)}"):
                self._connection.execute(f"DROP TRIGGER {quoted(schema)}.{name}")

    def install(self) -> None:
        execute, names = self._connection.execute, ", ".join(f"source.{quoted(each.name)}" for each in self._key)
        execute(f"CREATE DATABASE IF NOT EXISTS {OWN_SCHEMA}")
        execute(f"DROP TABLE IF EXISTS {self._log}")
        # The outer join makes the copied columns nullable.
        execute(
            f"CREATE TABLE {self._log} ({_NUMBER} bigint unsigned PRIMARY KEY DEFAULT 0, {_HAS_KEY} bool) ENGINE InnoDB"
            f" SELECT {names} FROM (SELECT 1) AS one LEFT JOIN {self._table.identifier} AS source ON FALSE LIMIT 0"
        )
        for (schema, name), definition in self.triggers.items():
            execute(f"CREATE TRIGGER {quoted(schema)}.{name} {definition}")

    def scan(self) -> Scan:
        rows = Scan()
        rows.add(map(_keyed_row, self._connection.stream(self._select)))
        return rows

    def catch_up(self, tracked: LargeTable, version: object) -> list[int]:
        """Note the logged changes, and return their numbers. A ``version`` of None means that the log is incomplete."""
        query = f"SELECT {_NUMBER}, {_HAS_KEY}, {self._key_expression} FROM {self._log}"
        logged = self._connection.execute(query) if version else ()
        if version is None or version != tracked.version or not all(has_key for _, has_key, _ in logged):
            tracked.note_all(self.scan())
            tracked.version = version
        elif keys := {key for _, _, key in logged}:
            found = [self._connection.execute(f"{self._select} WHERE {self._has_key(some)}") for some in _batches(keys)]
            tracked.note(keys, [_keyed_row(row) for rows in found for row in rows])
        return [number for number, _, _ in logged]

    def remove(self, noted: Collection[int]) -> None:
        # Name each row, because a scan would wait for the rows of the application's open transactions.
        for numbers in _batches(noted):
            self._connection.execute(f"USE {OWN_SCHEMA}")
            self._connection.execute(
                f"DELETE log FROM {self._log} AS log FORCE INDEX (PRIMARY)"
                f" WHERE {_NUMBER} IN ({', '.join(map(str, numbers))})"
            )

    def _has_key(self, keys: Sequence[str]) -> str:
        if not self._table.primary_key or any(column.type in _UNINDEXED_TYPES for column in self._key):
            return f"{self._key_expression} IN ({', '.join(map(repr, keys))})"
        return " OR ".join(
            " AND ".join(
                f"{quoted(column.name)} = {column.literal(value)}"
                for column, value in zip(self._key, tables.texts(key), strict=True)
            )
            for key in keys
        )

    def rewrite(self, writes: Mapping[str, Rows]) -> Iterator[str]:
        """Yield the statements that give each key these rows."""
        for keys in _batches(writes):
            yield f"DELETE FROM {self._table.identifier} WHERE {self._has_key(keys)}"
        yield from tables.inserts(self._table, (json.loads(row) for rows in writes.values() for row in rows))


def _keyed_row(selected: tuple[Any, ...]) -> KeyedRow:
    key, row = selected
    return key, json.dumps(tables.texts(row))
