"""Compaction, truncation and salvage on real disks, with confluent-kafka."""

import shutil
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.servers.integration.kafka.cluster_helpers import FAST_SETTINGS, client, configure, start, state
from tests.support import corruption
from tests.support.kafka import OURS, Cluster, Node
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

pytestmark = pytest.mark.slow

COMPACT = {"cleanup.policy": "compact", "segment.bytes": str(1 << 20), "min.cleanable.dirty.ratio": "0.01"}
Pair = tuple[bytes | None, bytes | None]


def create(cluster: Cluster, topic: str, replicas: list[int], config: dict[str, str]) -> None:
    admin = AdminClient(client(cluster))
    admin.create_topics([NewTopic(topic, 1, replica_assignment=[replicas], config=config)])[topic].result()
    cluster.wait_for_topic(topic)


def write(cluster: Cluster, topic: str, pairs: Iterable[Pair], batch: int = 50) -> None:
    errors: set[KafkaError | None] = set()
    producer = Producer({**client(cluster), "batch.num.messages": batch, "queue.buffering.max.messages": 0})
    for key, value in pairs:
        producer.produce(topic, value, key, on_delivery=lambda error, _: errors.add(error))
    assert producer.flush(TIMEOUT_S) == 0
    assert errors == {None}


def read(cluster: Cluster, topic: str, offset: int = OFFSET_BEGINNING) -> tuple[list[Pair], int]:
    """Return the records up to the end of the partition or the first error, and the error code."""
    settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer({**client(cluster), **settings, "fetch.wait.max.ms": 10})
    try:
        consumer.assign([TopicPartition(topic, 0, offset)])
        found: list[Pair] = []
        while (message := consumer.poll(TIMEOUT_S)) is not None:
            if (error := message.error()) is not None:
                return found, error.code()
            found.append((message.key(), message.value()))
        raise AssertionError(f"{topic} returned neither EOF nor an error")
    finally:
        consumer.close()


def compacted(node: Node, topic: str) -> bool:
    """Return whether all closed segments are compacted."""
    active = int(max((node.folder / "data" / f"{topic}-0").glob("*.log")).stem)
    return f"{topic}-0: compacted up to offset {active}," in node.log()


@pytest.fixture
def single(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(OURS, tmp_path, 1, FAST_SETTINGS) as cluster:
        yield cluster


def test_compacted_partition_survives_a_directory_move(single: Cluster, tmp_path: Path) -> None:
    node = single.node(1)
    create(single, "state", [1], COMPACT)
    # The first segment holds only superseded records, and the later ones have gaps at their ends.
    pairs = [(b"%d" % (n if n > 1500 and n % 500 < 100 else n % 100), b"%01000d" % n) for n in range(4500)]
    write(single, "state", pairs)
    wait_until(lambda: compacted(node, "state"), TIMEOUT_S, "the partition is compacted")
    found, _ = read(single, "state")
    assert len(found) < 2000
    assert dict(found) == dict(pairs)

    node.stop()
    (tmp_path / "second").mkdir()
    shutil.move(node.folder / "data" / "state-0", tmp_path / "second")
    configure(node, {"log.dirs": f"{node.folder / 'data'},{tmp_path / 'second'}"})
    start(single, node)
    assert read(single, "state") == (found, KafkaError._PARTITION_EOF)
    assert " ERROR " not in node.log()


def test_cleaner_stops_at_corruption_until_the_log_is_salvaged(single: Cluster) -> None:
    node = single.node(1)
    node.stop()
    configure(node, {"log.cleaner.enable": "false", "quorate.log.scrub.bytes.per.second": 0})
    start(single, node)
    create(single, "state", [1], COMPACT)
    pairs: list[Pair] = [(b"%d" % n, b"%01000d" % n) for n in range(2500)]
    write(single, "state", pairs, batch=1)
    node.stop()
    first = min((node.folder / "data" / "state-0").glob("*.log"))
    corruption.flip_bit(first, 500)
    configure(node, {"log.cleaner.enable": "true"})
    start(single, node)
    message = f"state-0/{first.name} is damaged at byte 0, offset 0"
    wait_until(lambda: message in node.log(), TIMEOUT_S, "the cleaner reports the damage")
    assert read(single, "state") == ([], KafkaError.INVALID_MSG)
    assert read(single, "state", 1) == (pairs[1:], KafkaError._PARTITION_EOF)

    node.stop()
    node.start("--salvage", "state-0")
    single.serving()
    assert "the records at offsets 0 to 0 are lost and will be skipped" in node.log()
    wait_until(lambda: compacted(node, "state"), TIMEOUT_S, "the partition is compacted")
    assert read(single, "state") == (pairs[1:], KafkaError._PARTITION_EOF)
    assert len([*first.parent.glob("*.damaged")]) == 1


@pytest.mark.soak
def test_segment_with_too_many_keys_is_compacted_in_two_passes(single: Cluster) -> None:
    node = single.node(1)
    create(single, "big", [1], {"cleanup.policy": "compact", "segment.ms": "600000"})
    write(single, "big", ((b"%d" % n, b"v") for n in range(520_000)), batch=10_000)
    producer = Producer(client(single))
    late = int(config_mtime_ms(node) + 1_000_000)
    producer.produce("big", b"v", b"last", timestamp=late)
    assert producer.flush(TIMEOUT_S) == 0
    wait_until(lambda: "big-0: compacted up to offset 520000," in node.log(), 10 * TIMEOUT_S, "the second pass ends")


def config_mtime_ms(node: Node) -> float:
    """Return the modification time of the node's configuration file, in milliseconds."""
    return node.config.stat().st_mtime * 1000


def test_follower_truncates_across_transaction_markers(tmp_path: Path) -> None:
    def transactions(*outcomes: tuple[bytes, bool]) -> None:
        producer = Producer({**client(cluster), "transactional.id": "shop"})
        producer.init_transactions(TIMEOUT_S)
        for value, commit in outcomes:
            producer.begin_transaction()
            producer.produce("orders", value)
            assert producer.flush(TIMEOUT_S) == 0
            producer.commit_transaction(TIMEOUT_S) if commit else producer.abort_transaction(TIMEOUT_S)

    def wait_for(leader: int, in_sync: int) -> None:
        def reached() -> bool:
            found = state(third, "orders")
            return (found["leader_id"], len(found["isr_nodes"])) == (leader, in_sync)

        wait_until(reached, TIMEOUT_S, f"broker {leader} leads, with {in_sync} in sync")

    def values() -> list[bytes | None]:
        return [value for _, value in read(cluster, "orders")[0]]

    with Cluster(OURS, tmp_path, 3, {**FAST_SETTINGS, "transaction.state.log.num.partitions": "1"}) as cluster:
        first, second, third = cluster.nodes
        create(cluster, "orders", [1, 2], {"unclean.leader.election.enable": "true"})
        transactions((b"aborted", False), (b"kept", True))
        wait_until(lambda: values() == [b"kept"], TIMEOUT_S, "the marker is replicated")
        second.stop()
        transactions((b"aborted and cut", False), (b"cut", True))
        wait_until(lambda: values() == [b"kept", b"cut"], TIMEOUT_S, "the marker is written")
        first.kill()
        second.start()
        wait_for(2, 1)
        transactions((b"new", True))
        first.start()
        wait_for(2, 2)
        second.stop()
        wait_for(1, 1)
        wait_until(lambda: values() == [b"kept", b"new"], TIMEOUT_S, "the truncated replica has the new transaction")


@pytest.mark.parametrize("fault", ["bit", "first bit", "tail"])
def test_two_damaged_replicas_repair_each_other(tmp_path: Path, fault: str) -> None:
    """The follower has one corrupt batch. The leader has a different one, or has lost the tail of its log."""
    with Cluster(OURS, tmp_path, 3, {**FAST_SETTINGS, "min.insync.replicas": "2"}) as cluster:
        leader, follower, third = cluster.nodes
        create(cluster, "orders", [1, 2], {})
        pairs: list[Pair] = [(None, b"%0100d" % number) for number in range(100)]
        write(cluster, "orders", pairs, batch=1)
        for node in (follower, leader):
            node.stop()
        logs = [next((node.folder / "data" / "orders-0").glob("*.log")) for node in (leader, follower)]
        size = logs[0].stat().st_size // 100
        (follower.folder / "data" / ".kafka_cleanshutdown").unlink()  # This makes the follower ineligible.
        corruption.flip_bit(logs[1], 5 * size + 100)
        if fault == "tail":
            corruption.truncate(logs[0], 80 * size)
        else:
            corruption.flip_bit(logs[0], (59 * size if fault == "bit" else 0) + 100)
        start(cluster, leader, follower)

        def repaired() -> bool:
            try:
                first, second = (log.read_bytes() for log in logs)
            except FileNotFoundError:  # The broker is replacing the segment.
                return False
            return len(first) == 100 * size and first == second and len(state(third, "orders")["isr_nodes"]) == 2

        wait_until(repaired, TIMEOUT_S, "both replicas are intact and in sync")
        assert read(cluster, "orders") == (pairs, KafkaError._PARTITION_EOF)
