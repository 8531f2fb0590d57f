"""Runs an asyncio program twice, whose transaction spans two databases and the store."""

import subprocess
import sys

import pytest
from tests.libraries.support.bank import Bank
from tests.support.limits import TIMEOUT_S

from quorate.clients.kv.sync import Client
from quorate.testing import Cluster

pytestmark = pytest.mark.slow

PROGRAM = """
import asyncio

from quorate.transactions import Coordinator, {mysql_class}, Postgres

orders = Postgres("orders", {conninfo!r})
stock = {mysql_class}("stock", **{parameters!r})


async def main():
    async with Coordinator({store!r}, [orders, stock]) as coordinator:
        async with coordinator.transaction(timeout=60) as tx:
            connection = await tx.enlist(orders)
            await connection.execute("insert into orders values ('apples', 3)")
            connection = await tx.enlist(stock)
            async with connection.cursor() as cursor:
                await cursor.execute("update stock set amount = amount - 3 where item = 'apples'")
            tx.kv.put("orders/last", b"apples")
        print(tx.state)


asyncio.run(main())
"""


def test_a_program_commits_in_both_databases_and_the_store(bank: Bank) -> None:
    bank.pg_run("drop table if exists orders")
    bank.pg_run("create table orders (item text, amount int)")
    bank.my_run("drop table if exists stock")
    bank.my_run("create table stock (item varchar(20) primary key, amount int not null) engine = InnoDB")
    bank.my_run("insert into stock values ('apples', 10)")
    with Cluster(kv=1) as cluster:
        program = PROGRAM.format(
            mysql_class=bank.mariadb.participant_class.__name__,
            conninfo=bank.postgres.conninfo,
            parameters=bank.mariadb.parameters,
            store=cluster.kv.hosts,
        )
        for _ in range(2):
            done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=TIMEOUT_S)
            assert (done.returncode, done.stdout) == (0, "committed\n"), done.stderr
        with Client(cluster.kv.hosts) as store:
            assert [(item.key, item.value) for item in store.list("orders/")] == [("orders/last", b"apples")]
    assert bank.pg_run("select * from orders") == [("apples", 3)] * 2
    assert bank.my_run("select amount from stock") == [(4,)]
