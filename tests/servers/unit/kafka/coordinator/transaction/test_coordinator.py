"""Tests for transactions on whole nodes in virtual time: atomic commits, aborts, and producer fencing."""

from typing import Any

import pytest
from tests.servers.unit.kafka.coordinator.group.group_requests import committed, coordinator, create
from tests.servers.unit.kafka.coordinator.transaction.transactional_client import Producer, read, start_cluster
from tests.support.kafka_nodes import Client

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.coordinator.internal_topics import partition_of
from quorate.servers.kafka.protocol import Api, ErrorCode


@pytest.mark.parametrize("bumps_epoch", [False, True])
def test_committed_transactions_are_atomic_and_aborted_ones_are_skipped(bumps_epoch: bool) -> None:
    nodes = start_cluster()
    client = Client(nodes, 1)
    create(client, "t")
    producer = Producer(nodes, bumps_epoch=bumps_epoch)
    assert producer.begin() == 0
    expected: list[str] = []
    for number, commit in enumerate([True, False, False, True, True]):
        if not bumps_epoch:
            assert producer.add("t", 0) == 0
        values = [f"{number}a", f"{number}b"]
        assert producer.send(client, "t", *values) == 0
        assert producer.send(client, "t", "more") == 0
        assert read(client, "t") == expected
        assert read(client, "t", level=0)[-3:] == [*values, "more"]
        assert producer.end(commit) == 0
        if commit:
            expected += [*values, "more"]
        nodes.until(lambda expected=tuple(expected): read(client, "t") == [*expected])  # type: ignore[misc]
    assert producer.epoch == (5 if bumps_epoch else 0)


def test_new_producer_fences_the_old_one_and_aborts_its_transaction() -> None:
    nodes = start_cluster()
    client = Client(nodes, 1)
    create(client, "t")
    old, new = Producer(nodes), Producer(nodes)
    old.begin()
    old.add("t", 0)
    old.send(client, "t", "old")
    assert new.begin() == 0
    assert (new.id, new.epoch) == (old.id, old.epoch + 2)
    assert old.send(client, "t", "late") == ErrorCode.INVALID_PRODUCER_EPOCH
    assert old.add("t", 0) == ErrorCode.PRODUCER_FENCED
    assert old.end(commit=True) == ErrorCode.PRODUCER_FENCED
    assert old.begin(producer_id=old.id, producer_epoch=old.epoch) == ErrorCode.PRODUCER_FENCED
    assert new.add("t", 0) == 0
    assert new.send(client, "t", "new") == 0
    assert new.end(commit=True) == 0
    nodes.until(lambda: read(client, "t") == ["new"])


def test_produce_to_an_unregistered_transaction_is_rejected() -> None:
    nodes = start_cluster()
    client = Client(nodes, 1)
    create(client, "t")
    producer = Producer(nodes)
    producer.begin()
    assert producer.send(client, "t", "a", version=11) == ErrorCode.TRANSACTION_ABORTABLE
    assert producer.send(client, "t", "a", version=9) == ErrorCode.INVALID_TXN_STATE
    assert producer.end(commit=True) == ErrorCode.INVALID_TXN_STATE
    assert read(client, "t", level=0) == []


@pytest.mark.parametrize("bumps_epoch", [False, True])
def test_transaction_is_aborted_after_its_timeout(bumps_epoch: bool) -> None:
    nodes = start_cluster()
    client = Client(nodes, 1)
    create(client, "t")
    producer = Producer(nodes, bumps_epoch=bumps_epoch, timeout=5000)
    producer.begin()
    if not bumps_epoch:
        producer.add("t", 0)
    producer.send(client, "t", "slow")
    assert client.request(Api.LIST_TRANSACTIONS, 1)["transaction_states"][0]["transaction_state"] == "Ongoing"
    nodes.advance(20)
    assert producer.send(client, "t", "late") == ErrorCode.INVALID_PRODUCER_EPOCH
    assert producer.end(commit=True) == (ErrorCode.INVALID_TXN_STATE if bumps_epoch else ErrorCode.PRODUCER_FENCED)
    if bumps_epoch:
        assert producer.end(commit=False) == 0
        assert producer.send(client, "t", "again") == 0
        assert producer.end(commit=True) == 0
        nodes.until(lambda: read(client, "t") == ["again"])
    assert (
        client.request(Api.DESCRIBE_TRANSACTIONS, 0, transactional_ids=["x"])["transaction_states"][0]["topics"] == []
    )


@pytest.mark.parametrize("bumps_epoch", [False, True])
def test_offsets_are_committed_with_the_transaction(bumps_epoch: bool) -> None:
    nodes = start_cluster()
    group = coordinator(nodes, "g")
    create(group, "t")
    producer = Producer(nodes, bumps_epoch=bumps_epoch)
    producer.begin()
    for offset, commit in ((5, True), (6, False), (7, True)):
        before = committed(group, "g")
        if not bumps_epoch:
            while producer.client.request(Api.ADD_OFFSETS_TO_TXN, 3, group_id="g", **producer.identity())["error_code"]:
                nodes.advance(0.01)
        rows = [{"partition_index": 0, "committed_offset": offset, "committed_metadata": ""}]
        response = group.request(
            Api.TXN_OFFSET_COMMIT,
            5 if bumps_epoch else 3,
            group_id="g",
            member_id="",
            topics=[{"name": "t", "partitions": rows}],
            **producer.identity(),
        )
        assert response["topics"][0]["partitions"][0]["error_code"] == 0
        assert committed(group, "g") == before
        groups = [{"group_id": "g", "topics": [{"name": "t", "partition_indexes": [0]}]}]
        (found,) = group.request(Api.OFFSET_FETCH, 8, groups=groups, require_stable=True)["groups"]
        assert found["topics"][0]["partitions"][0]["error_code"] == ErrorCode.UNSTABLE_OFFSET_COMMIT
        assert producer.end(commit) == 0
        if commit:
            nodes.until(lambda offset=offset: committed(group, "g") == {0: offset})  # type: ignore[misc]


@pytest.mark.parametrize("restart", [False, True])
def test_removing_the_offset_of_a_deleted_topic_spares_that_of_its_successor(restart: bool) -> None:
    """The coordinator removes the offsets of deleted topics when it loads and when any topic is deleted."""
    nodes = start_cluster()
    group = coordinator(nodes, "g")
    create(group, "other")
    producer = Producer(nodes, bumps_epoch=True)
    producer.begin()

    def send_offset(offset: int) -> None:
        create(group, "t")
        topics = [{"name": "t", "partitions": [{"partition_index": 0, "committed_offset": offset}]}]
        response = group.request(
            Api.TXN_OFFSET_COMMIT, 5, group_id="g", member_id="", topics=topics, **producer.identity()
        )
        assert response["topics"][0]["partitions"][0]["error_code"] == 0

    def delete(topic: str) -> None:
        group.request(Api.DELETE_TOPICS, 5, topic_names=[topic], timeout_ms=1000)
        nodes.advance(1)

    send_offset(5)
    delete("t")
    assert producer.end(commit=True) == 0
    nodes.advance(1)
    send_offset(7)
    if restart:
        nodes.stop(1)
        nodes.start(1)
        nodes.serve()
        group = producer.client = coordinator(nodes, "g")
        nodes.advance(1)
    else:
        delete("other")
    assert producer.end(commit=True) == 0
    nodes.advance(1)
    assert committed(group, "g") == {0: 7}


@pytest.mark.slow
@pytest.mark.parametrize("own_retention", [False, True])
@pytest.mark.parametrize("transactional", [False, True])
def test_offset_does_not_expire_while_its_successor_is_replicated(transactional: bool, own_retention: bool) -> None:
    """The tombstone would follow the newer offset in the log, and remove it."""
    nodes = start_cluster(
        3,
        default_replication_factor=3,
        offsets_retention_minutes=1,
        offsets_retention_check_interval_ms=1_000,
    )
    group = coordinator(nodes, "g")
    create(group, "t", 2)
    producer = Producer(nodes, bumps_epoch=True)
    producer.begin()

    def send_offset(api: Api, version: int, partition: int, offset: int, **more: Any) -> None:
        topics = [{"name": "t", "partitions": [{"partition_index": partition, "committed_offset": offset}]}]
        response = group.request(api, version, group_id="g", member_id="", topics=topics, **more)
        assert response["topics"][0]["partitions"][0]["error_code"] == 0

    send_offset(Api.OFFSET_COMMIT, 4, 0, 5, retention_time_ms=60_000 if own_retention else -1)
    nodes.advance(58)
    send_offset(Api.TXN_OFFSET_COMMIT, 5, 1, 1, **producer.identity())
    topics = nodes.nodes[1].metadata.image.topics
    leaders = {
        topics[topic].partitions[partition_of(key, 50)].leader
        for topic, key in (("__consumer_offsets", "g"), ("__transaction_state", "x"))
    }
    nodes.machines[min({1, 2, 3} - leaders)].pause(nodes.scheduler.now + 4_000 * MILLISECOND)
    if transactional:
        send_offset(Api.TXN_OFFSET_COMMIT, 5, 0, 7, **producer.identity())
    else:
        send_offset(Api.OFFSET_COMMIT, 4, 0, 7)
    assert producer.end(commit=True) == 0
    nodes.advance(1)
    assert committed(group, "g") == {0: 7, 1: 1}


def test_add_offsets_to_txn_creates_the_offsets_topic() -> None:
    """Clients look up the group coordinator only after AddOffsetsToTxn has succeeded."""
    nodes = start_cluster()
    producer = Producer(nodes)
    producer.begin()
    producer.client.request(Api.ADD_OFFSETS_TO_TXN, 3, group_id="g", **producer.identity())
    nodes.advance(1)
    assert producer.client.request(Api.ADD_OFFSETS_TO_TXN, 3, group_id="g", **producer.identity())["error_code"] == 0


def test_commit_decision_survives_coordinator_failure() -> None:
    """Partitions with different leaders get their markers although the coordinator dies right after its decision."""
    nodes = start_cluster(3, default_replication_factor=3, min_insync_replicas=2)
    client = Client(nodes, 1)
    create(client, "t", 3)
    image = nodes.nodes[1].metadata.image
    producer = Producer(nodes)
    producer.begin()
    leader = image.topics["__transaction_state"].partitions[partition_of("x", 50)].leader
    leaders = {number: Client(nodes, state.leader) for number, state in enumerate(image.topics["t"].partitions)}
    assert producer.add("t", *leaders) == 0
    for number, each in leaders.items():
        producer.sequence = 0
        assert producer.send(each, "t", "a", partition=number) == 0
    assert producer.end(commit=True) == 0
    nodes.kill(leader)
    other = leader % 3 + 1
    image = nodes.nodes[other].metadata.image
    nodes.until(lambda: all(state.leader not in (leader, -1) for state in image.topics["t"].partitions))
    again = Producer(nodes, node=other)
    assert again.begin() == 0
    assert again.epoch == producer.epoch + 1
    reader = Client(nodes, image.topics["t"].partitions[0].leader)
    nodes.until(lambda: read(reader, "t") == ["a"])


@pytest.mark.parametrize("clean", [True, False])
def test_aborted_transaction_stays_aborted_after_a_restart(clean: bool) -> None:
    nodes = start_cluster()
    client = Client(nodes, 1)
    create(client, "t")
    producer = Producer(nodes, bumps_epoch=True)
    producer.begin()
    for value, commit in (("a", True), ("b", False), ("c", True)):
        assert producer.send(client, "t", value) == 0
        assert producer.end(commit) == 0
    nodes.until(lambda: read(client, "t") == ["a", "c"])
    if clean:
        nodes.stop(1)
    else:
        nodes.kill(1)
    nodes.start(1)
    nodes.serve()
    assert read(Client(nodes, 1), "t") == ["a", "c"]


def test_transactions_are_listed_by_a_pattern() -> None:
    nodes = start_cluster()
    Producer(nodes).begin()
    client = Client(nodes, 1)
    (row,) = client.request(Api.LIST_TRANSACTIONS, 2)["transaction_states"]
    name = row["transactional_id"]
    for pattern, rows in (("", [row]), (f"{name[:-1]}.", [row]), (f"{name}.", []), (f"({name[:-1]})", [])):
        assert client.request(Api.LIST_TRANSACTIONS, 2, transactional_id_pattern=pattern)["transaction_states"] == rows
    refused = client.request(Api.LIST_TRANSACTIONS, 2, transactional_id_pattern="(")
    assert refused["error_code"] == ErrorCode.INVALID_REGULAR_EXPRESSION
