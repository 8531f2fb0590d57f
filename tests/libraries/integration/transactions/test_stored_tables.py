"""The tables of earlier commits still work, and those of a later version are refused."""

import json
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.libraries.integration.transactions.test_database_log import coordinator_in, move
from tests.libraries.support.bank import Bank, until
from tests.libraries.support.decisions import drop_database_logs, stored_records
from tests.libraries.support.outboxes import Database

from quorate import outbox
from quorate.transactions import ConfigurationError

pytestmark = pytest.mark.slow

STORED = Path(__file__).with_name("stored")
CENTURY = 100 * 365 * 86400.0


@pytest.fixture(autouse=True)
def _no_tables(bank: Bank) -> Iterator[None]:
    def drop() -> None:
        drop_database_logs(bank)
        bank.my_run("drop table if exists quorate_txn")
        for server in bank.postgres, bank.mariadb:
            Database(server).drop()

    drop()
    yield
    bank.roll_back_all()
    drop()


def load(bank: Bank, commit: str) -> None:
    bank.pg_run((STORED / commit / "postgresql.sql").read_text())
    bank.pg_run("update accounts set balance = balance - 7 where id = 1")
    with bank.my() as connection, connection.cursor() as cursor:
        for statement in (STORED / commit / "mysql.sql").read_text().split(";\n")[:-1]:
            cursor.execute(statement)
    until(lambda: not bank.my_run("select 1 from information_schema.processlist where id <> connection_id()"), "closed")


@pytest.mark.parametrize("commit", ["0f3bc162", "6c5caeb07"])
def test_transaction_in_doubt_is_finished_and_new_ones_commit(bank: Bank, commit: str) -> None:
    load(bank, commit)
    assert bank.prepared()
    for home, space, count in ("orders", "shop", 2), ("stock", "second", 1):
        with coordinator_in(bank, home, space=space, keep=CENTURY) as coordinator:
            assert len(stored_records(coordinator)) == count
            report = coordinator.sweep()
            assert (len(report.committed), report.unresolved, report.unreachable) == (count - 1, [], {})
            with coordinator.transaction() as tx:
                move(tx)
    bank.check(moved=21)


@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_backlog_is_sent_and_the_inbox_stops_its_duplicate(bank: Bank, kind: str) -> None:
    load(bank, "6c5caeb07")
    database, sent = Database(getattr(bank, kind)), list[outbox.PendingEvent]()
    database.add("stored", (17, "new"))
    with outbox.Relay(database.url, send=sent.append):
        until(lambda: not database.payloads(), "the backlog is sent")
    assert [(event.type, event.payload) for event in sent] == [
        ("created", json.dumps({"item": "苹果"}).encode()),
        ("paid", b"paid"),
        ("changed", b"new"),
    ]
    headers = [("id", b"11111111-2222-4333-8444-555555555555")]
    duplicate = SimpleNamespace(topic="stored", partition=0, offset=5, timestamp=1, headers=headers)
    with database.connect() as connection:
        assert not outbox.Inbox("billing").record(connection, duplicate)


@pytest.mark.parametrize(
    ("home", "statement"),
    [
        ("orders", "comment on table quorate.quorate_decisions is 'quorate-format 2'"),
        ("orders", "alter table quorate_txn comment 'quorate-format 2'"),
        ("stock", "comment on table quorate.quorate_txn is 'quorate-format 2'"),
        ("stock", "alter table quorate_registers comment 'quorate-format 2'"),
    ],
)
def test_coordinator_refuses_a_later_version(bank: Bank, home: str, statement: str) -> None:
    with coordinator_in(bank, home):
        (bank.pg_run if statement.startswith("comment") else bank.my_run)(statement)
    coordinator = coordinator_in(bank, home)
    with pytest.raises(ConfigurationError, match=r"the table quorate_\w+ has format version 2, expected 1"):
        coordinator.start()
    coordinator.close()
