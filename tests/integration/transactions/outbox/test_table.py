"""The relay's statements, one step at a time. ``test_relay`` has the whole relay."""

import select
import socket
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from unittest.mock import patch

import pytest
from tests.support.bank import until
from tests.support.commands import TIMEOUT_S
from tests.support.outboxes import Database

from quorate import outbox
from quorate.common.time_units import MILLISECOND
from quorate.outbox.table import Table, parse_url


@contextmanager
def table_of(database: Database) -> Iterator[Table]:
    with closing(Table(parse_url(database.url))) as table:
        yield table


def test_lease_has_one_holder_until_it_expires(database: Database) -> None:
    with table_of(database) as table:
        assert [table.take_lease(name, 3600) for name in "ab"] == [True, False]
        assert [table.take_lease(name, -1) for name in "babb"] == [False, True, True, True]
        assert [table.take_lease(name, 3600) for name in "ba"] == [True, False]
    assert outbox.Backlog(database.url).status().relay == "b"


def test_reused_sequence_number_is_another_event(database: Database) -> None:
    """A database that is restored, or a replica that is promoted, assigns the lost numbers again."""
    database.add("order", (1, "new"))
    with table_of(database) as table:
        (event,) = table.oldest()
        lost = event._replace(id="00000000-0000-0000-0000-000000000000")
        table.refuse(lost, "too large")
        table.delete([lost])
        assert (table.oldest([lost]), table.oldest([event])) == ([event], [])


def test_batch_has_a_limited_size_and_takes_two_queries(database: Database) -> None:
    payloads = ["small", None, *[letter * (3 << 20) for letter in "abcd"]]
    database.add("order", *enumerate(payloads))
    with table_of(database) as table, patch.object(table, "query", wraps=table.query) as query:
        assert [event.payload for event in table.oldest()] == payloads[:5]
    assert query.call_count == 2


def test_update_counts_a_row_that_it_leaves_unchanged(mysql: Database) -> None:
    """While an event waits, each renewal sets the same end of the lease."""
    with table_of(mysql) as table:
        assert table.take_lease("a", 5)
        assert table.execute("update quorate_outbox_lease set holder = 'a'") == 1


def test_relay_does_not_fail_a_serializable_transaction(postgres: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """A serializable read of the outbox would put the application's transaction between two conflicts."""
    monkeypatch.setenv("PGOPTIONS", "-c default_transaction_isolation=serializable")
    with table_of(postgres) as table, postgres.connect() as connection:
        connection.execute("select * from quorate_inbox")
        postgres.run("insert into quorate_inbox values ('billing', 'a')")
        assert table.oldest() == []
        outbox.add(connection, "order", 1, "created", None)
        connection.commit()


def test_events_are_text_in_any_encoding(postgres: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """With SQL_ASCII, which initdb chooses in the C locale, psycopg returns bytes."""
    postgres.add("order", (1, "订单"))
    monkeypatch.setenv("PGCLIENTENCODING", "SQL_ASCII")
    with table_of(postgres) as table:
        assert [event[2:6] for event in table.oldest()] == [("order", "1", "changed", "订单")]


def test_rows_from_plain_sql_can_be_read_and_discarded(mysql: Database) -> None:
    """MariaDB's utf8mb4 allows surrogates, which are not valid UTF-8."""
    event_id = "ABCDEF00-0000-0000-0000-000000000000"
    replaced = "\N{REPLACEMENT CHARACTER}" * 3
    data = "eda080" if mysql.dialect == "mariadb" else replaced.encode().hex()
    mysql.run(
        "insert into quorate_outbox (id, aggregatetype, aggregateid, type, payload) "
        f"values ('{event_id}', 'order', '1', 'changed', x'{data}')"
    )
    with table_of(mysql) as table:
        (event,) = table.oldest()
        table.refuse(event, "too large")
    assert event.payload == replaced
    assert outbox.Backlog(mysql.url).discard([event_id]) == 1


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has TCP_USER_TIMEOUT")
def test_session_ends_if_the_relay_stops_reading(postgres: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """The statement's snapshot would hold up vacuum, and each "create index concurrently" in the database."""
    monkeypatch.setattr("quorate.outbox.table._SERVER_TIMEOUT", 500 * MILLISECOND)
    with table_of(postgres) as table:
        session = f"select 1 from pg_stat_activity where pid = {table._connection.info.backend_pid}"
        table.execute("set statement_timeout = 0")
        table._connection.pgconn.send_query(b"select repeat('x', 10000) from generate_series(1, 10000)")
        until(lambda: not postgres.run(session), "the server has ended the session", pause=0.1)


def test_server_ends_a_statement_that_waits_for_a_lock(postgres: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """A backend that waits does not notice that its client has left, so each attempt would use up a connection."""
    monkeypatch.setattr("quorate.outbox.table._SERVER_TIMEOUT", 100 * MILLISECOND)
    with postgres.connect() as migration:
        migration.execute("lock table quorate_outbox")
        with table_of(postgres) as table, pytest.raises(outbox.DatabaseError, match="statement timeout"):
            table.oldest()


def test_relay_cannot_sleep_while_a_silent_transaction_is_open(postgres: Database) -> None:
    with table_of(postgres) as table, postgres.connect() as connection:
        outbox.add(connection, "order", 1, "created", None)
        assert not table.fall_asleep()


def test_transactions_notify_only_while_a_relay_sleeps(postgres: Database) -> None:
    with table_of(postgres) as table, postgres.connect() as listener:
        listener.execute("listen quorate_outbox")
        listener.commit()
        for change in table.fall_asleep, table.stay_awake:
            change()
            postgres.add("order", (1, None))
            postgres.run("notify quorate_outbox, 'marker'")
        received = [one.payload for one in listener.notifies(timeout=TIMEOUT_S, stop_after=3)]
        assert received == ["", "marker", "marker"]


def test_notification_that_arrives_with_a_response_is_not_lost(postgres: Database) -> None:
    stop, signal = socket.socketpair()
    with stop, signal, table_of(postgres) as table:
        assert table.fall_asleep()
        postgres.add("order", (1, None))
        assert select.select([table._connection], [], [], TIMEOUT_S)[0]
        table.query("select 1")
        table.wait(3600, stop.fileno())
