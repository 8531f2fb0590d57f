"""The tables of a decision log inside a simulated database. SQLite executes the log's own SQL.

A request is atomic here, so a row is never uncommitted. lab/spec/LastResource.tla covers that state.
"""

import re
from collections.abc import Callable
from typing import Any, Final

from quorate.sql.session import SqlError, StatementResult
from quorate.transactions.database_log.sql import DECISIONS, HORIZON, PROCEDURE, REGISTERS, Dialect
from quorate.transactions.protocol.records import DecisionRecord, unpack

_LITERAL: Final = re.compile(r"E'((?:[^']|'')*)'|X'([0-9a-f]*)'|decode\('([0-9a-f]*)', 'hex'\)")
_IGNORED: Final = re.compile(r"`db`\.|quorate\.|/\*M!.*?\*/ | lock in share mode| and @quorate_wait is not null")
_SETVAL: Final = re.compile(r"select setval\(\S+, (\d+)\) from \S+")
_PROCEDURE: Final = re.compile(rf"call {PROCEDURE}\(\S+, \S+, (\S+, \d, \d), (\S+), (\d+)\)")
_PROCEDURE_BODY: Final = rf"insert into {DECISIONS} values (\1, (select \2 from {HORIZON} where last_value <= \3))"
_ON_TABLES: Final = re.compile(r"(?:select|insert|update|delete) .*quorate_(?:decisions|registers|horizon)")
_SCHEMA: Final = f"""
    create table {DECISIONS} (gtid text primary key, version int, settled int, record text not null);
    create table {REGISTERS} (name text primary key, version int, value text);
    create table {HORIZON} as select 1 as last_value;
    create trigger a after insert on {DECISIONS} begin select written('/d/' || new.gtid, new.record); end;
    create trigger b after insert on {REGISTERS} begin select written(new.name, new.value); end;
    create trigger c after update on {REGISTERS} begin select written(new.name, new.value); end;
"""


def is_for_log(statement: str) -> bool:
    return DECISIONS in statement or REGISTERS in statement or PROCEDURE in statement


class LogTables:
    """The tables, with the error codes of ``dialect``. ``observer`` receives the key and the value of each write."""

    def __init__(self, dialect: type[Dialect]) -> None:
        import sqlite3

        self.observer: Callable[[bytes, bytes], None] | None = None
        self.decided: list[str] = []
        """The transactions whose decisions were inserted, in that order."""
        self._dialect = dialect
        self._integrity_error = sqlite3.IntegrityError
        self._written: list[tuple[str, str]] = []
        self._tables = sqlite3.connect(":memory:", isolation_level=None)
        self._tables.create_function("written", 2, lambda *write: self._written.append(write))
        self._tables.create_function("encode", 2, lambda value, _: value.encode().hex())
        self._tables.create_function("concat", 2, lambda first, second: first + second)
        self._tables.executescript(_SCHEMA)

    def close(self) -> None:
        self._tables.close()

    def replica(self) -> tuple[int, dict[str, list[Any]]]:
        """Return the state of an asynchronous replica that receives nothing from now on."""
        tables = (DECISIONS, REGISTERS, HORIZON)
        return len(self.decided), {name: self._tables.execute(f"select * from {name}").fetchall() for name in tables}

    def promote(self, replica: tuple[int, dict[str, list[Any]]]) -> list[str]:
        """Replace the rows by those of a replica, and return the transactions whose decisions are lost."""
        count, tables = replica
        for name, rows in tables.items():
            self._tables.execute(f"delete from {name}")
            for row in rows:
                self._tables.execute(f"insert into {name} values ({', '.join('?' * len(row))})", row)
        self._written = []
        return self.decided[count:]

    def execute(self, request: str) -> StatementResult:
        """Execute those of a request's statements that use the tables."""
        if "to_regclass" in request:
            return StatementResult("", [("t",)])
        if "information_schema" in request:
            return StatementResult("", [(2,)])
        values: list[str] = []

        def parameter(found: re.Match[str]) -> str:
            text = found[1]
            values.append(bytes.fromhex(found[2] or found[3] or "").decode() if text is None else _unescaped(text))
            return f":{len(values) - 1}"

        plain = _IGNORED.sub("", _LITERAL.sub(parameter, request))
        statements = _PROCEDURE.sub(_PROCEDURE_BODY, plain).split("; ")
        named = {str(number): value for number, value in enumerate(values)}
        rows: list[Any] = []
        count = 0
        for statement in statements:
            if statement == "SELECT ROW_COUNT()":
                rows.append((count,))
            elif _ON_TABLES.match(statement):
                try:
                    cursor = self._tables.execute(
                        _SETVAL.sub(rf"update {HORIZON} set last_value = \1", statement), named
                    )
                except self._integrity_error as error:
                    code = self._dialect.duplicate if "UNIQUE" in str(error) else self._dialect.null
                    raise SqlError(f"{DECISIONS} refuses the row ({code})", code) from None
                rows += cursor.fetchall()
                count = cursor.rowcount
        written, self._written = self._written, []
        self.decided += [key.removeprefix("/d/") for key, _ in written if key.startswith("/d/")]
        if self.observer is not None:
            for key, value in written:
                self.observer(key.encode(), value.encode())
        return StatementResult(f"UPDATE {count}", rows)

    def record(self, gtid: str) -> DecisionRecord | None:
        found = self._tables.execute(f"select record from {DECISIONS} where gtid = ?", (gtid,)).fetchone()
        return None if found is None else unpack(found[0].encode())

    def unsettled(self) -> list[DecisionRecord]:
        rows = self._tables.execute(f"select record from {DECISIONS} where settled = 0 order by gtid")
        return [unpack(record.encode()) for (record,) in rows]


def _unescaped(text: str) -> str:
    return text.replace("''", "'").replace("\\\\", "\\")
