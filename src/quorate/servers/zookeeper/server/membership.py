"""Checks that a member's configuration agrees with its data directory, and with its peers if reconfigEnabled is off.

Without reconfigEnabled, a member takes its member list from zoo.cfg and cannot change it while it runs. A leader with
reconfigEnabled can still change the ensemble's list. A member that kept voting with the old list could form a second
quorum, so it stops instead. The rules:

1. A member never logs or acknowledges a reconfig transaction whose zxid is above the version of the member's own list.
   So a reconfig commits only on a quorum of members that carry it out, and every later quorum of the old list includes
   one of them.
2. A member stops when a peer or its own data directory shows a later reconfig with other voters.
3. Lists that operators edit by hand differ during a rolling restart. A member follows a leader with other voters only
   if every quorum of one list overlaps every quorum of the other.

With or without reconfigEnabled, members whose list has lost ``server.N`` lines could elect a second leader without ever
meeting the omitted members. The last rule prevents that:

4. A member does not start if its list is smaller than the list in its data directory, unless a reconfig has reduced it.
   Without reconfigEnabled, a list may shrink as in rule 3, but not so far that the member alone is a quorum.

Only ids, roles and weights are compared, because addresses are spelled differently from host to host (0.0.0.0, names,
forwarded ports).

Sources: Leader.lead and FastLeaderElection, which show the version of the list that Apache sends at each step.
"""

import logging
from collections.abc import Sequence
from itertools import combinations

from quorate.errors import RemoteProtocolError, UsageError
from quorate.servers.consensus.zab import configuration
from quorate.servers.consensus.zab.configuration import Configuration
from quorate.servers.consensus.zab.messages import LAST_COUNTER, ZabEntry, epoch_of
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.persistence.member_list_file import ServedList
from quorate.servers.zookeeper.persistence.recovery import Recovery
from quorate.servers.zookeeper.protocol.constants import CONFIG_NODE
from quorate.servers.zookeeper.protocol.txns import reconfig_data
from quorate.servers.zookeeper.tree.data_tree import DataTree

log = logging.getLogger(__name__)

_COMPARED_MAX = 12
"""For lists with groups, ``quorums_overlap`` skips its exhaustive check if they share more voters than this."""


class MembershipError(UsageError):
    """The ensemble uses another member list than this member's configuration. The member must stop."""


def same_quorums(one: Configuration, other: Configuration) -> bool:
    return (one.voters, one.groups, one.weights) == (other.voters, other.groups, other.weights)


def quorums_overlap(one: Configuration, other: Configuration) -> bool:
    """Return whether every quorum of one list is known to share a voter with every quorum of the other."""
    shared = set(one.voters) & set(other.voters)
    if not one.groups and not other.groups:
        needed = [max(len(ids) // 2 + 1 - len(set(ids) - shared), 0) for ids in (one.voters, other.voters)]
        return sum(needed) > len(shared)
    if same_quorums(one, other) or len(shared) > _COMPARED_MAX:
        return same_quorums(one, other)
    splits = [set(taken) for size in range(len(shared) + 1) for taken in combinations(shared, size)]
    return not any(
        one.is_quorum(set(one.voters) - taken) and other.is_quorum(set(other.voters) - (shared - taken))
        for taken in splits
    )


def parse(text: bytes) -> Configuration | None:
    """Parse the list in a vote, NEWLEADER or /zookeeper/config. Return None if there is none (before 3.5)."""
    try:
        return configuration.parse(text)
    except ValueError:
        return None


def published_list(tree: DataTree) -> bytes:
    """Return the data of /zookeeper/config, unless a client has set it. Servers always write it with version -1."""
    node = tree.nodes.get(CONFIG_NODE)
    return b"" if node is None or node.version != -1 else node.data or b""


def _is_later_reconfig(version: int, than: int) -> bool:
    return version > than and version & LAST_COUNTER != 0


def used_lists(served: ServedList | None, found: Recovery) -> list[Configuration]:
    """Return the member lists that a data directory shows. The last one most reliably describes its ensemble.

    The lists in the snapshot and the log count only if the directory has its epoch file. Otherwise they may come from
    another ensemble, because an Apache backup is restored by copying the snapshot and the log.
    """
    lists = replicated_lists(found) if found.had_epochs else []
    if served is None:
        return lists
    # Apache does not update ``served``, and may have expanded a single server into an ensemble since ``served`` was
    # written.
    outdated = len(served.configuration.voters) <= 1 and served.epoch < found.current_epoch
    return [*lists, served.configuration, *(replicated_lists(found, served.epoch + 1) if outdated else [])]


def replicated_lists(found: Recovery, epoch: int = 0) -> list[Configuration]:
    """Return the member lists in the snapshot and the log, oldest first, without those from before ``epoch``."""
    texts = [published_list(found.tree)] if epoch_of(found.snapshot_zxid) >= epoch else []
    logged = [reconfig_data(entry.payload) for entry in found.tail if epoch_of(entry.zxid) >= epoch]
    return [*filter(None, [parse(text) for text in (*texts, *logged) if text])]


def check_not_smaller(config: MemberConfig, served: ServedList | None, found: Recovery) -> None:
    """Apply rule 4. Raises MembershipError."""
    # A later epoch shows that an Apache server may have used the directory, with other lists, since ``served`` was
    # written.
    current = served is not None and served.epoch >= found.current_epoch
    larger = larger_list(config, used_lists(served, found), current)
    if larger is not None:
        own = "makes this a standalone server" if config.standalone else f"has {config.ensemble}"
        raise MembershipError(
            f"{config.ensemble_file or config.file} {own}, but the data folder {config.data_dir} belongs to an ensemble"
            f" with {larger}; there could be two leaders, so this member stops; restore the missing lines, or run"
            " `quorate member force` if those members are gone for good"
            " (see docs/servers/runbook.md#zookeeper-the-quorum-is-lost)"
        )


def larger_list(config: MemberConfig, lists: Sequence[Configuration], current: bool) -> Configuration | None:
    """Check the configured list against ``lists`` by rule 4. Return the list that shows a violation, or None.

    ``lists`` comes from ``used_lists``. ``current`` is true if the member has used no other list since ``lists[-1]``.
    """
    if not lists or not lists[-1].servers:
        return None
    last, own = lists[-1], config.pending or config.ensemble
    if config.standalone:
        return last if any(server.id != config.my_id for server in last.servers) else None
    by_version = {used.version: used for used in lists if used.version and config.reconfig_enabled}
    for listed in (config.ensemble, own):
        used = by_version.get(listed.version, listed)
        if set(listed.voters) <= set(used.voters) and not same_quorums(listed, used):
            return used
    myself, active = [config.my_id], config.ensemble
    if _is_later_reconfig(own.version, last.version):
        # A member can miss a reconfig. But if the member alone is a quorum of the new list, it must have logged that
        # reconfig, because the commit needed its acknowledgement.
        logged = any(used.version >= active.version and used.is_quorum(myself) for used in lists)
        return last if active.is_quorum(myself) and not logged and not last.is_quorum(myself) else None
    alone = own.is_quorum(myself) and not last.is_quorum(myself)
    smaller = current and config.my_id in own.voters and len(own.voters) < len(last.voters)
    return last if alone or (smaller and not quorums_overlap(own, last)) else None


class MembershipGuard:
    """Applies the module's rules for one member. Every ``check_`` method raises MembershipError if it must stop."""

    def __init__(self, config: MemberConfig) -> None:
        self._file = config.file
        self._own = config.pending or config.ensemble
        self._reconfig_enabled = config.reconfig_enabled
        self._members = frozenset([server.id for server in config.ensemble.servers])
        self._announced: dict[int, Configuration] = {}
        """The list in the last vote of each connected member."""
        self._verified = config.ensemble.version
        """The latest version of the member list that is known to have the same voters as our list."""

    def check_data_folder(self, folder: str, config_node: bytes, tail: Sequence[ZabEntry]) -> None:
        """Check the recovered state: the data of /zookeeper/config in the snapshot, and the log after the snapshot."""
        source = f"the data folder {folder}"
        for entry in reversed(tail):
            self.check_transaction(source, entry)
        self._check_version(source, parse(config_node))

    def check_transaction(self, source: str, entry: ZabEntry) -> None:
        """Apply rule 1. ``source`` names the origin of the transaction, for the error message."""
        data = reconfig_data(entry.payload)
        if data is not None and entry.zxid > self._own.version:
            raise self._reconfigured(f"{source} has a reconfig at zxid {entry.zxid:#x} to {parse(data)}")

    def check_vote(self, sid: int, text: bytes) -> None:
        """Apply rule 2. Apache members put only committed lists into their votes."""
        theirs = parse(text)
        if theirs is None or sid not in self._members or theirs == self._announced.get(sid):
            return
        self._announced[sid] = theirs
        self._check_version(f"server {sid}", theirs)
        if same_quorums(theirs, self._own):
            self._verified = max(self._verified, theirs.version)
        else:
            risk = "" if quorums_overlap(theirs, self._own) else "; the two lists can elect two leaders at once"
            log.warning("server %d has %s, but %s has %s%s", sid, theirs, self._file, self._own, risk)

    def connected(self, sids: frozenset[int]) -> None:
        """Forget the lists of all members except ``sids``, because a member may reconnect with another list."""
        self._announced = {sid: theirs for sid, theirs in self._announced.items() if sid in sids}

    def check_leader(self, sid: int, text: bytes = b"") -> None:
        """Apply rules 2 and 3 to the ``text`` of NEWLEADER or, without it, to the list in the leader's vote.

        Raises RemoteProtocolError if it is the leader that lacks a reconfig. The leader learns our list in the next
        election.
        """
        theirs = parse(text) if text else self._announced.get(sid)
        self._check_version(f"leader {sid}", theirs)
        if theirs is None or quorums_overlap(theirs, self._own):
            return
        found = f"leader {sid} has {theirs}, but {self._file} has {self._own}"
        if _is_later_reconfig(self._own.version, theirs.version):
            raise RemoteProtocolError(f"{found}; expected a leader that knows this reconfig")
        raise MembershipError(
            f"{found}; the two lists can elect two leaders at once, so this member stops;"
            " expected the same voters, or one more or one less"
        )

    def admit_learner(self, sid: int, version: int) -> None:
        """Raise RemoteProtocolError if a learner's list comes from a reconfig that may have changed the voters.

        That is any reconfig after ``_verified``. ``check_vote`` advances ``_verified`` when another member's vote shows
        that a later list has the same voters as ours.
        """
        if _is_later_reconfig(version, self._verified):
            raise RemoteProtocolError(
                f"learner {sid} has a member list of version={version:x}, expected at most {self._verified:x}"
            )

    def _check_version(self, source: str, theirs: Configuration | None) -> None:
        if theirs is None or same_quorums(theirs, self._own):
            return
        if _is_later_reconfig(theirs.version, self._own.version):
            raise self._reconfigured(f"{source} has {theirs} after a reconfig")

    def _reconfigured(self, found: str) -> MembershipError:
        why = "the file is out of date" if self._reconfig_enabled else "reconfigEnabled is false"
        return MembershipError(
            f"{found}, but {self._file} has {self._own}; {why}, so this member stops;"
            " expected the ensemble's current server.N lines and version in that file"
            " (see docs/servers/zookeeper.md#changing-the-members)"
        )
