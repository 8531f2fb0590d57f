"""The statements that read and write one versioned row."""

import json
from collections.abc import Mapping
from typing import Final, NamedTuple

from quorate.errors import UsageError
from quorate.optimistic.conflicts import causes, sqlstate
from quorate.optimistic.errors import ConflictError, MissingValueError
from quorate.optimistic.transactions import ended_early, lock_timeout_ms
from quorate.sql.adapter import Adapter, Columns

_FEATURE_NOT_SUPPORTED: Final = "0A000"
_BEGAN: Final = "cast(date_part('epoch', transaction_timestamp()) * 1000000 as bigint)"
"""Identifies a transaction on a connection to PostgreSQL."""
_LIMIT_WAITS: Final = "case current_setting('lock_timeout') when '0' then set_config('lock_timeout', %s, true) end"
_JSON_COLUMNS: Final = """
select attname as name, format_type(coalesce(nullif(typbasetype, 0), atttypid), null) as type,
    cast('0' as json) as json, cast('0' as jsonb) as jsonb
from pg_attribute join pg_type on pg_type.oid = atttypid
where attrelid = cast(cast(%s as text) as regclass) and cast(typoutput as text) in ('json_out', 'jsonb_out')"""
"""Finds a table's JSON columns in PostgreSQL. The two constants show whether the driver decodes each type."""


class Address(NamedTuple):
    """Identifies a row, and the column with its version."""

    table: str
    key: Columns
    version_column: str

    def __str__(self) -> str:
        return f"the row {self.key} of {self.table}"


class Statements:
    """The statements of one attempt. A write compares the version that ``select`` has found."""

    def __init__(self, adapter: Adapter, address: Address) -> None:
        self.adapter = adapter
        self.version = 0
        self._address = address
        self._table = ".".join(map(adapter.quoted, address.table.split(".")))
        self._is_postgresql = adapter.vendor == "postgresql"
        self._began: int | None = None

    async def select(self, *, latest: bool = False, limits_waits: bool = False) -> Columns:
        """Return the row. Raises MissingValueError or UsageError.

        With ``latest``, the row is read as a write would see it, which in MySQL can be newer than the transaction's
        snapshot. With ``limits_waits``, the transaction's later waits for locks end at the attempt's deadline.
        """
        table, key, version_column = self._address
        columns = f"*, {_BEGAN} as quorate_began" if self._is_postgresql else "*"
        parameters = list(key.values())
        if limits_waits and self._is_postgresql:
            columns += f", {_LIMIT_WAITS} as quorate_lock_timeout"
            parameters.insert(0, str(lock_timeout_ms()))
        sql = f"select {columns} from {self._table} where {self._equal(key)} limit 2"
        if latest and self.adapter.vendor in ("mysql", "mariadb"):
            sql += " for update"  # A plain read would use the transaction's snapshot.
        try:
            rows = await self.adapter.fetch(sql, *parameters)
        except Exception as error:
            # A migration has invalidated the driver's prepared statement. Report a conflict, because the driver
            # prepares the statement again after the rollback, and a retry then succeeds.
            if _FEATURE_NOT_SUPPORTED in map(sqlstate, causes(error)) and "cached" in str(error):
                raise ConflictError(f"the columns of {table} have changed") from error
            raise
        if not rows:
            raise MissingValueError(f"{self._address} does not exist")
        self._refuse_several(len(rows))
        row = rows[0]
        if version_column not in row:
            raise UsageError(
                f"{table} has no column {version_column}; pass version_column, or run: "
                f"alter table {table} add {version_column} bigint not null default 1"
            )
        version = row[version_column]
        if not isinstance(version, int):
            found = "NULL" if version is None else f"of type {type(version).__name__}"
            raise UsageError(f"the version of {self._address} is {found}, expected: bigint not null default 1")
        row.pop("quorate_lock_timeout", None)
        self.version, self._began = version, row.pop("quorate_began", None)
        return row

    async def update(self, changes: Columns) -> bool:
        """Set the columns and increase the version. Return whether the row was written."""
        values = {**changes, self._address.version_column: self.version + 1}
        placeholders = dict.fromkeys(values, "%s")
        if not self._is_postgresql:
            values |= {name: _to_json(value) for name, value in values.items() if isinstance(value, dict | list)}
        elif any(map(_has_json_type, changes.values())):
            # Only the column's type says whether a list is an array, or whether a str needs quotes.
            for column in await self.adapter.fetch(_JSON_COLUMNS, self._table):
                name, json_type = column["name"], column["type"]
                if _has_json_type(values.get(name)):
                    is_encoded = isinstance(values[name], str) and isinstance(column[json_type], str)
                    values[name] = values[name] if is_encoded else _to_json(values[name])
                    placeholders[name] = f"cast(cast(%s as text) as {json_type})"
        assignments = ", ".join(f"{self.adapter.quoted(name)} = {placeholders[name]}" for name in values)
        is_written = await self._write(f"update {self._table} set {assignments}", *values.values())
        new_key = {name: values.get(name, value) for name, value in self._address.key.items()}
        self._address = self._address._replace(key=new_key)
        return is_written

    async def delete(self) -> bool:
        """Delete the row, and return whether it was deleted."""
        return await self._write(f"delete from {self._table}")

    async def _write(self, statement: str, *values: object) -> bool:
        condition = {**self._address.key, self._address.version_column: self.version}
        sql, parameters = f"{statement} where {self._equal(condition)}", [*values, *condition.values()]
        if self._is_postgresql:
            # The write also checks that it is still in the same transaction, which saves the two round trips of
            # ``unbroken``.
            count = await self.adapter.execute(f"{sql} and {_BEGAN} = %s", *parameters, self._began)
            if not count and await self.adapter.fetch(f"select 1 where {_BEGAN} <> %s", self._began):
                raise ended_early(self._address)
        else:
            count = await self.adapter.execute(sql, *parameters)
        self._refuse_several(count)
        return count == 1

    def _equal(self, columns: Mapping[str, object]) -> str:
        return " and ".join(f"{self.adapter.quoted(name)} = %s" for name in columns)

    def _refuse_several(self, count: int) -> None:
        if count > 1:
            table, key, _ = self._address
            raise UsageError(f"{key} matches several rows of {table}, expected a unique key")


def _has_json_type(value: object) -> bool:
    return isinstance(value, dict | list | str)


def _to_json(value: object) -> str:
    return json.dumps(value, allow_nan=False)
