"""The rules for a partition's next leader, ISR and eligible leader replicas (ELR), and for the end of a reassignment.

They are those of ``PartitionChangeBuilder`` in Apache Kafka 4.4 (KIP-966):

- A leader stays for as long as it may lead. Otherwise the first replica in the ISR takes over. If the ISR is empty, the
  first replica in the ELR does.
- If both are empty, the last known leader takes over when it returns, although it may have lost the end of its log. Any
  other replica takes over only if the topic allows unclean elections. Both cases are *unclean*: the ISR is only the
  leader, and the partition is ``recovering``.
- While the ISR is smaller than ``min.insync.replicas``, no new record is committed. A replica that leaves the ISR then
  still has all committed records, and goes into the ELR.
- A reassignment is complete when the new replicas are in the ISR, so a stopped broker that keeps its replica does not
  delay it. One that lowers the replication factor waits for all target replicas. Unlike Kafka's, it also waits while
  the remaining ISR would be smaller than ``min.insync.replicas``.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from enum import IntEnum

from quorate.servers.kafka.metadata.image import NO_LEADER
from quorate.servers.kafka.metadata.partition_state import PartitionState


class Election(IntEnum):
    """The kind of leader election."""

    ONLINE = 0
    """Keep the leader if it may lead."""
    PREFERRED = 1
    """Elect the first replica if it may lead."""
    UNCLEAN = 2
    """Like ONLINE, but elect a replica that may lack records rather than have no leader."""


@dataclass(slots=True, eq=False)
class ChangeRules:
    """The constraints on a change of one partition.

    Attributes:
        acceptable: Tells whether the state of a broker and of its directory allow it to lead this partition.
        min_isr: The topic's ``min.insync.replicas``, at most the number of replicas.
        directory: Returns the directory in which a broker puts a new replica.
        elr: Whether eligible leader replicas are enabled.
        election: The kind of election.
    """

    acceptable: Callable[[int], bool]
    min_isr: int
    directory: Callable[[int], bytes]
    _: KW_ONLY
    elr: bool = True
    election: Election = Election.ONLINE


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
    accepts_loss: bool = False,
    possible_loss: bool | None = None,
) -> PartitionState | None:
    """Return the partition with these target values and all their consequences, or None if nothing changes.

    ``crashed`` are brokers that may have lost records, which do not stay eligible. ``directories`` are the new
    directories of replicas that have moved on their broker. ``new_epoch`` bumps the leader epoch even if the leader
    stays. ``accepts_loss`` lets the resulting leader, if there is one, serve without records that are lost.
    """
    target = _Target(old, isr, replicas, adding, removing)
    target.complete_reassignment(rules.min_isr)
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
        # Without the ELR, the last in-sync replica stays in the ISR, because only it may lead.
        target.isr = old.isr
    # Removing a replica bumps the epoch, so that a leader that has not seen the removal does not trust that replica.
    epoch = old.leader_epoch + (new_epoch or leader != old.leader or not set(old.replicas) <= set(target.replicas))
    new = PartitionState(
        leader,
        epoch,
        old.partition_epoch + 1,
        target.isr,
        target.replicas,
        adding=target.adding,
        removing=target.removing,
        elr=target.elr,
        recovering=unclean or (old.recovering if recovering is None else recovering),
        accepted_epoch=epoch if accepts_loss and leader != NO_LEADER else old.accepted_epoch,
        possible_loss=old.possible_loss if possible_loss is None else possible_loss,
        last_known_elr=_last_leader(old, leader, target, rules),
        directories=_directories(old, target.replicas, directories or {}, rules),
    )
    return None if _equal(old, new) else new


class _Target:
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

    def complete_reassignment(self, min_isr: int) -> None:
        if not self.adding and not self.removing:
            return
        isr = tuple(replica for replica in self.isr if replica not in self.removing)
        replicas = tuple(replica for replica in self.replicas if replica not in self.removing)
        required = replicas if len(self.adding) < len(self.removing) else self.adding
        if isr and set(required) <= set(isr) and len(isr) >= min(min_isr, len(replicas)):
            self.isr, self.replicas, self.adding, self.removing = isr, replicas, (), ()

    def find_eligible(self, old: PartitionState, min_isr: int, crashed: Collection[int]) -> None:
        if len(self.isr) >= min_isr:
            self.elr = ()
            return
        found = (set(old.elr) | set(old.isr)).difference(self.isr, crashed)
        self.elr = tuple(sorted(found.intersection(self.replicas)))


def _elect(old: PartitionState, target: _Target, rules: ChangeRules) -> tuple[int, bool]:
    """Return the leader, and whether its election is unclean."""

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
    """Return the last known leader of a leaderless partition.

    If that leader is unknown or was removed, return another replica that has all committed records.
    """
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
    """Return whether the states are equal except for the partition epoch."""
    return all(
        getattr(old, name) == getattr(new, name) for name in PartitionState.__slots__ if name != "partition_epoch"
    )
