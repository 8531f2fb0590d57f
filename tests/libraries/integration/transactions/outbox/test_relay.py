"""The relay and ``quorate outbox``, between real databases and a real broker that creates no topics by itself."""

import asyncio
import json
import socket
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch
from uuid import UUID, uuid4

import aiokafka
import confluent_kafka
import prometheus_client
import psutil
import pytest
from kafka import KafkaConsumer, TopicPartition
from scripts import metrics_reference
from tests.libraries.support.bank import until
from tests.libraries.support.outboxes import Database
from tests.support import snippets
from tests.support.clusters import running_cluster
from tests.support.commands import Commands
from tests.support.flaky_proxy import FlakyProxy
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, ServerProcess, free_ports

from quorate import optimistic, outbox
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.outbox import Backlog, Inbox, Relay
from quorate.testing import Kafka, KafkaService

PREFIX = "outbox.event."
TIMINGS = "quorate.outbox.core.timings"


@pytest.fixture(scope="module")
def kafka() -> Iterator[KafkaService]:
    with running_cluster(kafka=Kafka(1, config={"auto.create.topics.enable": "false"})) as cluster:
        yield cluster.kafka


@pytest.fixture
def order(kafka: KafkaService) -> str:
    """Return a new aggregate type, whose topic has one partition and a limit of 10,000 bytes."""
    name = uuid4().hex
    kafka.create_topic(PREFIX + name, 1, config={"max.message.bytes": 10_000})
    return name


def relay_of(database: Database, kafka: KafkaService, settings: dict[str, Any] | None = None) -> Relay:
    return Relay(database.url, {"bootstrap.servers": kafka.hosts, **(settings or {})}, poll_interval=0.02)


def first_copies(kafka: KafkaService, aggregate_type: str) -> list[str]:
    return list(dict.fromkeys((record.value or b"").decode() for record in kafka.records(PREFIX + aggregate_type)))


def drain(database: Database) -> None:
    backlog = Backlog(database.url)
    until(lambda: not backlog.status().pending, "the relay has handled all events", TIMEOUT_S, 0.05)


# ---- A function as the destination


@pytest.mark.slow
def test_a_function_gets_each_key_in_order_while_another_fails_or_hangs(database: Database) -> None:
    sent: list[outbox.PendingEvent] = []
    is_fixed = threading.Event()

    def send(event: outbox.PendingEvent) -> None:
        if event.aggregate_id == "hangs":
            is_fixed.wait(TIMEOUT_S)
        if (event.aggregate_id, event.json()) == ("fails", 1) and not is_fixed.is_set():
            raise SystemExit("down \0 🍎")
        sent.append(event)

    def numbers(key: str) -> list[int]:
        return [event.json() for event in sent if event.aggregate_id == key]

    ids = database.add("order", *((key, number) for number in range(3) for key in ("fails", "hangs")))
    with Relay(database.url, send=send) as relay:
        until(lambda: Backlog(database.url).status().failing and "has not been sent" in relay.error, "one key fails")
        database.add("order", ("works", 0))
        until(lambda: numbers("works"), "another key goes on")
        assert (numbers("fails"), numbers("hangs")) == ([0], [])
        is_fixed.set()
        drain(database)
    assert numbers("fails") == numbers("hangs") == [0, 1, 2]
    assert sent[0] == (ids[0], "order", "fails", "changed", b"0", {"id": ids[0], "type": "changed"})


@pytest.mark.slow
def test_a_task_waits_for_a_relay_with_a_function(postgres: Database, kafka: KafkaService, order: str) -> None:
    kafka.create_topic(PREFIX + "quorate.task", 1)
    postgres.add("quorate.task", (1, "task"))
    for send, error in (None, "cannot send tasks"), (lambda _: asyncio.sleep(0), "returned a coroutine"):
        with Relay(postgres.url, kafka.hosts, send=send) as relay:
            until(partial(lambda text: text in relay.error, error), "the task fails")
    postgres.add(order, (1, "event"))
    sent: list[outbox.PendingEvent] = []
    with Relay(postgres.url, kafka.hosts, send=sent.append):
        drain(postgres)
    assert ([event.payload for event in sent], first_copies(kafka, order)) == ([b"task"], ["event"])
    assert first_copies(kafka, "quorate.task") == []


# ---- Publishing


@pytest.mark.slow
def test_the_backlog_of_early_tables_survives_the_upgrade(database: Database, kafka: KafkaService, order: str) -> None:
    name, mark = ("postgresql", "-- PostgreSQL") if database.dialect == "postgresql" else ("mysql", "-- MySQL")
    database.drop()
    database.run(
        *Path(__file__).with_name("early_tables").joinpath(f"{name}.sql").read_text().split("\n\n"),
        "insert into quorate_inbox (consumer, id) values ('billing', 'seen')",
    )
    payloads = ['{"path": "C:\\\\temp"}', "订单 🍎"]
    with database.connect() as connection:
        columns = "(id, aggregatetype, aggregateid, type, payload, refused) values (%s, %s, '1', 'changed', %s, true)"
        for payload in payloads:
            connection.cursor().execute(f"insert into quorate_outbox {columns}", (str(uuid4()), order, payload))
        connection.commit()
    database.run(*snippets.snippet("../CHANGELOG.md", mark, "sql").split(";")[:-1], *outbox.ddl(database.dialect))
    database.add(order, (1, "new"))
    with relay_of(database, kafka):
        drain(database)
    assert first_copies(kafka, order) == [*payloads, "new"]
    with database.connect() as connection:
        assert not Inbox("billing").record(connection, "seen")


def test_the_cured_shop_of_the_readme_loses_no_update_and_announces_once(
    postgres: Database, kafka: KafkaService
) -> None:
    sell = snippets.run("../README.md", "def sell_fixed(", optimistic=optimistic, outbox=outbox)["sell_fixed"]
    kafka.create_topic(PREFIX + "sales", 1)
    postgres.run((ROOT / "examples/shop/schema.sql").read_text())
    try:
        with postgres.connect() as seller, ThreadPoolExecutor(1) as pool, postgres.connect() as rival:
            seller.autocommit = True  # As in examples/shop/shop.py.
            waiting = f"select 1 from pg_locks where pid = {seller.info.backend_pid} and not granted"
            rival.execute("update stock set amount = amount - 1, version = version + 1")
            sale = pool.submit(sell, seller, "apples")
            until(lambda: sale.done() or postgres.run(waiting), "the seller has read the old amount")
            rival.commit()
            sale.result(TIMEOUT_S)
        assert postgres.run("select amount from stock") == [8]
    finally:
        postgres.run("drop table stock")
    (event,) = postgres.payloads()
    with relay_of(postgres, kafka):
        drain(postgres)
    assert first_copies(kafka, "sales") == [event]


@pytest.mark.slow
def test_records_have_the_key_value_and_headers(database: Database, kafka: KafkaService, order: str) -> None:
    key = uuid4()
    ids = database.add(order, (7, b"\xff\0"), (7, "订单 🍎"), (7, ""), (7, None), (key, 0))
    with relay_of(database, kafka):
        drain(database)
    records = {
        tuple(map(tuple, record.headers)): (record.key, record.value) for record in kafka.records(PREFIX + order)
    }
    assert [records.pop((("id", one.encode()), ("type", b"changed"))) for one in ids] == [
        (b"7", b"\xff\0"),
        (b"7", "订单 🍎".encode()),
        (b"7", b""),
        (b"7", None),
        (str(key).encode(), b"0"),
    ]
    assert (records, database.payloads()) == ({}, [])


@pytest.mark.slow
def test_keys_go_to_the_partitions_of_javas_producer(postgres: Database, kafka: KafkaService) -> None:
    kafka.create_topic("shop.order", 3)
    postgres.add("order", *[(key, "relay") for key in range(6)])
    with Relay(postgres.url, kafka.hosts, topic_prefix="shop."):
        drain(postgres)
    for record in kafka.records("shop.order", at_least=6):
        assert kafka.produce("shop.order", "java", key=record.key)[0].partition == record.partition


def test_open_transaction_neither_blocks_nor_loses_its_lower_number(
    database: Database, kafka: KafkaService, order: str
) -> None:
    """MySQL scans a small table to delete most of its rows, unless it is told not to, and so waits for open rows."""
    with relay_of(database, kafka), database.connect() as slow, database.connect() as failed:
        outbox.add(slow, order, "slow", "created", "slow")
        outbox.add(failed, order, "failed", "created", "failed")
        for count in 1, 30:
            database.add(order, *[(key, "fast") for key in range(count)])
            outbox.add(slow, order, "slow", "changed", f"slow {count}")
            drain(database)
        failed.rollback()
        slow.commit()
        drain(database)
    assert first_copies(kafka, order) == ["fast", "slow", "slow 1", "slow 30"]


@pytest.mark.slow
def test_stop_interrupts_the_wait_for_kafka(postgres: Database) -> None:
    postgres.add("order", (1, "kept"))
    backlog = Backlog(postgres.url)
    relay = Relay(postgres.url, {"bootstrap.servers": "127.0.0.1:1", "delivery.timeout.ms": 0})
    relay.stop()
    with relay:
        until(lambda: backlog.status().relay, "the relay has the lease")
    until(lambda: "quorate-outbox" not in [thread.name for thread in threading.enumerate()], "the thread has ended")
    assert (postgres.payloads(), backlog.status().relay) == (["kept"], "")
    relay.stop()
    with pytest.raises(UsageError, match="has been started before"):
        relay.start()


@pytest.mark.slow
def test_stop_deletes_the_events_in_flight(postgres: Database, kafka: KafkaService, order: str) -> None:
    """Otherwise each deployment would cause duplicates."""
    postgres.add(order, (1, "a"))
    with (
        patch("quorate.outbox.relay._DRAIN_TIMEOUT", 10 * SECOND),
        kafka.faults.delay_response("Produce", 200, topic=PREFIX + order) as rule,
        relay_of(postgres, kafka),
    ):
        rule.wait()
    assert postgres.payloads() == []


@pytest.mark.slow
def test_standby_waits_for_the_lease(postgres: Database, kafka: KafkaService, order: str) -> None:
    postgres.add(order, (1, "a"))
    postgres.run("insert into quorate_outbox_lease values (1, 'frozen', 'infinity')")
    refused = "select 1 from pg_stat_activity where state = 'idle' and query like '%insert into quorate_outbox_lease%'"
    with Relay(postgres.url, kafka.hosts):
        until(lambda: postgres.run(refused), "the standby has tried to take the lease")
        assert first_copies(kafka, order) == []
        postgres.run("update quorate_outbox_lease set expires_at = now()")
        drain(postgres)
    assert first_copies(kafka, order) == ["a"]


# ---- Failures


@pytest.mark.slow
def test_unavailable_partition_holds_up_only_its_keys(database: Database, kafka: KafkaService) -> None:
    """The keys 1 and 0 belong to the partitions 1 and 0."""
    order, waiting = uuid4().hex, [str(number) for number in range(6)]
    kafka.create_topic(PREFIX + order, 2)
    database.add(order, *[(1, payload) for payload in waiting], (0, "a"), (0, "b"))
    settings = {"message.timeout.ms": 0, "retry.backoff.max.ms": 100}
    with (
        kafka.faults.error("Produce", "NOT_ENOUGH_REPLICAS", topic=PREFIX + order, partition=1, times=0) as rule,
        relay_of(database, kafka, settings),
    ):
        rule.wait()
        database.add(order, (0, "c"))
        until(lambda: database.payloads() == waiting, "the other key is published")
        rule.remove()
        drain(database)
    assert sorted(first_copies(kafka, order), key=str.isdigit) == [*"abc", *waiting]


@pytest.mark.slow
def test_pending_topic_is_reported_and_holds_up_no_other(postgres: Database, kafka: KafkaService, order: str) -> None:
    postgres.add("pending", (1, "waits"))
    settings = {"message.timeout.ms": 0, "topic.metadata.propagation.max.ms": 600_000}
    with patch(f"{TIMINGS}.LEASE", 200 * MILLISECOND), relay_of(postgres, kafka, settings) as relay:
        until(lambda: f"an event for {PREFIX}pending" in relay.error, "the relay reports the topic")
        postgres.add(order, (1, "a"), (1, "b"))
        until(lambda: postgres.payloads() == ["waits"], "the other topic is published")
        assert f"{PREFIX}pending" in relay.error


@pytest.mark.slow
def test_relay_that_cannot_reach_kafka_gives_up_the_lease(postgres: Database, kafka: KafkaService, order: str) -> None:
    postgres.add(order, (1, "a"), (1, "b"))
    nowhere = {"bootstrap.servers": "127.0.0.1:1", "message.timeout.ms": 0}
    with (
        patch(f"{TIMINGS}.LEASE", 500 * MILLISECOND),
        relay_of(postgres, kafka, nowhere),
    ):
        until(lambda: postgres.run("select 1 from quorate_outbox_lease"), "the first relay has taken the lease")
        with relay_of(postgres, kafka):
            drain(postgres)
    assert first_copies(kafka, order) == ["a", "b"]


@pytest.mark.slow
def test_relay_with_a_waiting_event_replaces_a_dead_one(database: Database, kafka: KafkaService, order: str) -> None:
    """The other relay has taken the lease while the event waited, and has died."""
    database.add("pending", (1, "waits"))
    settings = {"message.timeout.ms": 0, "topic.metadata.propagation.max.ms": 600_000}
    with patch(f"{TIMINGS}.LEASE", 200 * MILLISECOND), relay_of(database, kafka, settings) as relay:
        until(lambda: relay.error, "the relay reports the wait")
        database.run("update quorate_outbox_lease set holder = 'dead'")
        database.add(order, (1, "a"), (1, "b"))
        until(lambda: database.payloads() == ["waits"], "the other topic is published")


@pytest.mark.slow
def test_relay_that_cannot_reach_one_partition_gives_up_the_lease(postgres: Database, kafka: KafkaService) -> None:
    """Kafka keeps acknowledging its other events. The keys 1 and 0 belong to the partitions 1 and 0."""
    order = uuid4().hex
    kafka.create_topic(PREFIX + order, 2)
    postgres.add(order, (1, "waits"))
    with (
        patch.multiple(TIMINGS, LEASE=SECOND, TURN=SECOND),
        kafka.faults.error("Produce", "NOT_ENOUGH_REPLICAS", client="cut", partition=1, times=0) as rule,
        relay_of(postgres, kafka, {"client.id": "cut", "message.timeout.ms": 0}),
    ):
        rule.wait()
        with relay_of(postgres, kafka):
            until(
                lambda: postgres.add(order, (0, "more")) and "waits" not in postgres.payloads(), "the other publishes"
            )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("privileges", "message"), [("select, update", "permission denied"), ("all", "row-level security")]
)
def test_relay_that_cannot_delete_reports_that(
    postgres: Database, kafka: KafkaService, order: str, privileges: str, message: str
) -> None:
    postgres.add(order, (1, "a"))
    postgres.run(
        "create role relay",
        "grant all on quorate_outbox_lease to relay",
        f"grant {privileges} on quorate_outbox to relay",
        "create policy reads on quorate_outbox for select using (true)",
        f"alter table quorate_outbox {'enable' if privileges == 'all' else 'disable'} row level security",
    )
    try:
        with Relay(f"{postgres.url}?options=-c%20role%3Drelay", kafka.hosts) as relay:
            until(lambda: message in relay.error, "the relay reports the cause")
    finally:
        postgres.run("drop owned by relay", "drop role relay")
    assert len(kafka.records(PREFIX + order)) <= 1


def test_failed_event_is_kept_and_holds_back_its_key(postgres: Database, kafka: KafkaService, order: str) -> None:
    postgres.add(order, (1, "first"), (1, "second"))
    rule = kafka.faults.error("Produce", "UNKNOWN_SERVER_ERROR", topic=PREFIX + order)
    with relay_of(postgres, kafka):
        drain(postgres)
    assert rule.fired
    assert (first_copies(kafka, order), postgres.payloads()) == (["first", "second"], [])


@pytest.mark.slow
def test_events_wait_while_kafka_is_down(postgres: Database, kafka: KafkaService, order: str) -> None:
    postgres.add(order, (1, "first"), (1, "second"))
    kafka.members[0].stop()
    with relay_of(postgres, kafka, {"message.timeout.ms": 2000}) as relay:
        try:
            until(lambda: "Kafka has not acknowledged" in relay.error, "the relay reports the failure")
            assert Backlog(postgres.url).status().pending == 2
        finally:
            kafka.members[0].start()
        drain(postgres)
        until(lambda: not relay.error, "the relay has recovered")
    assert first_copies(kafka, order) == ["first", "second"]


@pytest.mark.slow
def test_relay_reconnects_to_the_database(database: Database, kafka: KafkaService, order: str) -> None:
    target = f"127.0.0.1:{database.server.port}"
    with FlakyProxy(chance=0) as proxy:
        proxy.target, url = target, database.url.replace(target, proxy.address)
        with Relay(url, kafka.hosts, poll_interval=0.02) as relay:
            database.add(order, (1, "before"))
            drain(database)
            proxy.chance = 1
            until(lambda: relay.error.startswith("the outbox's database: "), "the relay reports the failure")
            database.add(order, (1, "during"))
            assert [one.samples[0].value for one in Backlog(url).collect()] == [0]
            proxy.chance = 0
            drain(database)
            until(lambda: not relay.error, "the relay has recovered")
    assert first_copies(kafka, order) == ["before", "during"]


@pytest.mark.slow
def test_standby_forgets_an_error_of_the_database(postgres: Database, kafka: KafkaService) -> None:
    postgres.add("order", (1, "a"))
    postgres.run("drop table quorate_outbox_lease")
    with relay_of(postgres, kafka) as relay:
        until(lambda: relay.error, "the relay misses a table")
        postgres.run(*outbox.ddl("postgresql"), "insert into quorate_outbox_lease values (1, 'other', 'infinity')")
        until(lambda: not relay.error, "the standby has recovered")


@pytest.mark.slow
def test_relay_and_health_follow_a_switchover(
    postgres: Database, kafka: KafkaService, order: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """New connections reach other tables, while the old connection stays open."""
    monkeypatch.setattr("quorate.outbox.relay._CONNECTION_LIFETIME", SECOND)
    postgres.add(order, (1, "old"), (1, "older"))
    postgres.run("create schema green", "set search_path = green", *outbox.ddl("postgresql"))
    try:
        with relay_of(postgres, kafka):
            drain(postgres)
            monkeypatch.setenv("PGOPTIONS", "-c search_path=green")
            postgres.add(order, (1, "new"))
            drain(postgres)
    finally:
        monkeypatch.undo()
        postgres.run("drop schema green cascade")
    assert first_copies(kafka, order) == ["old", "older", "new"]


@pytest.mark.slow
def test_relay_publishes_while_its_next_connection_hangs(
    postgres: Database, kafka: KafkaService, order: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.outbox.relay._CONNECTION_LIFETIME", 100 * MILLISECOND)
    target = f"127.0.0.1:{postgres.server.port}"
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        url = postgres.url.replace(target, f"127.0.0.1:{silent.getsockname()[1]},{target}")
        with Relay(f"{url}?connect_timeout=3600", kafka.hosts):
            until(lambda: Backlog(postgres.url).status().relay, "the relay has connected to the second host")
            silent.listen()
            with silent.accept()[0]:
                postgres.add(order, (1, "a"))
                drain(postgres)


@pytest.mark.slow
def test_demoted_mysql_primary_is_unhealthy(mysql: Database) -> None:
    """Its outbox stays empty, while the application writes to another server."""
    mysql.run("set global read_only = 1")
    try:
        assert "read-only" in Backlog(mysql.url).problem()
    finally:
        mysql.run("set global read_only = 0")


# ---- Failing events


@pytest.mark.slow
def test_failing_events_block_only_their_keys(database: Database, kafka: KafkaService, order: str) -> None:
    """The producer refuses the first event. The broker refuses the second, with the others in its batch."""
    ids = database.add(order, (1, "x" * 1_100_000), (2, "y" * 20_000), (1, "after x"), (2, "after y"), (3, "other"))
    commands, backlog = Commands("--database", database.url), Backlog(database.url)
    with patch(f"{TIMINGS}.TOPIC_RETRY", 0), relay_of(database, kafka, {"linger.ms": 100}):
        until(lambda: (now := backlog.status()).pending == 4 and now.failing == 2, "the other key is published")
        assert first_copies(kafka, order) == ["other"]
        assert "MSG_SIZE_TOO_LARGE" in backlog.problem(max_age=0)

        code, output, _ = commands.run("outbox", "status", "--json")
        listed = [(one["id"], one["aggregate_id"], one["size"]) for one in json.loads(output)["failing_events"]]
        assert (code, listed) == (1, [(ids[0], "1", 1_100_000), (ids[1], "2", 20_000)])
        text = commands.run("outbox", "status")[1].decode()
        assert (ids[0] in text, text.count("MSG_SIZE_TOO_LARGE")) == (True, 2)

        assert "is not the id of a failing event" in commands.error("outbox", "discard", ids[0], ids[2], status=2)
        assert commands.output("outbox", "discard", ids[0].upper()) == b"discarded 1 event\n"
        until(lambda: backlog.status().pending == 2, "the first key is published", TIMEOUT_S)
        database.run(f"update quorate_outbox set payload = 'y' where id = '{ids[1]}'")
        drain(database)
    assert first_copies(kafka, order) == ["other", "after x", "y", "after y"]
    assert commands.output("outbox", "status").startswith(b"pending  0\nfailing  0\n")


@pytest.mark.slow
def test_relay_recovers_from_a_denial(postgres: Database, kafka: KafkaService, order: str) -> None:
    postgres.add(order, (1, "first"), (1, "second"))
    with (
        kafka.faults.error("Produce", "TOPIC_AUTHORIZATION_FAILED", topic=PREFIX + order, times=2),
        relay_of(postgres, kafka, {"topic.metadata.refresh.interval.ms": 100}),
    ):
        drain(postgres)
    assert first_copies(kafka, order) == ["first", "second"]


@pytest.mark.slow
def test_relay_recovers_from_a_missing_topic(postgres: Database, kafka: KafkaService, order: str) -> None:
    postgres.add("missing", (1, "first"), (1, "second"), *[(key, "first") for key in range(2, 40)])
    postgres.add("n" * 255, (1, "invalid"))
    postgres.add(order, (1, "other"))
    backlog = Backlog(postgres.url)
    with relay_of(postgres, kafka, {"topic.metadata.propagation.max.ms": 100}):
        until(lambda: (now := backlog.status()).pending == 41 and now.failing == 40, "both topics fail", TIMEOUT_S)
        kafka.create_topic(PREFIX + "missing", 1)
        until(lambda: postgres.payloads() == ["invalid"], "the new topic is published", TIMEOUT_S)
    assert (first_copies(kafka, "missing"), first_copies(kafka, order)) == (["first", "second"], ["other"])


@pytest.mark.slow
def test_series_above_the_topics_limit_is_published(postgres: Database, kafka: KafkaService, order: str) -> None:
    payloads = [f"{number:200}" for number in range(60)]
    postgres.add(order, *[(1, payload) for payload in payloads])
    with relay_of(postgres, kafka, {"linger.ms": 100}):
        drain(postgres)
    assert first_copies(kafka, order) == payloads


@pytest.mark.slow
def test_health_and_metrics_follow_the_oldest_event(database: Database) -> None:
    backlog = Backlog(database.url)
    assert backlog.problem(max_age=0) == ""
    database.add("order", (1, "old"), (2, "failing"), (2, "blocked"))
    database.run("update quorate_outbox set created_at = created_at - interval '1' hour where payload = 'old'")
    assert backlog.problem().startswith("an event of order has waited for 3")
    assert backlog.problem(max_age=7200) == ""
    commands = Commands("--database", database.url)
    assert [commands.run("outbox", "status", *options)[0] for options in ([], ["--max-age=2h"])] == [1, 0]
    database.run("update quorate_outbox set error = 'too large' where payload = 'failing'")
    registry = prometheus_client.CollectorRegistry()
    registry.register(backlog)
    values = {one.name.removeprefix("quorate_outbox_"): one.samples[0].value for one in registry.collect()}
    assert 3600 <= values.pop("oldest_pending_age_seconds") < 7200
    assert values == {"up": 1, "pending_events": 3, "failing_events": 1}


# ---- The process


@pytest.mark.slow
def test_relay_command(postgres: Database, kafka: KafkaService, order: str, tmp_path: Path) -> None:
    def get(path: str) -> tuple[int, str]:
        try:
            with urllib.request.urlopen(f"http://{address}{path}", timeout=TIMEOUT_S) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read().decode()
        except OSError:
            return 0, ""

    address, settings = f"127.0.0.1:{free_ports(1)[0]}", tmp_path / "producer.properties"
    settings.write_text(f"bootstrap.servers={kafka.hosts}\nacks=all\n")
    commands = Commands("--database", postgres.url.replace("@", ":s3cr3t@"), "--producer-config", str(settings))
    process = ServerProcess(commands.command("outbox", "relay", "--http", address), tmp_path / "log")
    postgres.drop()
    process.start()
    try:
        until(lambda: get("/health")[0] == 503, "the relay misses its tables", TIMEOUT_S)
        assert "quorate outbox ddl" in json.loads(get("/health")[1])["error"]
        assert "\nquorate_outbox_up 0" in get("/metrics")[1]
        postgres.run(*outbox.ddl("postgresql"))
        postgres.add(order, (1, "a"))
        drain(postgres)
        until(lambda: get("/health")[0] == 200, "the relay has recovered")
        assert "\nquorate_outbox_pending_events 0" in get("/metrics")[1]
        exported = metrics_reference.families(get("/metrics")[1])
        assert exported.keys() == metrics_reference.documented(metrics_reference.RELAY)
        assert get("/")[0] == 404
        shown = " ".join(psutil.Process(process.pid).cmdline())
    finally:
        status = process.stop()
    assert (status, first_copies(kafka, order)) == (0, ["a"])
    assert "s3cr3t" not in shown + process.output()


# ---- The inbox's ids


def with_confluent_kafka(hosts: str, topic: str, count: int) -> list[Any]:
    with closing(confluent_kafka.Consumer({"bootstrap.servers": hosts, "group.id": topic})) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
        return consumer.consume(count, TIMEOUT_S)


def with_kafka_python(hosts: str, topic: str, count: int) -> list[Any]:
    with closing(KafkaConsumer(bootstrap_servers=hosts, auto_offset_reset="earliest")) as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        return [next(consumer) for _ in range(count)]


async def with_aiokafka(hosts: str, topic: str, count: int) -> list[Any]:
    consumer = aiokafka.AIOKafkaConsumer(topic, bootstrap_servers=hosts, auto_offset_reset="earliest")
    await consumer.start()
    try:
        return [await consumer.getone() for _ in range(count)]
    finally:
        with suppress(asyncio.CancelledError):
            await consumer.stop()


@pytest.mark.slow
def test_each_clients_messages_have_the_same_ids(postgres: Database, kafka: KafkaService, order: str) -> None:
    topic, event_id = PREFIX + order, str(uuid4())
    values: list[str | bytes | None] = [event_id, event_id, "17", "17", b"\xff", None]
    for value in values:
        kafka.produce(topic, "value", headers={"id": value})
    kafka.produce(topic, "value")
    inbox, where = Inbox("billing"), (kafka.hosts, topic, 7)
    clients = with_confluent_kafka(*where), with_kafka_python(*where), asyncio.run(with_aiokafka(*where))
    with postgres.connect() as connection:
        found = [[inbox.record(connection, message) for message in messages] for messages in clients]
        assert found == [[True, False, *[True] * 5], [False] * 7, [False] * 7]
        assert inbox.record(connection, clients[1][0]._replace(topic="another"))
        # An earlier version has recorded only the UUID.
        assert Inbox("shipping").record(connection, UUID(event_id))
        assert not Inbox("shipping").record(connection, clients[0][0])
        # A topic that is created again has other records at the same offsets.
        last = clients[1][-1]
        assert inbox.record(connection, last._replace(timestamp=last.timestamp + 1))


@pytest.mark.slow
def test_error_of_confluent_kafka_is_no_message(kafka: KafkaService, order: str) -> None:
    settings = {"bootstrap.servers": kafka.hosts, "group.id": order, "enable.partition.eof": True}
    with closing(confluent_kafka.Consumer(settings)) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(PREFIX + order, 0, 0)])
        with pytest.raises(ValueError, match="the message is the error _PARTITION_EOF"):
            Inbox("billing").record(None, consumer.poll(TIMEOUT_S))


@pytest.mark.slow
def test_rows_that_the_producer_rejects_block_only_their_keys(mysql: Database, kafka: KafkaService, order: str) -> None:
    """MySQL before 8.0.16 ignores the constraints that would reject these rows."""
    mysql.run(
        "alter table quorate_outbox drop constraint quorate_outbox_aggregatetype_fits_topic, "
        "drop constraint quorate_outbox_headers_are_object",
        "insert into quorate_outbox (id, aggregatetype, aggregateid, type, headers) "
        f"values (uuid(), concat('a', char(0)), '1', 'changed', null), (uuid(), '{order}', '1 ', 'changed', '[]')",
    )
    with relay_of(mysql, kafka):
        until(lambda: Backlog(mysql.url).status().failing == 2, "both rows have failed")
        mysql.add(order, (1, "next"))
        until(lambda: first_copies(kafka, order) == ["next"], "the other key is published")
