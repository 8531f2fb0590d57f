"""A member of a consumer group (KIP-848), and how it comes from the partitions that it has to those that it shall have.

The member first gives up what it shall not have any more, and says so; then it gets what others have given up. So no partition has two owners, and who is not concerned works on.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from quorate.kafka.coordinator.group.consumer.assignors import PartitionSet, TopicIdPartition

STABLE, UNREVOKED, UNRELEASED = range(3)
"""It has what it shall have; it has to give something up; it waits for others to do so."""

LEAVE_EPOCH = -1
"""The epoch with which a member leaves; ``STATIC_LEAVE_EPOCH``: a static one, which will be back."""
STATIC_LEAVE_EPOCH = -2

NO_PARTITIONS: PartitionSet = frozenset()


class ClassicMemberMetadata(NamedTuple):
    """What only members of the classic protocol say: milliseconds without a heartbeat after which one is given up, and names and metadata of its protocols."""

    session_timeout: int
    protocols: tuple[tuple[str, bytes], ...]


class ConsumerGroupMember:
    """Never changed: ``replace`` makes another one."""

    __slots__ = (
        "assigned",
        "assignor",
        "classic",
        "client_id",
        "epoch",
        "host",
        "id",
        "instance_id",
        "previous_epoch",
        "rack",
        "rebalance_timeout",
        "regex",
        "revoking",
        "state",
        "topics",
    )

    def __init__(
        self,
        id: str,
        epoch: int = 0,
        previous_epoch: int = -1,
        state: int = STABLE,
        assigned: PartitionSet = NO_PARTITIONS,
        revoking: PartitionSet = NO_PARTITIONS,
        instance_id: str | None = None,
        rack: str | None = None,
        client_id: str = "",
        host: str = "",
        topics: tuple[str, ...] = (),
        regex: str | None = None,
        rebalance_timeout: int = -1,
        assignor: str | None = None,
        classic: ClassicMemberMetadata | None = None,
    ) -> None:
        self.id = id
        self.epoch = epoch
        """Of the assignment that it has, 0 when it joins; ``previous_epoch``: of the one before, in case the answer was lost."""
        self.previous_epoch = previous_epoch
        self.state = state
        self.assigned = assigned
        self.revoking = revoking
        """What it still has and must give up."""
        self.instance_id = instance_id
        self.rack = rack
        self.client_id = client_id
        self.host = host
        self.topics = topics
        self.regex = regex
        """Topics whose names match it are subscribed, too."""
        self.rebalance_timeout = rebalance_timeout
        """Milliseconds in which it has to give up what it shall not have."""
        self.assignor = assignor
        self.classic = classic
        """None of a member with the newer protocol."""

    def replace(self, **changes: Any) -> "ConsumerGroupMember":
        values = {name: getattr(self, name) for name in self.__slots__}
        return ConsumerGroupMember(**{**values, **changes})

    def rejoined(self, id: str) -> "ConsumerGroupMember":
        """It comes again, with nothing."""
        return self.replace(
            id=id, epoch=0, previous_epoch=0, state=STABLE, assigned=NO_PARTITIONS, revoking=NO_PARTITIONS
        )

    def same(self, other: "ConsumerGroupMember | None", names: tuple[str, ...]) -> bool:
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
"""What a member says of itself; ``ASSIGNMENT``: what it has."""
ASSIGNMENT = ("epoch", "previous_epoch", "state", "assigned", "revoking")


def reconcile(
    member: ConsumerGroupMember,
    epoch: int,
    target: PartitionSet,
    owned: PartitionSet | None,
    taken: Callable[[TopicIdPartition], bool],
) -> ConsumerGroupMember:
    """The next step towards ``target``, which is of the assignment ``epoch``. ``owned``: what the member says it has, None if it says nothing; ``taken``: whether somebody has a partition."""
    if member.state == STABLE and member.epoch == epoch:
        return member
    current = member.epoch
    if member.state == UNREVOKED:
        if owned is None or owned & member.revoking:
            return member
        current += 1
    kept = member.assigned & target
    revoking = member.assigned - kept
    if revoking and (owned is None or owned & revoking):
        return _moved(member, current, state=UNREVOKED, assigned=kept, revoking=revoking)
    free = frozenset(topic_partition for topic_partition in target - kept if not taken(topic_partition))
    waiting = len(kept) + len(free) < len(target)
    return _moved(member, epoch, state=UNRELEASED if waiting else STABLE, assigned=kept | free, revoking=NO_PARTITIONS)


def _moved(member: ConsumerGroupMember, epoch: int, **changes: Any) -> ConsumerGroupMember:
    if epoch != member.epoch:
        changes.update(epoch=epoch, previous_epoch=member.epoch)
    return member.replace(**changes)
