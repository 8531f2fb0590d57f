"""Tests of branches with effects other than local row writes.

An abort must undo these effects, and locks must be held until the other branches have committed. Every row of the
tables in statements.md is also checked here.
"""

import contextlib
import re
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from tests.libraries.support.bank import INNODB_SECONDS, TRANSACTION_TIMEOUT, Bank, until
from tests.libraries.support.bank_fixtures import only_mariadb
from tests.libraries.support.decisions import stored_records
from tests.libraries.unit.transactions.memory import Memory, MemoryLog, Store
from tests.support.databases import Postgres
from tests.support.limits import TIMEOUT_S

from quorate.transactions import AbortedError, MariaDB, Vote
from quorate.transactions.errors import ConnectionBrokenError
from quorate.transactions.sync import Coordinator, Transaction

LIMITS = Path(__file__).with_name("statements.md")
PG_OUT = "update accounts set balance = balance - 7 where id = 1"
MY_IN = "update accounts set balance = balance + 7 where id = 1"
ENTRY = "insert into ledger values ('x', 1)"


def foreign(postgres: Postgres) -> list[str]:
    """Return the statements that create a foreign table that points back at the same server."""
    return [
        "create extension if not exists postgres_fdw",
        "create extension if not exists dblink",
        "drop server if exists itself cascade",
        "drop table if exists ledger_rows",
        f"create server itself foreign data wrapper postgres_fdw options (host '127.0.0.1', port '{postgres.port}', "
        "dbname 'postgres')",
        "create user mapping for postgres server itself options (user 'postgres')",
        "create table ledger_rows (what text, amount int)",
        "create foreign table ledger (what text, amount int) server itself options (table_name 'ledger_rows')",
    ]


@pytest.fixture
def ledger(bank: Bank) -> Bank:
    for statement in foreign(bank.postgres):
        bank.pg_run(statement)
    return bank


def no_voter() -> Memory:
    return Memory(Store("refuses"), Vote.NO)


# ---- Branches that appear to be read-only


@pytest.mark.slow
@pytest.mark.parametrize("through", ["the coordinator", "SQLAlchemy"])
def test_foreign_table_write_is_rolled_back_on_abort(ledger: Bank, decisions: MemoryLog, through: str) -> None:
    from sqlalchemy import create_engine, text

    def work(coordinator: Coordinator) -> None:
        with coordinator.transaction() as tx:
            if through == "SQLAlchemy":
                tx.enlist(engine).execute(text(ENTRY))
            else:
                tx.enlist("orders").execute(ENTRY)
            tx.enlist("refuses")

    engine = create_engine(ledger.postgres.url)
    participants = [*ledger.participants(), no_voter()]
    with (
        Coordinator(decisions, participants, sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
        pytest.raises(AbortedError),
    ):
        work(coordinator)
    engine.dispose()
    assert ledger.pg_run("select * from ledger_rows") == []


@pytest.mark.slow
def test_single_participant_may_use_features_that_cannot_be_prepared(ledger: Bank, decisions: MemoryLog) -> None:
    """If the response to the commit is lost, the application still gets the outcome."""
    losing: list[str] = []

    def watch(when: str, point: str) -> None:
        if losing and (when, point) == ("after", "orders: commit"):
            raise ConnectionBrokenError("the response is lost")

    with (
        ledger.pg() as listener,
        Coordinator(
            decisions, ledger.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT, watch=watch
        ) as coordinator,
    ):
        listener.execute("listen news")
        for _ in range(2):
            with coordinator.transaction() as tx:
                connection = tx.enlist("orders")
                connection.execute(ENTRY)
                connection.execute("notify news")
            losing.append("from now on")
        assert ledger.pg_run("select count(*) from ledger_rows") == [(2,)]
        assert len(list(listener.notifies(timeout=TIMEOUT_S, stop_after=2))) == 2


GUARDS = [
    "select pg_advisory_xact_lock(60)",
    pytest.param("lock table accounts in share row exclusive mode", marks=pytest.mark.slow),
]


@pytest.mark.parametrize("guard", GUARDS)
def test_lock_in_one_database_guards_rows_in_another(bank: Bank, decisions: MemoryLog, guard: str) -> None:
    """The lock is released only after the new value is visible."""
    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:

        def work() -> None:
            for _ in range(10):
                with coordinator.transaction(timeout=60) as tx:
                    tx.enlist("orders").execute(guard)
                    with tx.enlist("stock").cursor() as cursor:
                        cursor.execute("select balance from accounts where id = 1")
                        ((balance,),) = cursor.fetchall()
                        cursor.execute("update accounts set balance = %s where id = 1", (balance + 1,))

        threads = [threading.Thread(target=work) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    assert bank.my_run("select balance from accounts where id = 1") == [(1040,)]


# ---- Declared options


def test_read_only_branch_keeps_its_locks_and_is_not_prepared(ledger: Bank, decisions: MemoryLog) -> None:
    free: dict[str, bool] = {}

    def watch(when: str, point: str) -> None:
        if when == "after" and point in ("log: decide", "stock: commit"):
            ((free[point],),) = ledger.pg_run("select pg_try_advisory_lock(61)")

    with Coordinator(
        decisions, ledger.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT, watch=watch
    ) as coordinator:
        with ledger.pg() as own, coordinator.transaction() as tx:
            assert tx.enlist(own, read_only=True).execute("select * from ledger").fetchall() == []
            own.execute("select pg_advisory_xact_lock(61)")
            with tx.enlist("stock").cursor() as cursor:
                cursor.execute(MY_IN)
                cursor.execute(MY_IN.replace("+", "-"))
        assert free == {"log: decide": False, "stock: commit": False}
        assert ledger.pg_run("select pg_try_advisory_lock(61)") == [(True,)]
        (record,) = stored_records(coordinator)
        assert [branch.participant for branch in record.branches] == ["stock"]
        with coordinator.transaction() as tx:
            for name in ("orders", "stock"):
                with tx.enlist(name, read_only=True).cursor() as cursor:
                    cursor.execute("select * from accounts")
        with coordinator.transaction() as tx, tx.enlist("stock", read_only=True).cursor() as cursor:
            cursor.execute("select * from accounts")
        assert len(stored_records(coordinator)) == 1
        for name, message in (("orders", "read-only transaction"), ("stock", "READ ONLY transaction")):
            with pytest.raises(Exception, match=message), coordinator.transaction() as tx:
                tx.enlist(name, read_only=True).cursor().execute(PG_OUT)
    ledger.check(moved=0)


@pytest.mark.slow
def test_isolation_level_can_be_chosen(bank: Bank, decisions: MemoryLog) -> None:
    known: list[str] = []

    def levels(tx: Transaction) -> tuple[str, str]:
        with tx.enlist("stock").cursor() as cursor:
            cursor.execute("select * from accounts")
        # InnoDB's transaction list can be 0.1 s old.
        ((number, stock),) = until_listed(bank, known)
        known.append(number)
        ((orders,),) = tx.enlist("orders").execute("show transaction_isolation").fetchall()
        return orders, stock

    with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        with coordinator.transaction() as tx:
            tx.enlist("orders", isolation="serializable")
            tx.enlist("stock", isolation="READ_COMMITTED")
            assert levels(tx) == ("serializable", "READ COMMITTED")
        with coordinator.transaction() as tx:
            tx.enlist("orders", isolation="repeatable read")
            tx.enlist("orders").execute(PG_OUT)
            with tx.enlist("stock").cursor() as cursor:
                cursor.execute(MY_IN)
            assert levels(tx) == ("repeatable read", "REPEATABLE READ")
        with (
            pytest.raises(Exception, match="isolation is 'snapshot', expected one of"),
            coordinator.transaction() as tx,
        ):
            tx.enlist("orders", isolation="snapshot")
    bank.check(moved=7)


def until_listed(bank: Bank, known: Sequence[str] = ()) -> list[Any]:
    """Wait until InnoDB lists exactly one transaction that is not in ``known``, and return its ID and isolation
    level.
    """
    found: list[Any] = []

    def listed() -> bool:
        found[:] = bank.my_run(
            "select trx_id, trx_isolation_level from information_schema.innodb_trx where trx_mysql_thread_id > 0"
        )
        found[:] = [row for row in found if row[0] not in known]
        return len(found) == 1

    until(listed, "the transaction is listed", pause=INNODB_SECONDS)
    return found


# ---- The tables in the documentation


def rows(server: str) -> list[tuple[str, str]]:
    section = LIMITS.read_text().partition(f"## {server}\n")[2].partition("\n## ")[0]
    return re.findall(
        r"^\| `([^`]+)`[^|]*\| (refused when|refused at once|stays|is rolled back|is kept)", section, re.MULTILINE
    )


@pytest.fixture
def scene(ledger: Bank) -> Iterator[Bank]:
    ledger.pg_run("create sequence numbers")
    ledger.my_run("create sequence numbers")
    ledger.my_run("create table loose (id int) engine = Aria")
    yield ledger
    ledger.pg_run("drop sequence numbers")
    ledger.my_run("drop sequence numbers")
    ledger.my_run("drop table loose")


EFFECT_QUERIES = {
    "nextval('numbers')": ("select last_value, is_called from numbers", [(1, True)]),
    "search_path": ("show search_path", [("elsewhere",)]),
    "pg_advisory_lock": (
        "select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()",
        [(1,)],
    ),
    "dblink": ("select what from public.ledger_rows", [("1",)]),
    "copy": ("select pg_read_file('rows')", [("1\n",)]),
    "nextval(numbers)": ("select next_not_cached_value > 1 from numbers", [(1,)]),
    "sort_buffer": ("select @@sort_buffer_size", [(100000,)]),
    "@mine": ("select @mine", [(5,)]),
    "get_lock": ("select is_used_lock('mine') = connection_id()", [(1,)]),
    "temporary": ("select count(*) from mine", [(0,)]),
    "loose": ("select * from loose", [(1,)]),
}
"""For each effect that survives an abort, a query that shows it in the same session, and the expected rows."""


@pytest.mark.slow
@only_mariadb
def test_documented_limits_match_the_servers(scene: Bank, decisions: MemoryLog) -> None:
    orders, _ = scene.participants()
    stock = MariaDB("stock", ignore_tables=["loose"], **scene.mariadb.parameters)
    seen: dict[str, int] = {}
    ((folder,),) = scene.pg_run("show data_directory")
    with Coordinator(
        decisions, [orders, stock, no_voter()], sweep_every=None, timeout=TRANSACTION_TIMEOUT
    ) as coordinator:
        for server, name, open_ in (("PostgreSQL", "orders", scene.pg), ("MariaDB", "stock", scene.my)):
            for statement, then in rows(server):
                seen[then] = seen.get(then, 0) + 1
                statement = statement.replace("dbname=postgres", scene.postgres.conninfo).replace("/tmp", folder)
                with contextlib.closing(open_()) as connection:
                    found = _result_of(coordinator, connection, name, statement)
                    assert found == (then if then.startswith("refused") else "aborted"), statement
                    if then == "stays":
                        (query,) = [query for part, query in EFFECT_QUERIES.items() if part in statement]
                        assert _execute(connection, query[0]) == query[1], statement
    assert seen == {"refused when": 8, "refused at once": 10, "stays": 12, "is rolled back": 1, "is kept": 3}
    assert scene.pg_run("select to_regclass('mine')") == [(None,)]
    scene.check(moved=0)


def _execute(connection: Any, statement: str) -> list[Any]:
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall())


def _result_of(coordinator: Coordinator, connection: Any, name: str, statement: str) -> str:
    """Return the result of the statement's transaction when another participant votes no."""
    try:
        with coordinator.transaction() as tx, tx.enlist(connection, name).cursor() as cursor:
            tx.enlist("refuses")
            cursor.execute(statement)
    except AbortedError as error:
        return "refused when" if "cannot PREPARE" in str(error) else "aborted"
    except Exception:
        return "refused at once"
    return "committed"
