"""Tests of ``quorate txn doctor`` against real servers, replicas and PgBouncer."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest
from tests.libraries.faults.transactions.test_failover import Standby
from tests.libraries.support.bank import Bank, until
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support import databases
from tests.support.clusters import running_cluster
from tests.support.processes import free_ports

from quorate import transactions
from quorate.cli.main import main
from quorate.common.time_units import SECOND
from quorate.transactions import Postgres
from quorate.transactions.admin.doctor.report import Checkup
from quorate.transactions.protocol.timings import QUERY_TIMEOUT
from quorate.transactions.sync import Coordinator


class Doctor:
    """Examines one participant at a time."""

    def __init__(self, decisions: MemoryLog) -> None:
        self.decisions = decisions
        self.checkup = Checkup("")

    def examine(self, participant: Any) -> Doctor:
        with closing(Coordinator(self.decisions, [participant])) as coordinator:
            self.checkup = coordinator.doctor().checkups[0]
        return self

    def says(self, level: str, check: str, words: str) -> bool:
        return any((one.level, one.check) == (level, check) and words in one.message for one in self.checkup.findings)

    def holds(self, fault: str) -> bool | None:
        return next(one.holds for one in self.checkup.guarantees if one.fault == fault)

    def __repr__(self) -> str:
        return repr(self.checkup)


@pytest.fixture
def doctor(decisions: MemoryLog) -> Doctor:
    return Doctor(decisions)


def test_command_reports_all_participants(
    log_store: str, bank: Bank, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "transactions.toml"
    file.write_text(
        f"""
        [transactions]
        space = "shop"
        decisions = "{log_store}"
        [[participants]]
        name = "orders"
        kind = "postgres"
        conninfo = "{bank.postgres.conninfo}"
        direct = "{bank.postgres.conninfo}"
        [[participants]]
        name = "stock"
        kind = "{bank.mariadb.kind}"
        port = {bank.mariadb.port}
        user = "tester"
        database = "test"
        """
    )
    command = ["txn", "doctor", "--config", str(file)]
    assert main(command) == 0
    text = capsys.readouterr().out
    assert text.count("safe     crash:") == 3
    assert main([*command, "--strict"]) == 0
    impatient = f"{bank.postgres.conninfo} options=-cidle_in_transaction_session_timeout=4000"
    file.write_text(file.read_text().replace(bank.postgres.conninfo, impatient))
    assert (main(command), main([*command, "--strict"])) == (0, 1)
    capsys.readouterr()

    file.write_text(file.read_text().replace(f"port={bank.postgres.port}", f"port={free_ports(1)[0]}"))
    assert main([*command, "--json"]) == 1
    found = json.loads(capsys.readouterr().out)
    assert found["level"] == "error"
    orders, stock, log = found["checkups"]
    assert (orders["name"], orders["findings"][0]["level"], orders["guarantees"]) == ("orders", "error", [])
    assert {"replication", "timeouts", "pooler", "privileges"} <= {one["check"] for one in stock["findings"]}
    assert [(one["fault"], one["holds"]) for one in log["guarantees"]] == [("crash", True), ("failover", True)]


def test_asyncio_with_the_store(bank: Bank) -> None:
    async def run(addresses: str) -> Any:
        async with transactions.Coordinator(addresses, bank.participants(), sweep_every=None) as coordinator:
            return await coordinator.doctor()

    with running_cluster(kv=1) as cluster:
        diagnosis = asyncio.run(run(cluster.kv.hosts))
    assert diagnosis.level != "error", diagnosis
    assert [[one.holds for one in checkup.guarantees] for checkup in diagnosis.checkups] == [
        *[[True, False]] * 2,
        [True, True],
    ]


def test_postgres_settings_and_privileges(bank: Bank, doctor: Doctor) -> None:
    options = "options='-c statement_timeout=4s -c synchronous_commit=off'"
    bank.pg_run("create user patient")
    try:
        doctor.examine(Postgres("orders", f"{bank.postgres.conninfo} user=patient {options}", max_open=100))
    finally:
        bank.pg_run("drop user patient")
    assert doctor.says("warning", "timeouts", "statement_timeout is 4 s")
    assert doctor.says("warning", "privileges", "pg_read_all_stats")
    assert doctor.says("error", "privileges", "grant select, insert, delete on quorate.quorate_txn")
    assert doctor.says("warning", "setup", "max_prepared_transactions is 64")
    assert doctor.holds("crash") is False
    doctor.examine(Postgres("orders", f"{bank.postgres.conninfo} options=-cdefault_transaction_read_only=on"))
    assert doctor.says("error", "replication", "read only")


def test_settings_of_the_direct_address(bank: Bank, doctor: Doctor) -> None:
    def examine(options: str) -> Doctor:
        conninfo = bank.postgres.conninfo
        return doctor.examine(Postgres("orders", conninfo, direct=f"{conninfo} options='{options}'"))

    assert examine("-c statement_timeout=4s -c synchronous_commit=off").holds("crash") is False
    assert doctor.says("warning", "timeouts", "statement_timeout is 4 s")
    assert examine("-c default_transaction_read_only=on").says("error", "replication", "read only")


def test_pgbouncer(bank: Bank, doctor: Doctor, tmp_path: Path) -> None:
    if reason := databases.why_no_pgbouncer():
        pytest.skip(reason)
    with databases.PgBouncer(tmp_path / "transaction", bank.postgres, "transaction") as bouncer:
        assert doctor.examine(Postgres("orders", bouncer.conninfo)).says("warning", "pooler", "20 server connections")
        doctor.examine(Postgres("orders", bouncer.conninfo, direct=bank.postgres.conninfo))
        assert doctor.says("ok", "pooler", "bypass")
        doctor.examine(Postgres("orders", bouncer.conninfo, direct=bouncer.conninfo))
        assert doctor.says("warning", "pooler", "set direct")
    with databases.PgBouncer(tmp_path / "statement", bank.postgres, "statement") as bouncer:
        assert doctor.examine(Postgres("orders", bouncer.conninfo)).says("error", "setup", "")


def test_postgres_standby(doctor: Doctor, tmp_path: Path) -> None:
    def says(level: str, words: str, options: str = "") -> bool:
        return doctor.examine(Postgres("orders", f"{primary.conninfo} {options}")).says(level, "replication", words)

    with databases.Postgres(tmp_path / "primary") as primary:
        with Standby(tmp_path / "standby", primary) as standby:
            assert doctor.examine(Postgres("orders", standby.conninfo)).says("error", "replication", "a standby")
            until(lambda: says("warning", "synchronous_standby_names is empty"), "the standby is asynchronous")
            assert doctor.holds("failover") is False
            with psycopg.connect(primary.conninfo, autocommit=True) as connection:
                connection.execute("alter system set synchronous_standby_names = 'any 1 (*)'")
                connection.execute("select pg_reload_conf()")
            until(lambda: says("ok", "synchronous, with"), "the standby is synchronous")
            assert doctor.holds("failover") is True
            assert says("warning", "synchronous_commit is local", "options=-csynchronous_commit=local")
            assert doctor.holds("failover") is False
        until(lambda: says("error", "0 of 1 synchronous standbys"), "the standby is missing")


@pytest.fixture(params=["mariadb", pytest.param("mysql", marks=pytest.mark.soak)])
def pair(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[databases.XaServer, databases.XaServer]]:
    """Yield a server, and another one that is set up to replicate from it."""
    is_mysql = request.param == "mysql"
    if reason := databases.why_no_mysql() if is_mysql else databases.why_no_mariadb():
        pytest.skip(reason)
    kind = databases.MySQL if is_mysql else databases.MariaDB
    settings = {"log-bin": "binlog", "sync-binlog": "1"}
    if is_mysql:
        settings["plugin-load"] = "semisync_source.so;semisync_replica.so"
    with (
        kind(tmp_path / "source", {**settings, "server-id": "1"}) as source,
        kind(tmp_path / "replica", {**settings, "server-id": "2"}) as replica,
    ):
        file, position, *_ = source.query("show binary log status" if is_mysql else "show master status")[0]
        change = (
            f"change master to master_host = '127.0.0.1', master_port = {source.port}, master_user = 'tester', "
            f"master_log_file = '{file}', master_log_pos = {position}"
        )
        replica.query(
            change.replace("master to", "replication source to").replace("master", "source") if is_mysql else change
        )
        replica.query(f"set global rpl_semi_sync_{'replica' if is_mysql else 'slave'}_enabled = 1")
        yield source, replica


def test_semi_synchronous_replica(doctor: Doctor, pair: tuple[databases.XaServer, databases.XaServer]) -> None:
    source, replica = pair
    semi = f"set global rpl_semi_sync_{'source' if source.kind == 'mysql' else 'master'}_"

    def says(level: str, words: str, check: str = "replication") -> bool:
        return doctor.examine(source.participant("stock")).says(level, check, words)

    assert says("warning", "semi-synchronous replication is off")
    assert doctor.says("warning", "binary log", "rows of aborted branches")
    assert (doctor.holds("crash"), doctor.holds("failover")) == (True, False)

    source.query(f"{semi}timeout = 86400000")
    source.query(f"{semi}wait_point = AFTER_COMMIT")
    source.query(f"{semi}enabled = 1")
    assert says("error", "0 of 1 semi-synchronous replicas")
    replica.query("start replica")
    until(lambda: says("warning", "wait point is AFTER_COMMIT"), "the replica is connected")
    source.query(f"{semi}wait_point = AFTER_SYNC")
    source.query(f"{semi}timeout = 3600000")
    assert says("warning", "timeout of 3600 s")
    assert doctor.holds("failover") is False
    source.query(f"{semi}timeout = 86400000")
    assert says("ok", "AFTER_SYNC")
    assert doctor.holds("failover") is True

    assert doctor.examine(replica.participant("stock")).says("error", "replication", "writable replica")
    replica.query("set global read_only = 1")
    assert doctor.examine(replica.participant("stock")).says("error", "replication", "read only")

    source.query(f"{semi}enabled = 0")
    source.query("set global innodb_flush_log_at_trx_commit = 2")
    assert says("error", "innodb_flush_log_at_trx_commit is 2", "durability")
    assert doctor.holds("crash") is False
    doctor.examine(source.participant("stock", init_command="set wait_timeout = 4"))
    assert doctor.says("warning", "timeouts", "wait_timeout is 4 s")

    with source.connect(unix_socket=str(source.folder / "socket"), user="root") as root, root.cursor() as cursor:
        cursor.execute("create user patient")
        cursor.execute("grant all on test.* to patient")
        if source.kind == "mysql":
            cursor.execute("grant xa_recover_admin on *.* to patient")
    doctor.examine(source.participant("stock", user="patient"))
    assert doctor.says("warning", "privileges", "PROCESS")
    assert doctor.says("warning", "privileges", "writable replica")


def test_log_in_a_database_has_its_guarantees(bank: Bank) -> None:
    orders = Postgres("orders", bank.postgres.conninfo, max_open=100)
    with closing(Coordinator(orders, space="doctor")) as coordinator:
        diagnosis = coordinator.doctor()
    assert diagnosis.level == "ok", diagnosis
    assert [[one.holds for one in checkup.guarantees] for checkup in diagnosis.checkups] == [[True, False]] * 2


def test_log_is_created_on_a_slow_database(bank: Bank) -> None:
    """Creating the log takes a dozen requests and as many flushes, so the time limit of one request does not apply."""
    bank.pg_run("create database slow")
    conninfo = f"{bank.postgres.conninfo} dbname=slow"
    try:
        with psycopg.connect(conninfo) as connection:
            body = f"begin perform pg_sleep({QUERY_TIMEOUT / SECOND}); end"
            connection.execute(f"create function stall() returns event_trigger language plpgsql as '{body}'".encode())
            connection.execute(
                "create event trigger stall on ddl_command_end when tag in ('CREATE INDEX') execute function stall()"
            )
        with closing(Coordinator(Postgres("orders", conninfo, max_open=10), space="doctor")) as coordinator:
            diagnosis = coordinator.doctor()
    finally:
        bank.pg_run("drop database slow with (force)")
    assert diagnosis.level == "ok", diagnosis
