"""The examples in docs/fix/transactions*.md that use the reader's own databases. Only their addresses are replaced."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.support.clusters import running_cluster
from tests.support.commands import Commands
from tests.support.databases import MariaDB, Postgres, XaServer, why_no_mariadb, why_no_postgres
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT
from tests.support.snippets import DOCS, snippet

from quorate.testing import crash_coordinator
from quorate.transactions.sync import Coordinator

pytestmark = pytest.mark.slow

OPERATING = "fix/transactions-recovery.md"


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Postgres, XaServer]]:
    """Start separate databases, because other tests use the space ``shop`` with another decision log."""
    if reason := why_no_postgres() or why_no_mariadb():
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("guides")
    with Postgres(folder / "postgres") as postgres, MariaDB(folder / "mariadb") as mariadb:
        yield postgres, mariadb


def test_sqlalchemy(bank: Bank, monkeypatch: pytest.MonkeyPatch) -> None:
    bank.pg_run("drop table if exists orders")
    bank.my_run("drop table if exists stock")
    monkeypatch.setenv("ORDERS_URL", bank.postgres.url)
    monkeypatch.setenv("STOCK_URL", bank.mariadb.url)
    program = ROOT / "examples/transactions/with_sqlalchemy.py"
    subprocess.run([sys.executable, program], check=True, timeout=TIMEOUT_S)
    assert bank.pg_run("select item from orders") == [(7,)]
    assert bank.my_run("select id, amount from stock") == [(7, 9)]


def transfer(config: Path, watch: Any) -> None:
    with (
        Coordinator.from_file(config, watch=watch) as coordinator,
        coordinator.transaction(timeout=TRANSACTION_TIMEOUT) as tx,
    ):
        tx.enlist("orders").execute("update accounts set balance = balance - 1 where id = 3")
        tx.enlist("stock").cursor().execute("update accounts set balance = balance + 1 where id = 3")


def test_an_operator_resolves_a_stuck_transaction(bank: Bank, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config, quorate = tmp_path / "transactions.toml", Commands()
    (tmp_path / "stock.password").touch(0o600)
    stock = "\n".join(f"{name} = {value!r}" for name, value in bank.mariadb.parameters.items())
    with running_cluster(kafka=1) as cluster:
        config.write_text(
            snippet(OPERATING, "[transactions]", "toml")
            .replace("host=db1 dbname=shop user=app", bank.postgres.conninfo)
            .replace('host = "db2"\ndatabase = "shop"\nuser = "app"', stock)
            .replace("kafka1:9092,kafka2:9092", cluster.kafka.hosts)
        )
        crash_coordinator(transfer, config, after="stock: prepare")
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("QUORATE_TXN", str(config))
        verdicts = quorate.output("txn", "doctor").decode()
        assert "safe     crash:       no committed branch is lost" in verdicts
        assert "unsafe   failover:    committed branches may be lost" in verdicts

        _, (gtid, *_) = quorate.rows("txn", "list")
        described = quorate.output("txn", "describe", gtid).decode()
        for line in "decision     undecided", "stock      prepared", "locks at stock: ":
            assert line in described
        (abort,) = re.findall(r"`quorate (txn resolve ID --abort.*?)`", (DOCS / OPERATING).read_text(encoding="utf-8"))
        assert b"stock        rolled back" in quorate.output(*abort.replace("ID", gtid).split())
    bank.check(moved=0)
