"""The relay and ``quorate outbox``, between real databases and a real broker that creates no topics by itself."""

import asyncio
import json
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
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
from tests.support.bank import until
from tests.support.clusters import running_cluster
from tests.support.commands import TIMEOUT_S, Commands
from tests.support.flaky_proxy import FlakyProxy
from tests.support.outboxes import Database
from tests.support.processes import ServerProcess, free_ports

from quorate import outbox
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.outbox import Backlog, Inbox, Relay
from quorate.outbox.publisher import Publisher
from quorate.outbox.table import Event, Table
from quorate.testing import Kafka, KafkaService

PREFIX = "outbox.event."
NEVER = 3600
"""A poll interval with which only a notification can wake the relay."""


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


# ---- Publishing


def test_records_have_the_key_value_and_headers(database: Database, kafka: KafkaService, order: str) -> None:
    key = uuid4()
    ids = database.add(order, (7, {"item": "苹果"}), (7, "订单 🍎"), (7, ""), (7, None), (key, 0))
    with relay_of(database, kafka):
        drain(database)
    records = {
        tuple(map(tuple, record.headers)): (record.key, record.value) for record in kafka.records(PREFIX + order)
    }
    assert [records.pop((("id", one.encode()), ("type", b"changed"))) for one in ids] == [
        (b"7", json.dumps({"item": "苹果"}).encode()),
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


def test_notification_wakes_the_relay(postgres: Database, kafka: KafkaService, order: str) -> None:
    asleep = "select 1 from pg_locks where locktype = 'advisory' and mode = 'ExclusiveLock'"
    with Relay(postgres.url, kafka.hosts, poll_interval=NEVER):
        for _ in range(3):
            until(lambda: postgres.run(asleep), "the relay sleeps")
            postgres.add(order, (1, "a"), (1, "b"))
            drain(postgres)
    assert first_copies(kafka, order) == ["a", "b"]


def test_stop_interrupts_the_wait_for_kafka(postgres: Database) -> None:
    postgres.add("order", (1, "kept"))
    backlog = Backlog(postgres.url)
    relay = Relay(postgres.url, {"bootstrap.servers": "127.0.0.1:1", "delivery.timeout.ms": 0})
    relay.stop()
    with relay:
        until(lambda: backlog.status().relay, "the relay has the lease")
    until(lambda: "quorate-outbox" not in [thread.name for thread in threading.enumerate()], "the thread has ended")
    assert (postgres.payloads(), backlog.status().relay, relay.error) == (["kept"], "", "")
    relay.stop()
    with pytest.raises(UsageError, match="has been started before"):
        relay.start()


def test_stop_deletes_the_events_in_flight(postgres: Database, kafka: KafkaService, order: str) -> None:
    """Otherwise each deployment would cause duplicates."""
    postgres.add(order, (1, "a"))
    with (
        patch("quorate.outbox.relay._LONGEST_FLUSH", 10 * SECOND),
        kafka.faults.delay_response("Produce", 200, topic=PREFIX + order) as rule,
        relay_of(postgres, kafka),
    ):
        rule.wait()
    assert postgres.payloads() == []


def test_standby_waits_for_the_lease(postgres: Database, kafka: KafkaService, order: str) -> None:
    postgres.add(order, (1, "a"))
    postgres.run("insert into quorate_outbox_lease values (1, 'frozen', 'infinity')")
    refused = "select 1 from pg_stat_activity where state = 'idle' and query like 'insert into quorate_outbox_lease%'"
    with Relay(postgres.url, kafka.hosts, poll_interval=NEVER):
        until(lambda: postgres.run(refused), "the standby has tried to take the lease")
        assert first_copies(kafka, order) == []
        postgres.run("update quorate_outbox_lease set expires_at = now()")
        drain(postgres)
    assert first_copies(kafka, order) == ["a"]


@pytest.mark.slow
def test_steady_events_cost_one_delete_in_ten_milliseconds(postgres: Database, kafka: KafkaService, order: str) -> None:
    """Each delete adds an event. A slow machine can only lower the rate of statements."""
    postgres.add(order, (1, "a"))
    postgres.run(
        "create function refill() returns trigger language plpgsql as $$ begin "
        "insert into quorate_outbox (id, aggregatetype, aggregateid, type) "
        f"values (gen_random_uuid(), '{order}', '1', 'changed'); return null; end $$",
        "create trigger refill after delete on quorate_outbox execute function refill()",
    )

    def deletes() -> int:
        return int(postgres.run("select sequence_number - 1 from quorate_outbox")[0])

    try:
        with relay_of(postgres, kafka):
            until(deletes, "the relay has connected")
            started, first = time.monotonic(), deletes()
            until(lambda: deletes() >= first + 30, "the relay goes on", pause=0.05)
            assert deletes() - first <= (time.monotonic() - started) / 0.010 + 2
    finally:
        postgres.run("drop function refill cascade")


# ---- Failures


def test_unavailable_partition_holds_up_only_its_keys(database: Database, kafka: KafkaService) -> None:
    """More events wait than one query reads. The keys 1 and 0 belong to the partitions 1 and 0."""
    order, waiting = uuid4().hex, [str(number) for number in range(6)]
    kafka.create_topic(PREFIX + order, 2)
    database.add(order, *[(1, payload) for payload in waiting], (0, "a"), (0, "b"))
    settings = {"message.timeout.ms": 0, "retry.backoff.max.ms": 100}
    with (
        patch("quorate.outbox.table.BATCH_EVENTS", 4),
        kafka.faults.error("Produce", "NOT_ENOUGH_REPLICAS", topic=PREFIX + order, partition=1, times=0) as rule,
        relay_of(database, kafka, settings),
    ):
        rule.wait()
        database.add(order, (0, "c"))
        until(lambda: database.payloads() == waiting, "the other key is published")
        rule.remove()
        drain(database)
    assert sorted(first_copies(kafka, order), key=str.isdigit) == [*"abc", *waiting]


def test_pending_topic_is_reported_and_holds_up_no_other(postgres: Database, kafka: KafkaService, order: str) -> None:
    postgres.add("pending", (1, "waits"))
    settings = {"message.timeout.ms": 0, "topic.metadata.propagation.max.ms": 600_000}
    with patch("quorate.outbox.relay._LEASE", 200 * MILLISECOND), relay_of(postgres, kafka, settings) as relay:
        until(lambda: f"an event for {PREFIX}pending" in relay.error, "the relay reports the topic")
        postgres.add(order, (1, "a"), (1, "b"))
        until(lambda: postgres.payloads() == ["waits"], "the other topic is published")
        assert f"{PREFIX}pending" in relay.error


@pytest.mark.parametrize(("limit", "value"), [("_WINDOW_EVENTS", 2), ("_WINDOW_BYTES", 10)])
def test_full_window_stops_the_reading(
    limit: str, value: int, postgres: Database, kafka: KafkaService, order: str
) -> None:
    postgres.add(order, (1, "first"), (1, "again"), (2, "not read"))
    with (
        patch("quorate.outbox.table.BATCH_EVENTS", 1),
        patch.multiple("quorate.outbox.relay", _LEASE=300 * MILLISECOND, BATCH_EVENTS=1),
        patch(f"quorate.outbox.relay.{limit}", value),
        patch.object(Publisher, "send", autospec=True, side_effect=Publisher.send) as send,
        kafka.faults.error("Produce", "NOT_ENOUGH_REPLICAS", topic=PREFIX + order, times=0) as rule,
        relay_of(postgres, kafka, {"retry.backoff.max.ms": 100}) as relay,
    ):
        until(lambda: rule.fired > 2 and relay.error, "the relay reports the wait")
        assert "not read" not in [event.payload for call in send.call_args_list for event in call.args[1]]
        rule.remove()
        drain(postgres)
        until(lambda: not relay.error, "the relay has recovered")
    assert first_copies(kafka, order) == ["first", "again", "not read"]


def test_relay_that_cannot_reach_kafka_gives_up_the_lease(postgres: Database, kafka: KafkaService, order: str) -> None:
    postgres.add(order, (1, "a"), (1, "b"))
    nowhere = {"bootstrap.servers": "127.0.0.1:1", "message.timeout.ms": 0}
    with (
        patch.multiple("quorate.outbox.relay", _LEASE=500 * MILLISECOND, _LONGEST_FLUSH=10 * MILLISECOND),
        relay_of(postgres, kafka, nowhere),
    ):
        until(lambda: postgres.run("select 1 from quorate_outbox_lease"), "the first relay has taken the lease")
        with relay_of(postgres, kafka):
            drain(postgres)
    assert first_copies(kafka, order) == ["a", "b"]


def test_relay_with_a_waiting_event_replaces_a_dead_one(database: Database, kafka: KafkaService, order: str) -> None:
    """The other relay has taken the lease while the event waited, and has died."""
    database.add("pending", (1, "waits"))
    settings = {"message.timeout.ms": 0, "topic.metadata.propagation.max.ms": 600_000}
    with patch("quorate.outbox.relay._LEASE", 200 * MILLISECOND), relay_of(database, kafka, settings) as relay:
        until(lambda: relay.error, "the relay reports the wait")
        database.run("update quorate_outbox_lease set holder = 'dead'")
        database.add(order, (1, "a"), (1, "b"))
        until(lambda: database.payloads() == ["waits"], "the other topic is published")


@pytest.mark.slow
def test_relay_with_a_waiting_event_replaces_one_that_cannot_reach_kafka(
    postgres: Database, kafka: KafkaService, order: str
) -> None:
    postgres.add("pending", (1, "waits"))
    settings = {"message.timeout.ms": 0, "topic.metadata.propagation.max.ms": 600_000}
    with (
        patch.multiple("quorate.outbox.relay", _LEASE=500 * MILLISECOND, _LONGEST_FLUSH=10 * MILLISECOND),
        relay_of(postgres, kafka, settings) as relay,
    ):
        until(lambda: relay.error, "the first relay reports the wait")
        with relay_of(postgres, kafka, {**settings, "bootstrap.servers": "127.0.0.1:1"}) as isolated:
            until(lambda: isolated.error, "the second relay has taken over, and reports the wait")
            postgres.add(order, (1, "a"), (1, "b"))
            until(lambda: postgres.payloads() == ["waits"], "the other topic is published")


def test_relay_that_cannot_reach_one_partition_gives_up_the_lease(postgres: Database, kafka: KafkaService) -> None:
    """Kafka keeps acknowledging its other events. The keys 1 and 0 belong to the partitions 1 and 0."""
    order = uuid4().hex
    kafka.create_topic(PREFIX + order, 2)
    postgres.add(order, (1, "waits"))
    with (
        patch("quorate.outbox.relay._LEASE", 1 * SECOND),
        kafka.faults.error("Produce", "NOT_ENOUGH_REPLICAS", client="cut", partition=1, times=0) as rule,
        relay_of(postgres, kafka, {"client.id": "cut", "message.timeout.ms": 0}),
    ):
        rule.wait()
        with relay_of(postgres, kafka):
            until(
                lambda: postgres.add(order, (0, "more")) and "waits" not in postgres.payloads(), "the other publishes"
            )


@pytest.mark.slow
def test_relay_that_reconnects_does_not_renew_its_old_lease(postgres: Database) -> None:
    """Its new window hides that its events have waited, so it could hold the lease forever without reaching Kafka."""
    postgres.add("order", (1, "a"))
    holders = "select holder from quorate_outbox_lease"
    with patch("quorate.outbox.relay._LEASE", 200 * MILLISECOND), Relay(postgres.url, "127.0.0.1:1"):
        until(lambda: postgres.run(holders), "the relay has the lease")
        first = postgres.run(holders)
        postgres.run("select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'quorate outbox'")
        until(lambda: postgres.run(holders) != first, "the relay competes as a new one")


def test_read_that_outlasts_the_lease_is_not_in_vain(postgres: Database, kafka: KafkaService, order: str) -> None:
    """Another relay has had the lease during each read."""
    postgres.add(order, (1, "a"))
    postgres.run("insert into quorate_outbox_lease values (1, 'other', now())")

    def oldest(table: Table, held: Sequence[Event], read: Callable[..., list[Event]] = Table.oldest) -> list[Event]:
        table.execute("update quorate_outbox_lease set holder = 'other', expires_at = now()")
        return read(table, held)

    with patch.object(Table, "oldest", oldest), relay_of(postgres, kafka):
        drain(postgres)


@pytest.mark.slow
def test_each_relay_reports_that_kafka_is_down(postgres: Database) -> None:
    postgres.add("order", (1, "a"))
    nowhere = {"bootstrap.servers": "127.0.0.1:1", "message.timeout.ms": 0}
    with (
        patch("quorate.outbox.relay._LEASE", 200 * MILLISECOND),
        Relay(postgres.url, nowhere, poll_interval=0.02) as one,
        Relay(postgres.url, nowhere, poll_interval=0.02) as two,
    ):
        until(lambda: one.error and two.error, "both relays report the wait")


@pytest.mark.parametrize(
    ("privileges", "message"), [("select, update", "permission denied"), ("all", "row-level security")]
)
def test_relay_that_cannot_delete_sends_nothing(
    postgres: Database, kafka: KafkaService, order: str, privileges: str, message: str
) -> None:
    """It would send the same events again and again."""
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
    assert first_copies(kafka, order) == []


def test_relay_without_the_lease_sends_no_further_events(postgres: Database, kafka: KafkaService, order: str) -> None:
    postgres.add(order, (1, "sent"), (1, "read"))
    with (
        patch("quorate.outbox.relay._LEASE", 200 * MILLISECOND),
        kafka.faults.delay_response("Produce", 60_000, topic=PREFIX + order) as rule,
        patch.object(Publisher, "drop_unsent", autospec=True, side_effect=Publisher.drop_unsent) as dropped,
        relay_of(postgres, kafka),
    ):
        rule.wait()
        postgres.run("update quorate_outbox_lease set holder = 'other', expires_at = 'infinity'")
        dropped.reset_mock()
        until(lambda: dropped.called, "the relay has noticed that")
        rule.remove()
        until(lambda: "sent" not in postgres.payloads(), "the relay has deleted the event that was in flight")
    assert (first_copies(kafka, order), postgres.payloads()) == (["sent"], ["read"])


@pytest.mark.slow
def test_producer_is_replaced_after_a_fatal_error(
    postgres: Database, kafka: KafkaService, order: str, caplog: pytest.LogCaptureFixture
) -> None:
    postgres.add(order, (1, "first"), (1, "second"))
    with kafka.faults.error("Produce", "OUT_OF_ORDER_SEQUENCE_NUMBER", topic=PREFIX + order), relay_of(postgres, kafka):
        drain(postgres)
    assert "cannot publish events: KafkaError{FATAL" in caplog.text
    assert (first_copies(kafka, order), postgres.payloads()) == (["first", "second"], [])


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
def test_relay_leaves_a_frozen_backend(
    postgres: Database, kafka: KafkaService, order: str, caplog: pytest.LogCaptureFixture
) -> None:
    """The kernel still acknowledges each packet, so no timeout of TCP ends the wait."""
    asleep = (
        "select pid from pg_locks join pg_stat_activity using (pid) "
        "where locktype = 'advisory' and state = 'idle' and query like 'select sequence_number%'"
    )
    with Relay(postgres.url, kafka.hosts) as relay:
        until(lambda: postgres.run(asleep), "the relay sleeps")
        backend = psutil.Process(postgres.run("select pid from pg_locks where locktype = 'advisory'")[0])
        try:
            with patch("quorate.outbox.table._TIMEOUT", 200 * MILLISECOND):
                backend.suspend()
                until(lambda: "no response within 0.2 s" in caplog.text, "the relay reports the wait")
            postgres.add(order, (1, "a"))
            drain(postgres)
            until(lambda: not relay.error, "the relay has recovered")
        finally:
            backend.resume()


@pytest.mark.slow
def test_standby_forgets_an_error_of_the_database(postgres: Database, kafka: KafkaService) -> None:
    postgres.add("order", (1, "a"))
    postgres.run("drop table quorate_outbox_lease")
    with relay_of(postgres, kafka) as relay:
        until(lambda: relay.error, "the relay misses a table")
        postgres.run(*outbox.ddl("postgresql"), "insert into quorate_outbox_lease values (1, 'other', 'infinity')")
        until(lambda: not relay.error, "the standby has recovered")


# ---- Refused events


def test_refused_events_block_only_their_keys(database: Database, kafka: KafkaService, order: str) -> None:
    """The producer refuses the first event. The broker refuses the second, with the others in its batch."""
    ids = database.add(order, (1, "x" * 1_100_000), (2, "y" * 20_000), (1, "after x"), (2, "after y"), (3, "other"))
    commands = Commands("--database", database.url)
    with relay_of(database, kafka, {"linger.ms": 100}):
        drain(database)
        database.add(order, (1, "last"), (3, "another"))
        drain(database)
        assert first_copies(kafka, order) == ["other", "another"]

        code, output, _ = commands.run("outbox", "status", "--json")
        status = json.loads(output)
        assert (code, status["pending"], status["age"], status["refused"], status["blocked"]) == (1, 0, 0, 2, 3)
        assert [(one["id"], one["aggregate_id"], one["size"]) for one in status["refused_events"]] == [
            (ids[0], "1", 1_100_000),
            (ids[1], "2", 20_000),
        ]
        text = commands.run("outbox", "status")[1].decode()
        assert text.startswith("pending  0\nrefused  2\nblocked  3\n")
        assert (ids[0] in text, text.count("MSG_SIZE_TOO_LARGE")) == (True, 2)

        for action in "retry", "discard":
            assert "is not the id of a refused event" in commands.error("outbox", action, ids[0], ids[2], status=2)
        assert commands.output("outbox", "discard", ids[0].upper()) == b"discarded 1 event\n"
        drain(database)
        assert database.payloads() == ["y" * 20_000, "after y"]
        database.run("update quorate_outbox set payload = 'y' where refused")
        assert commands.json("outbox", "retry", "--all") == [{"retried": 1}]
        drain(database)
    assert first_copies(kafka, order) == ["other", "another", "after x", "last", "y", "after y"]
    assert commands.output("outbox", "status").startswith(b"pending  0\nrefused  0\nblocked  0\n")


@pytest.mark.slow
def test_missing_and_invalid_topics(postgres: Database, kafka: KafkaService, order: str) -> None:
    postgres.add("missing", (1, "first"), (1, "second"), *[(key, "first") for key in range(2, 40)])
    postgres.add("n" * 255, (1, "invalid"))
    postgres.add(order, (1, "other"))
    backlog = Backlog(postgres.url)
    with relay_of(postgres, kafka, {"topic.metadata.propagation.max.ms": 100}):
        drain(postgres)
        status = backlog.status()
        assert (status.refused, status.blocked, first_copies(kafka, order)) == (40, 1, ["other"])
        kafka.create_topic(PREFIX + "missing", 1)
        assert backlog.retry(None) == 40
        drain(postgres)
    assert (first_copies(kafka, "missing"), postgres.payloads()) == (["first", "second"], ["invalid"])


def test_metrics_for_prometheus_client(database: Database) -> None:
    database.add("order", (1, "refused"), (1, "blocked"), (1, "blocked"), *[(2, "pending")] * 3)
    database.run(
        "update quorate_outbox set refused = true where payload = 'refused'",
        "update quorate_outbox set created_at = created_at - interval '1' hour where payload = 'pending'",
    )
    registry = prometheus_client.CollectorRegistry()
    registry.register(Backlog(database.url))
    values = {one.name.removeprefix("quorate_outbox_"): one.samples[0].value for one in registry.collect()}
    assert 3600 <= values.pop("oldest_pending_age_seconds") < 7200
    assert values == {"up": 1, "pending_events": 3, "refused_events": 1, "blocked_events": 2}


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
        assert not inbox.record(connection, UUID(event_id))
        # A topic that is created again has other records at the same offsets.
        last = clients[1][-1]
        assert inbox.record(connection, last._replace(timestamp=last.timestamp + 1))


def test_error_of_confluent_kafka_is_no_message(kafka: KafkaService, order: str) -> None:
    settings = {"bootstrap.servers": kafka.hosts, "group.id": order, "enable.partition.eof": True}
    with closing(confluent_kafka.Consumer(settings)) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(PREFIX + order, 0, 0)])
        with pytest.raises(ValueError, match="the message is the error _PARTITION_EOF"):
            Inbox("billing").record(None, consumer.poll(TIMEOUT_S))


def test_row_that_the_producer_rejects_blocks_only_its_key(mysql: Database, kafka: KafkaService, order: str) -> None:
    mysql.run(
        "insert into quorate_outbox (id, aggregatetype, aggregateid, type) "
        "values (uuid(), concat('a', char(0)), '1', 'changed')"
    )
    mysql.add(order, (1, "next"))
    with relay_of(mysql, kafka):
        drain(mysql)
    assert (first_copies(kafka, order), Backlog(mysql.url).status().refused) == (["next"], 1)
