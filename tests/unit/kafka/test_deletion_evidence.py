"""Deleting needs evidence (docs/kafka.md), with whole nodes in virtual time."""

from collections.abc import Callable
from typing import Any

import pytest
from tests.support.kafka_nodes import Client, Nodes
from tests.unit.kafka.asking import batch, create, fetch, leader_of, produce, values

from quorate.common.disk import Write
from quorate.errors import UsageError
from quorate.kafka.controller import metadata_fetch
from quorate.kafka.log import PartitionLog
from quorate.kafka.log.file_names import METADATA_OFFSET
from quorate.kafka.log.loader import pack_topic_id
from quorate.kafka.metadata.image import BROKER, TOPIC
from quorate.kafka.metadata.partition_state import PartitionState
from quorate.kafka.protocol import Api, ErrorCode
from quorate.kafka.protocol.batches import Record, build
from quorate.kafka.quorum import member

METADATA = f"data/{member.FOLDER}"
QUICK: dict[str, Any] = {
    "log_initial_task_delay_ms": 500,
    "log_retention_check_interval_ms": 500,
    "log_cleaner_backoff_ms": 500,
    "log_segment_delete_delay_ms": 100,
    "log_retention_ms": -1,
}
RECORDS = ["0", "1", "2", "3"]


def cluster(count: int = 3, **more: Any) -> Nodes:
    nodes = Nodes(count, **QUICK | more)
    nodes.serve()
    return nodes


def topic(nodes: Nodes, replicas: list[int], name: str = "t", configs: dict[str, str] | None = None) -> None:
    """One partition with RECORDS. They have one key and the present time, and each is a segment of its own."""
    rows = [{"name": key, "value": value} for key, value in {"segment.ms": "1", **(configs or {})}.items()]
    assignments = [{"partition_index": 0, "broker_ids": replicas}]
    create(Client(nodes, replicas[0]), name, num_partitions=-1, assignments=assignments, configs=rows)
    nodes.advance(0.1)
    client = Client(nodes, replicas[0])
    for value in RECORDS:
        record = Record(b"key", value.encode(), nodes.client_env.wall_ms())
        assert produce(client, name, bytes(build([record])))["error_code"] == 0
        nodes.advance(0.01)
    nodes.advance(1)


def alter(nodes: Nodes, type_: int, resource: str, name: str, value: str) -> None:
    configs = [{"name": name, "config_operation": 0, "value": value}]
    rows = [{"resource_type": type_, "resource_name": resource, "configs": configs}]
    (answer,) = Client(nodes, 1).request(Api.INCREMENTAL_ALTER_CONFIGS, 1, resources=rows)["responses"]
    assert answer["error_code"] == 0, answer


def log_of(nodes: Nodes, node: int, name: str = "t") -> PartitionLog:
    broker = nodes.nodes[node].broker
    assert broker is not None
    (found,) = [each.logs[name, 0] for each in broker.directories if (name, 0) in each.logs]
    return found


def state(nodes: Nodes, name: str = "t") -> PartitionState:
    return (
        max((node.metadata.image for node in nodes.nodes.values()), key=lambda image: image.offset)
        .topics[name]
        .partitions[0]
    )


def records(nodes: Nodes, name: str = "t") -> list[str]:
    """All that a consumer gets from offset 0 on."""
    client = Client(nodes, leader_of(nodes, name))
    found: list[str] = []
    while data := fetch(client, name, len(found))["records"]:
        found += values(data)
    return found


def folders(nodes: Nodes, node: int, directory: str = "data") -> list[str]:
    """Of topic t; the random part of a name is left out."""
    names = [name for name in nodes.files(node, directory).list("") if name.startswith("t-")]
    return [name[:3] + name[36:] for name in names]


def isolate(nodes: Nodes, node: int) -> None:
    for other, machine in nodes.machines.items():
        if other != node:
            nodes.network.block(machine, nodes.machines[node])
            nodes.network.block(nodes.machines[node], machine)


def restart(nodes: Nodes, *numbers: int) -> None:
    for node in numbers:
        nodes.start(node)
    nodes.serve()
    nodes.advance(3)


# ---- retention and compaction

CHANGES = {
    "retention.ms": ({"retention.ms": "20000"}, (TOPIC, "t", "retention.ms", "-1")),
    "cleanup.policy": (
        {"cleanup.policy": "compact", "min.compaction.lag.ms": "20000"},
        (TOPIC, "t", "cleanup.policy", "delete"),
    ),
    "default of all brokers": ({}, (BROKER, "", "log.retention.ms", "-1")),
}


@pytest.mark.parametrize("node", [3, 4], ids=["controller", "broker only"])
@pytest.mark.parametrize("change", CHANGES)
def test_an_isolated_broker_does_not_apply_settings_that_were_changed(change: str, node: int) -> None:
    configs, alteration = CHANGES[change]
    nodes = cluster(brokers=1)
    if not configs:
        alter(nodes, BROKER, "", "log.retention.ms", "20000")
    topic(nodes, [node, 1], configs=configs)
    size = log_of(nodes, node).size
    isolate(nodes, node)
    nodes.advance(5)
    alter(nodes, *alteration)
    nodes.advance(40)
    assert log_of(nodes, node).size == size
    nodes.network.heal()
    nodes.until(lambda: len(state(nodes).isr) == 2)
    nodes.advance(3)
    assert log_of(nodes, node).size == size
    assert records(nodes) == RECORDS


@pytest.mark.parametrize("node", [3, 4], ids=["controller", "broker only"])
@pytest.mark.parametrize("change", ["retention.ms", "cleanup.policy"])
def test_settings_that_still_hold_are_applied_when_the_quorum_is_back(change: str, node: int) -> None:
    nodes = cluster(brokers=1)
    topic(nodes, [node, 1], configs=CHANGES[change][0])
    size = log_of(nodes, node).size
    isolate(nodes, node)
    nodes.advance(40)
    nodes.network.heal()
    nodes.until(lambda: log_of(nodes, node).size < size)


def test_a_restarted_broker_does_not_apply_the_settings_of_its_snapshot() -> None:
    """The node's own copy of the metadata has only the short retention. Its records are old enough by now."""
    nodes = cluster(metadata_log_max_record_bytes_between_snapshots=1)
    topic(nodes, [3, 1], configs={"retention.ms": "20000"})
    nodes.stop(3)
    alter(nodes, TOPIC, "t", "retention.ms", "-1")
    nodes.advance(30)
    isolate(nodes, 3)
    nodes.start(3)
    nodes.advance(10)
    assert nodes.nodes[3].metadata.image.config(TOPIC, "t")["retention.ms"] == "20000"
    nodes.network.heal()
    restart(nodes)
    assert log_of(nodes, 3).start_offset == 0


def test_an_unregistered_broker_deletes_nothing() -> None:
    nodes = cluster(1, brokers=1)
    topic(nodes, [2], configs={"retention.ms": "20000"})
    assert Client(nodes, 1).request(Api.UNREGISTER_BROKER, 0, broker_id=2)["error_code"] == 0
    nodes.advance(30)
    assert log_of(nodes, 2).start_offset == 0


# ---- truncation


@pytest.mark.parametrize("resource", [(TOPIC, "t"), (BROKER, "")], ids=["topic", "cluster"])
@pytest.mark.parametrize("leaderless", [False, True])
def test_a_lower_min_isr_ends_the_eligibility_of_absent_replicas(resource: tuple[int, str], leaderless: bool) -> None:
    nodes = cluster(1, brokers=2, min_insync_replicas=2)
    topic(nodes, [2, 3])
    nodes.stop(3)
    if leaderless:
        nodes.stop(2)
    alter(nodes, *resource, "min.insync.replicas", "1")
    restart(nodes, *[2] * leaderless)
    assert produce(Client(nodes, 2), "t", batch("new"))["error_code"] == 0
    alter(nodes, *resource, "min.insync.replicas", "2")
    nodes.stop(2)
    restart(nodes, 3)
    restart(nodes, 2)
    assert records(nodes) == [*RECORDS, "new"]


def test_a_former_leader_rejoins_a_leader_whose_log_has_moved() -> None:
    """Neither leader's epoch has a record, so the copy cannot learn the current epoch from a batch."""
    nodes = cluster(1, brokers=2, log_dirs=("one", "two"), min_insync_replicas=2)
    topic(nodes, [2, 3])
    nodes.stop(2)
    restart(nodes, 2)
    isolate(nodes, 3)
    nodes.until(lambda: state(nodes).leader == 2)
    nodes.advance(1)
    moves = [{"path": "two", "topics": [{"name": "t", "partitions": [0]}]}]
    Client(nodes, 2).request(Api.ALTER_REPLICA_LOG_DIRS, 2, dirs=moves)
    nodes.until(lambda: not folders(nodes, 2, "one"))
    nodes.network.heal()
    nodes.until(lambda: len(state(nodes).isr) == 2)
    assert produce(Client(nodes, 2), "t", batch("new"))["error_code"] == 0


# ---- whole logs


def delete_topic(nodes: Nodes) -> None:
    (answer,) = Client(nodes, 1).request(Api.DELETE_TOPICS, 5, topic_names=["t"], timeout_ms=1000)["responses"]
    assert answer["error_code"] == 0


def reassign(nodes: Nodes, replicas: list[int]) -> None:
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "replicas": replicas}]}]
    Client(nodes, 1).request(Api.ALTER_PARTITION_REASSIGNMENTS, 0, topics=topics, timeout_ms=1000)
    nodes.until(lambda: list(state(nodes).replicas) == replicas)


def test_a_running_broker_deletes_what_the_metadata_takes_away() -> None:
    nodes = cluster()
    topic(nodes, [1, 3])
    reassign(nodes, [1, 2])
    nodes.advance(1)
    assert folders(nodes, 3) == []
    delete_topic(nodes)
    nodes.advance(1)
    assert folders(nodes, 1) == folders(nodes, 2) == []


def test_a_deletion_that_is_replayed_after_a_restart_is_evidence() -> None:
    nodes = cluster()
    topic(nodes, [1, 3])
    nodes.stop(3)
    delete_topic(nodes)
    topic(nodes, [1, 3])
    restart(nodes, 3)
    assert folders(nodes, 3) == ["t-0"]
    assert log_of(nodes, 3).topic_id == log_of(nodes, 1).topic_id


def test_a_replica_that_was_reassigned_while_its_broker_was_down_is_set_aside() -> None:
    nodes = cluster()
    topic(nodes, [1, 3])
    nodes.stop(3)
    reassign(nodes, [1, 2])
    restart(nodes, 3)
    assert folders(nodes, 3) == ["t-0-stray"]
    nodes.stop(3)
    restart(nodes, 3)
    assert folders(nodes, 3) == ["t-0-stray"]


def test_brokers_refuse_controllers_that_have_lost_their_metadata() -> None:
    nodes = cluster()
    topic(nodes, [1, 2, 3])
    for node in (1, 2, 3):
        nodes.stop(node)
        nodes.files(node, METADATA).wipe()
    for node in (1, 2, 3):
        nodes.start(node)
    nodes.until(lambda: len(nodes.stopped) == 3)
    assert all(f"remove {METADATA_OFFSET}" in reason for reason in nodes.stopped.values())
    for node in (1, 2, 3):
        assert folders(nodes, node) == ["t-0"]
        nodes.stop(node)
        nodes.files(node).remove(METADATA_OFFSET)
    restart(nodes, 1, 2, 3)
    assert [folders(nodes, node) for node in (1, 2, 3)] == [["t-0-stray"]] * 3


def test_the_only_controller_refuses_to_start_without_its_metadata() -> None:
    nodes = cluster(1)
    topic(nodes, [1])
    nodes.stop(1)
    nodes.files(1, METADATA).wipe()
    with pytest.raises(UsageError, match="data holds partitions, but the only controller finds no metadata"):
        nodes.start(1)


# ---- lost logs


def remove_folder(nodes: Nodes) -> None:
    nodes.files(2, "two").discard("t-0")


def remove_topic_id(nodes: Nodes) -> None:
    nodes.files(2, "two").remove("t-0/partition.metadata")


def change_topic_id(nodes: Nodes) -> None:
    nodes.files(2, "two").execute(Write("t-0/partition.metadata", 0, [pack_topic_id(b"another topic id")]))


def remove_directory(nodes: Nodes) -> None:
    nodes.log_dirs = ("one",)


def replace_disk(nodes: Nodes) -> None:
    nodes.files(2, "two").wipe()


LOSSES = [remove_folder, remove_topic_id, change_topic_id, remove_directory, replace_disk]


def with_a_lost_log(lose: Callable[[Nodes], None], replicas: list[int], min_isr: int) -> Nodes:
    """Broker 2 led ``t``, stopped last, lost that log, and has started first. Node 1 is the controller."""
    nodes = cluster(1, brokers=2, log_dirs=("one", "two"), min_insync_replicas=min_isr)
    topic(nodes, replicas, "a")
    topic(nodes, replicas)
    nodes.stop(3)
    nodes.stop(2)
    lose(nodes)
    if min_isr == 1:
        # A start without a controller must not hide the loss. The broker stays the last leader.
        isolate(nodes, 2)
        nodes.start(2)
        nodes.advance(6)
        nodes.stop(2)
        nodes.network.heal()
    restart(nodes, 2)
    nodes.stop(2)
    restart(nodes, 2)
    nodes.advance(10)  # longer than a leader waits for absent replicas when it knows of no loss
    nodes.log_dirs = ("one", "two")
    restart(nodes, 3)
    return nodes


@pytest.mark.parametrize("lose", LOSSES)
def test_a_replica_whose_log_is_lost_fetches_it_from_an_eligible_one(lose: Callable[[Nodes], None]) -> None:
    nodes = with_a_lost_log(lose, [2, 3], min_isr=2)
    assert (state(nodes).leader, sorted(state(nodes).isr)) == (3, [2, 3])
    assert records(nodes) == RECORDS
    assert log_of(nodes, 2).end_offset == len(RECORDS)


@pytest.mark.parametrize("lose", LOSSES)
def test_a_last_leader_whose_log_is_lost_does_not_empty_the_other_replicas(lose: Callable[[Nodes], None]) -> None:
    nodes = with_a_lost_log(lose, [2, 3], min_isr=1)
    assert (state(nodes).leader, sorted(state(nodes).isr)) == (3, [2, 3])
    assert records(nodes) == RECORDS


@pytest.mark.parametrize(("lose", "offset"), [(remove_folder, len(RECORDS)), (replace_disk, 0)])
def test_the_only_replica_continues_when_its_log_is_lost(lose: Callable[[Nodes], None], offset: int) -> None:
    """It does not use offsets again, if it knows them."""
    nodes = with_a_lost_log(lose, [2], min_isr=1)
    assert produce(Client(nodes, 2), "t", batch("new"))["base_offset"] == offset


@pytest.mark.parametrize("replicas", [[2], [1, 2]], ids=["only replica", "follower"])
@pytest.mark.parametrize("folder", ["kept", "removed"])
def test_the_log_of_an_earlier_topic_of_the_same_name_is_not_lost(
    folder: str, replicas: list[int], caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Broker 2 gets the metadata as a snapshot, so it does not see the deletion."""
    monkeypatch.setattr(metadata_fetch, "KEPT_BYTES", 0)
    nodes = cluster(1, brokers=1, replica_high_watermark_checkpoint_interval_ms=500)
    topic(nodes, replicas)
    isolate(nodes, 2)
    nodes.kill(2)
    if folder == "removed":
        nodes.files(2).discard("t-0")
    delete_topic(nodes)
    create(Client(nodes, 1), "t", num_partitions=-1, assignments=[{"partition_index": 0, "broker_ids": replicas}])
    nodes.advance(15)
    nodes.network.heal()
    restart(nodes, 2)
    assert folders(nodes, 2) == (["t-0", "t-0-stray"] if folder == "kept" else ["t-0"])
    assert produce(Client(nodes, replicas[0]), "t", batch("new"))["base_offset"] == 0
    assert records(nodes) == ["new"]
    assert sorted(state(nodes).isr) == replicas
    assert [record.message for record in caplog.records if record.levelname == "ERROR"] == []


# ---- failed log directories


def fail(nodes: Nodes, node: int, directory: str) -> None:
    """Every sync fails, also after a restart. The next checkpoint finds that."""
    nodes.files(node, directory).syncs_to_fail = 1 << 30


def with_a_failed_directory(count: int, replicas: list[int]) -> Nodes:
    """Node 1 has topic ``a`` in a healthy directory, and ``t`` in the failed directory ``two``."""
    nodes = cluster(count, log_dirs=("one", "two"))
    topic(nodes, replicas, "a")
    topic(nodes, replicas)
    assert folders(nodes, 1, "two") == ["t-0"]
    fail(nodes, 1, "two")
    nodes.until(lambda: state(nodes).leader != 1)
    return nodes


def test_new_partitions_avoid_a_failed_directory() -> None:
    nodes = with_a_failed_directory(1, [1])
    for name in ("b", "c", "d"):
        topic(nodes, [1], name)
        assert records(nodes, name) == RECORDS
    client = Client(nodes, 1)
    assert produce(client, "t", batch("x"))["error_code"] == ErrorCode.KAFKA_STORAGE_ERROR
    rows = client.request(Api.DESCRIBE_LOG_DIRS, 4, topics=None)["results"]
    assert [row["error_code"] for row in rows] == [0, ErrorCode.KAFKA_STORAGE_ERROR]
    (row,) = client.request(Api.METADATA, 12, topics=[{"name": "t"}])["topics"]
    assert row["partitions"][0]["offline_replicas"] == [1]


def test_a_node_starts_with_a_failed_directory_and_does_not_replace_its_replicas() -> None:
    nodes = with_a_failed_directory(1, [1])
    nodes.stop(1)
    restart(nodes, 1)
    assert records(nodes, "a") == RECORDS
    assert (state(nodes).leader, folders(nodes, 1, "one")) == (-1, [])
    topic(nodes, [1], "b")
    nodes.stop(1)
    nodes.files(1, "two").syncs_to_fail = 0
    restart(nodes, 1)
    assert (state(nodes).leader, folders(nodes, 1, "two")) == (1, ["t-0"])
    assert not nodes.stopped


def test_a_replica_in_a_failed_directory_stays_out_of_the_isr() -> None:
    """The partition is idle, so the replica has every record."""
    nodes = with_a_failed_directory(3, [1, 2, 3])
    epoch = state(nodes).partition_epoch
    nodes.advance(10)
    assert (state(nodes).isr, state(nodes).partition_epoch) == ((2, 3), epoch)


def test_a_node_stops_when_its_last_directory_fails() -> None:
    nodes = with_a_failed_directory(3, [1, 2, 3])
    assert not nodes.stopped
    fail(nodes, 1, "one")
    nodes.until(lambda: 1 in nodes.stopped)
