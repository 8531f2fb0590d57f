"""Consumers that race, and the removal of old ids. ``test_relay`` has the messages of the Kafka clients."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import pytest
from tests.libraries.support.bank import INNODB_SECONDS, until
from tests.libraries.support.outboxes import Database

from quorate.outbox import Inbox


def add_old(database: Database, count: int, consumer: str = "billing") -> None:
    rows = ", ".join(f"('{consumer}', 'old {number}', '2020-01-01')" for number in range(count))
    database.run(f"insert into quorate_inbox values {rows}")


@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_one_of_two_racing_consumers_applies_the_event(database: Database, end: str) -> None:
    waiting = "select 1 from information_schema.innodb_trx where trx_state = 'LOCK WAIT'"
    if database.dialect == "postgresql":
        waiting = "select 1 from pg_locks where not granted"
    with ThreadPoolExecutor() as pool, database.connect() as second, database.connect() as first:
        assert Inbox("billing").record(first, "a")
        is_new = pool.submit(Inbox("billing").record, second, "a")
        until(lambda: database.run(waiting), "the second consumer waits", pause=INNODB_SECONDS)
        getattr(first, end)()
        assert is_new.result() == (end == "rollback")
        second.commit()
    assert database.received() == ["a"]


@pytest.mark.slow
def test_ids_and_consumers_are_compared_exactly(database: Database) -> None:
    names = ["a", "A", "a ", "á", "🍎" * 255, "🍎" * 254 + "🍏"]
    with database.connect() as connection:
        assert all(Inbox("billing").record(connection, name) for name in names)
        assert all(Inbox(name).record(connection, "a") for name in names)


def test_only_old_ids_of_this_consumer_are_removed(database: Database) -> None:
    add_old(database, 250)
    add_old(database, 1, "shipping")
    inbox, counts = Inbox("billing"), []
    with database.connect() as connection:
        for name in "ab":
            inbox.record(connection, name)
            connection.commit()
            counts.append(len(database.received()))
        assert (counts, database.received()) == ([52, 3], ["a", "b", "old 0"])
        assert inbox.record(connection, "old 0")


@pytest.mark.slow
def test_removal_is_rare_once_it_has_caught_up(postgres: Database) -> None:
    inbox = Inbox("billing", retention=timedelta(days=1000))
    with postgres.connect() as connection:
        inbox.record(connection, "a")
        add_old(postgres, 1)
        inbox.record(connection, "b")
        assert not inbox.record(connection, "old 0")


@pytest.mark.slow
def test_ids_can_be_kept_for_ever(database: Database) -> None:
    add_old(database, 1)
    with database.connect() as connection:
        assert Inbox("billing", retention=timedelta.max).record(connection, "a")
        connection.commit()
    assert database.received() == ["a", "old 0"]


@pytest.mark.slow
@pytest.mark.parametrize("old", [3, 300])
def test_removal_neither_waits_nor_makes_others_wait(database: Database, old: int) -> None:
    """All transactions are in one thread, so a wait would fail. A second removal locks only the gap after "old 0"."""
    add_old(database, old)
    with database.connect() as first, database.connect() as second, database.connect() as third:
        connections = [first, second, third]
        timeout = "lock_timeout = 9000" if database.dialect == "postgresql" else "innodb_lock_wait_timeout = 9"
        for connection in connections:
            connection.cursor().execute(f"set {timeout}")
        for number, name in enumerate(["a", "z", "old 2a", "old", "p", "old 1a"]):
            assert Inbox("billing").record(connections[number % 3], name)
        for connection in connections:
            connection.commit()
    assert sum(not name[-1].isdigit() for name in database.received()) == 6
    assert len(database.received()) <= 6 + max(old - 200, 0)


def test_invalid_arguments() -> None:
    with pytest.raises(ValueError, match="consumer has 0 characters"):
        Inbox("")
    with pytest.raises(ValueError, match="retention is 0:00:00, expected a positive time"):
        Inbox("billing", retention=timedelta(0))
    cases: list[tuple[Any, str]] = [("x" * 256, "the id has 256 characters"), (b"id", "the message is of type bytes")]
    for message, text in cases:
        with pytest.raises((TypeError, ValueError), match=text):
            Inbox("billing").record(None, message)
