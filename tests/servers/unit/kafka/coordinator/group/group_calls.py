"""Requests to the group coordinator of a ``CoordinatorBench``. The group is ``g``, and the topic is ``t``."""

from typing import Any

from tests.servers.unit.kafka.coordinator.coordinator_bench import Call, error
from tests.servers.unit.kafka.coordinator.transaction.transaction_bench import TransactionBench, identity

from quorate.servers.kafka.protocol import Api, ErrorCode, Message, pack, unpack


def commit(
    offset: int = 5,
    *,
    version: int = 9,
    generation: int = -1,
    member: str = "",
    topic: str | bytes = "t",
    partition: int = 0,
    metadata: str = "",
    **more: Any,
) -> Call:
    rows = [{"partition_index": partition, "committed_offset": offset, "committed_metadata": metadata}]
    topics = [{"name" if isinstance(topic, str) else "topic_id": topic, "partitions": rows}]
    message = {"group_id": "g", "generation_id_or_member_epoch": generation, "member_id": member, "topics": topics}
    return Call(Api.OFFSET_COMMIT, version, message | more)


def txn_commit(offset: int = 5, *, version: int = 5, epoch: int = 3, **more: Any) -> Call:
    return Call(Api.TXN_OFFSET_COMMIT, version, commit(offset, **more).message | identity(epoch=epoch))


def fetch(topics: list[Message] | None = None, *, version: int = 9, stable: bool = False, **more: Any) -> Call:
    row = {"group_id": "g", "topics": topics, **more}
    return Call(Api.OFFSET_FETCH, version, {"require_stable": stable, **({"groups": [row]} if version >= 8 else row)})


def delete_offset(topic: str = "t", partition: int = 0, group: str = "g") -> Call:
    topics = [{"name": topic, "partitions": [{"partition_index": partition}]}]
    return Call(Api.OFFSET_DELETE, 0, {"group_id": group, "topics": topics})


def delete_groups(*names: str) -> Call:
    return Call(Api.DELETE_GROUPS, 2, {"groups_names": list(names)})


def protocol(name: str = "range", *owned: int) -> Message:
    fields = {"topics": ["t"], "owned_partitions": [{"topic": "t", "partitions": list(owned)}]}
    return {"name": name, "metadata": pack("ConsumerProtocolSubscription", 1, fields)}


def join(member: str = "", *, version: int = 3, **more: Any) -> Call:
    message = {
        "group_id": "g",
        "session_timeout_ms": 600_000,
        "rebalance_timeout_ms": 600_000,
        "member_id": member,
        "protocol_type": "consumer",
        "protocols": [protocol()],
    }
    return Call(Api.JOIN_GROUP, version, message | more)


def sync(member: str, generation: int, *, version: int = 5, **more: Any) -> Call:
    message = {"group_id": "g", "member_id": member, "generation_id": generation}
    return Call(Api.SYNC_GROUP, version, message | {"protocol_type": "consumer", "protocol_name": "range"} | more)


def heartbeat(member: str, generation: int, **more: Any) -> Call:
    return Call(Api.HEARTBEAT, 4, {"group_id": "g", "member_id": member, "generation_id": generation} | more)


def leave(member: str, instance: str | None = None, *, version: int = 5, group: str = "g") -> Call:
    rows = [{"member_id": member, "group_instance_id": instance}]
    message: Message = {"members": rows} if version >= 3 else {"member_id": member}
    return Call(Api.LEAVE_GROUP, version, {"group_id": group, **message})


def beat(member: str, epoch: int = 0, *, version: int = 1, **more: Any) -> Call:
    """Return a ConsumerGroupHeartbeat."""
    full = {"rebalance_timeout_ms": 60_000, "subscribed_topic_names": ["t"], "topic_partitions": []}
    message = {"group_id": "g", "member_id": member, "member_epoch": epoch, **({} if epoch else full)}
    return Call(Api.CONSUMER_GROUP_HEARTBEAT, version, message | more)


def assigned(response: Message) -> list[int]:
    """Return the partitions in a SyncGroup or ConsumerGroupHeartbeat response, or in a member's description."""
    found = response["assignment"]
    if isinstance(found, dict):
        rows = found["topic_partitions"]
    else:
        rows = unpack(("ConsumerProtocolAssignment",), found)[2]["assigned_partitions"]
    return [number for row in rows for number in row["partitions"]]


class GroupBench(TransactionBench):
    def __init__(self, *replicated: str, **values: Any) -> None:
        super().__init__(*replicated, **{"group_consumer_assignment_interval_ms": 0, **values})

    def offsets(self, group: str = "g") -> dict[tuple[str, int], int]:
        (row,) = self.ask(fetch(group_id=group))["groups"]
        assert row["error_code"] == 0
        return {
            (topic["name"], each["partition_index"]): each["committed_offset"]
            for topic in row["topics"]
            for each in topic["partitions"]
        }

    def groups(self) -> dict[str, str]:
        """Return the type and the state of each group."""
        rows = self.ask(Call(Api.LIST_GROUPS, 5, {}))["groups"]
        return {row["group_id"]: f"{row['group_type']} {row['group_state']}" for row in rows}

    def consumers(self) -> Message:
        """Return the description of the consumer group."""
        row: Message = self.ask(Call(Api.CONSUMER_GROUP_DESCRIBE, 1, {"group_ids": ["g"]}))["groups"][0]
        return row

    def stable(self, **more: Any) -> str:
        """Form a classic group of generation 1, whose only member has both partitions. Return its member id."""
        call = join(**more)
        member: str = self.ask(call)["member_id"]
        rows = [{"topic": "t", "partitions": [0, 1]}]
        data = pack("ConsumerProtocolAssignment", 1, {"assigned_partitions": rows})
        assignments = [{"member_id": member, "assignment": data}]
        synced = self.ask(sync(member, 1, version=3, group_id=call.message["group_id"], assignments=assignments))
        assert error(synced) == ErrorCode.NONE
        return member
