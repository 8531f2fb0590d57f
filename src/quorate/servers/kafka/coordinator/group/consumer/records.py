"""The records of consumer groups in ``__consumer_offsets``, in Kafka's format. A key's version is the record type."""

from collections.abc import Iterable

from quorate.servers.kafka.coordinator.group.consumer.assignors import PartitionSet, TopicIdPartition
from quorate.servers.kafka.coordinator.group.consumer.group import ConsumerGroup, GroupChanges
from quorate.servers.kafka.coordinator.group.consumer.members import (
    ASSIGNMENT,
    SUBSCRIPTION,
    ClassicMemberMetadata,
    ConsumerGroupMember,
)
from quorate.servers.kafka.coordinator.writer import Records
from quorate.servers.kafka.protocol import Message, pack, unpack

EPOCH, SUBSCRIBED, ASSIGNMENT_EPOCH, TARGET, CURRENT = 3, 5, 6, 7, 8
"""The key versions of the group epoch, member metadata, assignment epoch, target assignment and current assignment."""
KINDS = (EPOCH, SUBSCRIBED, ASSIGNMENT_EPOCH, TARGET, CURRENT)

_NAMES = {
    EPOCH: "ConsumerGroupMetadata",
    SUBSCRIBED: "ConsumerGroupMemberMetadata",
    ASSIGNMENT_EPOCH: "ConsumerGroupTargetAssignmentMetadata",
    TARGET: "ConsumerGroupTargetAssignmentMember",
    CURRENT: "ConsumerGroupCurrentMemberAssignment",
}


def _record(kind: int, group: str, member: str | None, value: Message | None) -> tuple[bytes, bytes | None]:
    key = {"group_id": group} if member is None else {"group_id": group, "member_id": member}
    name = _NAMES[kind]
    return pack(f"{name}Key", kind, key), None if value is None else pack(f"{name}Value", 0, value)


def pack_changes(group: ConsumerGroup, changes: GroupChanges, wall_ms: int) -> Records:
    """Return the records that store ``changes``, which are not yet applied to ``group``."""
    name = group.id
    found: Records = []
    for member_id, member in changes.members.items():
        if member is None:
            found += [_record(kind, name, member_id, None) for kind in (CURRENT, TARGET, SUBSCRIBED)]
        elif not member.same(group.members.get(member_id), SUBSCRIPTION):
            found.append(_record(SUBSCRIBED, name, member_id, _subscription(member)))
    if changes.epoch is not None:
        found.append(_record(EPOCH, name, None, {"epoch": changes.epoch, "metadata_hash": changes.metadata_hash}))
    for member_id, partitions in changes.targets.items():
        if partitions is not None:
            found.append(_record(TARGET, name, member_id, {"topic_partitions": pack_partitions(partitions)}))
    if changes.assignment_epoch is not None:
        value = {"assignment_epoch": changes.assignment_epoch, "assignment_timestamp": wall_ms}
        found.append(_record(ASSIGNMENT_EPOCH, name, None, value))
    for member_id, member in changes.members.items():
        if member is not None and not member.same(group.members.get(member_id), ASSIGNMENT):
            found.append(_record(CURRENT, name, member_id, _assignment(member)))
    return found


def tombstones(group: ConsumerGroup) -> Records:
    """Return the tombstones that delete the group and its members."""
    members = [
        _record(kind, group.id, member, None) for member in group.members for kind in (CURRENT, TARGET, SUBSCRIBED)
    ]
    return members + [_record(kind, group.id, None, None) for kind in (ASSIGNMENT_EPOCH, EPOCH)]


def _subscription(member: ConsumerGroupMember) -> Message:
    return {
        "instance_id": member.instance_id,
        "rack_id": member.rack,
        "client_id": member.client_id,
        "client_host": member.host,
        "subscribed_topic_names": list(member.topics),
        "subscribed_topic_regex": member.regex,
        "rebalance_timeout_ms": member.rebalance_timeout,
        "server_assignor": member.assignor,
        "classic_member_metadata": None
        if member.classic is None
        else {
            "session_timeout_ms": member.classic.session_timeout,
            "supported_protocols": [{"name": name, "metadata": data} for name, data in member.classic.protocols],
        },
    }


def _classic(fields: Message | None) -> ClassicMemberMetadata | None:
    if fields is None:
        return None
    protocols = tuple((row["name"], bytes(row["metadata"])) for row in fields["supported_protocols"])
    return ClassicMemberMetadata(fields["session_timeout_ms"], protocols)


def _assignment(member: ConsumerGroupMember) -> Message:
    def with_epochs(partitions: PartitionSet) -> list[Message]:
        return [
            {**row, "assignment_epochs": [member.owned_since[row["topic_id"], number] for number in row["partitions"]]}
            for row in pack_partitions(partitions)
        ]

    return {
        "member_epoch": member.epoch,
        "previous_member_epoch": member.previous_epoch,
        "state": member.state,
        "assigned_partitions": with_epochs(member.assigned),
        "partitions_pending_revocation": with_epochs(member.revoking),
    }


def _owned_since(fields: Message) -> dict[TopicIdPartition, int]:
    """Read the assignment epochs. Records of Kafka versions without KIP-1251 have none, so the member epoch is used."""
    found = {}
    for row in (*fields["assigned_partitions"], *fields["partitions_pending_revocation"]):
        epochs: dict[int, int] = dict(zip(row["partitions"], row["assignment_epochs"] or (), strict=False))
        for number in row["partitions"]:
            found[row["topic_id"], number] = epochs.get(number, max(fields["member_epoch"], 0))
    return found


def pack_partitions(partitions: PartitionSet) -> list[Message]:
    topics: dict[bytes, list[int]] = {}
    for topic, number in sorted(partitions):
        topics.setdefault(topic, []).append(number)
    return [{"topic_id": topic, "partitions": numbers} for topic, numbers in topics.items()]


def unpack_partitions(rows: Iterable[Message]) -> PartitionSet:
    return frozenset((row["topic_id"], number) for row in rows for number in row["partitions"])


def group_of(kind: int, key: bytes) -> tuple[str, str]:
    """Return the group id and the member id (or "") in a key. Raises RemoteProtocolError if it is malformed."""
    fields = unpack((f"{_NAMES[kind]}Key",), key)[2]
    return fields["group_id"], fields.get("member_id", "")


def replay(group: ConsumerGroup, now: int, kind: int, member_id: str, value: bytes | None) -> None:
    """Apply one record of the log to the group. Raises RemoteProtocolError if it is malformed."""
    changes = GroupChanges()
    fields = {} if value is None else unpack((f"{_NAMES[kind]}Value",), value)[2]
    member = group.members.get(member_id) or ConsumerGroupMember(member_id)
    if kind == EPOCH:
        changes.epoch, changes.metadata_hash = (
            (fields["epoch"], fields["metadata_hash"]) if fields else (group.epoch, group.metadata_hash)
        )
    elif kind == ASSIGNMENT_EPOCH:
        changes.assignment_epoch = fields.get("assignment_epoch", 0)
    elif kind == TARGET:
        changes.targets[member_id] = unpack_partitions(fields["topic_partitions"]) if fields else None
    elif kind == SUBSCRIBED:
        changes.members[member_id] = (
            member.replace(
                instance_id=fields["instance_id"],
                rack=fields["rack_id"],
                client_id=fields["client_id"],
                host=fields["client_host"],
                topics=tuple(fields["subscribed_topic_names"]),
                regex=fields["subscribed_topic_regex"],
                rebalance_timeout=fields["rebalance_timeout_ms"],
                assignor=fields["server_assignor"],
                classic=_classic(fields["classic_member_metadata"]),
            )
            if fields
            else None
        )
    elif fields:
        changes.members[member_id] = member.replace(
            epoch=fields["member_epoch"],
            previous_epoch=fields["previous_member_epoch"],
            state=fields["state"],
            assigned=unpack_partitions(fields["assigned_partitions"]),
            revoking=unpack_partitions(fields["partitions_pending_revocation"]),
            owned_since=_owned_since(fields),
        )
    group.apply(now, changes)
