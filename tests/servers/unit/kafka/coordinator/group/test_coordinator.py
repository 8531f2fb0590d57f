"""Tests for the group coordinator on whole nodes in virtual time: groups, offsets, restarts and failover."""

from typing import Any

import pytest
from tests.servers.unit.kafka.client_requests import allocate_producer_ids
from tests.servers.unit.kafka.coordinator.group.group_requests import (
    begin_join,
    commit,
    committed,
    consumer_heartbeat,
    coordinator,
    create,
    join,
    sync,
)
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.coordinator.internal_topics import partition_of
from quorate.servers.kafka.protocol import Api, ErrorCode

pytestmark = pytest.mark.slow


def test_group_joins_commits_and_keeps_offsets_after_leaving() -> None:
    nodes = Nodes()
    nodes.serve()
    client = coordinator(nodes, "g")
    create(client, "t", 2)
    joined = join(client, "g")
    member = joined["member_id"]
    assert (joined["generation_id"], joined["leader"]) == (1, member)
    assert sync(client, "g", joined, {member: b"all"})["assignment"] == b"all"
    assert commit(client, "g", {0: 5, 1: 6, 2: 7}, 1, member) == {0: 0, 1: 0, 2: ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}
    assert commit(client, "g", {0: 5}, 2, member) == {0: ErrorCode.ILLEGAL_GENERATION}
    assert commit(client, "g", {0: 5}) == {0: ErrorCode.UNKNOWN_MEMBER_ID}
    assert committed(client, "g") == {0: 5, 1: 6}
    heartbeat = {"group_id": "g", "generation_id": 1, "member_id": member}
    assert client.request(Api.HEARTBEAT, 4, **heartbeat)["error_code"] == 0
    (described,) = client.request(Api.DESCRIBE_GROUPS, 6, groups=["g"], include_authorized_operations=True)["groups"]
    assert (described["group_state"], described["protocol_data"]) == ("Stable", "range")
    assert described["members"][0]["member_assignment"] == b"all"
    assert described["members"][0]["client_host"].startswith("/10.")
    assert described["authorized_operations"] == 3400
    (left,) = client.request(Api.LEAVE_GROUP, 5, group_id="g", members=[{"member_id": member}])["members"]
    assert left["error_code"] == 0
    assert client.request(Api.HEARTBEAT, 4, **heartbeat)["error_code"] == ErrorCode.UNKNOWN_MEMBER_ID
    assert commit(client, "g", {0: 8}) == {0: 0}
    assert committed(client, "g") == {0: 8, 1: 6}


def test_group_rebalances_when_a_member_stops_heartbeating() -> None:
    nodes = Nodes(group_initial_rebalance_delay_ms=3000)
    nodes.serve()
    clients = [coordinator(nodes, "g") for _ in range(3)]
    ids = []
    for client in clients:
        response = begin_join(client, "g")
        nodes.until(lambda response=response: response() is not None)  # type: ignore[misc]
        ids.append(response()["member_id"])  # type: ignore[index]
    waiting = []
    for client, member in zip(clients, ids, strict=True):
        waiting.append(begin_join(client, "g", member))
        nodes.advance(0.1)  # The first to arrive leads the group.
    nodes.until(lambda: all(response() for response in waiting))
    joined = [response() or {} for response in waiting]
    assert [response["generation_id"] for response in joined] == [1, 1, 1]
    assert [len(response["members"]) for response in joined] == [3, 0, 0]
    sync(clients[0], "g", joined[0], {member: member.encode() for member in ids})
    for client, follower in list(zip(clients, joined, strict=True))[1:]:
        assert sync(client, "g", follower, {})["assignment"] == follower["member_id"].encode()

    def heartbeat(place: int) -> int:
        message = {"group_id": "g", "generation_id": 1, "member_id": ids[place]}
        return int(clients[place].request(Api.HEARTBEAT, 4, **message)["error_code"])

    while (code := heartbeat(0)) == 0:
        assert heartbeat(1) == 0 or heartbeat(1) == ErrorCode.REBALANCE_IN_PROGRESS
        nodes.advance(3)
    assert code == ErrorCode.REBALANCE_IN_PROGRESS
    waiting = [begin_join(clients[place], "g", ids[place]) for place in (0, 1)]
    nodes.until(lambda: all(response() for response in waiting))
    assert [len((response() or {})["members"]) for response in waiting] == [2, 0]


@pytest.mark.parametrize("clean", [True, False])
def test_groups_and_offsets_survive_a_restart(clean: bool) -> None:
    nodes = Nodes()
    nodes.serve()
    client = coordinator(nodes, "g")
    create(client, "t")
    joined = join(client, "g", group_instance_id="i")
    member = joined["member_id"]
    sync(client, "g", joined, {member: b"all"}, group_instance_id="i")
    assert commit(client, "g", {0: 5}, 1, member, group_instance_id="i") == {0: 0}
    assert commit(client, "simple", {0: 7}) == {0: 0}
    nodes.advance(1)
    if clean:
        nodes.stop(1)
    else:
        nodes.kill(1)
    nodes.start(1)
    nodes.serve()
    client = coordinator(nodes, "g")
    assert committed(client, "g") == {0: 5}
    assert committed(client, "simple") == {0: 7}
    heartbeat = {"group_id": "g", "generation_id": 1, "member_id": member, "group_instance_id": "i"}
    assert client.request(Api.HEARTBEAT, 4, **heartbeat)["error_code"] == 0
    again = join(client, "g", group_instance_id="i")
    assert (again["error_code"], again["generation_id"]) == (0, 1)
    assert sync(client, "g", again, {}, group_instance_id="i")["assignment"] == b"all"
    assert client.request(Api.HEARTBEAT, 4, **heartbeat)["error_code"] == ErrorCode.FENCED_INSTANCE_ID


def test_groups_are_listed_and_deleted() -> None:
    nodes = Nodes()
    nodes.serve()
    client = coordinator(nodes, "used")
    create(client, "t")
    joined = join(client, "used")
    commit(client, "old", {0: 1})
    listed = client.request(Api.LIST_GROUPS, 5)["groups"]
    assert {row["group_id"]: row["group_state"] for row in listed} == {"used": "CompletingRebalance", "old": "Empty"}
    assert client.request(Api.LIST_GROUPS, 5, states_filter=["empty"])["groups"][0]["group_id"] == "old"
    assert client.request(Api.LIST_GROUPS, 5, types_filter=["consumer"])["groups"] == []
    results = client.request(Api.DELETE_GROUPS, 2, groups_names=["used", "old", "none", "old"])["results"]
    assert {row["group_id"]: row["error_code"] for row in results} == {
        "used": ErrorCode.NON_EMPTY_GROUP,
        "old": 0,
        "none": ErrorCode.GROUP_ID_NOT_FOUND,
    }
    assert committed(client, "old") == {}
    deletion = {"name": "t", "partitions": [{"partition_index": 0}]}
    sync(client, "used", joined, {})
    commit(client, "used", {0: 3}, 1, joined["member_id"])
    deleted = client.request(Api.OFFSET_DELETE, 0, group_id="used", topics=[deletion])["topics"][0]["partitions"]
    assert deleted[0]["error_code"] == ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
    client.request(Api.LEAVE_GROUP, 5, group_id="used", members=[{"member_id": joined["member_id"]}])
    deleted = client.request(Api.OFFSET_DELETE, 0, group_id="used", topics=[deletion])["topics"][0]["partitions"]
    assert deleted[0]["error_code"] == 0
    assert committed(client, "used") == {}
    assert (
        client.request(Api.OFFSET_DELETE, 0, group_id="none", topics=[])["error_code"] == ErrorCode.GROUP_ID_NOT_FOUND
    )


def test_offsets_are_removed_on_expiry_and_topic_deletion() -> None:
    nodes = Nodes(offsets_retention_minutes=1, offsets_retention_check_interval_ms=5_000)
    nodes.serve()
    client = coordinator(nodes, "g")
    create(client, "t")
    commit(client, "g", {0: 1})
    nodes.advance(50)
    commit(client, "other", {0: 2})
    nodes.advance(20)
    assert committed(client, "g") == {}
    assert committed(client, "other") == {0: 2}
    assert [row["group_id"] for row in client.request(Api.LIST_GROUPS, 5)["groups"]] == ["other"]
    client.request(Api.DELETE_TOPICS, 5, topic_names=["t"], timeout_ms=1000)
    nodes.advance(1)
    assert committed(client, "other") == {}


def test_producer_ids_are_never_reused() -> None:
    nodes = Nodes()
    nodes.serve()
    client = Client(nodes, 1)
    allocate_producer_ids(client)
    ids = [
        client.request(Api.INIT_PRODUCER_ID, 4, transactional_id=None, transaction_timeout_ms=1000)["producer_id"]
        for _ in range(1200)
    ]
    nodes.kill(1)
    nodes.start(1)
    nodes.serve()
    client = Client(nodes, 1)
    allocate_producer_ids(client)
    ids.append(
        client.request(Api.INIT_PRODUCER_ID, 4, transactional_id=None, transaction_timeout_ms=1000)["producer_id"]
    )
    assert len(set(ids)) == len(ids)
    assert min(ids) >= 0


def test_offsets_and_members_survive_coordinator_failover() -> None:
    nodes = Nodes(3, default_replication_factor=3, min_insync_replicas=2)
    nodes.serve()
    client = coordinator(nodes, "g")
    create(client, "t")
    image = nodes.nodes[1].metadata.image
    joined = join(client, "g")
    member = joined["member_id"]
    sync(client, "g", joined, {member: b"all"})
    assert commit(client, "g", {0: 5}, 1, member) == {0: 0}
    leader = image.topics["__consumer_offsets"].partitions[partition_of("g", 50)].leader
    nodes.kill(leader)
    image = nodes.nodes[leader % 3 + 1].metadata.image
    nodes.until(lambda: image.topics["__consumer_offsets"].partitions[partition_of("g", 50)].leader not in (leader, -1))
    client = coordinator(nodes, "g", leader % 3 + 1)
    assert committed(client, "g") == {0: 5}
    heartbeat = {"group_id": "g", "generation_id": 1, "member_id": member}
    assert client.request(Api.HEARTBEAT, 4, **heartbeat)["error_code"] == 0
    assert commit(client, "g", {0: 6}, 1, member) == {0: 0}
    assert committed(client, "g") == {0: 6}
    nodes.start(leader)
    nodes.until(lambda: len(image.topics["__consumer_offsets"].partitions[partition_of("g", 50)].isr) == 3)


def test_new_coordinator_knows_since_when_a_member_owns_a_partition() -> None:
    nodes = Nodes(3, default_replication_factor=3, offsets_topic_num_partitions=1)
    nodes.serve()
    client = coordinator(nodes, "g")
    create(client, "t")
    nodes.until(lambda: all("t" in node.metadata.image.topics for node in nodes.nodes.values()))
    first = consumer_heartbeat(client, "a")["member_epoch"]
    nodes.advance(2)
    consumer_heartbeat(client, "other", subscribed_topic_names=["missing"])
    assert consumer_heartbeat(client, "a", first)["member_epoch"] == first + 1
    leader = nodes.nodes[1].metadata.image.topics["__consumer_offsets"].partitions[0].leader
    nodes.kill(leader)
    image = nodes.nodes[leader % 3 + 1].metadata.image
    nodes.until(lambda: image.topics["__consumer_offsets"].partitions[0].leader not in (leader, -1))
    client = coordinator(nodes, "g", leader % 3 + 1)
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "committed_offset": 5}]}]
    for epoch, code in ((first - 1, ErrorCode.STALE_MEMBER_EPOCH), (first, ErrorCode.NONE)):
        request = {"group_id": "g", "member_id": "a", "generation_id_or_member_epoch": epoch, "topics": topics}
        assert client.request(Api.OFFSET_COMMIT, 9, **request)["topics"][0]["partitions"][0]["error_code"] == code


def test_wrong_coordinator_and_invalid_joins_are_rejected() -> None:
    nodes = Nodes(3, default_replication_factor=3)
    nodes.serve()
    client = coordinator(nodes, "g")
    image = nodes.nodes[1].metadata.image
    leader = image.topics["__consumer_offsets"].partitions[partition_of("g", 50)].leader
    other = Client(nodes, leader % 3 + 1)
    assert join(other, "g")["error_code"] == ErrorCode.NOT_COORDINATOR
    (row,) = other.request(Api.OFFSET_FETCH, 8, groups=[{"group_id": "g", "topics": None}])["groups"]
    assert row["error_code"] == ErrorCode.NOT_COORDINATOR
    assert join(client, "")["error_code"] == ErrorCode.INVALID_GROUP_ID
    assert join(client, "g", session_timeout_ms=1)["error_code"] == ErrorCode.INVALID_SESSION_TIMEOUT


def test_offset_commit_accepts_the_maximum_retention_time() -> None:
    nodes = Nodes()
    nodes.serve()
    client = coordinator(nodes, "g")
    create(client, "t", 1)
    response = client.request(
        Api.OFFSET_COMMIT,
        2,
        group_id="g",
        generation_id_or_member_epoch=-1,
        member_id="",
        retention_time_ms=(1 << 63) - 1,
        topics=[{"name": "t", "partitions": [{"partition_index": 0, "committed_offset": 7, "committed_metadata": ""}]}],
    )
    assert response["topics"][0]["partitions"][0]["error_code"] == 0
    assert committed(client, "g") == {0: 7}


def test_group_whose_deletion_commits_late_is_deleted_once() -> None:
    nodes = Nodes(offsets_retention_minutes=1, offsets_retention_check_interval_ms=1_000, offsets_commit_timeout_ms=100)
    nodes.serve()
    client = coordinator(nodes, "g")
    create(client, "t")
    commit(client, "g", {0: 1})
    nodes.advance(58)
    broker = nodes.nodes[1].broker
    assert broker is not None
    (directory,) = broker.directories
    disk: Any = directory._volume.disk
    disk.slowdown = 20_000
    nodes.advance(10)
    disk.restore_speed()
    nodes.advance(5)
    assert client.request(Api.LIST_GROUPS, 5)["groups"] == []
