"""The rules for the voters of a strict master. Hellos only nominate sentinels; the group decides by agreement.

One sentinel founds a group with itself as the only voter, and the leader then adds or removes one voter at a time. A
group agrees on no value until it has ``required`` voters, and a sentinel is in one group at a time. So if ``quorum`` is
a majority of the deployment, sentinels that keep their state cannot form two groups.

A voter is a sentinel id together with the random token of its saved state. A sentinel without that state is a new
member: it catches up, and then replaces its former self. Giving up the state is therefore always safe for Paxos.
"""

from collections.abc import Mapping
from logging import getLogger

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.errors import QuorateError
from quorate.servers.consensus.paxos.members import Members
from quorate.servers.sentinel.config.debug_parameters import DebugParameters
from quorate.servers.sentinel.monitor.agreement.channel import ESTABLISHED, LEADS, Channel
from quorate.servers.sentinel.monitor.agreement.replica import Replica, voter_of
from quorate.servers.sentinel.monitor.instances import S_DOWN, Master
from quorate.servers.sentinel.timings import ABANDON_AFTER, FOUNDING_TURN

log = getLogger(__name__)


NOT_STRICT = "is not in strict mode"
NOT_MONITORING = "does not monitor this master"
NOT_QUORATE = "is a redis-sentinel"
_DEPARTED = (NOT_STRICT, NOT_MONITORING, NOT_QUORATE)
"""The errors which show that a sentinel is no voter any more."""


class VoterRules:
    """Decides on the membership of one master's group."""

    def __init__(
        self, master: Master, my_id: str, env: Environment, parameters: DebugParameters, channels: Mapping[str, Channel]
    ) -> None:
        self._master = master
        self._my_id = my_id
        self._env = env
        self._parameters = parameters
        self._channels = channels
        self._subscribed_at = 0
        """The time since which this sentinel has listened to the hellos on some server, or 0."""
        self._eligible_at = 0
        """The time since which this sentinel could have founded the group, or 0."""
        self._unknown_since: dict[int, int] = {}
        """The time since which each voter has been missing from the known sentinels, by sid."""

    @property
    def required(self) -> int:
        """The number of voters that a new group needs: the quorum, and a majority of the known sentinels."""
        return max(self._master.config.quorum, (len(self._master.sentinels) + 1) // 2 + 1)

    @property
    def _subscribed(self) -> bool:
        return any(server.link.subscribed for server in (self._master, *self._master.replicas.values()))

    def _hello_periods(self, count: float) -> int:
        return int(count * self._parameters.publish_period * MILLISECOND)

    # ---- Founding and joining

    def may_found(self) -> bool:
        """Return whether this sentinel, which is in no group, should found one."""
        now = self._env.now()
        if not self._subscribed:
            self._subscribed_at = 0
            return False
        self._subscribed_at = self._subscribed_at or now
        peers = [channel for channel in self._channels.values() if channel.open]
        if (
            now - self._subscribed_at < self._hello_periods(1.25)
            or len(peers) + 1 < self.required
            or any(peer.status.group for peer in peers)
        ):
            self._eligible_at = 0
            return False
        self._eligible_at = self._eligible_at or now
        # Closed sessions count, too: a sentinel that founds a group ends its sessions.
        ahead = [
            sentinel
            for sentinel in self._master.sentinels.values()
            if sentinel.runid < self._my_id and not sentinel.flags & S_DOWN
            if (channel := self._channels.get(sentinel.runid)) is None or not channel.error
        ]
        if now - self._eligible_at < FOUNDING_TURN * len(ahead):
            return False
        self._subscribed_at = self._eligible_at = 0  # If this attempt fails, another sentinel comes first.
        return True

    def group_to_join(self, replica: Replica | None, leaderless: int) -> int:
        """Return the group that this sentinel should join, or 0. It has had no leader for ``leaderless`` ns."""
        leaders = [channel.status for channel in self._channels.values() if channel.status.flags & LEADS]
        if not leaders:
            return 0
        best = min(leaders, key=lambda status: (not status.flags & ESTABLISHED, status.group))
        if replica is None:
            return best.group
        if replica.role.ready:
            # Of two groups that are both still forming, the leader of one gives way.
            forming = replica.blank and not self.is_established(replica)
            leave = forming and (bool(best.flags & ESTABLISHED) or best.group < replica.group)
        elif replica.blank and replica.voter not in replica.log.members:
            leave = True  # This sentinel is not bound yet.
        else:
            leave = bool(best.flags & ESTABLISHED) and leaderless >= ABANDON_AFTER
        return best.group if leave and best.group != replica.group else 0

    def is_stranded(self, replica: Replica, leaderless: int, save_failed: bool) -> bool:
        """Return whether this sentinel's state is of no use, so that it should start again without one."""
        if replica.conflicts(replica.voter):
            return True
        if replica.log.members == (replica.voter,):
            return save_failed and replica.blank  # A founder that cannot lead would keep the others waiting.
        if leaderless < ABANDON_AFTER or not replica.blank:
            return False
        return replica.voter not in replica.log.members or self._deserted(replica)

    def _deserted(self, replica: Replica) -> bool:
        """Return whether so many voters have left the group that it can never elect a leader again.

        While a group is forming, its leader and the voters that have not heard of their addition may leave it.
        """
        channels = [self._channels.get(voter.addresses["id"]) for voter in replica.log.members]
        left = sum(one is not None and one.open and one.status.group != replica.group for one in channels)
        return 2 * left >= len(channels)

    # ---- The leader

    def is_established(self, replica: Replica) -> bool:
        """Return whether the group, which this member leads, may agree on values."""
        leader, entries = replica.peer.leader, replica.log
        if leader is None or replica.version:
            return leader is not None
        # A voter counts once it knows that it is one, so that it does not count for another group as well.
        informed = 1 + sum(leader.progress(sid) >= entries.members_at for sid in entries.sids if sid in leader.prepared)
        return entries.members_at <= entries.decided and informed >= self.required

    def reconfigure(self, replica: Replica) -> bool:
        """Propose the next change of the voters, if this member leads and one is due. Return whether it did."""
        peer, entries = replica.peer, replica.log
        leader = peer.leader
        if leader is None or not peer.leading:
            self._unknown_since.clear()
            return False
        joining = {one.sid: one for one in self._channels.values() if one.sid and one.sid not in entries.sids}
        for sid in peer.learners.keys() - joining.keys():
            peer.remove_learner(sid)
        invited = [sid for sid in joining if sid not in peer.learners]
        for sid in invited:
            peer.add_learner(sid)
        ready = [one for sid, one in joining.items() if leader.progress(sid) >= entries.decided]
        changes: list[tuple[str, str, Members]] = []
        departed = self._departed(replica, bool(ready))
        if len(entries.sids) > self._master.config.quorum:
            changes += [
                ("removing", gone.addresses["id"], tuple(voter for voter in entries.members if voter is not gone))
                for gone in departed
            ]
        changes += [
            ("adding", one.peer_id, (*entries.members, voter_of(one.peer_id, one.status.token))) for one in ready
        ]
        for action, sentinel_id, voters in changes:
            try:
                peer.change_members(voters)
            except QuorateError:
                continue  # Another change is in progress, or the new voters would have no majority now.
            log.info("%s voter %s of %s, which makes %d", action, sentinel_id, self._master.name, len(voters))
            return True
        return bool(invited)

    def _departed(self, replica: Replica, replaceable: bool) -> Members:
        """Return the voters to remove. If another sentinel is ready to join, that includes any voter that is down."""
        now = self._env.now()
        departed, unknown_since = [], {}
        for voter in replica.log.members:
            sentinel_id = voter.addresses["id"]
            channel, known = self._channels.get(sentinel_id), self._master.sentinels.get(sentinel_id)
            if voter == replica.voter or (channel is not None and channel.sid == voter.sid):
                continue
            if known is None:
                # After SENTINEL RESET, a live sentinel is discovered again within a hello period.
                since = unknown_since[voter.sid] = self._unknown_since.get(voter.sid, now)
                gone = replaceable or now - since >= self._hello_periods(3)
            else:
                gone = replaceable and bool(known.flags & S_DOWN)
            if gone or (channel is not None and (channel.open or channel.error in _DEPARTED)):
                departed.append(voter)
        self._unknown_since = unknown_since
        return tuple(departed)

    # ---- Reports

    def why_leaderless(self, replica: Replica | None) -> str:
        """Describe why the group has no leader."""
        name = self._master.name
        peers = [channel for channel in self._channels.values() if channel.open]
        way_out = f"if the others are lost for good, run SENTINEL RESET-VOTERS {name} on each remaining sentinel"
        if replica is not None and replica.log.sids and not replica.role.ready:
            sids = replica.log.sids
            reached = sum(sid == replica.voter.sid or replica.peer.reaches(sid) for sid in sids)
            if 2 * reached > len(sids):
                return "the voters are electing a leader"
            return f"only {reached} of {len(sids)} voters are reachable; {way_out}"
        if replica is None and any(peer.status.group for peer in peers):
            return f"the group of the other sentinels has no leader that this one can reach; {way_out}"
        count = len(replica.log.sids) if replica is not None and replica.role.ready else len(peers) + 1
        if count < self.required:
            return f"a new group needs {self.required} sentinels in strict mode, and has {count}"
        if replica is None and not self._subscribed:
            return "no server is reachable, so other sentinels cannot be discovered"
        return "the sentinels are forming their group"
