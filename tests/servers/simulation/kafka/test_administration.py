"""A Kafka cluster in virtual time keeps its acknowledged records through random administration, crashes and damage.

The walk stays within the limits of docs/servers/kafka.md: the topic has ``flush.messages=1``, failed directories
return with their content, and a file is damaged only while three healthy replicas are in sync. ``QUORATE_SEED=N`` with
``-m soak`` repeats seed N. The captured log of a failure lists the steps between the brokers' warnings.
"""

import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import count
from random import Random
from typing import Any

import pytest
from tests.servers.unit.kafka.client_requests import create, fetch, produce_result
from tests.servers.unit.kafka.cluster_operations import (
    SHORT_INTERVALS,
    alter_config,
    delete_topic,
    fail_log_dir,
    isolate,
    log_of,
    partition_state,
    set_elr,
)
from tests.support import soaking
from tests.support.kafka_nodes import Client, Nodes

from quorate.common.disk import Truncate
from quorate.common.time_units import SECOND
from quorate.servers.kafka.metadata.image import BROKER, TOPIC
from quorate.servers.kafka.protocol import Api, Message
from quorate.servers.kafka.protocol.batches import TRANSACTIONAL, Record, batches, build, records

pytestmark = pytest.mark.slow

log = logging.getLogger(__name__)

CONTROLLER = 1
BROKERS = [2, 3, 4]
DIRECTORIES = ("one", "two")
SETTINGS = SHORT_INTERVALS | {
    "broker_heartbeat_interval_ms": 1000,
    "broker_session_timeout_ms": 3000,
    "log_cleaner_backoff_ms": 1000,
    "log_retention_check_interval_ms": 2000,
    "quorate_log_scrub_interval_ms": 4000,
    "replica_fetch_wait_max_ms": 1500,
    "replica_high_watermark_checkpoint_interval_ms": 700,
    "replica_lag_time_max_ms": 4000,
    "transaction_partition_verification_enable": False,  # The walk acts as the transaction coordinator.
}
VERIFIED_AFTER = 11
"""Seconds after which a broker verifies a batch that it serves."""


@dataclass
class Sent:
    """The model of one record. Its value is its index in ``Walk.sent``."""

    key: int
    producer: int
    """The producer id, or -1 outside a transaction. Each transaction has its own producer id."""
    commits: bool
    offset: int | None = None
    """None unless the record was acknowledged."""


class Walk:
    """A random walk over one partition on three brokers.

    ``open`` maps the producer id of each unfinished transaction to whether it will commit.
    """

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        settings: dict[str, Any] = SETTINGS | {"log_segment_delete_delay_ms": self.random.choice((100, 60_000))}
        self.nodes = Nodes(1, seed, DIRECTORIES, len(BROKERS), **settings)
        self.nodes.serve()
        self.isolated: set[int] = set()
        self.failed: set[int] = set()
        self.create_topic(self.some_brokers())

    def run(self) -> None:
        usual = [self.write] * 6 + [self.start] * 4 + [self.move] * 3
        usual += [self.stop, self.kill, self.lose_power, self.elect, self.delete_records, self.read]
        administration = [self.reassign, self.set_min_isr, self.fail_directory, self.heal] * 2
        administration += [self.cancel_reassignment, self.set_elr, self.isolate, self.recreate_topic]
        self.steps(usual + administration, 50)
        self.settle()
        self.verify()
        alter_config(self.nodes, TOPIC, "t", "min.insync.replicas", "2")
        self.assign(BROKERS)
        for _ in range(2):
            self.settle()
            self.write(CONTROLLER)
            self.damage(self.random.choice([*BROKERS, partition_state(self.nodes).leader]))
            self.steps(usual, self.random.choice((0, 4, 8)))
        self.settle()
        self.verify()

    def steps(self, actions: Sequence[Callable[[int], None]], number: int) -> None:
        """Run random actions. Each action gets a random broker, and does nothing if it does not apply."""
        for _ in range(number):
            self.nodes.advance(self.random.choice((0.002, 0.02, 0.3, 1, 4)))
            action, broker = self.random.choice(actions), self.random.choice(BROKERS)
            log.info("%s %d: %s", action.__name__, broker, partition_state(self.nodes))
            action(broker)
            assert not self.nodes.stopped

    def reachable(self, broker: int) -> bool:
        """Return whether the broker serves clients and knows the current topic, not an earlier one of that name."""
        if broker not in self.nodes.ready or broker in self.isolated:
            return False
        known, present = (self.nodes.nodes[each].metadata.image.topics.get("t") for each in (broker, CONTROLLER))
        return known is not None and present is not None and known.id == present.id

    def request(self, node: int, api: Api, version: int, **message: Any) -> Message | None:
        """Return the response, or None if the node is unreachable or takes longer than a second."""
        if not self.reachable(node):
            return None
        log.info("  %s to %d: %.200s", api.name, node, message)
        client, scheduler = Client(self.nodes, node), self.nodes.scheduler
        response, deadline = client.begin(api, version, **message), scheduler.now + SECOND
        self.nodes.until(lambda: bool(client.responses) or scheduler.now > deadline)
        client.close()
        return response()

    # ---- producers

    def write(self, _: int) -> None:
        for _ in range(self.random.randint(2, 6)):
            if self.open and self.random.random() < 0.4:
                self.end_transaction(self.random.choice(list(self.open)))
            else:
                self.produce(self.random.choice((-1, -1, len(self.sent))))
            self.nodes.advance(0.003)

    def produce(self, producer: int) -> None:
        commits = producer < 0 or self.open.setdefault(producer, self.random.random() < 0.5)
        values = range(len(self.sent), len(self.sent) + self.random.randint(1, 2))
        self.sent += [Sent(self.random.randrange(8) if self.compacted else each, producer, commits) for each in values]
        rows = [Record(b"%d" % self.sent[each].key, b"%d" % each, self.nodes.client_env.wall_ms()) for each in values]
        header: dict[str, Any] = {}
        if producer >= 0:
            header = {"attributes": TRANSACTIONAL, "producer_id": producer, "producer_epoch": 0, "base_sequence": 0}
        topics = [{"name": "t", "partition_data": [{"index": 0, "records": bytes(build(rows, **header))}]}]
        request = {"transactional_id": "walk" if header else None, "acks": -1, "timeout_ms": 300, "topic_data": topics}
        response = self.request(partition_state(self.nodes).leader, Api.PRODUCE, 9, **request)
        if response and not produce_result(response)["error_code"]:
            for offset, value in enumerate(values, produce_result(response)["base_offset"]):
                self.sent[value].offset = offset

    def end_transaction(self, producer: int) -> None:
        marker = {"producer_id": producer, "producer_epoch": 0, "transaction_result": self.open[producer]}
        markers = [{**marker, "coordinator_epoch": 0, "topics": [{"name": "t", "partition_indexes": [0]}]}]
        response = self.request(partition_state(self.nodes).leader, Api.WRITE_TXN_MARKERS, 1, markers=markers)
        if response and not response["markers"][0]["topics"][0]["partitions"][0]["error_code"]:
            del self.open[producer]

    # ---- administration

    def create_topic(self, replicas: list[int]) -> None:
        self.sent: list[Sent] = []
        self.open: dict[int, bool] = {}
        self.start_offset = 0
        self.compacted = self.random.random() < 0.4
        configs = {
            "cleanup.policy": "compact,delete" if self.compacted else "delete",
            "flush.messages": "1",
            "index.interval.bytes": "100",
            "min.cleanable.dirty.ratio": "0.01",
            "min.insync.replicas": self.random.choice("12"),
            "segment.ms": self.random.choice(("1", "30", "2000")),
        }
        rows = [{"name": name, "value": value} for name, value in configs.items()]
        assignments = [{"partition_index": 0, "broker_ids": replicas}]
        log.info("  create %s %s", assignments, configs)
        create(Client(self.nodes, CONTROLLER), "t", num_partitions=-1, assignments=assignments, configs=rows)

    def some_brokers(self) -> list[int]:
        return self.random.sample(BROKERS, self.random.choice((1, 2, 2, 3)))

    def recreate_topic(self, _: int) -> None:
        """Delete and recreate the topic, but only if the new partition would have a replica on an unfenced broker."""
        replicas, brokers = self.some_brokers(), self.nodes.nodes[CONTROLLER].metadata.image.brokers
        if any(self.reachable(each) and not brokers[each].fenced for each in replicas):
            delete_topic(self.nodes)
            self.create_topic(replicas)

    def assign(self, replicas: list[int] | None) -> None:
        topics = [{"name": "t", "partitions": [{"partition_index": 0, "replicas": replicas}]}]
        self.request(CONTROLLER, Api.ALTER_PARTITION_REASSIGNMENTS, 0, topics=topics, timeout_ms=1000)

    def reassign(self, _: int) -> None:
        self.assign(self.some_brokers())

    def cancel_reassignment(self, _: int) -> None:
        self.assign(None)

    def move(self, broker: int) -> None:
        dirs = [{"path": self.random.choice(DIRECTORIES), "topics": [{"name": "t", "partitions": [0]}]}]
        self.request(broker, Api.ALTER_REPLICA_LOG_DIRS, 2, dirs=dirs)

    def elect(self, _: int) -> None:
        self.request(CONTROLLER, Api.ELECT_LEADERS, 1, election_type=0, topic_partitions=None, timeout_ms=1000)

    def set_min_isr(self, _: int) -> None:
        kind, name = self.random.choice(((TOPIC, "t"), (TOPIC, "t"), (BROKER, "")))
        alter_config(self.nodes, kind, name, "min.insync.replicas", self.random.choice("123"))

    def set_elr(self, _: int) -> None:
        set_elr(self.nodes, self.random.choice((0, 1, 1)))

    def delete_records(self, _: int) -> None:
        offsets = [each.offset for each in self.sent if each.offset is not None]
        if offsets:
            offset = self.random.choice(offsets[: len(offsets) // 2 + 1]) + 1
            self.start_offset = max(self.start_offset, offset)  # A request that fails may still take effect.
            topics = [{"name": "t", "partitions": [{"partition_index": 0, "offset": offset}]}]
            self.request(partition_state(self.nodes).leader, Api.DELETE_RECORDS, 1, topics=topics, timeout_ms=300)

    # ---- faults

    def stop(self, broker: int) -> None:
        if self.reachable(broker):
            self.nodes.stop(broker)

    def kill(self, broker: int) -> None:
        if broker in self.nodes.nodes:
            self.nodes.kill(broker)

    def lose_power(self, broker: int) -> None:
        self.kill(broker)
        for directory in DIRECTORIES:
            self.nodes.files(broker, directory).lose_power()

    def start(self, broker: int) -> None:
        if broker not in self.nodes.nodes:
            if self.random.random() < 0.7:
                self.repair_directories(broker)
            self.nodes.start(broker)

    def isolate(self, broker: int) -> None:
        isolate(self.nodes, broker)
        self.isolated.add(broker)

    def heal(self, _: int) -> None:
        self.nodes.network.heal()
        self.isolated.clear()

    def fail_directory(self, broker: int) -> None:
        if self.reachable(broker) and broker not in self.failed:
            fail_log_dir(self.nodes, broker, self.random.choice(DIRECTORIES))
            self.failed.add(broker)

    def repair_directories(self, broker: int) -> None:
        self.failed.discard(broker)
        for directory in DIRECTORIES:
            self.nodes.files(broker, directory).syncs_to_fail = 0

    def damage(self, broker: int) -> None:
        """Remove, shorten or corrupt one file of a stopped replica."""
        self.random.choice((self.stop, self.kill, self.lose_power))(broker)
        (files,) = [each for name in DIRECTORIES if "t-0" in (each := self.nodes.files(broker, name)).list("")]
        names = sorted(name for name in files.list("t-0") if not name.endswith(("deleted", "damaged")))
        segments = [name for name in names if name.endswith(".log")]
        path = "t-0/" + self.random.choice(self.random.choice((names, segments, segments[:1], segments[-1:])))
        data = files.file(path).data
        kind = self.random.choice(("remove", "shorten", "flip")) if data else "remove"
        position = self.random.randrange(len(data) or 1)
        log.info("damage %d: %s %s at byte %d", broker, kind, path, position)
        if kind == "remove":
            files.remove(path)
            files.sync("t-0")
        elif kind == "shorten":
            files.execute(Truncate(path, position))
            files.sync(path)
        else:  # A bit flip in a batch's base offset can go unnoticed in a compacted log, so invert a whole field.
            data[position : position + 8] = bytes(byte ^ 0xFF for byte in data[position : position + 8])
        self.start(broker)

    # ---- checks

    def settle(self) -> None:
        """End all faults. Every replica must then become healthy and rejoin the ISR."""
        self.heal(CONTROLLER)
        for broker in BROKERS:
            if broker in self.failed:
                self.kill(broker)
                self.repair_directories(broker)
            self.start(broker)
        self.nodes.serve()
        self.nodes.advance(VERIFIED_AFTER)
        log.info("settle: %s", partition_state(self.nodes))
        self.nodes.until(self.healthy)

    def healthy(self) -> bool:
        now = partition_state(self.nodes)
        return set(now.isr) == set(now.replicas) and not any(log_of(self.nodes, each).damaged for each in now.isr)

    def verify(self) -> None:
        """Check that every replica serves all committed records."""
        alter_config(self.nodes, TOPIC, "t", "min.insync.replicas", "1")
        self.nodes.advance(1)
        for producer in list(self.open):
            self.end_transaction(producer)
        assert not self.open
        self.nodes.advance(4)
        for broker in partition_state(self.nodes).replicas:
            self.read(broker, complete=True)

    def read(self, broker: int, complete: bool = False) -> None:
        """Check that a ``read_committed`` consumer sees no gap and no aborted record.

        The consumer may stop early unless ``complete`` is true.
        """
        if not complete and not self.reachable(broker):
            return
        found: dict[int, int] = {}
        client, end = Client(self.nodes, broker), self.start_offset
        while (row := fetch(client, "t", end, isolation_level=1))["records"]:
            aborted = {each["producer_id"] for each in row["aborted_transactions"] or ()}
            for position, batch in batches(row["records"]):
                if not batch.control and batch.producer_id not in aborted:
                    for record in records(row["records"], position, batch, 1 << 20):
                        assert found.setdefault(int(record.value or b""), record.offset) == record.offset
                end = batch.next_offset
        client.close()
        assert not (complete and row["error_code"]), f"broker {broker} at offset {end}: {row}"
        assert all(self.sent[value].commits for value in found), f"broker {broker} serves aborted records"
        # Compaction may drop a record for a later one, which a partial read need not have reached.
        latest = {each.key: value for value, each in enumerate(self.sent) if value in found or not complete}
        for value, each in enumerate(self.sent):
            due = each.offset is not None and self.start_offset <= each.offset and (complete or each.offset < end)
            if due and each.commits and latest.get(each.key, value) <= value:
                assert found.get(value) == each.offset, f"broker {broker} lost record {value}: {each}"


@pytest.fixture
def walk(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> Callable[[int], None]:
    """Return a function that runs one seed.

    A move takes many steps, and a broker that was down gets a snapshot of the metadata.
    """
    monkeypatch.setattr("quorate.servers.kafka.replication.log_dirs._CHUNK_BYTES", 100)
    monkeypatch.setattr("quorate.servers.kafka.controller.metadata_fetch.KEPT_BYTES", 600)
    caplog.set_level(logging.INFO, log.name)

    def run(seed: int) -> None:
        caplog.clear()
        try:
            Walk(seed).run()
            assert not [record.getMessage() for record in caplog.records if record.exc_info]
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise

    return run


REGRESSION_SEEDS = (39, 6007)
"""Seeds that fail without the fix of a known bug."""
IN_CI = (*range(2), 13, 17, *REGRESSION_SEEDS)


@pytest.mark.parametrize(
    "seed",
    [pytest.param(seed, marks=() if seed in IN_CI else pytest.mark.soak) for seed in (*range(20), *REGRESSION_SEEDS)],
)
def test_fixed_seeds(seed: int, walk: Callable[[int], None]) -> None:
    walk(seed)


@pytest.mark.soak
@pytest.mark.chaos
def test_fresh_seeds(walk: Callable[[int], None]) -> None:
    deadline = time.monotonic() + soaking.seconds(60)
    for seed in count(soaking.seed()):
        walk(seed)
        if time.monotonic() > deadline:
            break
