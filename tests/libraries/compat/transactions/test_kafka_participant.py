"""The Kafka participant on Apache's broker and ours, as real consumers see it.

A coordinator that stops after ``decide`` stands for one that has died. The fault tests kill real processes.
"""

import asyncio
import itertools
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import kafka as kafka_python
import pytest
from confluent_kafka import OFFSET_END, Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from confluent_kafka.cimpl import NewTopic
from tests.libraries.support.decisions import decide_only
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.kafka import APACHE, OURS, Cluster, why_no_apache
from tests.support.kafka_observer import Observer
from tests.support.kafka_wire import Wire
from tests.support.processes import wait_until

from quorate.common.time_units import SECOND
from quorate.transactions import AbortedError, ConfigurationError, HeuristicOutcomeError, Kafka
from quorate.transactions import Coordinator as AsyncCoordinator
from quorate.transactions.admin.operator import Operator
from quorate.transactions.participants.kafka import client, entries, participant
from quorate.transactions.protocol.participant import Outcome
from quorate.transactions.sync import Coordinator, Transaction

TIMEOUT = 120.0
PARTITIONS = 3
SETTINGS = {
    "transaction.state.log.min.isr": "1",
    "transaction.state.log.num.partitions": "2",
    "offsets.topic.num.partitions": "2",
}
_names = (f"t{number}" for number in itertools.count())


@pytest.fixture(scope="module", params=[OURS, pytest.param(APACHE, marks=pytest.mark.soak)])
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    if request.param == APACHE and (reason := why_no_apache()):
        pytest.skip(reason)
    with Cluster(request.param, tmp_path_factory.mktemp("kafka"), 1, SETTINGS) as started:
        yield started


class Shop:
    """A topic and a decision log, with any number of coordinators."""

    def __init__(self, cluster: Cluster, decisions: MemoryLog, stack: ExitStack) -> None:
        self.cluster = cluster
        self.decisions = decisions
        self._stack = stack
        self.admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        self.topic = self.new_topic()

    def new_topic(self, **config: str) -> str:
        name = next(_names)
        self.admin.create_topics([NewTopic(name, PARTITIONS, 1, config=config)])[name].result(TIMEOUT)
        self.cluster.wait_for_topic(name)
        return name

    def coordinator(self, **options: Any) -> Coordinator:
        events = Kafka("events", self.cluster.bootstrap, **options)
        created = Coordinator(self.decisions, [events], space=self.topic, timeout=TIMEOUT, sweep_every=None)
        return self._stack.enter_context(created)

    def decided(self, *values: str, **options: Any) -> tuple[Transaction, Any]:
        """Return a transaction that is decided and not applied, and its decision."""
        tx = self.coordinator(**options).transaction()
        for value in values:
            tx.enlist("events").send(self.topic, value, key=value)
        return tx, decide_only(tx)

    def request(self, api: str, version: int, **fields: Any) -> Any:
        """Send a request to the transaction coordinator until it is not busy."""
        responses = []

        def served() -> bool:
            with Wire("127.0.0.1", self.cluster.nodes[0].port) as wire:
                responses.append(wire.request(api, version, **fields))
            return bool(responses[-1]["error_code"] != 51)

        wait_until(served, TIMEOUT, f"{api} is served")
        assert responses[-1]["error_code"] == 0
        return responses[-1]

    def ids(self) -> dict[str, str]:
        """Return the state of each of the shop's transactional ids."""
        rows = self.request("ListTransactions", 0, state_filters=[], producer_id_filters=[])["transaction_states"]
        prefix = f"quorate.{self.topic}.events."
        return {
            row["transactional_id"]: row["transaction_state"]
            for row in rows
            if row["transactional_id"].startswith(prefix)
        }

    def end(self, tx: Transaction, commit: bool) -> None:
        """End the branch behind the coordinators' backs. An abort leaves the same state as Kafka's timeout."""
        registers = tx.coordinator.engine.log.registers("events")
        (producer,) = (entry.producer for entry in map(entries.unpack, registers) if entry.gtid.text == tx.gtid)
        assert producer is not None
        name, producer_id, epoch, _ = producer
        self.request(
            "EndTxn", 5, transactional_id=name, producer_id=producer_id, producer_epoch=epoch, committed=commit
        )

    def terminate(self) -> None:
        """Do what ``kafka-transactions.sh forceTerminateTransaction`` does, to every id."""
        for name in self.ids():
            self.request("InitProducerId", 2, transactional_id=name, transaction_timeout_ms=60_000)

    def consumer(self, **settings: Any) -> Consumer:
        defaults = {"group.id": self.topic, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        created = Consumer(
            {"bootstrap.servers": self.cluster.bootstrap, "fetch.wait.max.ms": 10, **defaults, **settings}
        )
        self._stack.callback(created.close)
        return created

    def read(self, topic: str = "") -> list[Message]:
        """Return all committed records. It fails if a transaction stays open."""
        topic = topic or self.topic
        producer = Producer({"bootstrap.servers": self.cluster.bootstrap, "enable.idempotence": True})
        for partition in range(PARTITIONS):
            producer.produce(topic, b"end", partition=partition)
        assert producer.flush(TIMEOUT) == 0
        consumer = self.consumer()
        consumer.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])
        records, ends = [], 0
        while ends < PARTITIONS:
            record = poll(consumer)
            if record.value() == b"end":
                ends += 1
            else:
                records.append(record)
        return records

    def values(self) -> list[str]:
        return sorted((record.value() or b"").decode() for record in self.read())

    def committed(self, topic: str) -> int:
        return int(self.consumer().committed([TopicPartition(topic, 0)], TIMEOUT)[0].offset)

    def inputs(self, count: int) -> str:
        """Return a new topic with this many records in partition 0."""
        topic = self.new_topic()
        producer = Producer({"bootstrap.servers": self.cluster.bootstrap, "enable.idempotence": True})
        for number in range(count):
            producer.produce(topic, str(number).encode(), partition=0)
        assert producer.flush(TIMEOUT) == 0
        return topic


def poll(consumer: Consumer) -> Message:
    record = consumer.poll(TIMEOUT)
    assert record is not None
    assert record.error() is None
    return record


@pytest.fixture
def shop(cluster: Cluster, decisions: MemoryLog) -> Iterator[Shop]:
    with ExitStack() as stack:
        yield Shop(cluster, decisions, stack)


def sweep(shop: Shop) -> Any:
    """Sweep from a new coordinator until Kafka has served it."""
    coordinator, reports = shop.coordinator(), []

    def served() -> bool:
        reports.append(coordinator.sweep())
        return not reports[-1].unreachable

    wait_until(served, TIMEOUT, "a sweep reaches Kafka")
    return reports[-1]


@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.parametrize("kind", [OURS, APACHE])
def test_no_batch_is_lost_on_new_topics(kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A new leader may reject a producer's first batch, and would accept its second one if that were in flight too."""
    if kind == APACHE and (reason := why_no_apache()):
        pytest.skip(reason)
    monkeypatch.setattr(client, "BATCH_BYTES", 1)
    monkeypatch.setattr(client, "_NEW_TOPIC_TIMEOUT", round(TIMEOUT * SECOND))
    values = [str(number).encode() for number in range(20)]
    settings = SETTINGS | ({"quorate.safeguards": "false"} if kind == OURS else {})
    with Cluster(kind, tmp_path / kind, 3, settings) as cluster, ExitStack() as stack:
        shop = Shop(cluster, MemoryLog(), stack)
        coordinator = shop.coordinator()
        for topic in itertools.islice(_names, 70):
            shop.admin.create_topics([NewTopic(topic, PARTITIONS, 3)])[topic].result(TIMEOUT)
            with coordinator.transaction() as tx:
                for value in values:
                    tx.enlist("events").send(topic, value, key="key")
            cluster.wait_for_topic(topic)
            Observer(cluster).wait_for_markers()
            assert [value for _, value in Observer(cluster).read_committed(topic, range(PARTITIONS))] == values


def test_records_arrive_as_sent(shop: Shop) -> None:
    with shop.coordinator().transaction() as tx:
        events = tx.enlist("events")
        events.send(shop.topic, "größe", key=b"k", headers={"a": "1", "b": None}, partition=2, timestamp_ms=1234567)
        events.send(shop.topic, None, key="gone", partition=2)
    first, second = shop.read()
    assert (first.partition(), first.key(), first.value()) == (2, b"k", "größe".encode())
    assert (first.headers(), first.timestamp()[1]) == ([("a", b"1"), ("b", None)], 1234567)
    assert (second.key(), second.value()) == (b"gone", None)


def test_keys_go_to_the_partitions_of_the_java_client(shop: Shop) -> None:
    keys = [bytes(range(250 - size, 250)) for size in range(40)]
    producer = Producer({"bootstrap.servers": shop.cluster.bootstrap, "partitioner": "murmur2"})
    with shop.coordinator().transaction() as tx:
        for key in keys:
            producer.produce(shop.topic, b"theirs", key=key)
            tx.enlist("events").send(shop.topic, b"ours", key=key)
    assert producer.flush(TIMEOUT) == 0
    records = shop.read()
    assert len(records) == 2 * len(keys)
    assert len({(record.key(), record.partition()) for record in records}) == len(keys)


def test_asyncio(shop: Shop) -> None:
    async def main() -> None:
        events = Kafka("events", shop.cluster.bootstrap, max_open=4)
        async with AsyncCoordinator(shop.decisions, [events], space=shop.topic, timeout=TIMEOUT) as coordinator:

            async def publish(number: int) -> None:
                async with coordinator.transaction() as tx:
                    (await tx.enlist(events)).send(shop.topic, f"{number:02}")

            await asyncio.gather(*[publish(number) for number in range(40)])

    asyncio.run(main())
    assert shop.values() == [f"{number:02}" for number in range(40)]


def test_large_transaction_keeps_its_order_and_fits_a_small_topic_limit(shop: Shop) -> None:
    topic = shop.new_topic(**{"max.message.bytes": "50000"})
    values = [b"%05d" % number * 2000 for number in range(200)]
    with shop.coordinator(retain_bytes=0).transaction() as tx:
        for value in values:
            tx.enlist("events").send(topic, value, key="same")
    assert [record.value() for record in shop.read(topic)] == values


@pytest.mark.parametrize(
    ("record", "message"),
    [
        ({"value": bytes(2 << 20)}, "a record of 2097152 bytes for .*MESSAGE_TOO_LARGE"),
        ({"topic": "unknown"}, "topic unknown does not exist"),
        ({"partition": PARTITIONS}, "has no partition 3, expected 0 to 2"),
        ({"topic": "__transaction_state"}, "INVALID_TOPIC_EXCEPTION"),
    ],
)
def test_refused_record_is_a_no_vote(shop: Shop, record: dict[str, Any], message: str) -> None:
    coordinator = shop.coordinator(retain_bytes=0)
    tx = coordinator.transaction()
    tx.enlist("events").send(shop.topic, "accepted", partition=0)
    tx.enlist("events").send(**{"topic": shop.topic, "partition": 0, **record})
    with pytest.raises(AbortedError, match=message):
        tx.commit()
    with coordinator.transaction() as tx:
        tx.enlist("events").send(shop.topic, "next")
    assert shop.values() == ["next"]


def test_timeout_above_the_brokers_limit(shop: Shop) -> None:
    with pytest.raises(AbortedError, match=r"transaction\.max\.timeout\.ms") as raised:
        shop.decided("a", transaction_timeout=901)
    assert isinstance(raised.value.__cause__, ConfigurationError)


def test_ids_are_reused_across_transactions_and_processes(shop: Shop) -> None:
    for _ in range(8):
        with shop.coordinator() as coordinator:
            for _ in range(10):
                with coordinator.transaction() as tx:
                    tx.enlist("events").send(shop.topic, "a")
    assert len(shop.ids()) <= 3
    assert shop.values() == ["a"] * 80


@pytest.mark.parametrize("fails", ["before", "after"])
def test_failed_write_of_an_entry_costs_no_id(shop: Shop, fails: str) -> None:
    def watch(when: str, point: str) -> None:
        if (when, point) == (fails, "events: write the entry") and failures:
            raise failures.pop()

    failures: list[OSError] = []
    coordinator = shop.coordinator()
    coordinator.executor.watch = watch
    for _ in range(8):
        failures.append(OSError("the disk is full"))
        with pytest.raises(AbortedError, match="the disk is full"), coordinator.transaction() as tx:
            tx.enlist("events").send(shop.topic, "aborted")
    with coordinator.transaction() as tx:
        tx.enlist("events").send(shop.topic, "a")
    assert len(shop.ids()) <= 3
    assert shop.values() == ["a"]


def test_sweep_frees_the_ids_of_a_dead_process(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(participant, "IDLE_TIMEOUT", 0)
    for _ in range(4):
        with shop.coordinator().transaction() as tx:
            tx.enlist("events").send(shop.topic, "a")
        sweep(shop)
    assert len(shop.ids()) == 1
    assert shop.values() == ["a"] * 4


def test_terminated_id_does_not_abort_the_next_transaction(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(participant, "_MARKER_DELAY", 0)
    coordinator = shop.coordinator()
    for _ in range(3):
        with coordinator.transaction() as tx:
            tx.enlist("events").send(shop.topic, "a")
        shop.terminate()
    assert shop.values() == ["a"] * 3


def test_another_coordinator_commits(shop: Shop) -> None:
    _, finish = shop.decided("a", "b", "c")
    sweep(shop)
    assert shop.values() == ["a", "b", "c"]
    finish()
    assert sweep(shop).heuristic == []


def test_unreachable_transaction_coordinator_holds_up_only_its_own_branches(shop: Shop) -> None:
    def watch(when: str, point: str) -> None:
        if (when, point) == ("before", "events: DescribeTransactions") and failures:
            raise failures.pop()

    failures = [OSError("no route to this broker")]
    shop.decided("a")
    shop.decided("b")
    coordinator = shop.coordinator()
    coordinator.executor.watch = watch
    report = coordinator.sweep()
    assert (len(report.committed), report.unreachable) == (1, {"events": "no route to this broker"})
    sweep(shop)
    assert shop.values() == ["a", "b"]


def test_another_coordinator_aborts_an_undecided_branch(shop: Shop) -> None:
    tx = shop.coordinator().transaction()
    tx.enlist("events").send(shop.topic, "a")
    tx.prepare()
    other = shop.coordinator()
    assert [gtid for gtid, _, _ in other.sweep().in_doubt] == [tx.gtid]
    operator = Operator(other.engine.participants, other.engine.log, shop.topic, "operator")
    other.executor.run(operator.abort(operator.gtid(tx.gtid), "its process hangs"))
    with pytest.raises(AbortedError):
        tx.commit()
    assert shop.values() == []


@pytest.mark.parametrize("first", ["owner", "recovery"])
@pytest.mark.parametrize("history", ["aborted", "terminated", "committed, then terminated"])
def test_events_are_published_exactly_once_after_kafka_has_ended_the_branch(
    shop: Shop, history: str, first: str
) -> None:
    tx, finish = shop.decided("a", "b", "c")
    if history != "terminated":
        shop.end(tx, commit=history != "aborted")
    if history != "aborted":
        shop.terminate()
    if first == "recovery":
        assert sweep(shop).heuristic == []
    finish()
    assert sweep(shop).heuristic == []
    assert shop.values() == ["a", "b", "c"]


def test_events_are_published_again_with_one_new_id_however_often_that_fails(shop: Shop) -> None:
    def limit(size: int) -> None:
        entry = ConfigEntry("max.message.bytes", str(size), incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", shop.topic, incremental_configs=[entry])
        shop.admin.incremental_alter_configs([resource])[resource].result(TIMEOUT)

    def refuses() -> bool:
        errors = []
        producer.produce(shop.topic, "b" * 1000, on_delivery=lambda error, _: errors.append(error))
        producer.flush(TIMEOUT)
        return any(error and error.code() == KafkaError.MSG_SIZE_TOO_LARGE for error in errors)

    producer = Producer({"bootstrap.servers": shop.cluster.bootstrap})
    tx, _ = shop.decided("a" * 1000)
    shop.end(tx, commit=False)
    limit(500)
    wait_until(refuses, TIMEOUT, "the topic has the limit")
    coordinator = shop.coordinator()
    for _ in range(4):
        wait_until(lambda: "MESSAGE_TOO_LARGE" in coordinator.sweep().unreachable["events"], TIMEOUT, "a refusal")
    limit(5000)
    sweep(shop)
    assert shop.values().count("a" * 1000) == 1
    assert len(shop.ids()) == 2


@pytest.mark.parametrize("fails", ["before", "after"])
def test_events_are_published_again_with_one_new_id_while_the_log_fails(shop: Shop, fails: str) -> None:
    def watch(when: str, point: str) -> None:
        if (when, point) == (fails, "events: write the entry"):
            raise OSError("the disk is full")

    tx, _ = shop.decided("a")
    shop.end(tx, commit=False)
    coordinator = shop.coordinator()
    coordinator.executor.watch = watch
    for _ in range(4):
        wait_until(lambda: "the disk is full" in coordinator.sweep().unreachable["events"], TIMEOUT, "a failed write")
    coordinator.executor.watch = lambda when, point: None
    wait_until(lambda: not coordinator.sweep().unreachable, TIMEOUT, "the events are published")
    assert shop.values() == ["a"]
    assert len(shop.ids()) == 2


def test_events_beyond_the_limit_are_refused(shop: Shop) -> None:
    tx = shop.coordinator().transaction()
    tx.enlist("events").send(shop.topic, "a" * 200_000)
    with pytest.raises(AbortedError, match="exceed retain_bytes"):
        tx.commit()
    assert shop.values() == []


def test_loss_of_events_that_are_not_kept_is_a_heuristic_outcome(shop: Shop) -> None:
    tx = shop.coordinator(retain_bytes=0).transaction()
    tx.enlist("events").send(shop.topic, "a" * 100)
    tx.prepare()
    shop.end(tx, commit=False)
    with pytest.raises(HeuristicOutcomeError, match="decided to commit, but events rolled back"):
        tx.commit()
    assert sweep(shop).unresolved == [(tx.gtid, "events", "rolled back")]
    assert shop.values() == []


def test_unknown_outcome_stays_unknown_after_it_is_acknowledged(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(participant, "IDLE_TIMEOUT", 0)
    tx, _ = shop.decided("a")
    shop.end(tx, commit=True)
    shop.terminate()
    shop.read()
    ends = [TopicPartition(shop.topic, partition, OFFSET_END) for partition in range(PARTITIONS)]
    for deleted in shop.admin.delete_records(ends).values():
        deleted.result(TIMEOUT)
    sweep(shop)
    other = shop.coordinator()
    operator = Operator(other.engine.participants, other.engine.log, shop.topic, "operator")
    other.executor.run(operator.acknowledge([tx.gtid], "the event has arrived"))
    sweep(shop)
    (branch,) = other.executor.run(operator.examine(operator.gtid(tx.gtid), locks=True)).branches
    assert (branch.outcome, branch.entry) == (Outcome.UNKNOWN, None)


def test_offsets_commit_with_the_events(shop: Shop) -> None:
    topic, coordinator, consumer = shop.inputs(2), shop.coordinator(), shop.consumer()
    consumer.subscribe([topic])
    for commit in (True, False):
        tx = coordinator.transaction()
        tx.enlist("events").send(shop.topic, poll(consumer).value())
        tx.enlist("events").send_offsets(consumer.position(consumer.assignment()), consumer.consumer_group_metadata())
        tx.prepare()
        tx.commit() if commit else tx.rollback()
    assert (shop.values(), shop.committed(topic)) == (["0"], 1)


def test_member_that_has_left_its_group_cannot_commit(shop: Shop) -> None:
    topic, coordinator = shop.inputs(1), shop.coordinator()
    consumer = kafka_python.KafkaConsumer(
        topic,
        bootstrap_servers=shop.cluster.bootstrap,
        group_id=shop.topic,
        auto_offset_reset="earliest",
        enable_auto_commit=False,
    )
    record = next(consumer)
    group, offsets = consumer.group_metadata(), {kafka_python.TopicPartition(topic, 0): record.offset + 1}
    with coordinator.transaction() as tx:
        tx.enlist("events").send_offsets(offsets, group)
    consumer.close()
    tx = coordinator.transaction()
    tx.enlist("events").send(shop.topic, "zombie")
    tx.enlist("events").send_offsets(offsets, group)
    with pytest.raises(AbortedError, match=r"UNKNOWN_MEMBER_ID|ILLEGAL_GENERATION"):
        tx.commit()
    # A client that knows that it has left, as after max.poll.interval.ms, no longer names a member.
    for left in (consumer.group_metadata(), shop.consumer().consumer_group_metadata()):
        tx = coordinator.transaction()
        tx.enlist("events").send_offsets({(topic, 0): 0}, left)
        with pytest.raises(AbortedError, match="not a member of group"):
            tx.commit()
    assert (shop.values(), shop.committed(topic)) == ([], 1)


def test_consumer_that_started_from_the_old_offsets_must_rewind(shop: Shop) -> None:
    topic = shop.inputs(2)
    dead = shop.coordinator().transaction()
    dead.enlist("events").send(shop.topic, "0")
    dead.enlist("events").send_offsets({(topic, 0): 1}, shop.topic)
    decide_only(dead)
    shop.end(dead, commit=False)
    coordinator, consumer = shop.coordinator(), shop.consumer()
    consumer.subscribe([topic])

    def process(record: Message) -> None:
        with coordinator.transaction() as tx:
            tx.enlist("events").send(shop.topic, record.value())
            positions = consumer.position(consumer.assignment())
            tx.enlist("events").send_offsets(positions, consumer.consumer_group_metadata())

    again = poll(consumer)
    assert again.value() == b"0"
    with pytest.raises(AbortedError, match="recovery has not finished it"):
        process(again)
    sweep(shop)
    with pytest.raises(AbortedError, match="committed late"):
        process(again)
    consumer.seek(TopicPartition(topic, 0, shop.committed(topic)))
    process(poll(consumer))
    assert (shop.values(), shop.committed(topic)) == (["0", "1"], 2)


@pytest.mark.soak
def test_id_is_replaced_when_its_epochs_are_used_up(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(participant, "_MARKER_DELAY", 0)
    with shop.coordinator() as coordinator, coordinator.transaction() as tx:
        tx.enlist("events").send(shop.topic, "a")
    coordinator = shop.coordinator()
    log = coordinator.engine.log
    (entry,) = map(entries.unpack, log.registers("events"))
    assert entry.producer is not None
    name, _, epoch, timeout_ms = entry.producer
    shop.request("InitProducerId", 2, transactional_id=name, transaction_timeout_ms=timeout_ms)
    with Wire("127.0.0.1", shop.cluster.nodes[0].port) as wire:
        while epoch < client.LAST_EPOCH - 2:
            response = wire.request("InitProducerId", 2, transactional_id=name, transaction_timeout_ms=timeout_ms)
            epoch = response["producer_epoch"]
    aged = entry._replace(producer=entry.producer._replace(epoch=epoch))
    assert log.write_register("events", entry.name, entry.version, aged.pack())
    for _ in range(5):
        with coordinator.transaction() as tx:
            tx.enlist("events").send(shop.topic, "a")
    assert len(set(shop.ids()) - {name}) == 1
    assert shop.values() == ["a"] * 6
