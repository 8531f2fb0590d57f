"""Groups of both consumer protocols, with their members, committed offsets and lag, and the reset of offsets."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from quorate.cluster.inspection.errors import (
    AccessDeniedError,
    InspectionError,
    NoOffsetError,
    NotFoundError,
    VersionMismatchError,
)
from quorate.cluster.inspection.kafka import topics
from quorate.cluster.inspection.kafka.connections import Connections, UnsupportedApiError, address_of, check, gather
from quorate.cluster.inspection.kafka.model import Group, GroupMember, GroupOffset, OffsetReset, ResetTarget
from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.protocol import Api, ErrorCode, Message, unpack


async def _listed(connections: Connections, address: str) -> list[Message]:
    response = await connections.request(address, Api.LIST_GROUPS, {})
    check(response, f"list the groups of {address}")
    rows: list[Message] = response["groups"]
    return rows


async def list_ids(connections: Connections, only_consumers: bool) -> list[str]:
    await connections.metadata([])
    listed = await gather(_listed(connections, address) for address in connections.brokers.values())
    found = (row for rows in listed for row in rows if not only_consumers or row["protocol_type"] in ("", "consumer"))
    return sorted({row["group_id"] for row in found})


async def describe(connections: Connections, group: str) -> Group:
    """Return a group without its end offsets and lag. Raises NotFoundError."""
    coordinator = await connections.coordinator(group)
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
    """Return a listed group, or None if it has since been deleted or the user may not describe it."""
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
    """Return the groups with all partitions of their topics, and with the end offsets that the leaders report.

    The end offsets are read last, so that no lag is hidden.
    """
    names = {offset.topic for group in groups for offset in group.offsets}
    found = await connections.retry(lambda: topics.find_all(connections, names)) if names else []
    counts = {topic.name: len(topic.partitions) for topic in found}
    groups = [_with_all_partitions(group, counts) for group in groups]
    offsets = [offset for group in groups for offset in group.offsets]
    uncommitted = [offset for offset in offsets if offset.committed is None]
    starts, ends = await gather(
        topics.list_offsets(connections, {(each.topic, each.partition) for each in some}, at, partial=True)
        for some, at in ((uncommitted, topics.EARLIEST), (offsets, topics.LATEST))
    )

    def completed(offset: GroupOffset) -> GroupOffset:
        key = offset.topic, offset.partition
        position, end = starts.get(key) if offset.committed is None else offset.committed, ends.get(key)
        return replace(offset, end_offset=end, lag=None if end is None or position is None else max(end - position, 0))

    return [replace(group, offsets=[completed(offset) for offset in group.offsets]) for group in groups]


def _with_all_partitions(group: Group, counts: Mapping[str, int]) -> Group:
    """Add the partitions of the group's topics that have neither an owner nor a committed offset."""
    offsets = {(offset.topic, offset.partition): offset for offset in group.offsets}
    for name in {name for name, _ in offsets}:
        for partition in range(counts.get(name, 0)):
            offsets.setdefault((name, partition), GroupOffset(name, partition, None, None, None, None))
    return replace(group, offsets=[offsets[key] for key in sorted(offsets)])


async def plan_reset(
    connections: Connections, group: str, selection: Mapping[str, Collection[int]], target: ResetTarget, value: int
) -> list[OffsetReset]:
    """Return the new offsets of an inactive group. See ``KafkaClient.reset_offsets``."""
    committed = await _inactive_offsets(connections, group, may_be_new=bool(selection))
    if not selection and not committed:
        raise InspectionError(f"cannot reset group {group}: it has no committed offsets, so name a topic")
    keys: list[topics.TopicPartition] = []
    for name, partitions in sorted((selection or {name: () for name, _ in committed}).items()):
        topic = await connections.retry(partial(topics.find, connections, name))
        topics.check_partitions(topic, partitions)
        keys += [(name, partition) for partition in sorted(set(partitions)) or range(len(topic.partitions))]
    if target == "shift":
        if selection and (missing := [key for key in keys if key not in committed]):
            name, partition = missing[0]
            raise NoOffsetError(
                f"cannot shift group {group}: it has no committed offset in partition {partition} of topic {name}"
            )
        keys = [key for key in keys if key in committed]
    # The ends are read before the search by time, so that a record that arrives in between is not skipped.
    starts, ends = await gather(topics.list_offsets(connections, keys, at) for at in (topics.EARLIEST, topics.LATEST))
    if target == "time":
        found = await topics.list_offsets(connections, keys, max(value, 0))
        offsets = {key: ends[key] if offset < 0 else offset for key, offset in found.items()}
    elif target in ("offset", "shift"):
        offsets = {key: value + (committed[key] if target == "shift" else 0) for key in keys}
    else:
        offsets = starts if target == "earliest" else ends
    return [OffsetReset(*key, committed.get(key), min(max(offsets[key], starts[key]), ends[key])) for key in keys]


async def check_plan(connections: Connections, group: str, resets: Sequence[OffsetReset]) -> None:
    """Raise InspectionError unless the group is inactive, and its offsets still match the plan.

    Each committed offset must equal the plan's previous or new offset. The new offsets must also still be in their
    logs. Otherwise ``auto.offset.reset`` would choose the position.
    """
    committed = await _inactive_offsets(connections, group, may_be_new=False)
    for reset in resets:
        if committed.get((reset.topic, reset.partition)) not in (reset.previous_offset, reset.new_offset):
            raise VersionMismatchError(
                f"cannot reset group {group}: its offset in partition {reset.partition} of topic {reset.topic} has "
                "changed since the preview"
            )
    moves = {(each.topic, each.partition): each.new_offset for each in resets}
    keys = [key for key, offset in moves.items() if offset != committed.get(key)]
    for name in {name for name, _ in keys}:
        topic = await connections.retry(partial(topics.find, connections, name))
        topics.check_partitions(topic, (partition for other, partition in keys if other == name))
    starts, ends = await gather(topics.list_offsets(connections, keys, at) for at in (topics.EARLIEST, topics.LATEST))
    for key in keys:
        if not starts[key] <= moves[key] <= ends[key]:
            raise VersionMismatchError(
                f"cannot reset group {group}: partition {key[1]} of topic {key[0]} no longer has offset {moves[key]}"
            )


async def _inactive_offsets(connections: Connections, group: str, may_be_new: bool) -> dict[topics.TopicPartition, int]:
    """Return a group's committed offsets. Raises InspectionError if they cannot be reset now."""
    try:
        found = await connections.retry(lambda: describe(connections, group))
    except NotFoundError:
        if may_be_new:
            return {}
        raise
    if found.type == "share":
        raise InspectionError(f"cannot reset group {group}: it is a share group, which has no committed offsets")
    if found.state != "Empty":
        raise _active(group)
    return {(each.topic, each.partition): each.committed for each in found.offsets if each.committed is not None}


def _active(group: str) -> InspectionError:
    return InspectionError(f"cannot reset group {group}: it has members; stop its consumers first")


async def commit(connections: Connections, group: str, resets: Sequence[OffsetReset]) -> None:
    """Commit the new offsets without a member id, which the coordinator accepts only for a group without members."""
    by_topic: dict[str, list[Message]] = {}
    for reset in resets:
        row = {"partition_index": reset.partition, "committed_offset": reset.new_offset, "committed_metadata": ""}
        by_topic.setdefault(reset.topic, []).append(row)
    message = {"group_id": group, "topics": [{"name": name, "partitions": rows} for name, rows in by_topic.items()]}
    address = address_of(await connections.coordinator(group))
    for topic in (await connections.request(address, Api.OFFSET_COMMIT, message))["topics"]:
        for result in topic["partitions"]:
            if result["error_code"] in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.REBALANCE_IN_PROGRESS):
                raise _active(group)
            check(result, f"reset group {group} in partition {result['partition_index']} of topic {topic['name']}")


async def delete(connections: Connections, group: str) -> None:
    address = address_of(await connections.coordinator(group))
    for result in (await connections.request(address, Api.DELETE_GROUPS, {"groups_names": [group]}))["results"]:
        if result["error_code"] == ErrorCode.GROUP_ID_NOT_FOUND:
            raise NotFoundError(f"group {group} does not exist")
        if result["error_code"] == ErrorCode.NON_EMPTY_GROUP:
            raise InspectionError(f"cannot delete group {group}: it has members (NON_EMPTY_GROUP)")
        check(result, f"delete group {group}")
