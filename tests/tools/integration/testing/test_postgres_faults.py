"""Faults per request for PostgreSQL: with rules, and as a policy in the proxy's process sees them."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from typing import Any

import asyncpg
import psycopg
import psycopg2
import pytest
from tests.support import databases
from tests.support.fault_policies import Observer, observed
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.faults.kinds import Hold
from quorate.faults.policy import Exchange, Fault
from quorate.testing import Cluster, PostgresService

pytestmark = pytest.mark.slow

Connection = psycopg.Connection[Any]
INSERT = "insert into orders values (1)"
SCHEMA = """
create table orders (id int);
create function place() returns int language sql as 'insert into orders values (1) returning id';
create function total() returns bigint stable language sql as 'select count(*) from orders';
"""


@pytest.fixture(scope="module")
def started() -> Iterator[PostgresService]:
    if reason := databases.why_no_postgres():
        pytest.skip(reason)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", databases.path_with_postgres())
        with Cluster(postgres=1) as cluster:
            with psycopg.connect(cluster.postgres.url) as connection:
                connection.execute(SCHEMA)
            yield cluster.postgres


@pytest.fixture
def server(started: PostgresService) -> PostgresService:
    with psycopg.connect(started.url) as connection:
        connection.execute("delete from orders")
    return started


def rows(server: PostgresService) -> int:
    with psycopg.connect(server.url) as connection:
        return connection.execute("table orders").rowcount


def transaction(connection: Connection) -> None:
    with connection.transaction():
        connection.execute(INSERT)


def pipeline(connection: Connection) -> None:
    with connection.pipeline():
        assert connection.execute(f"{INSERT} returning id").fetchall() == [(1,)]  # This sends a Flush.
        connection.execute("select 1")


def copy(connection: Connection) -> None:
    with connection.cursor().copy("copy orders from stdin") as stream:
        stream.write_row([1])


WRITES: dict[str, tuple[str, Callable[[Connection], object]]] = {
    "simple": ("INSERT", lambda connection: connection.execute(INSERT)),
    "prepared": ("INSERT", lambda connection: connection.execute("insert into orders values (%s)", [1], prepare=True)),
    "cte": ("INSERT", lambda connection: connection.execute(f"with new as ({INSERT} returning id) table new")),
    "transaction": ("COMMIT", transaction),
    "pipeline": ("INSERT", pipeline),
    "copy": ("COPY", copy),
}


@pytest.mark.parametrize("name", WRITES)
def test_psycopg_gets_each_fault(server: PostgresService, name: str) -> None:
    operation, write = WRITES[name]
    with closing(psycopg.connect(server.url, autocommit=True)) as connection:
        rule = server.faults.error(operation, "serialization_failure", table="orders")
        with rule, pytest.raises(psycopg.errors.SerializationFailure):
            write(connection)
        assert rows(server) == 0
        with server.faults.delay(operation, 1, table="orders"):
            write(connection)
        with server.faults.drop_response(operation, table="orders"), pytest.raises(psycopg.OperationalError):
            write(connection)
    connection = psycopg.connect(server.url, autocommit=True)
    with closing(connection), server.faults.drop_request(operation), pytest.raises(psycopg.OperationalError):
        write(connection)
    assert rows(server) == 2


@pytest.mark.parametrize("cache_size", [0, 100])
def test_asyncpg_gets_each_fault(server: PostgresService, cache_size: int) -> None:
    async def run() -> None:
        connection = await asyncpg.connect(server.url, statement_cache_size=cache_size)
        with server.faults.error("INSERT", "deadlock_detected"), pytest.raises(asyncpg.DeadlockDetectedError):
            await connection.executemany("insert into orders values ($1)", [(1,), (2,)])
        await connection.copy_records_to_table("orders", records=[(1,)])
        with server.faults.drop_response("SELECT", function="place"), pytest.raises(asyncpg.PostgresConnectionError):
            await connection.fetch("select place()")
        connection.terminate()

    asyncio.run(run())
    assert rows(server) == 2


def test_an_error_fails_the_transaction_and_no_value_is_logged(server: PostgresService) -> None:
    with psycopg.connect(server.url, application_name="shop") as connection:
        connection.execute(INSERT)
        with server.faults.error("UPDATE", "disk_full", client="shop"), pytest.raises(psycopg.errors.DiskFull):
            connection.execute("update orders set id = length('secret')")
    assert [str(request) for request in server.requests()[-2:]] == [
        "postgres UPDATE table=orders client=shop -> disk_full [fault: error]",
        "postgres COMMIT table=orders client=shop -> rolled back",
    ]
    assert rows(server) == 0


STEPS = [
    ("update orders set id = 2", "write"),
    ("with due as (table orders) delete from orders using due", "write"),
    (INSERT, "write effect"),
    (f"with new as ({INSERT}) select where false", "write effect"),
    (f"{INSERT}; select 1 / 0", "write"),
    (f"begin; {INSERT}; commit; select 1 / 0", "write effect"),
    ("select total(), now(), 'place()'", ""),
    ("select public.place()", "write effect"),
    (f"prepare adding as {INSERT}", ""),
    ("execute adding", "write effect"),
    *[("begin", ""), ("table orders for update", ""), ("rollback", "")],
    *[("begin", ""), ("table orders", ""), ("commit", "")],
    *[("begin", ""), ("delete from orders where false", ""), ("commit", "write")],
    *[("begin", ""), (INSERT, ""), ("rollback", "")],
    *[("begin", ""), (INSERT, ""), (INSERT, ""), ("savepoint s", ""), ("rollback to s", "")],
    ("commit", "write effect"),
]


def test_only_what_others_can_see_is_an_effect(server: PostgresService) -> None:
    def client(port: int) -> None:
        with psycopg.connect(server.url, port=port, autocommit=True, prepare_threshold=None) as connection:
            for statement, _ in STEPS:
                with suppress(psycopg.errors.DivisionByZero):
                    connection.execute(statement.encode())

    seen = observed("postgres", server.addresses[0], client)
    assert [(statement, each.traits) for (statement, _), each in zip(STEPS, seen, strict=True)] == STEPS


HOOK = "create trigger hook {} execute function {}()"


@pytest.mark.parametrize(
    ("hook", "statement", "traits"),
    [
        (HOOK.format("before insert on routed for each row", "route"), "insert into routed values (1)", "write effect"),
        (HOOK.format("after delete on routed", "route"), "delete from routed", "write effect"),
        (
            "create rule r as on insert to routed do instead select place()",
            "insert into routed values (1)",
            "write effect",
        ),
        (HOOK.format("before insert on routed for each row", "route"), "update routed set id = 2", "write"),
        (HOOK.format("after update on routed for each row", "route"), "update routed set id = 2", "write"),
    ],
)
def test_a_count_of_zero_may_hide_a_write(server: PostgresService, hook: str, statement: str, traits: str) -> None:
    def client(port: int) -> None:
        with psycopg.connect(server.url, port=port, autocommit=True) as connection:
            connection.execute(statement.encode())

    with psycopg.connect(server.url, autocommit=True) as admin:
        admin.execute("drop table if exists routed; create table routed (id int)")
        body = f"begin {INSERT}; return null; end"
        admin.execute(f"create or replace function route() returns trigger language plpgsql as $$ {body} $$; {hook}")
    assert [each.traits for each in observed("postgres", server.addresses[0], client)] == [traits]


def test_the_fast_path_writes_a_large_object(server: PostgresService) -> None:
    def client(port: int) -> None:
        with closing(psycopg2.connect(server.url, port=port)) as connection:
            connection.lobject(0, "wb").write(b"text")
            connection.commit()

    assert observed("postgres", server.addresses[0], client)[-1].traits == "write effect"


def test_large_messages_and_notifications_pass(server: PostgresService) -> None:
    def client(port: int) -> None:
        with psycopg.connect(server.url, port=port, autocommit=True) as connection:
            connection.execute("listen news")
            value = "x" * (17 << 20)
            assert connection.execute("select %s", [value]).fetchall() == [(value,)]
            with psycopg.connect(server.url) as other:
                other.execute("notify news")
            assert len(list(connection.notifies(timeout=TIMEOUT_S, stop_after=1))) == 1
            connection.execute(INSERT)

    seen = observed("postgres", server.addresses[0], client)
    assert [each.outcome.shape for each in seen] == ["LISTEN", "SELECT", "INSERT"]


def test_the_held_write_of_a_dead_client_is_never_executed(server: PostgresService) -> None:
    hold, events = Hold(), []

    class Holder(Observer):
        def arrived(self, exchange: Exchange) -> Fault:
            events.append("arrived")
            return hold

        def abandoned(self, exchange: Exchange) -> None:
            hold.release()
            events.append("abandoned")

    def client(port: int) -> None:
        with closing(psycopg.connect(server.url, port=port)) as connection:
            connection.pgconn.send_query(INSERT.encode())
            wait_until(lambda: events == ["arrived"], TIMEOUT_S, "the hold")
        wait_until(lambda: events == ["arrived", "abandoned"], TIMEOUT_S, "the end of the connection")

    assert observed("postgres", server.addresses[0], client, Holder()) == []
    assert rows(server) == 0


def test_an_upstream_server_gets_rules_from_the_command(server: PostgresService) -> None:
    script = f"""
        "$0" -m quorate fault add postgres drop_response INSERT --table orders &&
        ! "$0" -c 'import psycopg; psycopg.connect(autocommit=True).execute("{INSERT}")'
    """
    command = [sys.executable, "-m", "quorate", "run", f"--upstream=postgres={server.addresses[0]}", "--"]
    subprocess.run([*command, "sh", "-c", script, sys.executable], env=os.environ | server.env(), check=True)
    assert rows(server) == 1
