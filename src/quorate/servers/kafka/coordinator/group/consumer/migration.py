"""Online migration (KIP-848), which lets a rolling change of ``group.protocol`` run without stopping the group.

A classic group is upgraded to a consumer group when the first member of the consumer protocol joins. It is downgraded
when the last such member has left. In between, a classic member is never the leader. Its JoinGroup reconciles it by one
step, as a heartbeat does for the others, and SyncGroup returns its assignment (``handlers.mixed_membership``).
"""

from quorate.servers.kafka.coordinator.group.classic.group import ClassicGroup
from quorate.servers.kafka.coordinator.group.consumer.group import ConsumerGroup, GroupChanges
from quorate.servers.kafka.coordinator.group.consumer.members import ClassicMemberMetadata, ConsumerGroupMember
from quorate.servers.kafka.coordinator.group.consumer.topics import TopicResolver
from quorate.servers.kafka.coordinator.group.subscription import CONSUMER
from quorate.servers.kafka.protocol import Message, pack, unpack

SUBSCRIPTION_SCHEMA = ("ConsumerProtocolSubscription",)
_ASSIGNMENT = ("ConsumerProtocolAssignment",)
_ASSIGNMENT_NEWEST = 3


def upgrade(group: ClassicGroup, topics: TopicResolver) -> GroupChanges:
    """Return the changes that build a consumer group from a classic group.

    Raises:
        RemoteProtocolError: The members' metadata is not that of consumers.
    """
    changes = GroupChanges()
    changes.epoch = changes.assignment_epoch = group.generation
    for each in group.members.by_id.values():
        subscription = unpack(SUBSCRIPTION_SCHEMA, each.protocols[0][1])[2]
        assigned = unpack(_ASSIGNMENT, each.assignment)[2]["assigned_partitions"] if each.assignment else []
        partitions = topics.resolve_partitions(assigned)
        changes.targets[each.id] = partitions
        changes.members[each.id] = ConsumerGroupMember(
            each.id,
            epoch=group.generation,
            previous_epoch=group.generation,
            assigned=partitions,
            owned_since=dict.fromkeys(partitions, group.generation),
            instance_id=each.instance_id,
            rack=subscription["rack_id"],
            client_id=each.client_id,
            host=each.host,
            topics=tuple(sorted(set(subscription["topics"]))),
            rebalance_timeout=each.rebalance_timeout,
            classic=ClassicMemberMetadata(each.session_timeout, each.protocols),
        )
    return changes


def downgrade(group: ConsumerGroup, topics: TopicResolver) -> Message:
    """Return the ``GroupMetadataValue`` of the classic group that ``group`` becomes, without the timestamp."""
    members = [(member, member.classic) for member in group.members.values() if member.classic is not None]
    protocol = next(name for name, _ in members[0][1].protocols if group.supports(CONSUMER, (name,)))
    return {
        "protocol_type": CONSUMER,
        # Use the highest epoch, so that the members at that epoch are asked to rejoin instead of getting
        # ILLEGAL_GENERATION.
        "generation": max(member.epoch for member, _ in members),
        "protocol": protocol,
        "leader": members[0][0].id,
        "members": [
            {
                "member_id": member.id,
                "group_instance_id": member.instance_id,
                "client_id": member.client_id,
                "client_host": member.host,
                "rebalance_timeout": member.rebalance_timeout,
                "session_timeout": classic.session_timeout,
                "subscription": dict(classic.protocols)[protocol],
                "assignment": classic_assignment(member, classic, topics),
            }
            for member, classic in members
        ],
    }


def classic_assignment(member: ConsumerGroupMember, classic: ClassicMemberMetadata, topics: TopicResolver) -> bytes:
    """Encode the member's assignment as the leader of a classic group would."""
    version = min(int.from_bytes(classic.protocols[0][1][:2]), _ASSIGNMENT_NEWEST)
    rows = [{"topic": name, "partitions": numbers} for name, numbers in topics.names(member.assigned).items()]
    return pack(_ASSIGNMENT[0], version, {"assigned_partitions": rows})
