"""What a branch does without a row of its own: nothing of it may be there after an abort, and locks are kept until the others have committed.

The tables of docs/transactions/limits.md are read here, and each of their rows is tried."""

import contextlib
import re
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
import transaction
from sqlalchemy import create_engine, text
from tests.support.bank import INNODB_SECONDS, Bank, until
from tests.support.databases import Postgres
from tests.unit.transactions.memory import Memory, Store

from quorate.transactions import AbortedError, MariaDB, Vote
from quorate.transactions.errors import ConnectionBrokenError
from quorate.transactions.sync import Coordinator, Transaction
from quorate.transactions.zope import join

LIMITS = Path(__file__).parents[3] / "docs" / "transactions" / "limits.md"
PG_OUT = "update accounts set balance = balance - 7 where id = 1"
MY_IN = "update accounts set balance = balance + 7 where id = 1"
ENTRY = "insert into ledger values ('x', 1)"


def foreign(postgres: Postgres) -> list[str]:
    """A table of the server's own, as another server would see it."""
    return [
        "create extension if not exists postgres_fdw", "create extension if not exists dblink",
        "drop server if exists itself cascade", "drop table if exists ledger_rows",
        f"create server itself foreign data wrapper postgres_fdw options (host '127.0.0.1', port '{postgres.port}', dbname 'postgres')",
        "create user mapping for postgres server itself options (user 'postgres')",
        "create table ledger_rows (what text, amount int)",
        "create foreign table ledger (what text, amount int) server itself options (table_name 'ledger_rows')",
    ]  # fmt: skip


@pytest.fixture
def ledger(bank: Bank) -> Bank:
    for statement in foreign(bank.postgres):
        bank.pg_run(statement)
    return bank


def refuses() -> Memory:
    return Memory(Store("refuses"), Vote.NO)


# ---- a branch that seems to have only read


@pytest.mark.parametrize("through", ["the coordinator", "SQLAlchemy", "Zope"])
def test_a_row_in_a_foreign_table_is_not_there_after_an_abort(ledger: Bank, decisions: Path, through: str) -> None:
    def work(coordinator: Coordinator) -> None:
        if through == "Zope":
            with (
                transaction.TransactionManager() as zopes
            ):  # the thread's own would keep the failed transaction for the next test
                ours = join(coordinator, zopes)
                ours.enlist("orders").execute(ENTRY)
                ours.enlist("refuses")
            return
        with coordinator.transaction() as tx:
            if through == "SQLAlchemy":
                tx.enlist(engine).execute(text(ENTRY))
            else:
                tx.enlist("orders").execute(ENTRY)
            tx.enlist("refuses")

    engine = create_engine(ledger.postgres.url)
    participants = [*ledger.participants(), refuses()]
    with Coordinator(decisions, participants, sweep_every=None) as coordinator, pytest.raises(AbortedError):
        work(coordinator)
    engine.dispose()
    assert ledger.pg_run("select * from ledger_rows") == []


def test_a_single_participant_may_do_all_that_its_database_can(ledger: Bank, decisions: Path) -> None:
    """And if the answer to its commit is lost, the program is told what came of it."""
    losing: list[str] = []

    def watch(when: str, point: str) -> None:
        if losing and (when, point) == ("after", "orders: commit"):
            raise ConnectionBrokenError("the answer is lost")

    with (
        ledger.pg() as listener,
        Coordinator(decisions, ledger.participants(), sweep_every=None, watch=watch) as coordinator,
    ):
        listener.execute("listen news")
        for _ in range(2):
            with coordinator.transaction() as tx:
                connection = tx.enlist("orders")
                connection.execute(ENTRY)
                connection.execute("notify news")
            losing.append("from now on")
        assert ledger.pg_run("select count(*) from ledger_rows") == [(2,)]
        assert len(list(listener.notifies(timeout=10, stop_after=2))) == 2


GUARDS = ["select pg_advisory_xact_lock(60)", "lock table accounts in share row exclusive mode"]


@pytest.mark.parametrize("guard", GUARDS)
def test_a_lock_in_one_database_guards_rows_in_another(bank: Bank, decisions: Path, guard: str) -> None:
    """It is let go of when the new value can be read."""
    with Coordinator(decisions, bank.participants(), sweep_every=None) as coordinator:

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


# ---- declared


def test_a_declared_reader_keeps_its_locks_and_is_not_prepared(ledger: Bank, decisions: Path) -> None:
    free: dict[str, bool] = {}

    def watch(when: str, point: str) -> None:
        if when == "after" and point in ("log: decide", "stock: commit"):
            ((free[point],),) = ledger.pg_run("select pg_try_advisory_lock(61)")

    with Coordinator(decisions, ledger.participants(), sweep_every=None, watch=watch) as coordinator:
        with ledger.pg() as own, coordinator.transaction() as tx:
            assert tx.enlist(own, read_only=True).execute("select * from ledger").fetchall() == []
            own.execute("select pg_advisory_xact_lock(61)")
            with tx.enlist("stock").cursor() as cursor:
                cursor.execute(MY_IN)
                cursor.execute(MY_IN.replace("+", "-"))
        assert free == {"log: decide": False, "stock: commit": False}
        assert ledger.pg_run("select pg_try_advisory_lock(61)") == [(True,)]
        (record,) = coordinator.engine.log.records()
        assert [branch.participant for branch in record.branches] == ["stock"]
        with coordinator.transaction() as tx:
            for name in ("orders", "stock"):
                with tx.enlist(name, read_only=True).cursor() as cursor:
                    cursor.execute("select * from accounts")
        with coordinator.transaction() as tx, tx.enlist("stock", read_only=True).cursor() as cursor:
            cursor.execute("select * from accounts")
        assert len(coordinator.engine.log.records()) == 1
        for name, refusal in (("orders", "read-only transaction"), ("stock", "READ ONLY transaction")):
            with pytest.raises(Exception, match=refusal), coordinator.transaction() as tx:
                tx.enlist(name, read_only=True).cursor().execute(PG_OUT)
    ledger.check(moved=0)


def test_the_isolation_level_can_be_chosen(bank: Bank, decisions: Path) -> None:
    known: list[str] = []

    def levels(tx: Transaction) -> tuple[str, str]:
        with tx.enlist("stock").cursor() as cursor:
            cursor.execute("select * from accounts")
        # InnoDB's list may be 0.1 s old
        ((number, stock),) = until_listed(bank, known)
        known.append(number)
        ((orders,),) = tx.enlist("orders").execute("show transaction_isolation").fetchall()
        return orders, stock

    with Coordinator(decisions, bank.participants(), sweep_every=None) as coordinator:
        with coordinator.transaction() as tx:
            tx.enlist("orders", isolation="serializable")
            tx.enlist("stock", isolation="READ_COMMITTED")
            assert levels(tx) == ("serializable", "READ COMMITTED")
        with coordinator.transaction() as tx:
            tx.enlist("orders").execute("set transaction isolation level repeatable read")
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
    """The number and the isolation level of the one transaction that is not among the ``known``."""
    found: list[Any] = []

    def listed() -> bool:
        found[:] = bank.my_run(
            "select trx_id, trx_isolation_level from information_schema.innodb_trx where trx_mysql_thread_id > 0"
        )
        found[:] = [row for row in found if row[0] not in known]
        return len(found) == 1

    until(listed, "the transaction is listed", pause=INNODB_SECONDS)
    return found


# ---- the tables of the docs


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
    Path("/tmp/rows").unlink(missing_ok=True)


LOOKS = {
    "nextval('numbers')": ("select last_value, is_called from numbers", [(1, True)]),
    "search_path": ("show search_path", [("elsewhere",)]),
    "pg_advisory_lock": (
        "select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()",
        [(1,)],
    ),
    "dblink": ("select what from public.ledger_rows", [("1",)]),
    "copy": ("select pg_read_file('/tmp/rows')", [("1\n",)]),
    "nextval(numbers)": ("select next_not_cached_value > 1 from numbers", [(1,)]),
    "sort_buffer": ("select @@sort_buffer_size", [(100000,)]),
    "@mine": ("select @mine", [(5,)]),
    "get_lock": ("select is_used_lock('mine') = connection_id()", [(1,)]),
    "temporary": ("select count(*) from mine", [(0,)]),
    "loose": ("select * from loose", [(1,)]),
}
"""How what stays can be seen in the same session."""


def test_the_tables_of_the_docs_are_true(scene: Bank, decisions: Path) -> None:
    orders, _ = scene.participants()
    stock = MariaDB("stock", ignore_tables=["loose"], **scene.mariadb.parameters)  # type: ignore[arg-type]  # a dict of several types
    seen: dict[str, int] = {}
    with Coordinator(decisions, [orders, stock, refuses()], sweep_every=None) as coordinator:
        for server, name, open_ in (("PostgreSQL", "orders", scene.pg), ("MariaDB", "stock", scene.my)):
            for statement, then in rows(server):
                seen[then] = seen.get(then, 0) + 1
                statement = statement.replace("dbname=postgres", scene.postgres.conninfo)
                with contextlib.closing(open_()) as connection:
                    found = _found(coordinator, connection, name, statement)
                    assert found == (then if then.startswith("refused") else "aborted"), statement
                    if then == "stays":
                        (look,) = [look for part, look in LOOKS.items() if part in statement]
                        assert _execute(connection, look[0]) == look[1], statement
    assert seen == {"refused when": 8, "refused at once": 9, "stays": 12, "is rolled back": 1, "is kept": 3}
    assert scene.pg_run("select to_regclass('mine')") == [(None,)]
    scene.check(moved=0)


def _execute(connection: Any, statement: str) -> list[Any]:
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall())


def _found(coordinator: Coordinator, connection: Any, name: str, statement: str) -> str:
    """What becomes of the statement if another participant votes no."""
    try:
        with coordinator.transaction() as tx, tx.enlist(connection, name).cursor() as cursor:
            tx.enlist("refuses")
            cursor.execute(statement)
    except AbortedError as error:
        return "refused when" if "cannot PREPARE" in str(error) else "aborted"
    except Exception:
        return "refused at once"
    return "committed"
