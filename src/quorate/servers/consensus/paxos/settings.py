"""The settings and timings of a Paxos group. Paxos is safe with any timing, so all values are our own."""

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.servers.consensus.paxos.messages import SID_MAX

ELECTION_TIMEOUT = 500 * MILLISECOND  # Above ordinary stalls of a loaded machine, which would depose the leader.
"""The default minimum silence of the leader before an election."""
_TURN = 50 * MILLISECOND  # Far above a round trip and a flush within one data center.
_RARE_HEARTBEAT = 125 * MILLISECOND  # A quarter of ELECTION_TIMEOUT.
"""The usual interval between heartbeats, and the one that gives four per ``ELECTION_TIMEOUT``."""
REDIAL_MIN = 20 * MILLISECOND  # Below a heartbeat interval, so that a dropped link causes no election.
REDIAL_MAX = 500 * MILLISECOND  # At most ELECTION_TIMEOUT, so that a member that returns soon hears the leader.
"""The range of the pause before a member is dialled again. The pause doubles with each failure."""
HANDSHAKE_TIMEOUT = 10 * SECOND  # Generous, because it only frees the connection of a silent peer.
"""The maximum duration of a handshake."""


def default_heartbeat(election_timeout: int, lease: int) -> int:
    """Return the default interval between heartbeats. All times are in nanoseconds.

    Heartbeats are most of an idle group's work, and four per election timeout are enough. A lease needs more, because
    they renew it, and because a new leader repeats its Prepare with them until the old lease ends.
    """
    return _RARE_HEARTBEAT if election_timeout >= 4 * _RARE_HEARTBEAT and not lease else _TURN


class PaxosSettings:
    """The settings of one member of a group. Times are in nanoseconds."""

    def __init__(
        self,
        sid: int,
        members: tuple[int, ...],
        *,
        accept_quorum: int = 0,
        heartbeat: int = 50 * MILLISECOND,
        election_timeout: int = 300 * MILLISECOND,
        lease: int = 0,
        clock_error: int = 1000,
        eager: bool = False,
        eager_first: bool = False,
        adopts_best_log: bool = False,
    ) -> None:
        """Validate and store the settings.

        Args:
            sid: This member's id.
            members: The sids of the initial members; empty for a member that is to be added later.
            accept_quorum: The size of phase-2 quorums, or 0 for majorities. Phase-1 quorums are just large enough to
                intersect them.
            heartbeat: The interval between heartbeats.
            election_timeout: The minimum silence of the leader before an election.
            lease: The duration of the leader's lease, or 0 for none.
            clock_error: The maximum drift of a clock, in parts per million.
            eager: If true, connection events also start elections: when the group starts, and when the leader's process
                dies and so closes its connections.
            eager_first: If true, they start at least the first election, in which no earlier leader must be waited for.
            adopts_best_log: If true, members that have lost their logs vote in an election in which all take part.

        Raises:
            UsageError: A sid or the quorum size is invalid, or the lease is longer than the election timeout.
        """
        size = len(members)
        self.sid = sid
        self.members = members
        self.accept_quorum = accept_quorum
        self.heartbeat = heartbeat
        self.election_timeout = election_timeout
        self.lease = lease
        self.clock_error = clock_error
        self.eager = eager
        self.eager_first = eager_first
        self.adopts_best_log = adopts_best_log
        if len(set(members)) != size or not all(0 < member <= SID_MAX for member in (sid, *members)):
            raise UsageError(f"member {sid} of {members}: expected different numbers from 1 to {SID_MAX}")
        if members and accept_quorum and not 0 < accept_quorum <= size:
            raise UsageError(f"a phase-2 quorum of {accept_quorum} among {size} members: expected 1 to {size}")
        if lease > election_timeout:
            raise UsageError(f"a lease of {lease} ns is longer than the election timeout of {election_timeout} ns")

    @property
    def turn(self) -> int:
        """The nanoseconds that a member waits for another member's message before it starts an election itself."""
        return min(self.heartbeat, _TURN)

    def quorums(self, size: int) -> tuple[int, int]:
        """Return the sizes of a phase-1 and a phase-2 quorum among ``size`` members."""
        accept = self.accept_quorum
        if accept and accept <= size:
            return size - accept + 1, accept
        majority = size // 2 + 1
        return majority, majority

    def may_change(self, before: int, after: int) -> bool:
        """Return whether quorums of ``before`` and ``after`` members intersect, so that a one-step change is safe."""
        union = max(before, after)
        prepare_before, accept_before = self.quorums(before)
        prepare_after, accept_after = self.quorums(after)
        return prepare_before + accept_after > union and prepare_after + accept_before > union
