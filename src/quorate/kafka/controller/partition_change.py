"""How a partition changes: who leads it, who is in sync, and when a reassignment is done.

Rules of Apache Kafka 4.4 (``PartitionChangeBuilder``, KIP-966):

- A leader stays for as long as it may lead. Else the first replica that is in sync takes over; with no replica in sync, the first eligible one (ELR).
- With neither, the last leader takes over when it comes back, though it may have lost its tail. Any other replica does so only where the topic allows unclean elections. Both are
  *unclean*: the leader is the only one in sync, and ``recovering``.
- While fewer replicas than ``min.insync.replicas`` are in sync, nothing new is committed. Who leaves the ISR then still has all that is committed, and is kept as eligible.
- A reassignment is done when all replicas that stay are in sync.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from enum import IntEnum

from quorate.kafka.metadata.image import NO_LEADER
from quorate.kafka.metadata.partition_state import PartitionState


class Election(IntEnum):
    ONLINE = 0
    """Keep the leader if it may lead."""
    PREFERRED = 1
    """The first replica, if it may lead."""
    UNCLEAN = 2
    """As ONLINE; and rather a replica that lacks records than none."""


class ChangeRules:
    """What a change has to keep to. ``acceptable``: whether this broker may lead this partition as far as brokers and directories go. ``min_isr``: the topic's, at most its number of replicas.
    ``elr``: whether the cluster has eligible leader replicas. ``directory``: where a broker puts a new replica."""

    __slots__ = ("acceptable", "directory", "election", "elr", "min_isr")

    def __init__(
        self,
        acceptable: Callable[[int], bool],
        min_isr: int,
        directory: Callable[[int], bytes],
        *,
        elr: bool = True,
        election: Election = Election.ONLINE,
    ) -> None:
        self.acceptable = acceptable
        self.min_isr = min_isr
        self.directory = directory
        self.elr = elr
        self.election = election


def change(
    old: PartitionState,
    rules: ChangeRules,
    *,
    isr: Sequence[int] | None = None,
    replicas: Sequence[int] | None = None,
    adding: Sequence[int] | None = None,
    removing: Sequence[int] | None = None,
    recovering: bool | None = None,
    crashed: Collection[int] = (),
    directories: Mapping[int, bytes] | None = None,
    new_epoch: bool = False,
) -> PartitionState | None:
    """The partition with these values, and with all that follows from them; None if nothing changes.

    ``crashed``: brokers that may have lost records, and are eligible no more. ``directories``: of replicas that moved on their broker.
    ``new_epoch``: begin a leader epoch even if the leader stays.
    """
    target = _Target(old, isr, replicas, adding, removing)
    target.complete_reassignment()
    if rules.elr:
        target.find_eligible(old, rules.min_isr, crashed)
    else:
        target.elr = ()
    leader, unclean = _elect(old, target, rules)
    if leader != old.leader and not unclean and leader in target.elr:
        target.isr = (leader,)
        target.elr = tuple(replica for replica in target.elr if replica != leader) if rules.min_isr > 1 else ()
    if unclean:
        target.isr, target.elr = (leader,), ()
    elif not target.isr and not rules.elr:
        # without eligible replicas, the last one in sync stays there: it alone may lead
        target.isr = old.isr
    new = PartitionState(
        leader,
        # a replica that is no longer one must not be believed by a leader that has not heard of it
        old.leader_epoch + (new_epoch or leader != old.leader or not set(old.replicas) <= set(target.replicas)),
        old.partition_epoch + 1,
        target.isr,
        target.replicas,
        target.adding,
        target.removing,
        target.elr,
        unclean or (old.recovering if recovering is None else recovering),
        _last_leader(old, leader, target, rules),
        _directories(old, target.replicas, directories or {}, rules),
    )
    return None if _equal(old, new) else new


class _Target:
    __slots__ = ("adding", "elr", "isr", "removing", "replicas")

    def __init__(
        self,
        old: PartitionState,
        isr: Sequence[int] | None,
        replicas: Sequence[int] | None,
        adding: Sequence[int] | None,
        removing: Sequence[int] | None,
    ) -> None:
        self.isr = old.isr if isr is None else tuple(isr)
        self.replicas = old.replicas if replicas is None else tuple(replicas)
        self.adding = old.adding if adding is None else tuple(adding)
        self.removing = old.removing if removing is None else tuple(removing)
        self.elr = old.elr

    def complete_reassignment(self) -> None:
        if not self.adding and not self.removing:
            return
        isr = tuple(replica for replica in self.isr if replica not in self.removing)
        replicas = tuple(replica for replica in self.replicas if replica not in self.removing)
        if isr and replicas and set(replicas) <= set(isr):
            self.isr, self.replicas, self.adding, self.removing = isr, replicas, (), ()

    def find_eligible(self, old: PartitionState, min_isr: int, crashed: Collection[int]) -> None:
        if len(self.isr) >= min_isr:
            self.elr = ()
            return
        found = (set(old.elr) | set(old.isr)).difference(self.isr, crashed)
        self.elr = tuple(sorted(found.intersection(self.replicas)))


def _elect(old: PartitionState, target: _Target, rules: ChangeRules) -> tuple[int, bool]:
    """The leader, and whether its election is unclean."""

    def may_lead(replica: int) -> bool:
        return replica in (target.isr or target.elr) and rules.acceptable(replica)

    first = [target.replicas[0]] if rules.election is Election.PREFERRED else []
    for replica in (*first, old.leader, *target.replicas):
        if may_lead(replica):
            return replica, False
    if rules.elr and not target.isr and not target.elr and len(old.last_known_elr) == 1:
        (last,) = old.last_known_elr
        if last in target.replicas and rules.acceptable(last):
            return last, True
    if rules.election is Election.UNCLEAN:
        for replica in target.replicas:
            if rules.acceptable(replica):
                return replica, True
    return NO_LEADER, False


def _last_leader(old: PartitionState, leader: int, target: _Target, rules: ChangeRules) -> tuple[int, ...]:
    """The last known leader of a leaderless partition, or another complete replica if it is unknown or removed."""
    if leader != NO_LEADER or not rules.elr:
        return ()
    if target.isr:
        return old.last_known_elr
    known = (old.leader, *old.last_known_elr, *old.isr, *old.elr)
    return next(((replica,) for replica in known if replica in target.replicas), ())


def _directories(
    old: PartitionState, replicas: tuple[int, ...], moved: Mapping[int, bytes], rules: ChangeRules
) -> tuple[bytes, ...]:
    known = {**dict(zip(old.replicas, old.directories, strict=False)), **moved}
    return tuple(known[replica] if replica in known else rules.directory(replica) for replica in replicas)


def _equal(old: PartitionState, new: PartitionState) -> bool:
    """But for the partition epoch."""
    return all(
        getattr(old, name) == getattr(new, name) for name in PartitionState.__slots__ if name != "partition_epoch"
    )
