"""Shorthands for requests to the group coordinator of nodes in virtual time."""

from collections.abc import Callable
from typing import Any

from tests.servers.unit.kafka.coordinator.group.group_bench import subscription
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.protocol import Api, ErrorCode, Message


def create(client: Client, topic: str, partitions: int = 1) -> None:
    wanted = {"name": topic, "num_partitions": partitions, "replication_factor": -1}
    (response,) = client.request(Api.CREATE_TOPICS, 7, topics=[wanted], timeout_ms=10_000)["topics"]
    assert response["error_code"] == 0, response


def coordinator(nodes: Nodes, group: str, node: int = 1) -> Client:
    """Return a connection to the group's coordinator, once it has loaded the group."""
    client = Client(nodes, node)
    while True:
        (row,) = client.request(Api.FIND_COORDINATOR, 4, key_type=0, coordinator_keys=[group])["coordinators"]
        if row["error_code"] == 0:
            found = Client(nodes, row["node_id"])
            described = found.request(Api.DESCRIBE_GROUPS, 5, groups=[group])["groups"][0]
            if described["error_code"] == 0:
                return found
        assert row["error_code"] in (0, ErrorCode.COORDINATOR_NOT_AVAILABLE)
        nodes.advance(0.1)


def begin_join(client: Client, group: str, member_id: str = "", **more: Any) -> Callable[[], Message | None]:
    message = {
        "group_id": group,
        "session_timeout_ms": 10_000,
        "rebalance_timeout_ms": 30_000,
        "member_id": member_id,
        "group_instance_id": None,
        "protocol_type": "consumer",
        "protocols": [{"name": "range", "metadata": subscription("t")}],
    }
    return client.begin(Api.JOIN_GROUP, 9, **{**message, **more})


def join(client: Client, group: str, member_id: str = "", **more: Any) -> Message:
    response = begin_join(client, group, member_id, **more)
    client.nodes.until(lambda: response() is not None)
    found = response()
    assert found is not None
    if found["error_code"] == ErrorCode.MEMBER_ID_REQUIRED:
        return join(client, group, found["member_id"], **more)
    return found


def sync(client: Client, group: str, joined: Message, assignments: dict[str, bytes], **more: Any) -> Message:
    return client.request(
        Api.SYNC_GROUP,
        5,
        group_id=group,
        generation_id=joined["generation_id"],
        member_id=joined["member_id"],
        protocol_type="consumer",
        protocol_name="range",
        assignments=[{"member_id": name, "assignment": data} for name, data in assignments.items()],
        **more,
    )


def commit(
    client: Client, group: str, offsets: dict[int, int], generation: int = -1, member_id: str = "", **more: Any
) -> dict[int, int]:
    """Commit offsets and return the error code of each partition."""
    rows = [
        {"partition_index": number, "committed_offset": offset, "committed_metadata": f"m{offset}"}
        for number, offset in offsets.items()
    ]
    response = client.request(
        Api.OFFSET_COMMIT,
        8,
        group_id=group,
        generation_id_or_member_epoch=generation,
        member_id=member_id,
        topics=[{"name": "t", "partitions": rows}],
        **more,
    )
    return {row["partition_index"]: row["error_code"] for row in response["topics"][0]["partitions"]}


def committed(client: Client, group: str) -> dict[int, int]:
    (response,) = client.request(Api.OFFSET_FETCH, 9, groups=[{"group_id": group, "topics": None}])["groups"]
    assert response["error_code"] == 0
    return {
        row["partition_index"]: row["committed_offset"] for topic in response["topics"] for row in topic["partitions"]
    }


def consumer_heartbeat(client: Client, member: str, epoch: int = 0, **more: Any) -> Message:
    full = {"rebalance_timeout_ms": 60_000, "subscribed_topic_names": ["t"], "topic_partitions": []}
    return client.request(
        Api.CONSUMER_GROUP_HEARTBEAT,
        1,
        **{"group_id": "g", "member_id": member, "member_epoch": epoch, **({} if epoch else full), **more},
    )
