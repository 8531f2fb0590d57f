"""Groups of both consumer protocols, with their members, committed offsets and lag."""

from contextlib import suppress
from dataclasses import replace

from quorate.errors import RemoteProtocolError, UsageError
from quorate.inspection.errors import AccessDeniedError, InspectionError, NotFoundError
from quorate.inspection.kafka import topics
from quorate.inspection.kafka.connections import Connections, UnsupportedApiError, address_of, check, gather
from quorate.inspection.kafka.model import Group, GroupMember, GroupOffset
from quorate.kafka.protocol import Api, ErrorCode, Message, unpack


async def _listed(connections: Connections, address: str) -> list[Message]:
    response = await connections.request(address, Api.LIST_GROUPS, {})
    check(response, f"list the groups of {address}")
    rows: list[Message] = response["groups"]
    return rows


async def list_ids(connections: Connections) -> list[str]:
    await connections.metadata([])
    listed = await gather(_listed(connections, address) for address in connections.brokers.values())
    return sorted({row["group_id"] for rows in listed for row in rows})


async def _coordinator(connections: Connections, group: str) -> Message:
    if len(group.encode(errors="replace")) >= 1 << 15 or any("\ud800" <= char <= "\udfff" for char in group):
        raise UsageError("the group id is too long or is not UTF-8")
    response = await connections.request_any(Api.FIND_COORDINATOR, {"key": group})
    check(response, f"find the coordinator of group {group}")
    return response


async def describe(connections: Connections, group: str) -> Group:
    """Return a group without its end offsets and lag. Raises NotFoundError."""
    coordinator = await _coordinator(connections, group)
    address, node = address_of(coordinator), coordinator["node_id"]
    found = (
        await _consumer_group(connections, address, node, group)
        or await _classic_group(connections, address, node, group)
        or await _other_group(connections, address, node, group)
    )
    committed = await _committed(connections, address, group) if found.type != "share" else {}
    owners = {
        (topic, partition): member.id
        for member in found.members
        for topic, partitions in member.assignment.items()
        for partition in partitions
    }
    keys = sorted(committed.keys() | owners.keys())
    return replace(found, offsets=[GroupOffset(*key, committed.get(key), None, None, owners.get(key)) for key in keys])


async def describe_if_visible(connections: Connections, group: str) -> Group | None:
    """Return None for a listed group that has been deleted since, or that the user may not describe."""
    with suppress(NotFoundError, AccessDeniedError):
        return await connections.retry(lambda: describe(connections, group))
    return None


async def _consumer_group(connections: Connections, address: str, node: int, group: str) -> Group | None:
    try:
        (row,) = (await connections.request(address, Api.CONSUMER_GROUP_DESCRIBE, {"group_ids": [group]}))["groups"]
    except UnsupportedApiError:
        return None
    if row["error_code"] in (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNSUPPORTED_VERSION):
        return None
    check(row, f"describe group {group}")
    members = [
        GroupMember(
            each["member_id"],
            each["instance_id"],
            each["client_id"],
            each["client_host"].lstrip("/"),
            {held["topic_name"]: sorted(held["partitions"]) for held in each["assignment"]["topic_partitions"]},
        )
        for each in row["members"]
    ]
    return Group(group, "consumer", row["group_state"], row["assignor_name"], node, members, [])


async def _classic_group(connections: Connections, address: str, node: int, group: str) -> Group | None:
    (row,) = (await connections.request(address, Api.DESCRIBE_GROUPS, {"groups": [group]}))["groups"]
    if row["error_code"] == ErrorCode.GROUP_ID_NOT_FOUND or (not row["error_code"] and row["group_state"] == "Dead"):
        return None
    check(row, f"describe group {group}")
    members = [
        GroupMember(
            each["member_id"],
            each["group_instance_id"],
            each["client_id"],
            each["client_host"].lstrip("/"),
            _assignment(each["member_assignment"]) if row["protocol_type"] == "consumer" else {},
        )
        for each in row["members"]
    ]
    return Group(group, "classic", row["group_state"], row["protocol_data"], node, members, [])


def _assignment(data: bytes) -> dict[str, list[int]]:
    """Decode a classic member's assignment. It comes from another client, so it may be empty or invalid."""
    try:
        # Later versions only append fields, so each can be read as version 0.
        rows = unpack(("ConsumerProtocolAssignment",), b"\0\0" + data[2:])[2]["assigned_partitions"]
    except RemoteProtocolError:
        return {}
    return {row["topic"]: sorted(row["partitions"]) for row in rows}


async def _other_group(connections: Connections, address: str, node: int, group: str) -> Group:
    for row in await _listed(connections, address):
        if row["group_id"] == group:
            return Group(group, row["group_type"].lower() or "classic", row["group_state"], "", node, [], [])
    raise NotFoundError(f"group {group} does not exist")


async def _committed(connections: Connections, address: str, group: str) -> dict[topics.TopicPartition, int]:
    response = await connections.request(address, Api.OFFSET_FETCH, {"group_id": group, "topics": None})
    check(response, f"fetch the offsets of group {group}")
    return {
        (row["name"], each["partition_index"]): each["committed_offset"]
        for row in response["topics"]
        for each in row["partitions"]
        if each["committed_offset"] >= 0
    }


async def with_lag(connections: Connections, groups: list[Group]) -> list[Group]:
    """Return the groups with the end offsets that the leaders report. These are read last, so that no lag is hidden."""
    keys = {(offset.topic, offset.partition) for group in groups for offset in group.offsets}
    ends = await topics.list_offsets(connections, keys, topics.LATEST, partial=True)

    def completed(offset: GroupOffset) -> GroupOffset:
        end = ends.get((offset.topic, offset.partition))
        lag = None if end is None or offset.committed is None else max(end - offset.committed, 0)
        return replace(offset, end_offset=end, lag=lag)

    return [replace(group, offsets=[completed(offset) for offset in group.offsets]) for group in groups]


async def delete(connections: Connections, group: str) -> None:
    address = address_of(await _coordinator(connections, group))
    for result in (await connections.request(address, Api.DELETE_GROUPS, {"groups_names": [group]}))["results"]:
        if result["error_code"] == ErrorCode.GROUP_ID_NOT_FOUND:
            raise NotFoundError(f"group {group} does not exist")
        if result["error_code"] == ErrorCode.NON_EMPTY_GROUP:
            raise InspectionError(f"cannot delete group {group}: it has members (NON_EMPTY_GROUP)")
        check(result, f"delete group {group}")
