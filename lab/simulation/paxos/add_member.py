"""Adds a new member to every group at the end of a run. This must succeed under any leader and after any faults."""

from lab.simulation.paxos.world import World
from quorate.consensus.paxos.host import Host
from quorate.consensus.paxos.reconfiguration import ChangeCallback
from quorate.errors import QuorateError

_CATCH_UP_TIMEOUT = 20
"""The time that the new member has to catch up before the request is repeated, in election timeouts."""


class MemberAddition:
    """An operator who requests one new member, and retries until it is added."""

    def __init__(self, world: World, sid: int) -> None:
        self.sid = sid
        self._world = world
        self._pending: dict[int, Host] = {}
        """For each group, the host with an outstanding request to add the member."""

    def begin(self) -> None:
        """Start the new member. Its configuration lists the groups' initial members."""
        self._world.started.add(self.sid)
        self._world.start(self.sid)

    def done(self) -> bool:
        """Return whether the member is in every group, and request its addition where it is not."""
        added = [self._added(group) for group in self._world.groups]
        return all(added)

    def _added(self, group: int) -> bool:
        world = self._world
        leader = world.leader(group)
        host = world.host(leader)
        if host is None:
            return False
        log = host.groups[group].peer.acceptor.log
        if self.sid in log.sids:
            return log.members_at <= log.decided
        if self._pending.get(group) is not host:
            self._pending[group] = host
            timeout = _CATCH_UP_TIMEOUT * world.options["election_timeout"]
            world.enter(leader, host.add_member, group, world.member(self.sid), timeout, self._callback(group))
        return False

    def _callback(self, group: int) -> ChangeCallback:
        def on_result(error: QuorateError | None) -> None:
            self._world.probe(f"grown: {error is None}")
            self._pending.pop(group, None)

        return on_result
