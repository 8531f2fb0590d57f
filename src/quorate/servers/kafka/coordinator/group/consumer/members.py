"""A member of a consumer group (KIP-848), and the reconciliation of its assignment with its target assignment.

The member first revokes the partitions that it must give up, and acknowledges that. Then it receives the partitions
that other members have released. So no partition has two owners, and unaffected members keep consuming. Mirrors Kafka's
``CurrentAssignmentBuilder``.
"""

from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from typing import Any, NamedTuple

from quorate.servers.kafka.coordinator.group.consumer.assignors import PartitionSet, TopicIdPartition

STABLE, UNREVOKED, UNRELEASED = range(3)
"""The member states.

A STABLE member has its target assignment. An UNREVOKED member must revoke partitions. An UNRELEASED member waits for
other members to release partitions.
"""

LEAVE_EPOCH = -1
"""The epoch with which a member leaves. A static member that will come back sends ``STATIC_LEAVE_EPOCH``."""
STATIC_LEAVE_EPOCH = -2

NO_PARTITIONS: PartitionSet = frozenset()


class ClassicMemberMetadata(NamedTuple):
    """The data that only classic members have: the session timeout (ms), and each protocol's name and metadata."""

    session_timeout: int
    protocols: tuple[tuple[str, bytes], ...]


@dataclass(slots=True, eq=False)
class ConsumerGroupMember:
    """An immutable member of a consumer group. ``replace`` returns a changed copy."""

    id: str
    _: KW_ONLY
    epoch: int = 0
    """The epoch of the member's current assignment, or 0 when it joins.

    A member that has missed a response may still send ``previous_epoch``.
    """
    previous_epoch: int = -1
    state: int = STABLE
    assigned: PartitionSet = NO_PARTITIONS
    revoking: PartitionSet = NO_PARTITIONS
    """The partitions that it still owns and must revoke."""
    owned_since: Mapping[TopicIdPartition, int] = field(default_factory=dict)
    """The epoch in which it got each partition of ``assigned`` and ``revoking``: KIP-1251's *assignment epochs*."""
    instance_id: str | None = None
    rack: str | None = None
    client_id: str = ""
    host: str = ""
    topics: tuple[str, ...] = ()
    regex: str | None = None
    """The member also subscribes to the topics whose names match this expression."""
    rebalance_timeout: int = -1
    """Milliseconds within which it must revoke partitions."""
    assignor: str | None = None
    classic: ClassicMemberMetadata | None = None
    """None for a member that uses the consumer protocol."""

    def replace(self, **changes: Any) -> ConsumerGroupMember:
        values = {name: getattr(self, name) for name in self.__slots__}
        return ConsumerGroupMember(**{**values, **changes})

    def rejoined(self, id: str) -> ConsumerGroupMember:
        """Return the member as it rejoins under ``id``: with epoch 0 and no partitions.

        It keeps ``owned_since`` for the partitions that ``reconcile`` gives back to it.
        """
        return self.revoked().replace(id=id, epoch=0, previous_epoch=0, state=STABLE, assigned=NO_PARTITIONS)

    def revoked(self) -> ConsumerGroupMember:
        """Return the member after it has given up the partitions that it had to revoke."""
        return self.replace(revoking=NO_PARTITIONS, owned_since={key: self.owned_since[key] for key in self.assigned})

    def same(self, other: ConsumerGroupMember | None, names: tuple[str, ...]) -> bool:
        """Return whether ``other`` exists and has the same values in these fields."""
        return other is not None and all(getattr(self, name) == getattr(other, name) for name in names)


SUBSCRIPTION = (
    "instance_id",
    "rack",
    "client_id",
    "host",
    "topics",
    "regex",
    "rebalance_timeout",
    "assignor",
    "classic",
)
"""The fields that a member reports about itself. ``ASSIGNMENT`` lists the fields of its current assignment."""
ASSIGNMENT = ("epoch", "previous_epoch", "state", "assigned", "revoking", "owned_since")


def reconcile(
    member: ConsumerGroupMember,
    epoch: int,
    target: PartitionSet,
    owned: PartitionSet | None,
    taken: Callable[[TopicIdPartition], bool],
    safeguards: bool,
) -> ConsumerGroupMember:
    """Return the member after its next step towards the target assignment.

    Args:
        member: The member's current state.
        epoch: The assignment epoch of ``target``.
        target: The member's target assignment. It can shrink within an epoch, when the member unsubscribes.
        owned: The partitions that the member reports as owned, or None if it reports nothing.
        taken: Tells whether another member owns a partition.
        safeguards: Whether to bump the epoch between two consecutive revocations. Kafka does not bump it.
    """
    if member.state == STABLE and member.epoch == epoch and member.assigned <= target:
        return member
    current = member.epoch
    if member.state == UNREVOKED:
        if owned is None or owned & member.revoking:
            return member
        member = member.revoked()
        if safeguards:
            # Bump the epoch to fence the member's commits for the revoked partitions, even if it must now revoke
            # others.
            current = min(current + 1, epoch)
    kept = member.assigned & target
    revoking = member.assigned - kept
    if revoking and (owned is None or owned & revoking):
        return _moved(member, current, state=UNREVOKED, assigned=kept, revoking=revoking)
    assigned = kept | {topic_partition for topic_partition in target - kept if not taken(topic_partition)}
    since = {topic_partition: member.owned_since.get(topic_partition, epoch) for topic_partition in assigned}
    state = STABLE if assigned == target else UNRELEASED
    return _moved(member, epoch, state=state, assigned=assigned, revoking=NO_PARTITIONS, owned_since=since)


def _moved(member: ConsumerGroupMember, epoch: int, **changes: Any) -> ConsumerGroupMember:
    if epoch != member.epoch:
        changes.update(epoch=epoch, previous_epoch=member.epoch)
    return member.replace(**changes)
