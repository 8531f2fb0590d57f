"""A member of a consumer group (KIP-848), and how it comes from the partitions that it has to those that it shall have.

The member first gives up what it shall not have any more, and says so; then it gets what others have given up. So no partition has two owners, and who is not concerned works on.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from quorate.kafka.coordinator.group.consumer.assignors import Place, Places

STABLE, UNREVOKED, UNRELEASED = range(3)
"""It has what it shall have; it has to give something up; it waits for others to do so."""

LEFT = -1
"""The epoch with which a member leaves; ``PAUSED``: a static one, which will be back."""
PAUSED = -2

NOTHING: Places = frozenset()


class Classic(NamedTuple):
    """What only members of the classic protocol say: milliseconds without a heartbeat after which one is given up, and names and metadata of its protocols."""

    session_timeout: int
    protocols: tuple[tuple[str, bytes], ...]


class ConsumerMember:
    """Never changed: ``but`` makes another one."""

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
        assigned: Places = NOTHING,
        revoking: Places = NOTHING,
        instance_id: str | None = None,
        rack: str | None = None,
        client_id: str = "",
        host: str = "",
        topics: tuple[str, ...] = (),
        regex: str | None = None,
        rebalance_timeout: int = -1,
        assignor: str | None = None,
        classic: Classic | None = None,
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

    def but(self, **changes: Any) -> "ConsumerMember":
        values = {name: getattr(self, name) for name in self.__slots__}
        return ConsumerMember(**{**values, **changes})

    def fresh(self, id: str) -> "ConsumerMember":
        """It comes again, with nothing."""
        return self.but(id=id, epoch=0, previous_epoch=0, state=STABLE, assigned=NOTHING, revoking=NOTHING)

    def same(self, other: "ConsumerMember | None", names: tuple[str, ...]) -> bool:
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
    member: ConsumerMember, epoch: int, target: Places, owned: Places | None, taken: Callable[[Place], bool]
) -> ConsumerMember:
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
    free = frozenset(place for place in target - kept if not taken(place))
    waiting = len(kept) + len(free) < len(target)
    return _moved(member, epoch, state=UNRELEASED if waiting else STABLE, assigned=kept | free, revoking=NOTHING)


def _moved(member: ConsumerMember, epoch: int, **changes: Any) -> ConsumerMember:
    if epoch != member.epoch:
        changes.update(epoch=epoch, previous_epoch=member.epoch)
    return member.but(**changes)
