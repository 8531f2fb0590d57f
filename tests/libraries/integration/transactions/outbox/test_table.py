"""The relay's statements, one step at a time. ``test_relay`` has the whole relay."""

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from unittest.mock import patch

import psutil
import pytest
from tests.libraries.support.bank import until
from tests.libraries.support.outboxes import Database

from quorate import outbox
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.outbox.core.messages import LongPoll, Read, Survey
from quorate.outbox.database import parse_database
from quorate.outbox.table import Table, open_table

ALL = Read((), (), 0, None, 500, 0)


@contextmanager
def table_of(database: Database) -> Iterator[Table]:
    with closing(open_table(parse_database(database.url))) as table:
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
        (event,) = table.read(ALL).events
        lost = event._replace(id="00000000-0000-0000-0000-000000000000")
        table.record_error([lost], "too large")
        table.delete([lost])
        assert table.read(ALL).events == [event]


@pytest.mark.slow
def test_batch_has_a_limited_size_and_takes_two_queries(database: Database) -> None:
    payloads = [b"small", None, *[bytes([letter]) * (1 << 20) for letter in b"abcd"]]
    database.add("order", *enumerate(payloads))
    with table_of(database) as table, patch.object(table, "query", wraps=table.query) as query:
        assert [event.payload for event in table.read(ALL).events] == payloads[:5]
    assert query.call_count == 2


def test_long_poll_ends_at_its_timeout_or_at_a_commit(postgres: Database) -> None:
    """If it missed either one, the server's statement timeout would raise an error."""
    with table_of(postgres) as table, postgres.connect() as connection, ThreadPoolExecutor() as threads:
        assert table.read(ALL).can_long_poll
        table.long_poll(LongPoll(0, MILLISECOND))
        poll = threads.submit(table.long_poll, LongPoll(0, 3600 * SECOND))
        outbox.add(connection, "order", 1, "created", None)
        until(lambda: postgres.run("select 1 from pg_stat_activity where wait_event = 'PgSleep'"), "the poll waits")
        assert not poll.done()
        connection.commit()
        poll.result()


def test_long_poll_needs_the_privilege_for_plpgsql(postgres: Database) -> None:
    with table_of(postgres) as table, table._connection.transaction(force_rollback=True):
        table.execute("revoke usage on language plpgsql from public; set local role pg_read_all_data")
        assert not table.read(ALL).can_long_poll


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
        assert table.read(ALL).events == []
        outbox.add(connection, "order", 1, "created", None)
        connection.commit()


@pytest.mark.slow
def test_events_are_text_in_any_encoding(postgres: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """With SQL_ASCII, which initdb chooses in the C locale, psycopg returns bytes."""
    postgres.add("order", ("订单", None))
    monkeypatch.setenv("PGCLIENTENCODING", "SQL_ASCII")
    with table_of(postgres) as table:
        assert [event.key for event in table.read(ALL).events] == [("order", "订单")]


def test_rows_from_plain_sql_can_be_read_and_discarded(mysql: Database) -> None:
    """MariaDB's utf8mb4 allows surrogates, which are not valid UTF-8."""
    event_id = "ABCDEF00-0000-0000-0000-000000000000"
    replaced = "\N{REPLACEMENT CHARACTER}" * 3
    data = "eda080" if mysql.dialect == "mariadb" else replaced.encode().hex()
    mysql.run(
        "insert into quorate_outbox (id, aggregatetype, aggregateid, type, payload) "
        f"values ('{event_id}', 'order', x'{data}', 'changed', null)"
    )
    with table_of(mysql) as table:
        (event,) = table.read(ALL).events
        table.record_error([event], "too large")
        assert not table.read(ALL._replace(path=event.key[:1], excluded=event.key[1:])).events
    assert outbox.Backlog(mysql.url).status().failing_events[0].aggregate_id == replaced
    assert outbox.Backlog(mysql.url).discard([event_id]) == 1


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has TCP_USER_TIMEOUT")
def test_session_ends_if_the_relay_stops_reading(postgres: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """The statement's snapshot would hold up vacuum, and each "create index concurrently" in the database."""
    monkeypatch.setattr("quorate.outbox.table._SERVER_TIMEOUT", 500 * MILLISECOND)
    with table_of(postgres) as table:
        session = f"select 1 from pg_stat_activity where pid = {table._connection.info.backend_pid}"
        sql = "set local statement_timeout = 0; select repeat('x', 10000) from generate_series(1, 10000)"
        table._connection.pgconn.send_query((vars(table)["_preamble"] + sql).encode())
        until(lambda: not postgres.run(session), "the server has ended the session", pause=0.1)


@pytest.mark.slow
def test_server_ends_a_statement_that_waits_for_a_lock(postgres: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """A backend that waits does not notice that its client has left, so each attempt would use up a connection."""
    monkeypatch.setattr("quorate.outbox.table._SERVER_TIMEOUT", 100 * MILLISECOND)
    with postgres.connect() as migration:
        migration.execute("lock table quorate_outbox")
        with table_of(postgres) as table, pytest.raises(outbox.DatabaseError, match="statement timeout"):
            table.read(ALL)


@pytest.mark.slow
def test_wait_for_a_frozen_backend_ends(postgres: Database) -> None:
    """The kernel still acknowledges each packet, so no timeout of TCP ends the wait."""
    with table_of(postgres) as table, patch("quorate.outbox.table.TIMEOUT", 200 * MILLISECOND):
        backend = psutil.Process(table._connection.info.backend_pid)
        backend.suspend()
        try:
            with pytest.raises(outbox.DatabaseError, match="no response within"):
                table.read(ALL)
        finally:
            backend.resume()


def test_read_selects_exactly_its_lane(database: Database) -> None:
    names = ["a", "a ", "A", "%s'\\,", "NULL"]
    database.add("order", *[(name, None) for name in names])
    database.add("other", ("b", None))
    with table_of(database) as table:

        def keys(read: Read) -> list[str]:
            return [event.key[1] for event in table.read(read).events]

        for name in names:
            assert keys(ALL._replace(path=("order", name))) == [name]
            assert keys(ALL._replace(path=("order",), excluded=[one for one in names if one != name])) == [name]
        assert keys(ALL._replace(after=1, until=3)) == names[1:3]
        with patch("quorate.outbox.table._SCAN_MAX", 1):
            for horizon in 0, 3, 6, 100:
                assert keys(ALL._replace(excluded=["order"], horizon=horizon)) == ["b"]
                assert keys(ALL._replace(path=("none",), horizon=horizon)) == []


def test_survey_lists_a_writer_until_it_ends_and_no_reader(database: Database) -> None:
    with table_of(database) as table, database.connect() as writer, database.connect() as reader:
        reader.cursor().execute("select * from quorate_outbox")
        outbox.add(writer, "order", 1, "created", None)
        database.add("order", (1, None))
        first = table.survey(Survey(0, 2, 0))
        assert (len(first.writers), first.last, first.source) == (1, 2, table.read(ALL).source)
        assert [event.number for event in table.read(ALL).events] == [2]
        writer.commit()
        assert not table.survey(Survey(0, 2, 2)).writers


def test_writer_keeps_its_name_when_it_is_prepared(postgres: Database) -> None:
    with table_of(postgres) as table, postgres.connect() as writer:
        writer.tpc_begin("outbox")
        outbox.add(writer, "order", 1, "created", None)
        before = table.survey(Survey(0, 2, 2)).writers
        writer.tpc_prepare()
        after = table.survey(Survey(0, 2, 2)).writers
        writer.tpc_commit()
    assert before == after != frozenset()


@pytest.mark.slow
def test_postgresql_reads_a_batch_without_scanning_the_backlog(postgres: Database) -> None:
    """An outbox grows and shrinks faster than its statistics change."""
    insert = (
        "insert into quorate_outbox (id, aggregatetype, aggregateid, type) "
        "select gen_random_uuid(), '{}', n, 'created' from generate_series(1, {}) n"
    ).format
    postgres.run(
        "alter table quorate_outbox set (autovacuum_enabled = false)",
        insert("old", 1000),
        "analyze quorate_outbox",
        insert("order", 10_000),
    )
    with table_of(postgres) as table:
        table.execute("begin")
        assert table.read(ALL._replace(path=("order",), excluded=["1", "2"])).more
        [(rows,)] = table.query(
            "select seq_tup_read + idx_tup_fetch from pg_stat_xact_user_tables where relid = 'quorate_outbox'::regclass"
        )
    assert rows < 2000


@pytest.mark.slow
def test_large_changes_wait_for_no_open_transaction(mysql: Database) -> None:
    """MariaDB turns a list of 1,000 values into a subquery, and then scans the table."""
    mysql.add("order", *[(1, None)] * 1100)
    with table_of(mysql) as table, mysql.connect() as writer:
        outbox.add(writer, "order", 1, "created", "open")
        table.execute("set innodb_lock_wait_timeout = 1")
        events = table.read(ALL._replace(limit=2000)).events
        table.record_error(events, "timed out")
        table.delete(events)
        writer.commit()
    assert mysql.payloads() == ["open"]


def test_discard_spares_another_event_with_the_same_number(database: Database) -> None:
    """Behind a pooler, a failover can come between its query and its delete."""
    ids = database.add("order", (1, "kept"))
    database.run("update quorate_outbox set error = 'too large'")
    execute = Table.execute

    def after_failover(table: Table, sql: str, *parameters: object) -> int:
        database.run("update quorate_outbox set id = '00000000-0000-0000-0000-000000000001'")
        return execute(table, sql, *parameters)

    with patch.object(Table, "execute", after_failover):
        assert outbox.Backlog(database.url).discard(ids) == 0
    assert database.payloads() == ["kept"]
