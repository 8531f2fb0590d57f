"""Runs the transaction of the tutorial twice as a program, with only its addresses and timeout replaced."""

import subprocess
import sys

import pytest
from tests.libraries.support.bank import Bank
from tests.support import snippets
from tests.support.limits import TIMEOUT_S

from quorate.clients.kv.sync import Client
from quorate.testing import Cluster

pytestmark = pytest.mark.slow


def test_the_example_commits_in_both_databases_and_the_store(bank: Bank) -> None:
    bank.pg_run("drop table if exists orders")
    bank.pg_run("create table orders (item text, amount int)")
    bank.my_run("drop table if exists stock")
    bank.my_run("create table stock (item varchar(20) primary key, amount int not null) engine = InnoDB")
    bank.my_run("insert into stock values ('apples', 10)")
    with Cluster(kv=1) as cluster:
        program = (
            snippets.snippet("tutorial.md", "Coordinator(")
            .replace("host=db1 dbname=shop user=app", bank.postgres.conninfo)
            .replace('host="db2", database="shop", user="app"', f"**{bank.mariadb.parameters!r}")
            .replace("127.0.0.1:31141,127.0.0.1:31142,127.0.0.1:31143", cluster.kv.hosts)
            .replace("MariaDB", bank.mariadb.participant_class.__name__)
            .replace("timeout=5", "timeout=60")
        )
        for _ in range(2):
            done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=TIMEOUT_S)
            assert (done.returncode, done.stdout) == (0, "committed\n"), done.stderr
        with Client(cluster.kv.hosts) as store:
            assert [(item.key, item.value) for item in store.list("orders/")] == [("orders/last", b"apples")]
    assert bank.pg_run("select * from orders") == [("apples", 3)] * 2
    assert bank.my_run("select amount from stock") == [(4,)]
