"""Adds a new member at the end of a run. This must succeed under any leader and after any faults."""

from lab.simulation.paxos.world import World
from quorate.errors import QuorateError
from quorate.servers.consensus.paxos.host import Host

_CATCH_UP_TIMEOUT = 20
"""The time that the new member has to catch up before the request is repeated, in election timeouts."""


class MemberAddition:
    """An operator who requests one new member, and retries until it is added."""

    def __init__(self, world: World, sid: int) -> None:
        self.sid = sid
        self._world = world
        self._pending: Host | None = None
        """The host with an outstanding request to add the member."""

    def begin(self) -> None:
        """Start the new member. Its configuration lists the group's initial members."""
        self._world.started.add(self.sid)
        self._world.start(self.sid)

    def done(self) -> bool:
        """Return whether the member has been added, and request its addition if not."""
        world = self._world
        leader = world.leader()
        host = world.host(leader)
        if host is None:
            return False
        log = host.group.peer.acceptor.log
        if self.sid in log.sids:
            return log.members_at <= log.decided
        if self._pending is not host:
            self._pending = host
            timeout = _CATCH_UP_TIMEOUT * world.options["election_timeout"]
            world.enter(leader, host.add_member, world.member(self.sid), timeout, self._on_result)
        return False

    def _on_result(self, error: QuorateError | None) -> None:
        self._world.probe(f"grown: {error is None}")
        self._pending = None
