"""Checks that this member's list of servers agrees with the ensemble's.

A Quorate member takes its list from zoo.cfg and cannot change it while it runs. An Apache leader can (``reconfig``).
A member that kept voting with the old list could form a second quorum, so it stops instead. The rules:

1. A member never logs or acknowledges a reconfig transaction, unless the version of its own list already includes it.
   So a reconfig commits only on a majority of Apache members, and every later quorum of the old list has one of them.
2. A member stops when a peer or its own data directory shows a later reconfig with other voters.
3. Lists that operators edit by hand differ during a rolling restart. A member follows a leader with other voters only
   if every majority of one list overlaps every majority of the other.

Only ids and roles are compared. Addresses are spelled differently from host to host (0.0.0.0, names, forwarded ports).

Sources: QuorumMaj.toString for the text; Leader.lead and FastLeaderElection for when Apache sends which version.
"""

import logging
import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.consensus.zab.messages import LAST_COUNTER, ZabEntry
from quorate.errors import RemoteProtocolError, UsageError
from quorate.zookeeper.config.member_config import MemberConfig
from quorate.zookeeper.protocol.txns import reconfig_data

log = logging.getLogger(__name__)

_SERVER: Final = re.compile(rb"^server\.(\d{1,19})=([^;\n]*)", re.MULTILINE)
_VERSION: Final = re.compile(rb"^version=([0-9a-fA-F]{1,16})$", re.MULTILINE)
_WEIGHTS: Final = re.compile(rb"^(?:group|weight)\.", re.MULTILINE)


class MembershipError(UsageError):
    """The ensemble uses another member list than this member's configuration. The member must stop."""


class Membership(NamedTuple):
    """The parts of a member list that decide what a quorum is."""

    voters: frozenset[int]
    version: int
    """The zxid of the reconfig that created the list. A list from a file has 0, or counter 0 of an epoch."""
    weighted: bool = False
    """True if the list has groups or weights, so that its quorums are not plain majorities."""

    def __str__(self) -> str:
        voters = ", ".join(map(str, sorted(self.voters)))
        return f"voters {voters}{' with groups or weights' if self.weighted else ''} (version={self.version:x})"

    def same_quorums(self, other: "Membership") -> bool:
        return self.voters == other.voters and self.weighted == other.weighted

    def quorums_overlap(self, other: "Membership") -> bool:
        """Return whether every quorum of this list shares a voter with every quorum of ``other``."""
        if self.weighted or other.weighted:
            return False
        shared = self.voters & other.voters
        needed = [max(len(ids) // 2 + 1 - len(ids - shared), 0) for ids in (self.voters, other.voters)]
        return sum(needed) > len(shared)


def parse(text: bytes) -> Membership | None:
    """Parse the list in a vote, NEWLEADER or /zookeeper/config. Return None if it has no voters (before 3.5)."""
    servers = _SERVER.findall(text)
    voters = frozenset([int(sid) for sid, address in servers if not address.strip().endswith(b":observer")])
    version = _VERSION.search(text)
    if not voters:
        return None
    return Membership(voters, int(version[1], 16) if version else 0, _WEIGHTS.search(text) is not None)


def _is_later_reconfig(version: int, than: int) -> bool:
    return version > than and version & LAST_COUNTER != 0


class MembershipGuard:
    """Applies the module's rules for one member. Every ``check_`` method raises MembershipError if it must stop."""

    def __init__(self, config: MemberConfig) -> None:
        self._file = config.file
        self._own = Membership(frozenset([server.id for server in config.participants]), config.config_version)
        self._members = frozenset([server.id for server in config.servers])
        self._announced: dict[int, Membership] = {}
        """The list in the last vote of each connected member."""
        self._verified = config.config_version
        """The latest version that is known to have our voters."""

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
        if theirs.same_quorums(self._own):
            self._verified = max(self._verified, theirs.version)
        else:
            risk = "" if theirs.quorums_overlap(self._own) else "; the two lists can elect two leaders at once"
            log.warning("server %d has %s, but %s has %s%s", sid, theirs, self._file, self._own, risk)

    def connected(self, sids: frozenset[int]) -> None:
        """Forget the lists of all members except ``sids``, because a member may reconnect with another list."""
        self._announced = {sid: theirs for sid, theirs in self._announced.items() if sid in sids}

    def check_leader(self, sid: int, text: bytes = b"") -> None:
        """Apply rules 2 and 3 to the ``text`` of NEWLEADER or, without it, to the list in the leader's vote.

        Raises RemoteProtocolError if it is the leader that lacks a reconfig. It learns our list in the next election.
        """
        theirs = parse(text) if text else self._announced.get(sid)
        self._check_version(f"leader {sid}", theirs)
        if theirs is None or theirs.quorums_overlap(self._own):
            return
        found = f"leader {sid} has {theirs}, but {self._file} has {self._own}"
        if _is_later_reconfig(self._own.version, theirs.version):
            raise RemoteProtocolError(f"{found}; expected a leader that knows this reconfig")
        raise MembershipError(
            f"{found}; the two lists can elect two leaders at once, so this member stops;"
            " expected plain majorities of the same voters, or of one more or one less"
        )

    def admit_learner(self, sid: int, version: int) -> None:
        """Raise RemoteProtocolError for a learner with a later reconfig whose voters no vote has shown yet."""
        if _is_later_reconfig(version, self._verified):
            raise RemoteProtocolError(
                f"learner {sid} has a member list of version={version:x}, expected at most {self._verified:x}"
            )

    def _check_version(self, source: str, theirs: Membership | None) -> None:
        if theirs is None or theirs.same_quorums(self._own):
            return
        if _is_later_reconfig(theirs.version, self._own.version):
            raise self._reconfigured(f"{source} has {theirs} after a reconfig")

    def _reconfigured(self, found: str) -> MembershipError:
        return MembershipError(
            f"{found}, but {self._file} has {self._own}; Quorate cannot carry out a reconfig, so this member stops;"
            " expected the ensemble's current server.N lines and version in that file (see docs/zookeeper.md)"
        )
