"""The invariants of a Zab ensemble, as predicates of one state. Each describes its violation, or returns "".

The names and meanings are those of Apache ZooKeeper's protocol specification (protocol-spec/Zab.tla: Leadership1 to
PrimaryIntegrity) and of its mixed specification (ProcessConsistency, LeaderLogCompleteness, CommittedLogDurability).
Their "delivered" is what a member's service has applied since its last start.

Two invariants are stronger here. PrefixConsistency also compares with everything that any member ever applied.
CommittedLogDurability requires a quorum to have the entries on disk, and not only that no truncation removes them.

LogOrder, JointQuorum and ReconfigIntegrity are our own. Apache's specifications have no reconfiguration.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise

from quorate.consensus.zab.configuration import Configuration
from quorate.consensus.zab.messages import ZabEntry, epoch_of
from quorate.verification.explorer.zab_node import LEADING, Entries, NodeView


@dataclass(slots=True, eq=False)
class HistoryVariables:
    """The facts about past states that the invariants need."""

    configurations: tuple[Configuration, ...]
    """Every configuration that was active on any member, sorted by version. The first is the initial one."""
    agreed: Entries = ()
    """The longest history that any member has applied."""
    leaders: tuple[tuple[int, int], ...] = ()
    """The sorted ``(epoch, sid)`` of every leader that a quorum acknowledged."""
    proposed: tuple[tuple[int, bytes, int], ...] = ()
    """The ``(zxid, payload, sid)`` of every proposal, in order."""

    def state(self) -> Hashable:
        return self.configurations, self.agreed, self.leaders, self.proposed

    def with_proposal(self, sid: int, entry: ZabEntry) -> "HistoryVariables":
        """Return the variables after leader ``sid`` has proposed ``entry``."""
        proposed = (*self.proposed, (entry.zxid, entry.payload, sid))
        return HistoryVariables(self.configurations, self.agreed, self.leaders, proposed)

    def after(self, sid: int, view: NodeView) -> "HistoryVariables":
        """Return the variables after member ``sid`` has changed to ``view``."""
        configurations, agreed, leaders = self.configurations, self.agreed, self.leaders
        if view.active.version and view.active not in configurations:
            configurations = tuple(sorted((*configurations, view.active), key=lambda known: known.version))
        if len(view.applied) > len(agreed):
            agreed = view.applied
        if view.role == LEADING and view.epoch and (view.epoch, sid) not in leaders:
            leaders = tuple(sorted((*leaders, (view.epoch, sid))))
        if configurations is self.configurations and agreed is self.agreed and leaders is self.leaders:
            return self
        return HistoryVariables(configurations, agreed, leaders, self.proposed)


Views = Sequence[NodeView]
"""The view of each member, in sid order. Sids start at 1."""


def leadership1(views: Views, record: HistoryVariables) -> str:
    """Check that an epoch has at most one current leader."""
    leading: dict[int, int] = {}
    for sid, view in enumerate(views, 1):
        if view.role == LEADING and view.epoch:
            if view.epoch in leading:
                return f"members {leading[view.epoch]} and {sid} both lead epoch {view.epoch}"
            leading[view.epoch] = sid
    return ""


def leadership2(views: Views, record: HistoryVariables) -> str:
    """Check that an epoch never had two leaders."""
    for (epoch, sid), (other_epoch, other) in zip(record.leaders, record.leaders[1:], strict=False):
        if epoch == other_epoch:
            return f"members {sid} and {other} both led epoch {epoch}"
    return ""


def prefix_consistency(views: Views, record: HistoryVariables) -> str:
    """Check that of any two applied histories, one is a prefix of the other."""
    for sid, view in enumerate(views, 1):
        applied = view.applied
        if applied != record.agreed[: len(applied)]:
            return f"member {sid} applied {text(applied)}, others {text(record.agreed)}"
    return ""


def integrity(views: Views, record: HistoryVariables) -> str:
    """Check that every applied entry was proposed by a leader."""
    proposed = {(zxid, payload) for zxid, payload, _ in record.proposed}
    for sid, view in enumerate(views, 1):
        for entry in view.applied:
            if (entry.zxid, entry.payload) not in proposed:
                return f"member {sid} applied {text((entry,))}, which no leader proposed"
    return ""


def agreement(views: Views, record: HistoryVariables) -> str:
    """Check that if one member applied a and another applied b, the first also applied b or the second a."""
    for one, first in enumerate(views, 1):
        for other, second in enumerate(views[one:], one + 1):
            only, alone = set(first.applied) - set(second.applied), set(second.applied) - set(first.applied)
            if only and alone:
                return f"member {one} alone applied {text(_sorted(only))}, member {other} alone {text(_sorted(alone))}"
    return ""


def total_order(views: Views, record: HistoryVariables) -> str:
    """Check that if a member applied a before b, every member that applied b applied a before it."""
    for one, first in enumerate(views, 1):
        for other, second in enumerate(views, 1):
            for index, entry in enumerate(first.applied):
                if entry in second.applied:
                    before = second.applied[: second.applied.index(entry)]
                    missing = [e for e in first.applied[:index] if e not in before]
                    if missing:
                        return (
                            f"member {one} applied {text(missing)} before {text((entry,))}, which member {other} "
                            "applied"
                            " without"
                        )
    return ""


def local_primary_order(views: Views, record: HistoryVariables) -> str:
    """Check that one primary's proposals are applied in their order, without gaps."""
    for number, (zxid, payload, leader) in enumerate(record.proposed):
        for sid, view in enumerate(views, 1):
            applied = [(entry.zxid, entry.payload) for entry in view.applied]
            if (zxid, payload) not in applied:
                continue
            before = applied[: applied.index((zxid, payload))]
            for early, content, proposer in record.proposed[:number]:
                if proposer == leader and epoch_of(early) == epoch_of(zxid) and (early, content) not in before:
                    return f"member {sid} applied {zxid:#x}, but not before it {early:#x}, proposed by {leader} earlier"
    return ""


def global_primary_order(views: Views, record: HistoryVariables) -> str:
    """Check that entries are applied in the order of their epochs."""
    for sid, view in enumerate(views, 1):
        epochs = [epoch_of(entry.zxid) for entry in view.applied]
        if epochs != sorted(epochs):
            return f"member {sid} applied {text(view.applied)}"
    return ""


def primary_integrity(views: Views, record: HistoryVariables) -> str:
    """Check that an established leader has applied all entries of older epochs that its followers have applied."""
    for leader, primary in enumerate(views, 1):
        if not primary.established:
            continue
        for sid, view in enumerate(views, 1):
            if view.serving and view.following == leader and view.epoch == primary.epoch:
                missing = [e for e in view.applied if epoch_of(e.zxid) < primary.epoch and e not in primary.applied]
                if missing:
                    return f"member {sid} applied {text(missing)}, its leader {leader} of epoch {primary.epoch} did not"
    return ""


def process_consistency(views: Views, record: HistoryVariables) -> str:
    """Check that after NEWLEADER, a follower's history and active configuration are not ahead of its leader's."""
    for sid, view in enumerate(views, 1):
        if not view.synced or not view.following > 0:
            continue
        leader = views[view.following - 1]
        if leader.role == LEADING and leader.epoch == view.epoch:
            history = view.history
            if history != leader.history[: len(history)]:
                return (
                    f"member {sid} has {text(history)}, its leader {view.following} of epoch {view.epoch}"
                    f" has {text(leader.history)}"
                )
            if view.active.version > leader.active.version:
                return f"member {sid} has activated {view.active}, its leader {view.following} only {leader.active}"
    return ""


def leader_log_completeness(views: Views, record: HistoryVariables) -> str:
    """Check that an established leader has every entry of older epochs that any member has applied."""
    for sid, view in enumerate(views, 1):
        if view.established:
            missing = [e for e in record.agreed if epoch_of(e.zxid) < view.epoch and e not in view.history]
            if missing:
                return (
                    f"leader {sid} of epoch {view.epoch} has {text(view.history)} without {text(missing)}, applied "
                    "before"
                )
    return ""


def committed_log_durability(views: Views, record: HistoryVariables) -> str:
    """Check that a quorum of the newest active configuration has on disk every entry that any member has applied."""
    agreed = record.agreed
    holders = [sid for sid, view in enumerate(views, 1) if view.durable[: len(agreed)] == agreed]
    if not _is_majority(holders, record.configurations[-1]):
        return f"{text(agreed)} was applied and is {_disks(holders)}"
    return ""


def joint_quorum(views: Views, record: HistoryVariables) -> str:
    """Check that a configuration is active only if quorums of it and of its predecessor have it on disk."""
    for old, new in pairwise(record.configurations):
        holders = [sid for sid, view in enumerate(views, 1) if view.stored_version >= new.version]
        for name, configuration in (("old", old), ("new", new)):
            if not _is_majority(holders, configuration):
                return f"the change from {old} to {new} is active, but is {_disks(holders)}: no {name} quorum"
    return ""


def reconfig_integrity(views: Views, record: HistoryVariables) -> str:
    """Check that every applied reconfig has become active, and that every active one was proposed."""
    active = [configuration.text for configuration in record.configurations]
    for entry in record.agreed:
        if entry.config is not None and entry.config not in active:
            return f"the reconfig {text((entry,))} was applied, but no member has activated it"
    proposed = [payload for _, payload, _ in record.proposed]
    for old, new in pairwise(record.configurations):
        # The first established leader gives the initial configuration a version, without a proposal.
        if new.text not in proposed and (old.version or new.servers != old.servers):
            return f"the change from {old} to {new} is active, but no leader proposed it"
    return ""


def log_order(views: Views, record: HistoryVariables) -> str:
    """Check that the log on each disk has no gaps."""
    for sid, view in enumerate(views, 1):
        if view.log_gap:
            return f"on the disk of member {sid} {view.log_gap}"
    return ""


INVARIANTS: dict[str, Callable[[Views, HistoryVariables], str]] = {
    "Leadership1": leadership1,
    "Leadership2": leadership2,
    "PrefixConsistency": prefix_consistency,
    "Integrity": integrity,
    "Agreement": agreement,
    "TotalOrder": total_order,
    "LocalPrimaryOrder": local_primary_order,
    "GlobalPrimaryOrder": global_primary_order,
    "PrimaryIntegrity": primary_integrity,
    "ProcessConsistency": process_consistency,
    "LeaderLogCompleteness": leader_log_completeness,
    "CommittedLogDurability": committed_log_durability,
    "LogOrder": log_order,
    "JointQuorum": joint_quorum,
    "ReconfigIntegrity": reconfig_integrity,
}


def first_violation(views: Views, record: HistoryVariables) -> str:
    """Describe the first violated invariant, or return an empty string."""
    for name, holds in INVARIANTS.items():
        if wrong := holds(views, record):
            return f"{name}: {wrong}"
    return ""


def text(entries: Iterable[ZabEntry]) -> str:
    """Format entries as ``epoch.counter``."""
    return ", ".join([f"{epoch_of(e.zxid)}.{e.zxid & 0xFFFFFFFF}" for e in entries]) or "nothing"


def _is_majority(sids: list[int], configuration: Configuration) -> bool:
    """Count the voters here, so that a bug in ``Configuration.is_quorum`` cannot hide itself."""
    return 2 * sum(sid in sids for sid in configuration.voters) > len(configuration.voters)


def _disks(holders: list[int]) -> str:
    return f"on the disk of {', '.join(map(str, holders))} only" if holders else "on no disk"


def _sorted(entries: set[ZabEntry]) -> list[ZabEntry]:
    return sorted(entries, key=lambda entry: entry.zxid)
