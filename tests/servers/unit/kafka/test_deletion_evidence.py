"""Tests that a broker deletes data only with evidence that it should (kafka.md), on whole nodes in virtual
time.
"""

from collections.abc import Callable

import pytest
from tests.servers.unit.kafka.client_requests import batch, create, produce
from tests.servers.unit.kafka.cluster_operations import (
    RECORDS,
    accept_losses,
    alter_config,
    create_filled_topic,
    delete_topic,
    fail_log_dir,
    folders,
    isolate,
    log_of,
    partition_state,
    read_records,
    rejoin_broker,
    restart,
    start_cluster,
)
from tests.support.kafka_nodes import Client, Nodes
from tests.support.matrices import sliced

from quorate.common.disk import Write
from quorate.errors import UsageError
from quorate.servers.kafka.controller import metadata_fetch
from quorate.servers.kafka.log.loader import pack_topic_id
from quorate.servers.kafka.metadata.image import BROKER, TOPIC
from quorate.servers.kafka.protocol import Api, ErrorCode
from quorate.servers.kafka.quorum import member

METADATA = f"data/{member.FOLDER}"


# ---- retention and compaction

CHANGES = {
    "retention.ms": ({"retention.ms": "20000"}, (TOPIC, "t", "retention.ms", "-1")),
    "cleanup.policy": (
        {"cleanup.policy": "compact", "min.compaction.lag.ms": "20000"},
        (TOPIC, "t", "cleanup.policy", "delete"),
    ),
    "default of all brokers": ({}, (BROKER, "", "log.retention.ms", "-1")),
}


@pytest.mark.slow
@sliced(change=CHANGES, node=[3, 4])  # Node 3 is a controller, and node 4 only a broker.
def test_isolated_broker_does_not_apply_stale_settings(change: str, node: int) -> None:
    configs, alteration = CHANGES[change]
    nodes = start_cluster(brokers=1)
    if not configs:
        alter_config(nodes, BROKER, "", "log.retention.ms", "20000")
    create_filled_topic(nodes, [node, 1], configs=configs)
    size = log_of(nodes, node).segments.size
    isolate(nodes, node)
    nodes.advance(5)
    alter_config(nodes, *alteration)
    nodes.advance(40)
    assert log_of(nodes, node).segments.size == size
    nodes.network.heal()
    nodes.until(lambda: len(partition_state(nodes).isr) == 2)
    nodes.advance(3)
    assert log_of(nodes, node).segments.size == size
    assert read_records(nodes) == RECORDS


@pytest.mark.slow
@sliced(change=["retention.ms", "cleanup.policy"], node=[4, 3])  # Node 4 is only a broker.
def test_unchanged_settings_are_applied_when_the_quorum_is_back(change: str, node: int) -> None:
    nodes = start_cluster(brokers=1)
    create_filled_topic(nodes, [node, 1], configs=CHANGES[change][0])
    size = log_of(nodes, node).segments.size
    isolate(nodes, node)
    nodes.advance(40)
    nodes.network.heal()
    nodes.until(lambda: log_of(nodes, node).segments.size < size)


def test_restarted_broker_does_not_apply_the_settings_of_its_snapshot() -> None:
    """The node's local copy of the metadata has only the short retention, which its records have exceeded by now."""
    nodes = start_cluster(metadata_log_max_record_bytes_between_snapshots=1)
    create_filled_topic(nodes, [3, 1], configs={"retention.ms": "20000"})
    nodes.stop(3)
    alter_config(nodes, TOPIC, "t", "retention.ms", "-1")
    nodes.advance(30)
    isolate(nodes, 3)
    nodes.start(3)
    nodes.advance(10)
    assert nodes.nodes[3].metadata.image.config(TOPIC, "t")["retention.ms"] == "20000"
    nodes.network.heal()
    restart(nodes)
    assert log_of(nodes, 3).start_offset == 0


def test_unregistered_broker_deletes_nothing() -> None:
    nodes = start_cluster(1, brokers=1)
    create_filled_topic(nodes, [2], configs={"retention.ms": "20000"})
    assert Client(nodes, 1).request(Api.UNREGISTER_BROKER, 0, broker_id=2)["error_code"] == 0
    nodes.advance(30)
    assert log_of(nodes, 2).start_offset == 0


# ---- truncation


@pytest.mark.parametrize(
    ("resource", "leaderless"),
    [
        pytest.param((TOPIC, "t"), False, id="topic"),
        pytest.param((BROKER, ""), True, id="cluster-leaderless"),
        pytest.param((TOPIC, "t"), True, id="topic-leaderless", marks=pytest.mark.slow),
        pytest.param((BROKER, ""), False, id="cluster", marks=pytest.mark.slow),
    ],
)
def test_lower_min_isr_ends_the_eligibility_of_absent_replicas(resource: tuple[int, str], leaderless: bool) -> None:
    nodes = start_cluster(1, brokers=2, min_insync_replicas=2)
    create_filled_topic(nodes, [2, 3])
    nodes.stop(3)
    if leaderless:
        nodes.stop(2)
    alter_config(nodes, *resource, "min.insync.replicas", "1")
    restart(nodes, *[2] * leaderless)
    assert produce(Client(nodes, 2), "t", batch("new"))["error_code"] == 0
    alter_config(nodes, *resource, "min.insync.replicas", "2")
    nodes.stop(2)
    restart(nodes, 3)
    restart(nodes, 2)
    assert read_records(nodes) == [*RECORDS, "new"]


@pytest.mark.slow
def test_former_leader_rejoins_a_leader_whose_log_has_moved() -> None:
    """Neither leader's epoch has a record, so the copy cannot learn the current epoch from a batch."""
    nodes = start_cluster(1, brokers=2, log_dirs=("one", "two"), min_insync_replicas=2)
    create_filled_topic(nodes, [2, 3])
    nodes.stop(2)
    restart(nodes, 2)
    isolate(nodes, 3)
    nodes.until(lambda: partition_state(nodes).leader == 2)
    nodes.advance(1)
    moves = [{"path": "two", "topics": [{"name": "t", "partitions": [0]}]}]
    Client(nodes, 2).request(Api.ALTER_REPLICA_LOG_DIRS, 2, dirs=moves)
    nodes.until(lambda: not folders(nodes, 2, "one"))
    nodes.network.heal()
    nodes.until(lambda: len(partition_state(nodes).isr) == 2)
    assert produce(Client(nodes, 2), "t", batch("new"))["error_code"] == 0


# ---- whole logs


def reassign(nodes: Nodes, replicas: list[int]) -> None:
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "replicas": replicas}]}]
    Client(nodes, 1).request(Api.ALTER_PARTITION_REASSIGNMENTS, 0, topics=topics, timeout_ms=1000)
    nodes.until(lambda: list(partition_state(nodes).replicas) == replicas)


def test_running_broker_deletes_replicas_removed_from_the_metadata() -> None:
    nodes = start_cluster()
    create_filled_topic(nodes, [1, 3])
    reassign(nodes, [1, 2])
    nodes.advance(1)
    assert folders(nodes, 3) == []
    delete_topic(nodes)
    nodes.advance(1)
    assert folders(nodes, 1) == folders(nodes, 2) == []


def test_deletion_that_is_replayed_after_a_restart_is_evidence() -> None:
    nodes = start_cluster()
    create_filled_topic(nodes, [1, 3])
    nodes.stop(3)
    delete_topic(nodes)
    create_filled_topic(nodes, [1, 3])
    restart(nodes, 3)
    assert folders(nodes, 3) == ["t-0"]
    assert log_of(nodes, 3).topic_id == log_of(nodes, 1).topic_id


def test_replica_that_was_reassigned_while_its_broker_was_down_is_set_aside() -> None:
    nodes = start_cluster()
    create_filled_topic(nodes, [1, 3])
    nodes.stop(3)
    reassign(nodes, [1, 2])
    restart(nodes, 3)
    assert folders(nodes, 3) == ["t-0-stray"]
    nodes.stop(3)
    restart(nodes, 3)
    assert folders(nodes, 3) == ["t-0-stray"]


def test_brokers_reject_controllers_that_have_lost_their_metadata() -> None:
    nodes = start_cluster()
    create_filled_topic(nodes, [1, 2, 3])
    for node in (1, 2, 3):
        nodes.stop(node)
        nodes.files(node, METADATA).wipe()
    for node in (1, 2, 3):
        nodes.start(node)
    nodes.until(lambda: len(nodes.stopped) == 3)
    assert all("quorate rejoin kafka-broker" in reason for reason in nodes.stopped.values())
    for node in (1, 2, 3):
        assert folders(nodes, node) == ["t-0"]
        nodes.stop(node)
        rejoin_broker(nodes, node)
    restart(nodes, 1, 2, 3)
    assert [folders(nodes, node) for node in (1, 2, 3)] == [["t-0-stray"]] * 3


def test_only_controller_refuses_to_start_without_its_metadata() -> None:
    nodes = start_cluster(1)
    create_filled_topic(nodes, [1])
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
    """Return a cluster in which broker 2 led ``t``, stopped last, lost that log, and started first.

    Node 1 is the controller.
    """
    nodes = start_cluster(1, brokers=2, log_dirs=("one", "two"), min_insync_replicas=min_isr)
    create_filled_topic(nodes, replicas, "a")
    create_filled_topic(nodes, replicas)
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
    nodes.advance(10)  # This is longer than a leader without a known loss waits for absent replicas.
    nodes.log_dirs = ("one", "two")
    restart(nodes, 3)
    return nodes


@pytest.mark.slow
@pytest.mark.parametrize("lose", LOSSES)
def test_replica_whose_log_is_lost_fetches_it_from_an_eligible_one(lose: Callable[[Nodes], None]) -> None:
    nodes = with_a_lost_log(lose, [2, 3], min_isr=2)
    assert (partition_state(nodes).leader, sorted(partition_state(nodes).isr)) == (3, [2, 3])
    assert read_records(nodes) == RECORDS
    assert log_of(nodes, 2).end_offset == len(RECORDS)


@pytest.mark.slow
@pytest.mark.parametrize("lose", LOSSES)
def test_last_leader_whose_log_is_lost_does_not_empty_the_other_replicas(lose: Callable[[Nodes], None]) -> None:
    nodes = with_a_lost_log(lose, [2, 3], min_isr=1)
    accept_losses(nodes)  # The leader could commit records alone.
    assert (partition_state(nodes).leader, sorted(partition_state(nodes).isr)) == (3, [2, 3])
    assert read_records(nodes) == RECORDS


@pytest.mark.slow
@pytest.mark.parametrize(("lose", "offset"), [(remove_folder, len(RECORDS)), (replace_disk, 0)])
def test_only_replica_continues_once_its_loss_is_accepted(lose: Callable[[Nodes], None], offset: int) -> None:
    """The replica does not reuse offsets if it knows which ones it had used."""
    nodes = with_a_lost_log(lose, [2], min_isr=1)
    assert produce(Client(nodes, 2), "t", batch("new"))["error_code"]
    accept_losses(nodes)
    assert produce(Client(nodes, 2), "t", batch("new"))["base_offset"] == offset


@pytest.mark.slow
@pytest.mark.parametrize("replicas", [[2], [1, 2]], ids=["only replica", "follower"])
@pytest.mark.parametrize("folder", ["kept", "removed"])
def test_log_of_an_earlier_topic_of_the_same_name_is_not_lost(
    folder: str, replicas: list[int], caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Broker 2 gets the metadata as a snapshot, so it does not see the deletion."""
    monkeypatch.setattr(metadata_fetch, "KEPT_BYTES", 0)
    nodes = start_cluster(1, brokers=1, replica_high_watermark_checkpoint_interval_ms=500)
    create_filled_topic(nodes, replicas)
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
    assert read_records(nodes) == ["new"]
    assert sorted(partition_state(nodes).isr) == replicas
    assert [record.message for record in caplog.records if record.levelname == "ERROR"] == []


# ---- failed log directories


def with_a_failed_directory(count: int, replicas: list[int]) -> Nodes:
    """Return a cluster in which node 1 has topic ``a`` in a healthy directory and ``t`` in the failed one, ``two``."""
    nodes = start_cluster(count, log_dirs=("one", "two"))
    create_filled_topic(nodes, replicas, "a")
    create_filled_topic(nodes, replicas)
    assert folders(nodes, 1, "two") == ["t-0"]
    fail_log_dir(nodes, 1, "two")
    nodes.until(lambda: partition_state(nodes).leader != 1)
    return nodes


def test_new_partitions_avoid_a_failed_directory() -> None:
    nodes = with_a_failed_directory(1, [1])
    for name in ("b", "c", "d"):
        create_filled_topic(nodes, [1], name)
        assert read_records(nodes, name) == RECORDS
    client = Client(nodes, 1)
    assert produce(client, "t", batch("x"))["error_code"] == ErrorCode.KAFKA_STORAGE_ERROR
    rows = client.request(Api.DESCRIBE_LOG_DIRS, 4, topics=None)["results"]
    assert [row["error_code"] for row in rows] == [0, ErrorCode.KAFKA_STORAGE_ERROR]
    (row,) = client.request(Api.METADATA, 12, topics=[{"name": "t"}])["topics"]
    assert row["partitions"][0]["offline_replicas"] == [1]


def test_node_starts_with_a_failed_directory_and_does_not_replace_its_replicas() -> None:
    nodes = with_a_failed_directory(1, [1])
    nodes.stop(1)
    restart(nodes, 1)
    assert read_records(nodes, "a") == RECORDS
    assert (partition_state(nodes).leader, folders(nodes, 1, "one")) == (-1, [])
    create_filled_topic(nodes, [1], "b")
    nodes.stop(1)
    nodes.files(1, "two").syncs_to_fail = 0
    restart(nodes, 1)
    assert (partition_state(nodes).leader, folders(nodes, 1, "two")) == (1, ["t-0"])
    assert not nodes.stopped


def test_replica_in_a_failed_directory_stays_out_of_the_isr() -> None:
    """The partition is idle, so the replica has every record."""
    nodes = with_a_failed_directory(3, [1, 2, 3])
    epoch = partition_state(nodes).partition_epoch
    nodes.advance(10)
    assert (partition_state(nodes).isr, partition_state(nodes).partition_epoch) == ((2, 3), epoch)


@pytest.mark.slow
def test_node_stops_when_its_last_directory_fails() -> None:
    nodes = with_a_failed_directory(3, [1, 2, 3])
    assert not nodes.stopped
    fail_log_dir(nodes, 1, "one")
    nodes.until(lambda: 1 in nodes.stopped)
