"""Backups that are older than every retained decision, and services with different values of ``keep``."""

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from tests.libraries.integration.transactions.test_database_log import coordinator_in, move
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.libraries.support.decisions import drop_database_logs, stored_records
from tests.libraries.unit.transactions.memory import MemoryLog

from quorate.cli.main import main
from quorate.common.time_units import SECOND
from quorate.transactions.protocol import retention
from quorate.transactions.protocol.timings import RETIRED_AFTER
from quorate.transactions.sync import Coordinator

AT_ONCE = -2 * TRANSACTION_TIMEOUT
"""A value of ``keep`` at which the first sweep deletes a finished decision."""


@pytest.fixture(autouse=True)
def _new_log(bank: Bank) -> Iterator[None]:
    yield
    drop_database_logs(bank)


def back_up(bank: Bank, name: str) -> Callable[[], object]:
    """Dump a database, and return a function that loads the dump into the running server."""
    if name == "orders":
        program, conninfo = bank.postgres.program, bank.postgres.conninfo
        dump = subprocess.check_output([program("pg_dump"), "--clean", "--if-exists", conninfo])
        load = [program("psql"), "--quiet", "--set=ON_ERROR_STOP=1", conninfo]
        return lambda: subprocess.check_output(load, input=dump)
    tables = bank.my_run("show tables where Tables_in_test = 'accounts' or Tables_in_test like 'quorate%'")
    rows = {table: bank.my_run(f"select * from {table}") for (table,) in tables}

    def restore() -> None:
        with bank.my() as connection, connection.cursor() as cursor:
            for table, values in rows.items():
                cursor.execute(f"delete from {table}")
                for row in values:
                    cursor.execute(f"insert into {table} values %s", (row,))

    return restore


def transfer(coordinator: Coordinator) -> None:
    """Commit a transfer, and wait until its decision is marked as done."""
    with coordinator, coordinator.transaction() as tx:
        move(tx)


@pytest.mark.parametrize("restored", ["orders", "stock"])
@pytest.mark.parametrize("home", ["orders", pytest.param("stock", marks=pytest.mark.slow)])
def test_restore_is_reported_once_although_the_decisions_are_gone(bank: Bank, home: str, restored: str) -> None:
    with coordinator_in(bank, home, keep=AT_ONCE) as coordinator:
        coordinator.sweep()
    restore = back_up(bank, restored)
    transfer(coordinator)
    with coordinator:
        assert (coordinator.sweep().forgotten, stored_records(coordinator)) == (1, [])
    restore()
    with coordinator_in(bank, home) as coordinator:
        ((gtid, name, what),) = coordinator.sweep().unresolved
        assert (name, what[:14]) == (restored, "went back from")
        for _ in range(2):
            report = coordinator.sweep()
            assert (report.unresolved, report.restores, report.unreachable) == ([(gtid, name, what)], [], {})
        assert coordinator.acknowledge(None, "repaired") == [gtid]
        assert coordinator.sweep().unresolved == []


def test_backups_of_one_moment_are_not_reported(bank: Bank) -> None:
    with coordinator_in(bank, "orders", keep=AT_ONCE) as coordinator:
        coordinator.sweep()
    restores = [back_up(bank, name) for name in ("orders", "stock")]
    transfer(coordinator)
    with coordinator:
        assert coordinator.sweep().forgotten == 1
    for restore in restores:
        restore()
    with coordinator_in(bank, "orders") as coordinator:
        assert coordinator.sweep().unresolved == []
    bank.check(moved=0)


def test_marks_of_another_log_are_left_alone(bank: Bank) -> None:
    first, second = (Coordinator(MemoryLog(), bank.participants(), sweep_every=None) for _ in range(2))
    with first, second:
        for coordinator in (first, second) * 2:
            report = coordinator.sweep()
            assert (report.unresolved, report.unreachable) == ([], {})
    assert bank.pg_run("select count(*) from quorate.quorate_txn") == [(2,)]


@pytest.mark.slow
def test_commands_show_a_restore_with_the_log_in_the_store(
    bank: Bank, log_store: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "transactions.toml"
    file.write_text(
        f'[transactions]\nspace = "shop"\ndecisions = "{log_store}"\n'
        f'[[participants]]\nname = "orders"\nkind = "postgres"\nconninfo = "{bank.postgres.conninfo}"\n'
    )

    def txn(*words: str) -> tuple[int, str]:
        return main(["txn", *words, "--config", str(file)]), capsys.readouterr().out

    assert txn("sweep")[0] == 0
    restore = back_up(bank, "orders")
    assert txn("sweep")[0] == 0
    restore()
    status, text = txn("sweep")
    assert (status, "went back from" in text) == (1, True)
    assert "heuristic: orders went back from" in txn("list")[1]
    assert txn("resolve", "--acknowledge", "--all", "--reason", "repaired")[0] == 0
    assert txn("sweep")[0] == 0


def test_short_keep_does_not_delete_what_another_service_needs(bank: Bank, monkeypatch: pytest.MonkeyPatch) -> None:
    transfer(coordinator_in(bank, "orders", keep=3600.0))
    with coordinator_in(bank, "orders", keep=AT_ONCE) as hasty:
        assert (hasty.sweep().forgotten, len(stored_records(hasty))) == (0, 1)
        later = stored_records(hasty)[0].at + 3601 + RETIRED_AFTER / SECOND
        monkeypatch.setattr(retention, "now", lambda: later)
        assert hasty.sweep().forgotten == 1
