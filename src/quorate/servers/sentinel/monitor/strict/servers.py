"""The leader's sessions with all servers of a master, and what they show about the members of the set."""

from collections.abc import Callable, Iterator
from functools import partial

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.monitor.instances import Instance, InstanceLink, Master
from quorate.servers.sentinel.monitor.resolver import HostResolver
from quorate.servers.sentinel.monitor.strict.in_sync_set import InSyncSet, SetMember
from quorate.servers.sentinel.monitor.strict.orders import Claim
from quorate.servers.sentinel.monitor.strict.reachability import is_down
from quorate.servers.sentinel.monitor.strict.session import REFUSED_DELAY, Session
from quorate.servers.sentinel.timings import STALL_MIN, SURVEY_TIMEOUT


class Servers:
    """Keeps a claimed session with each known server that is set up and belongs to no other sentinels."""

    def __init__(
        self,
        env: Environment,
        master: Master,
        group: str,
        resolver: HostResolver,
        changed: Callable[[], None],
        report: Callable[[str], None],
        down_for_quorum: Callable[[str], bool],
    ) -> None:
        self._env = env
        self._master = master
        self._group = group
        self._resolver = resolver
        self._changed = changed
        self._report = report
        self.down_for_quorum = down_for_quorum
        """Returns whether the member with a run id is down for a quorum of the other sentinels."""
        self._sessions: dict[InstanceLink, Session] = {}
        self.started_at = env.now()
        self._adopted: set[str] = set()
        """The groups whose servers SENTINEL RECOVER has taken over."""
        self._adopted_at = 0
        self._adopting: Session | None = None
        self.other_groups: set[str] = set()
        """The other groups of sentinels whose epochs were found on the servers since the last SENTINEL RECOVER."""

    def __iter__(self) -> Iterator[Session]:
        return iter(self._sessions.values())

    def maintain(self, view: InSyncSet, since: int) -> None:
        """Connect to the servers, claim them for the view's epoch, and poll those with INFO older than ``since``."""
        for link in [link for link in self._sessions if link.ended]:
            self._sessions.pop(link).close()
        for instance in (self._master, *self._master.replicas.values()):
            link = instance.link
            if link not in self._sessions:
                self._sessions[link] = Session(self._env, link, self._changed, partial(self._refused, link))
        for session in self:
            session.maintain()
        for session in sorted(self, key=lambda one: one.found == Claim()):
            if session.found is not None and (session.found.group or not self._surveying()):
                self._claim(session, view, session.found.group, session.found.epoch)
            session.poll(since)
        source = view.master and self.of(view.master)
        for member in view.replicas:
            if replica := self.replica(member):
                behind = source is not None and not member.has_reached(replica.info, source.info.offset)
                replica.behind_since = (replica.behind_since or self._env.now()) if behind else 0

    def _surveying(self) -> bool:
        """Return whether this leader is new, and a server may be about to show the epoch of another group."""
        pending = any(one.identifying and one.found != Claim() for one in self)
        return pending and self._env.now() - self.started_at < SURVEY_TIMEOUT

    def _refused(self, link: InstanceLink, reason: str) -> None:
        self._report(f"{link.users[0].address} cannot be used: {reason}")

    def _claim(self, session: Session, view: InSyncSet, found_group: str, found_epoch: int) -> None:
        if session is self._adopting:
            self._adopted.add(found_group)
            self._adopting = None
        twins = [other for other in self if other.info.runid == session.info.runid and (other.claimed or other.busy)]
        # A group that has claimed the server again since then is not gone, and would give orders in turn with this one.
        adopted = found_group in self._adopted and session.replied_at <= self._adopted_at
        if found_group not in ("", self._group) and not adopted:
            self.other_groups.add(found_group)
            session.refuse("other sentinels have managed it; if they are gone, run SENTINEL RECOVER")
        elif not found_group and self.other_groups and (view.master is None or self.of(view.master) is None):
            # This group cannot attach the server, and its claim would lock out the group that can.
            session.refuse("it is left to the sentinels of the other servers; if they are gone, run SENTINEL RECOVER")
        elif found_group == self._group and found_epoch > view.epoch:
            session.close(REFUSED_DELAY)  # This leader has been replaced.
        elif twins:
            session.refuse(f"it is the same server as {twins[0].instance.address}")
        else:
            session.claim(self._group, view.epoch)

    def adopt(self, master: Session) -> None:
        """Take over the servers of the other groups seen so far, and of the group that ``master`` belongs to."""
        self._adopted |= self.other_groups
        self.other_groups.clear()
        self._adopted_at = self._env.now()
        self._adopting = None if master.claimed else master
        for session in self:
            session.retry_at = 0

    def close(self) -> None:
        for session in self:
            session.close()

    # ---- Members

    def at(self, host: str, port: int) -> Session | None:
        """Return the session with the server at an address."""
        return next((one for one in self if self._resolver.same(one.instance.address, host, port)), None)

    def of(self, member: SetMember) -> Session | None:
        """Return the claimed session with this run of the server."""
        return next((one for one in self if one.claimed and one.info.runid == member.runid), None)

    def record(self, member: SetMember) -> Instance | None:
        """Return the monitor's record of the member's server."""
        session = self.of(member) or self.at(member.host, member.port)
        return None if session is None else session.instance

    def replica(self, member: SetMember) -> Session | None:
        """Return the claimed session with a replica of the set, unless it was promoted by hand and has other data."""
        session = self.of(member)
        return session if session is not None and session.info.role == "slave" else None

    def restarted(self, member: SetMember) -> bool:
        """Return whether another run of a server has taken the member's address."""
        session = self.at(member.host, member.port)
        return self.of(member) is None and session is not None and session.info.runid not in ("", member.runid)

    def lost(self, member: SetMember) -> bool:
        """Return whether a replica of the set no longer has the data that it acknowledged."""
        return self.restarted(member) or self.replica(member) is not self.of(member)

    def disconnected(self, member: SetMember) -> bool:
        """Return whether the member's server has no connection with this sentinel, as after the end of its process."""
        record = self.record(member)
        return self.of(member) is None and record is not None and not record.link.usable

    def listed(self, member: SetMember, master: Session) -> bool:
        """Return whether the master's last INFO shows a link to the member. This is a hint: NAT can hide a link."""
        record = self.record(member)
        return record is not None and any(self._resolver.same(record.address, *one) for one in master.info.replicas)

    def silent_for(self, member: SetMember) -> int:
        """Return the milliseconds since the member last replied on a claimed session."""
        replies = [one.replied_at for one in self if one.info.runid == member.runid]
        return (self._env.now() - max([self.started_at, *replies])) // MILLISECOND

    def silent(self, member: SetMember) -> bool:
        return self.silent_for(member) > self._master.down_after_ms

    def stalled(self, replica: Session) -> bool:
        """Return whether a replica does not receive the master's writes. Its link can look intact for repl-timeout."""
        limit = max(self._master.down_after_ms * MILLISECOND, STALL_MIN)
        return bool(replica.behind_since) and replica.info_sent_at - replica.behind_since > limit

    def reachable(self, member: SetMember) -> bool:
        """Return whether this run of a server has a claimed session, and is not down."""
        session = self.of(member)
        return session is not None and not is_down(session.instance, self._env.now())

    def objection(self, session: Session, view: InSyncSet) -> str | None:
        """Return why a server must not become the master, whatever data it has, or None.

        Every failover and the health checks use this one rule. It rejects each server that would be replaced at once.
        """
        now, address = self._env.now(), session.instance.address
        if not session.claimed:
            return f"{address} is not available"
        if session.loading:
            return f"{address} is loading its data"
        if not session.priority:
            return f"{address} has replica-priority 0"
        if is_down(session.instance, now) or now - session.replied_at > self._master.down_after_ms * MILLISECOND:
            return f"{address} is down"
        # Such a server is better than no master. It stays the master until the quorum can reach a successor.
        if self.down_for_quorum(session.info.runid) and view.master and self.reachable(view.master):
            return f"{address} is down for a quorum of the sentinels"
        return None
