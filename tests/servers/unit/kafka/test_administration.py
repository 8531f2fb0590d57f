"""Tests for admin operations during a log directory move or while a broker is down, on whole nodes in virtual time."""

from collections.abc import Callable

import pytest
from tests.servers.unit.kafka.client_requests import (
    batch,
    begin_produce,
    create,
    fetch,
    produce,
    produce_result,
    values,
)
from tests.servers.unit.kafka.cluster_operations import (
    RECORDS,
    accept_losses,
    alter_config,
    create_filled_topic,
    delete_topic,
    fail_log_dir,
    folders,
    isolate,
    partition_state,
    read_records,
    restart,
    set_elr,
    start_cluster,
)
from tests.servers.unit.kafka.coordinator.transaction.transactional_client import Producer
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.controller import metadata_fetch
from quorate.servers.kafka.controller.result_builder import MIN_ISR
from quorate.servers.kafka.metadata.image import BROKER, TOPIC
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.protocol.batches import TRANSACTIONAL, Record, build
from quorate.servers.kafka.replication.log_dirs import ReplicaMove

pytestmark = pytest.mark.slow


def move(nodes: Nodes, node: int, name: str, path: str, expected: ErrorCode = ErrorCode.NONE) -> None:
    moves = [{"path": path, "topics": [{"name": name, "partitions": [0]}]}]
    (row,) = Client(nodes, node).request(Api.ALTER_REPLICA_LOG_DIRS, 2, dirs=moves)["results"]
    assert row["partitions"][0]["error_code"] == expected


def reassign(nodes: Nodes, replicas: list[int] | None) -> int:
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "replicas": replicas}]}]
    (row,) = Client(nodes, 1).request(Api.ALTER_PARTITION_REASSIGNMENTS, 0, topics=topics, timeout_ms=1000)["responses"]
    return int(row["partitions"][0]["error_code"])


@pytest.fixture
def switches(monkeypatch: pytest.MonkeyPatch) -> list[ReplicaMove]:
    """Pause moves before their last step, as a slow sync of the copy does, and collect them."""
    waiting: list[ReplicaMove] = []
    monkeypatch.setattr(ReplicaMove, "_switch", lambda self: waiting.append(self))
    return waiting


def test_setting_that_changes_during_a_move_applies(
    switches: list[ReplicaMove], monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = start_cluster(1, brokers=2, log_dirs=("one", "two"))
    create_filled_topic(nodes, [2, 3])
    move(nodes, 2, "t", "two")
    nodes.until(lambda: bool(switches))
    alter_config(nodes, TOPIC, "t", MIN_ISR, "2")
    nodes.advance(0.1)
    monkeypatch.undo()
    switches[0]._switch()
    nodes.stop(3)
    nodes.advance(1)
    assert partition_state(nodes).elr == (3,)
    assert produce(Client(nodes, 2), "t", batch("new"))["error_code"] == ErrorCode.NOT_ENOUGH_REPLICAS


def test_coordinator_continues_after_a_cancelled_move(switches: list[ReplicaMove]) -> None:
    nodes = start_cluster(
        1, log_dirs=("one", "two"), offsets_topic_num_partitions=1, offsets_topic_replication_factor=1
    )
    create_filled_topic(nodes, [1])
    Client(nodes, 1).request(Api.FIND_COORDINATOR, 3, key="group", key_type=0)
    nodes.advance(1)
    move(nodes, 1, "__consumer_offsets", "one")
    nodes.until(lambda: bool(switches))
    switches[0].end()
    nodes.advance(1)
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "committed_offset": 1}]}]
    response = Client(nodes, 1).request(
        Api.OFFSET_COMMIT, 8, group_id="group", generation_id_or_member_epoch=-1, topics=topics
    )
    assert response["topics"][0]["partitions"][0]["error_code"] == 0


def test_leader_applies_min_isr_together_with_the_isr() -> None:
    """The leader gets both changes in one batch of metadata, while a write waits for the follower."""
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3])
    nodes.network.block(nodes.machines[1], nodes.machines[2])
    alter_config(nodes, TOPIC, "t", "retention.bytes", "1000000")  # This completes the delayed fetch.
    alter_config(nodes, TOPIC, "t", MIN_ISR, "2")
    nodes.stop(3)
    response = begin_produce(Client(nodes, 2), "t", batch("new"), timeout_ms=20_000)
    nodes.advance(0.1)
    nodes.network.heal()
    nodes.until(lambda: response() is not None)
    assert partition_state(nodes).elr == (3,)
    assert produce_result(response())["error_code"] == ErrorCode.REQUEST_TIMED_OUT


def test_leader_does_not_shrink_the_isr_before_it_knows_a_higher_min_isr(monkeypatch: pytest.MonkeyPatch) -> None:
    """The response to AlterPartition overtakes the metadata, which comes in many parts."""
    monkeypatch.setattr(metadata_fetch, "PART_BYTES", 1)
    nodes = start_cluster(1, brokers=2, replica_lag_time_max_ms=1000)
    create_filled_topic(nodes, [2, 3])
    nodes.network.block(nodes.machines[1], nodes.machines[2])
    nodes.network.block(nodes.machines[2], nodes.machines[3])
    for size in range(20):
        alter_config(nodes, TOPIC, "t", "retention.bytes", str(1_000_000 + size))
    alter_config(nodes, TOPIC, "t", MIN_ISR, "2")
    response = begin_produce(Client(nodes, 2), "t", batch("new"))
    nodes.advance(2)
    nodes.network.heal()
    nodes.network.block(nodes.machines[2], nodes.machines[3])
    nodes.until(lambda: response() is not None)
    assert partition_state(nodes).elr == (3,)
    assert produce_result(response())["error_code"] == ErrorCode.REQUEST_TIMED_OUT


@pytest.mark.parametrize("end", [Nodes.stop, Nodes.kill])
def test_cancelling_a_reassignment_keeps_the_only_complete_replica(end: Callable[[Nodes, int], None]) -> None:
    nodes = start_cluster(1, brokers=3)
    create_filled_topic(nodes, [2])
    nodes.stop(4)
    assert reassign(nodes, [3, 4]) == 0
    nodes.until(lambda: 3 in partition_state(nodes).isr)
    nodes.stop(2)
    nodes.advance(1)
    assert produce(Client(nodes, 3), "t", batch("new"))["error_code"] == 0
    end(nodes, 3)
    nodes.until(lambda: partition_state(nodes).leader < 0)
    code = reassign(nodes, None)
    restart(nodes, 2, 3, 4)
    nodes.until(lambda: partition_state(nodes).leader > 0 and not partition_state(nodes).adding)
    assert read_records(nodes) == [*RECORDS, "new"]
    assert code == ErrorCode.INVALID_REPLICA_ASSIGNMENT


def test_enabling_eligible_replicas_removes_a_brokers_own_min_isr() -> None:
    nodes = start_cluster(1, brokers=2, min_insync_replicas=2)
    create_filled_topic(nodes, [1, 3])
    set_elr(nodes, 0)
    alter_config(nodes, BROKER, "1", MIN_ISR, "1")
    set_elr(nodes, 1)
    nodes.stop(3)
    nodes.advance(1)
    assert partition_state(nodes).elr == (3,)
    assert produce(Client(nodes, 1), "t", batch("new"))["error_code"] == ErrorCode.NOT_ENOUGH_REPLICAS


def test_partition_without_a_leader_gets_one_after_eligible_replicas_are_disabled() -> None:
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3])
    nodes.kill(3)
    nodes.until(lambda: partition_state(nodes).isr == (2,))
    nodes.stop(2)
    set_elr(nodes, 0)
    restart(nodes, 3)
    restart(nodes, 2)
    assert partition_state(nodes).leader == 2
    assert read_records(nodes) == RECORDS


def test_move_does_not_miss_a_tombstone(monkeypatch: pytest.MonkeyPatch) -> None:
    """The copy has the key's value, and then takes longer than ``delete.retention.ms``."""
    nodes = start_cluster(1, log_dirs=("one", "two"))
    compact = {"cleanup.policy": "compact", "delete.retention.ms": "100", "min.cleanable.dirty.ratio": "0.01"}
    create_filled_topic(nodes, [1], configs=compact)
    waiting: list[ReplicaMove] = []
    monkeypatch.setattr(ReplicaMove, "_sync_copy", lambda self: self._continue() if waiting else waiting.append(self))
    move(nodes, 1, "t", "two")
    nodes.until(lambda: bool(waiting))
    client = Client(nodes, 1)
    for key, value in [(b"key", None), *[(b"other", b"value")] * 5]:
        assert produce(client, "t", bytes(build([Record(key, value, nodes.client_env.wall_ms())])))["error_code"] == 0
        nodes.advance(1)
    waiting[0]._continue()
    nodes.until(lambda: not folders(nodes, 1, "one"))
    nodes.advance(3)
    found = {value for offset in range(10) for value in values(fetch(client, "t", offset)["records"])}
    assert found - {""} == {"value"}


def moved_unreported(replicas: list[int]) -> Nodes:
    """Return a cluster in which broker 2 moved its log from ``one`` to ``two`` and died before it reported the move."""
    nodes = start_cluster(1, brokers=2, log_dirs=("one", "two"))
    create_filled_topic(nodes, replicas)
    nodes.stop(3)
    isolate(nodes, 2)
    move(nodes, 2, "t", "two")
    nodes.until(lambda: not folders(nodes, 2, "one"))
    nodes.advance(6)
    nodes.kill(2)
    nodes.network.heal()
    return nodes


def test_log_that_moved_to_a_failed_directory_is_not_recreated() -> None:
    nodes = moved_unreported([2])
    fail_log_dir(nodes, 2, "two")
    for _ in range(2):
        restart(nodes, 2)
        assert produce(Client(nodes, 2), "t", batch("new"))["error_code"] != 0
        assert partition_state(nodes).leader < 0
        nodes.stop(2)
    nodes.files(2, "two").syncs_to_fail = 0
    restart(nodes, 2)
    assert read_records(nodes) == RECORDS
    broker = nodes.nodes[2].broker
    assert broker is not None
    assert not any(each.missing for each in broker.directories)


def test_log_that_moved_while_it_was_empty_is_not_recreated() -> None:
    nodes = start_cluster(1, brokers=1, log_dirs=("one", "two"))
    create(Client(nodes, 2), "t", num_partitions=-1, assignments=[{"partition_index": 0, "broker_ids": [2]}])
    nodes.advance(1)
    isolate(nodes, 2)
    move(nodes, 2, "t", "two")
    nodes.advance(1)
    assert produce(Client(nodes, 2), "t", batch("old"))["error_code"] == 0
    nodes.kill(2)
    nodes.network.heal()
    fail_log_dir(nodes, 2, "two")
    restart(nodes, 2)
    assert produce(Client(nodes, 2), "t", batch("new"))["error_code"] != 0


def test_log_does_not_move_again_before_the_controller_knows_where_it_is() -> None:
    nodes = start_cluster(1, brokers=1, log_dirs=("one", "two"))
    create_filled_topic(nodes, [2])
    isolate(nodes, 2)
    move(nodes, 2, "t", "two")
    nodes.advance(1)
    move(nodes, 2, "t", "one", ErrorCode.REPLICA_NOT_AVAILABLE)
    nodes.network.heal()
    nodes.advance(40)
    move(nodes, 2, "t", "one")


def records_without(nodes: Nodes, directory: str) -> list[str]:
    """Start broker 2, the last leader, without ``directory``. Start broker 3 much later, and return the records."""
    nodes.log_dirs = [each for each in ("one", "two") if each != directory]
    restart(nodes, 2)
    nodes.advance(10)
    nodes.log_dirs = ("one", "two")
    restart(nodes, 3)
    accept_losses(nodes)  # The leader could commit records alone.
    nodes.until(lambda: len(partition_state(nodes).isr) == 2)
    return read_records(nodes)


def test_log_that_moved_to_a_removed_directory_is_lost() -> None:
    assert records_without(moved_unreported([2, 3]), "two") == RECORDS


def test_unfinished_copy_does_not_replace_a_removed_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = start_cluster(1, brokers=2, log_dirs=("one", "two"))
    create_filled_topic(nodes, [2, 3])
    monkeypatch.setattr(ReplicaMove, "_detach", lambda self: None)
    move(nodes, 2, "t", "two")
    nodes.advance(1)
    assert produce(Client(nodes, 2), "t", batch("new"))["error_code"] == 0
    nodes.stop(3)
    nodes.advance(6)
    nodes.kill(2)
    assert records_without(nodes, "one") == [*RECORDS, "new"]


def test_longer_copy_of_an_older_epoch_does_not_replace_the_log(switches: list[ReplicaMove]) -> None:
    """The copy stays in a failed directory, with records that the log has truncated since."""
    nodes = start_cluster(1, brokers=2, log_dirs=("one", "two"))
    create_filled_topic(nodes, [2, 3])
    isolate(nodes, 2)
    for _ in range(3):
        assert produce(Client(nodes, 2), "t", batch("uncommitted"), acks=1)["error_code"] == 0
    move(nodes, 2, "t", "two")
    nodes.until(lambda: bool(switches) and partition_state(nodes).leader == 3)
    nodes.kill(2)
    nodes.advance(0.1)  # Broker 3 learns that it leads, before the delayed response of broker 2 reaches it.
    nodes.network.heal()
    fail_log_dir(nodes, 2, "two")
    restart(nodes, 2)
    nodes.stop(3)
    nodes.advance(1)
    assert produce(Client(nodes, 2), "t", batch("new"))["error_code"] == 0
    nodes.stop(2)
    nodes.files(2, "two").syncs_to_fail = 0
    restart(nodes, 2, 3)
    assert read_records(nodes) == [*RECORDS, "new"]


def test_partition_gets_a_leader_after_its_last_one_was_removed_by_a_cancellation() -> None:
    nodes = start_cluster(1, brokers=3, min_insync_replicas=2)
    create_filled_topic(nodes, [2])
    nodes.stop(4)
    assert reassign(nodes, [3, 4]) == 0
    nodes.until(lambda: 3 in partition_state(nodes).isr)
    nodes.advance(6)
    for node in (2, 3):
        nodes.kill(node)
        nodes.until(lambda: set(partition_state(nodes).isr) <= set(nodes.nodes))
    assert reassign(nodes, None) == 0
    restart(nodes, 2, 3, 4)
    assert partition_state(nodes).leader == 2


def test_partition_without_a_leader_gets_one_after_eligible_replicas_are_enabled() -> None:
    nodes = start_cluster(1, brokers=1)
    create_filled_topic(nodes, [2])
    set_elr(nodes, 0)
    nodes.kill(2)
    nodes.until(lambda: partition_state(nodes).leader < 0)
    set_elr(nodes, 1)
    restart(nodes, 2)
    assert partition_state(nodes).leader == 2


def test_broker_warns_if_the_cluster_overrides_its_min_isr(caplog: pytest.LogCaptureFixture) -> None:
    nodes = start_cluster(1, brokers=1, min_insync_replicas=1)
    assert "has no effect" not in caplog.text
    nodes.stop(2)
    nodes.values = {**nodes.values, MIN_ISR: 2}
    restart(nodes, 2)
    assert "min.insync.replicas=2 in this broker's file has no effect: the cluster's default is 1" in caplog.text


@pytest.mark.parametrize("cancelled", [False, True])
def test_writes_wait_for_the_last_step_of_a_move(
    switches: list[ReplicaMove], monkeypatch: pytest.MonkeyPatch, cancelled: bool
) -> None:
    """After an error for a stored batch, and a gap in the sequence numbers, librdkafka would write that batch twice."""
    nodes = start_cluster(1, brokers=2, log_dirs=("one", "two"))
    create_filled_topic(nodes, [2, 3])
    client = Client(nodes, 2)
    nodes.network.block(nodes.machines[2], nodes.machines[3])
    responses = [begin_produce(client, "t", batch("before"), timeout_ms=20_000)]
    nodes.advance(0.1)
    move(nodes, 2, "t", "two")
    nodes.until(lambda: bool(switches))
    responses.append(begin_produce(client, "t", batch("during"), timeout_ms=20_000))
    nodes.advance(0.1)
    monkeypatch.undo()
    if cancelled:
        switches[0].end()
    else:
        switches[0]._switch()
    responses.append(begin_produce(client, "t", batch("after"), timeout_ms=20_000))
    nodes.advance(0.1)
    assert [response() for response in responses] == [None] * 3, "the follower has none of them yet"
    nodes.network.heal()
    nodes.until(lambda: responses[-1]() is not None)
    results = [produce_result(response()) for response in responses]
    assert [(row["error_code"], row["base_offset"]) for row in results] == [(0, len(RECORDS) + n) for n in range(3)]


def test_writes_that_wait_for_a_move_fail_if_the_leader_changes(
    switches: list[ReplicaMove], monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = start_cluster(1, brokers=2, log_dirs=("one", "two"))
    create_filled_topic(nodes, [2, 3])
    client = Client(nodes, 2)
    nodes.network.block(nodes.machines[2], nodes.machines[3])
    responses = [begin_produce(client, "t", batch("before"), timeout_ms=20_000)]
    nodes.advance(0.1)
    move(nodes, 2, "t", "two")
    nodes.until(lambda: bool(switches))
    responses.append(begin_produce(client, "t", batch("during"), timeout_ms=20_000))
    assert reassign(nodes, [3]) == 0
    nodes.advance(1)
    monkeypatch.undo()
    switches[0]._switch()
    nodes.until(lambda: responses[-1]() is not None)
    assert [produce_result(response())["error_code"] for response in responses] == [
        ErrorCode.NOT_LEADER_OR_FOLLOWER
    ] * 2


def test_isr_change_that_outlasts_a_move_wakes_the_coordinator() -> None:
    """The coordinator reloads after the move, once the high watermark has reached the log end offset."""
    nodes = start_cluster(1, brokers=2, log_dirs=("one", "two"), replica_lag_time_max_ms=1000)
    create_filled_topic(nodes, [1])
    assignments = [{"partition_index": 0, "broker_ids": [2, 3]}]
    create(Client(nodes, 2), "__consumer_offsets", num_partitions=-1, assignments=assignments)
    nodes.advance(1)
    client = Client(nodes, 2)
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "committed_offset": 1}]}]
    commit = {"group_id": "group", "generation_id_or_member_epoch": -1, "topics": topics}
    nodes.network.block(nodes.machines[1], nodes.machines[2])
    nodes.network.block(nodes.machines[2], nodes.machines[3])
    for size in range(20):
        alter_config(nodes, TOPIC, "t", "retention.bytes", str(1_000_000 + size))
    Client(nodes, 2).begin(Api.OFFSET_COMMIT, 8, **commit)
    nodes.advance(2)
    move(nodes, 2, "__consumer_offsets", "two")
    nodes.advance(0.2)
    nodes.network.heal()
    nodes.network.block(nodes.machines[2], nodes.machines[3])
    nodes.until(lambda: partition_state(nodes, "__consumer_offsets").isr == (2,))
    nodes.advance(1)
    nodes.network.heal()
    nodes.advance(60)
    assert client.request(Api.OFFSET_COMMIT, 8, **commit)["topics"][0]["partitions"][0]["error_code"] == 0


def test_transactional_write_that_waits_for_its_coordinator_outlasts_a_move() -> None:
    nodes = start_cluster(1, brokers=2, log_dirs=("one", "two"))
    create_filled_topic(nodes, [2])
    assignments = [{"partition_index": 0, "broker_ids": [3]}]
    create(Client(nodes, 3), "__transaction_state", num_partitions=-1, assignments=assignments)
    producer = Producer(nodes, bumps_epoch=True)
    assert producer.begin() == 0
    client = Client(nodes, 2)

    def send(sequence: int) -> Callable[[], Message | None]:
        header = {"producer_id": producer.id, "producer_epoch": producer.epoch, "base_sequence": sequence}
        partitions = [{"index": 0, "records": batch("new", attributes=TRANSACTIONAL, **header)}]
        topics = [{"name": "t", "partition_data": partitions}]
        return client.begin(Api.PRODUCE, 12, transactional_id="x", acks=-1, timeout_ms=5000, topic_data=topics)

    nodes.network.block(nodes.machines[2], nodes.machines[3])
    responses = [send(0)]
    nodes.advance(0.1)
    move(nodes, 2, "t", "two")
    nodes.advance(0.3)
    responses.append(send(1))
    nodes.advance(0.1)
    nodes.network.heal()
    nodes.until(lambda: responses[-1]() is not None)
    results = [produce_result(response() or {}) for response in responses]
    assert [(row["error_code"], row["base_offset"]) for row in results] == [(0, len(RECORDS) + n) for n in range(2)]


def test_copy_of_a_move_is_truncated_with_its_source(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = start_cluster(1, brokers=2, log_dirs=("one", "two"), broker_session_timeout_ms=3000)
    create_filled_topic(nodes, [2, 3])
    isolate(nodes, 2)
    assert produce(Client(nodes, 2), "t", batch("lost"), acks=1)["error_code"] == 0
    waiting: list[ReplicaMove] = []
    monkeypatch.setattr(ReplicaMove, "_sync_copy", lambda self: self._continue() if waiting else waiting.append(self))
    move(nodes, 2, "t", "two")
    nodes.until(lambda: partition_state(nodes).leader == 3)
    nodes.advance(0.1)
    assert produce(Client(nodes, 3), "t", batch("kept"))["error_code"] == 0
    nodes.network.heal()
    nodes.until(lambda: len(partition_state(nodes).isr) == 2)
    waiting[0]._continue()
    nodes.advance(1)
    nodes.stop(3)
    assert (read_records(nodes), "t-0" in nodes.files(2, "one").list("")) == ([*RECORDS, "kept"], False)


@pytest.mark.parametrize("created_again", [False, True])
def test_writes_that_wait_for_a_move_fail_if_the_topic_is_deleted(
    switches: list[ReplicaMove], created_again: bool
) -> None:
    nodes = start_cluster(1, log_dirs=("one", "two"))
    create_filled_topic(nodes, [1])
    move(nodes, 1, "t", "two")
    nodes.until(lambda: bool(switches))
    response = begin_produce(Client(nodes, 1), "t", batch("during"))
    nodes.advance(0.1)
    delete_topic(nodes)
    if created_again:
        create(Client(nodes, 1), "t")
    switches[0].end()
    nodes.advance(1)
    assert produce_result(response())["error_code"] == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert not created_again or read_records(nodes) == []


def test_directory_of_a_moved_log_is_reported_again_after_a_failure() -> None:
    nodes = start_cluster(1, brokers=1, log_dirs=("one", "two"))
    create_filled_topic(nodes, [2])
    before = partition_state(nodes).directories
    nodes.kill(1)
    move(nodes, 2, "t", "two")
    nodes.advance(40)
    nodes.start(1)
    nodes.serve()
    nodes.until(lambda: partition_state(nodes).directories != before, 10)


def test_leader_continues_its_epoch_after_a_move() -> None:
    """A new leader would withhold the latest offset until the record that the follower lacks is committed."""
    nodes = start_cluster(1, brokers=2, log_dirs=("one", "two"))
    create_filled_topic(nodes, [2, 3])
    nodes.network.block(nodes.machines[2], nodes.machines[3])
    client = Client(nodes, 2)
    produce(client, "t", batch("uncommitted"), acks=1)
    move(nodes, 2, "t", "two")
    nodes.advance(1)
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "timestamp": -1}]}]
    (row,) = client.request(Api.LIST_OFFSETS, 5, replica_id=-1, topics=topics)["topics"][0]["partitions"]
    assert (row["offset"], "t-0" in nodes.files(2, "one").list("")) == (len(RECORDS), False)


def test_logs_are_not_settled_during_the_last_step_of_a_move(switches: list[ReplicaMove]) -> None:
    nodes = start_cluster(1, log_dirs=("one", "two"))
    create_filled_topic(nodes, [1])
    move(nodes, 1, "t", "two")
    nodes.until(lambda: bool(switches))
    broker = nodes.nodes[1].broker
    assert broker is not None
    settled: list[bool] = []
    broker.replicas.when_settled(lambda: settled.append(True))
    assert settled == []
    switches[0].end()
    nodes.until(lambda: bool(settled), 1)


def test_loss_is_handled_as_soon_as_another_directory_has_the_new_log() -> None:
    nodes = start_cluster(1, brokers=1, log_dirs=("one", "two"))
    for name in ("t", "moved"):
        create_filled_topic(nodes, [2], name)
    move(nodes, 2, "moved", "one")
    nodes.advance(1)
    nodes.stop(2)
    nodes.files(2, "one").discard("t-0")
    nodes.start(2)
    nodes.until(lambda: "t-0" in nodes.files(2, "two").list(""))
    broker = nodes.nodes[2].broker
    assert broker is not None
    assert not any(each.missing for each in broker.directories)
