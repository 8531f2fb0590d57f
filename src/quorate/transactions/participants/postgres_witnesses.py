"""Quorate's schema in a PostgreSQL database, and the witness rows of its prepared branches.

PostgreSQL forgets the name of a branch when it ends. That is a problem if the decision log is in another database,
where a failover can lose decisions. In that case, each branch inserts a *witness row* with its name, as the branches of
MariaDB and MySQL do. The row exists only if the branch has committed, so recovery can use it to find lost decisions
(``database_log.losses``).

The table also holds the marks of ``protocol.marks``, negated, so that they sort before all deadlines.
"""

from collections.abc import Callable, Sequence
from typing import Any

from quorate.sql.session import Session, SqlError, StatementResult
from quorate.sql.versions import comments_in_postgres, why_newer
from quorate.transactions.errors import ConfigurationError
from quorate.transactions.gtid import Gtid, parse
from quorate.transactions.participants.pool import Pool
from quorate.transactions.protocol.flow import Flow

SCHEMA = "quorate"
"""The schema of Quorate's tables.

It is separate from the application's schemas, where migration tools drop any table that has no model.
"""
CREATE_SCHEMA = (
    # IF NOT EXISTS would need the privilege to create schemas even if an administrator has created this one.
    f"do $$ begin if not exists (select from pg_namespace where nspname = '{SCHEMA}') then create schema {SCHEMA}; "
    "end if; end $$"
)
GRANT_SCHEMA = f"grant usage on schema {SCHEMA} to USER"
SCHEMA_LOCK = int.from_bytes(b"quorate!")
"""The key of the advisory lock that is held while objects of the schema are created."""
TABLE, PROCEDURE = f"{SCHEMA}.quorate_txn", f"{SCHEMA}.quorate_witness"
_DEFINITIONS = (
    CREATE_SCHEMA,
    f'create table if not exists {TABLE} (until bigint, gtid text collate "C", branch text collate "C", '
    "primary key (until, gtid, branch))",
    # Use a procedure, because the server caches its query plan with every driver and behind a pooler.
    f"create or replace procedure {PROCEDURE}(bigint, text, text) language plpgsql as $$ begin "
    f"if current_setting('transaction_read_only') = 'off' then insert into {TABLE} values ($1, $2, $3); end if; end $$",
)
_PROBE = (
    f"select where '{PROCEDURE}'::regproc is null",
    f"insert into {TABLE} select * from {TABLE} where false",
    f"delete from {TABLE} where false",
)
_MARK_LOCK = int.from_bytes(b"quorate?")
_MISSING = ("3F000", "42P01", "42883")
_DENIED = "42501"


class PostgresWitnesses:
    """The witness rows of one participant. Each request creates their table if necessary, and checks the privileges.

    ``execute`` runs statements as one transaction, on a session of ``pool``.
    """

    def __init__(self, name: str, pool: Pool, execute: Callable[..., Flow[StatementResult]]) -> None:
        self._name = name
        self._pool = pool
        self._execute = execute
        self._checked = False

    def check(self) -> Flow[None]:
        """Make the table ready for branches, once. Raises ConfigurationError."""
        if not self._checked:
            if why := why_newer((yield from self._run("check the witness table", comments_in_postgres(TABLE)))):
                raise ConfigurationError(f"{self._name}: {why}")
            self._checked = True

    def insert(self, gtid: Gtid) -> str:
        """Return the statement by which a branch inserts its row."""
        return f"call {PROCEDURE}({round(gtid.deadline * 1000)}, '{gtid.text}', '{self._name}')"

    def has(self, gtid: Gtid) -> Flow[bool]:
        """Return True if the transaction's branch has committed its row."""
        condition = f"until = {round(gtid.deadline * 1000)} and gtid = '{gtid.text}' and branch = '{self._name}'"
        return bool((yield from self._run("witness", f"select gtid from {TABLE} where {condition}")))

    def committed(self, space: str, since: float) -> Flow[list[Gtid]]:
        """Return the space's transactions that have a committed witness row, and a deadline at or after ``since``."""
        query = f"select gtid from {TABLE} where until >= {round(since * 1000)} and {self._own(space)}"
        gtids = [parse(text) for (text,) in (yield from self._run("witnesses", query))]
        return [gtid for gtid in gtids if gtid is not None]

    def tidy(self, before: float, space: str) -> Flow[None]:
        """Delete the space's rows with a deadline before ``before``. Those of prepared branches are not visible."""
        yield from self.check()
        yield from self._run("tidy", f"delete from {TABLE} where until < {round(before * 1000)} and {self._own(space)}")

    def marks(self, series: str) -> Flow[list[int]]:
        yield from self.check()
        rows = yield from self._run("marks", f"select -until from {TABLE} where until < 0 and {self._marks(series)}")
        return [int(mark) for (mark,) in rows]

    def mark(self, series: str, new: int) -> Flow[None]:
        # The server keeps waiting for a standby after the client has given up. The lock prevents such waiting sessions
        # from piling up.
        yield from self._run(
            "mark",
            f"select where pg_advisory_xact_lock({_MARK_LOCK}) is null",
            f"delete from {TABLE} where until between {-new} and -1 and {self._marks(series)}",
            f"insert into {TABLE} values ({-new}, '{series}', '{self._name}')",
        )

    def _marks(self, series: str) -> str:
        return f"gtid = '{series}' and branch = '{self._name}'"

    def _own(self, space: str) -> str:
        return f"gtid > 'q.{space}.' and gtid < 'q.{space}/' and branch = '{self._name}'"

    def _run(self, what: str, *statements: str) -> Flow[Sequence[Sequence[Any]]]:
        def work(session: Session) -> Flow[StatementResult]:
            try:
                return (yield from self._execute(session, what, *_PROBE, *statements))
            except SqlError as error:
                if error.code not in _MISSING:
                    raise
            lock = f"select pg_advisory_xact_lock({SCHEMA_LOCK})"
            yield from self._execute(session, "check: create the witness table", lock, *_DEFINITIONS)
            return (yield from self._execute(session, what, *_PROBE, *statements))

        try:
            return (yield from self._pool.use(work)).rows
        except SqlError as error:
            if error.code != _DENIED:
                raise
            raise ConfigurationError(
                f"{self._name}: the witness table {TABLE} cannot be created or used ({error}); let an administrator "
                f"run: {'; '.join(_DEFINITIONS)}; {GRANT_SCHEMA}; grant select, insert, delete on {TABLE} to USER;"
            ) from error
