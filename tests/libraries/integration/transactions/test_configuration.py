"""Tests that configuration errors are reported in one sentence at startup or on enlistment, before any work is done.

The tests create users with fewer privileges, and start additional servers where a setting has to differ.
"""

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import psycopg
import pymysql
import pytest
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.databases import ON_MYSQL, Postgres, XaServer, xa_server

from quorate import transactions
from quorate.errors import UsageError
from quorate.sql.drivers import session_for
from quorate.transactions import AbortedError, ConfigurationError
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.gtid import new
from quorate.transactions.protocol.flow import call
from quorate.transactions.protocol.participant import Branch
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow

PG_OUT = "update accounts set balance = balance - 7 where id = 1"
MY_IN = "update accounts set balance = balance + 7 where id = 1"


def configuration_error(decisions: MemoryLog, participants: list[Any], what: Any, resource: str) -> str:
    """Return the message of the ConfigurationError that starting the coordinator or enlisting raises."""
    with (
        pytest.raises(ConfigurationError) as error,
        Coordinator(decisions, participants, sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
        coordinator.transaction(timeout=60) as tx,
    ):
        tx.enlist(what, resource=resource)
    assert "\n" not in str(error.value)
    return str(error.value)


def assert_enlists(decisions: MemoryLog, participants: list[Any], what: Any, resource: str) -> None:
    with Coordinator(decisions, participants, sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
        tx = coordinator.transaction()
        tx.enlist(what, resource=resource)
        tx.rollback()


# ---- PostgreSQL


@pytest.fixture
def as_user(bank: Bank) -> Iterator[Callable[[str], psycopg.Connection[Any]]]:
    """Yield a function that connects as another user with write access to the accounts."""
    with ExitStack() as opened:

        def connect(user: str) -> psycopg.Connection[Any]:
            conninfo = bank.postgres.conninfo.replace("user=postgres", f"user={user}")
            return opened.enter_context(psycopg.connect(conninfo, autocommit=True))

        for user in ("app", "other"):
            bank.pg_run(f"drop role if exists {user}")
            bank.pg_run(f"create role {user} login")
            bank.pg_run(f"grant all on accounts to {user}")
        yield connect
    for user in ("app", "other"):
        bank.pg_run(f"drop owned by {user}")
        bank.pg_run(f"drop role {user}")


def orders(bank: Bank, user: str = "postgres", database: str = "postgres") -> Any:
    conninfo = bank.postgres.conninfo.replace("user=postgres", f"user={user}")
    return transactions.Postgres("orders", conninfo.replace("dbname=postgres", f"dbname={database}"))


def test_recovery_user_must_be_able_to_end_prepared_transactions(
    bank: Bank, decisions: MemoryLog, as_user: Any
) -> None:
    connection = as_user("app")
    message = configuration_error(decisions, [orders(bank, "other")], connection, "orders")
    assert "the connection's user is app, and recovery's is other" in message
    assert connection.execute("select 1").fetchall() == [(1,)]
    assert_enlists(decisions, [orders(bank, "app")], connection, "orders")
    assert_enlists(decisions, [orders(bank, "postgres")], connection, "orders")


def test_recovery_must_use_the_same_database(bank: Bank, decisions: MemoryLog) -> None:
    bank.pg_run("create database elsewhere")
    try:
        with psycopg.connect(bank.postgres.conninfo, autocommit=True) as connection:
            message = configuration_error(decisions, [orders(bank, database="elsewhere")], connection, "orders")
        assert "to the database postgres, and recovery's to elsewhere" in message
    finally:
        bank.pg_run("drop database elsewhere with (force)")


def test_postgres_without_slots_wrong_server_and_standby_are_rejected(
    bank: Bank, decisions: MemoryLog, tmp_path: Path
) -> None:
    with Postgres(tmp_path / "postgres", {"max_prepared_transactions": "0"}) as other:
        assert isinstance(other, Postgres)
        message = configuration_error(decisions, [transactions.Postgres("orders", other.conninfo)], "orders", "orders")
        assert "max_prepared_transactions is 0" in message
    with Postgres(tmp_path / "another") as another:
        assert isinstance(another, Postgres)
        with psycopg.connect(another.conninfo, autocommit=True) as connection:
            assert "to another server than recovery's" in configuration_error(
                decisions, [orders(bank)], connection, "orders"
            )
        another.stop()
        (another.folder / "data" / "standby.signal").touch()
        another.start()
        message = configuration_error(
            decisions, [transactions.Postgres("orders", another.conninfo)], "orders", "orders"
        )
        assert "the server is a standby, which cannot prepare transactions" in message


def test_exhausted_prepared_transaction_slots_abort(bank: Bank, decisions: MemoryLog) -> None:
    held = []
    ((slots,),) = bank.pg_run("select current_setting('max_prepared_transactions')::int")
    with bank.pg() as connection:
        for number in range(slots):
            connection.execute("begin")
            connection.execute("select pg_current_xact_id()")
            connection.execute(f"prepare transaction 'held {number}'")
            held.append(number)
        with Coordinator(decisions, bank.participants(), sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator:
            tx = coordinator.transaction()
            tx.enlist("orders").execute(PG_OUT)
            with tx.enlist("stock").cursor() as cursor:
                cursor.execute(MY_IN)
            with pytest.raises(
                AbortedError, match=f"{slots} of max_prepared_transactions = {slots} are in use, 0 by us"
            ):
                tx.commit()
        for number in held:
            connection.execute(f"rollback prepared 'held {number}'")
    bank.check(moved=0)


# ---- MariaDB


def root(server: XaServer) -> pymysql.Connection[Any]:
    return pymysql.connect(unix_socket=str(server.folder / "socket"), user="root", database="test", autocommit=True)


def stock(server: XaServer, user: str = "tester", **more: Any) -> Any:
    return server.participant("stock", user=user, **more)


@pytest.fixture
def grants(bank: Bank) -> Iterator[Callable[[str, str], pymysql.Connection[Any]]]:
    """Yield a function that creates a user with the given privileges and returns a connection of that user."""
    opened: list[Any] = []
    users: list[str] = []
    administrator = root(bank.mariadb)

    def run(statement: str) -> None:
        with administrator.cursor() as cursor:
            cursor.execute(statement)

    def grant(user: str, *privileges: str) -> pymysql.Connection[Any]:
        run(f"create user {user}@'%'")
        users.append(user)
        for privilege in (*privileges, "xa_recover_admin on *.*") if ON_MYSQL else privileges:
            run(f"grant {privilege} to {user}@'%'")
        connection = pymysql.connect(host="127.0.0.1", port=bank.mariadb.port, user=user, autocommit=True)
        opened.append(connection)
        return connection

    # The first enlistment creates the witness table.
    assert_enlists(MemoryLog(), [stock(bank.mariadb)], "stock", "stock")
    yield grant
    for connection in opened:
        connection.close()
    for user in users:
        run(f"drop user {user}@'%'")
    administrator.close()


_ACCOUNT_PRIVILEGES = "select, insert, update on test.accounts"
_KILL_PRIVILEGE = "CONNECTION_ADMIN" if ON_MYSQL else "CONNECTION ADMIN"
_WITNESS_PRIVILEGES = "select, insert, delete on test.quorate_txn"


def test_recovery_user_needs_privileges_on_the_witness_table(bank: Bank, decisions: MemoryLog, grants: Any) -> None:
    lacks = "recovery's user lacks SELECT, INSERT and DELETE on the witness table test.quorate_txn"
    for user, privileges, expected in (
        ("none", "select on test.accounts", "the witness table test.quorate_txn is missing and cannot be created"),
        ("some", "select, insert on test.quorate_txn", lacks),
        ("more", "insert, delete on test.quorate_txn", lacks),
    ):
        connection = grants(user, privileges)
        assert expected in configuration_error(decisions, [stock(bank.mariadb, user)], connection, "stock")
    connection = grants("enough", _WITNESS_PRIVILEGES)
    assert_enlists(decisions, [stock(bank.mariadb, "enough")], connection, "stock")


def test_application_user_needs_insert_on_the_witness_table(bank: Bank, decisions: MemoryLog, grants: Any) -> None:
    connection = grants("app", _ACCOUNT_PRIVILEGES)
    message = configuration_error(decisions, [stock(bank.mariadb)], connection, "stock")
    assert "the connection's user app@% lacks INSERT on the witness table" in message
    connection = grants("app2", _ACCOUNT_PRIVILEGES, "insert on test.quorate_txn")
    assert_enlists(decisions, [stock(bank.mariadb)], connection, "stock")


def test_recovery_user_needs_connection_admin(bank: Bank, decisions: MemoryLog, grants: Any) -> None:
    connection = grants("app", _ACCOUNT_PRIVILEGES, "insert on test.quorate_txn")
    grants("weak", _WITNESS_PRIVILEGES)
    grants("strong", _WITNESS_PRIVILEGES, f"{_KILL_PRIVILEGE} on *.*")
    message = configuration_error(decisions, [stock(bank.mariadb, "weak")], connection, "stock")
    assert f"recovery's is weak@%, who lacks the right {_KILL_PRIVILEGE}" in message
    assert_enlists(decisions, [stock(bank.mariadb, "strong")], connection, "stock")


def test_required_privileges_suffice_for_recovery(bank: Bank, decisions: MemoryLog, grants: Any) -> None:
    """One user prepares the branch and stays connected, and the recovery user ends it."""
    connection = grants("app", _ACCOUNT_PRIVILEGES, "insert on test.quorate_txn")
    grants("strong", _WITNESS_PRIVILEGES, f"{_KILL_PRIVILEGE} on *.*")
    participant, recovery = stock(bank.mariadb, "strong"), stock(bank.mariadb, "strong")
    session = session_for(connection)
    branch = Branch(new("unit", time.time(), 5.0, 1), "stock")
    BlockingExecutor().run(participant.begin_on(branch, session, 5.0))
    with connection.cursor() as cursor:
        cursor.execute("update test.accounts set balance = balance + 7 where id = 1")
    BlockingExecutor().run(call("prepare", participant.prepare, branch))
    BlockingExecutor().run(call("fence", recovery.fence, branch))
    BlockingExecutor().run(call("rollback", recovery.rollback, branch))
    participant.let_go(branch)
    for one in (participant, recovery):
        one.pool.close()
    bank.check(moved=0)


def test_witness_table_that_cannot_be_created_is_reported(bank: Bank, decisions: MemoryLog, grants: Any) -> None:
    administrator = root(bank.mariadb)
    with administrator.cursor() as cursor:
        cursor.execute("create database if not exists second")
    try:
        connection = grants("second", "select on second.*")
        message = configuration_error(
            decisions, [stock(bank.mariadb, "second", database="second")], connection, "stock"
        )
        assert "the witness table second.quorate_txn is missing and cannot be created" in message
    finally:
        with administrator.cursor() as cursor:
            cursor.execute("drop database second")
        administrator.close()


def test_non_transactional_engine_is_rejected(bank: Bank, decisions: MemoryLog) -> None:
    bank.my_run("create table notes (id int) engine = MyISAM")
    try:
        message = configuration_error(decisions, [stock(bank.mariadb)], "stock", "stock")
        assert "the table notes uses the engine MyISAM" in message
        assert_enlists(decisions, [stock(bank.mariadb, ignore_tables=["notes"])], "stock", "stock")
    finally:
        bank.my_run("drop table notes")


def test_read_only_or_wrong_mariadb_server_is_rejected(
    bank: Bank, decisions: MemoryLog, tmp_path: Path, grants: Any, caplog: pytest.LogCaptureFixture
) -> None:
    """The second server also writes a binary log, which causes a warning."""
    grants("app", _WITNESS_PRIVILEGES)
    administrator = root(bank.mariadb)
    with administrator.cursor() as cursor:
        cursor.execute("set global read_only = 1")
    try:
        message = configuration_error(decisions, [stock(bank.mariadb, "app")], "stock", "stock")
        assert "the server is read only" in message
    finally:
        with administrator.cursor() as cursor:
            cursor.execute("set global read_only = 0")
        administrator.close()
    with xa_server(tmp_path / "mariadb", {"log-bin": "binlog", "server-id": "7"}) as other:
        with other.connect() as connection:
            assert "to another server than recovery's" in configuration_error(
                decisions, [stock(bank.mariadb)], connection, "stock"
            )
        with caplog.at_level(logging.WARNING, "quorate.transactions"):
            assert_enlists(decisions, [stock(other)], "stock", "stock")
        assert [
            record.message for record in caplog.records if ("a dump" if ON_MYSQL else "MDEV-32830") in record.message
        ]


def test_excessive_clock_skew_is_rejected(bank: Bank, decisions: MemoryLog) -> None:
    """The test shifts the server's clock for one connection. The clock matters because one-phase witness rows
    expire.
    """
    with bank.my() as connection:
        with connection.cursor() as cursor:
            cursor.execute("set timestamp = unix_timestamp() + 90")
        with Coordinator(
            decisions, [stock(bank.mariadb)], sweep_every=None, timeout=TRANSACTION_TIMEOUT
        ) as coordinator:
            tx = coordinator.transaction()
            with pytest.raises(
                transactions.ParticipantError, match="the clocks of server and coordinator differ by more than a minute"
            ):
                tx.enlist(connection, resource="stock")
            tx.rollback()
        with connection.cursor() as cursor:
            cursor.execute("select 42")
            assert cursor.fetchall() == ((42,),)


def test_unregistered_participant_is_rejected(bank: Bank, decisions: MemoryLog) -> None:
    """Recovery would not search that participant for branches."""
    with (
        Coordinator(decisions, [orders(bank)], sweep_every=None, timeout=TRANSACTION_TIMEOUT) as coordinator,
        closing(bank.pg()) as connection,
        coordinator.transaction() as tx,
        pytest.raises(UsageError, match="'orders' is not one of the coordinator's"),
    ):
        tx.enlist(connection, resource=orders(bank))
