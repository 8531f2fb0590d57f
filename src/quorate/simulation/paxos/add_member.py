"""A new member for every group, at the end of a run, when all is calm: whoever leads by then and whatever happened before, it can be added."""

from quorate.consensus.paxos.host import Host
from quorate.consensus.paxos.reconfiguration import ChangeCallback
from quorate.errors import QuorateError
from quorate.simulation.paxos.world import World

_CATCH_UP_TIMEOUT = 20
"""Election timeouts that it may take to catch up, before it is asked for again."""


class MemberAddition:
    """An operator who asks for one new member, and again if that came to nothing."""

    def __init__(self, world: World, sid: int) -> None:
        self.sid = sid
        self._world = world
        self._pending: dict[int, Host] = {}
        """Who was asked to add it to a group and has not answered yet."""

    def begin(self) -> None:
        """Start it; its file names the members that the groups began with."""
        self._world.started.add(self.sid)
        self._world.start(self.sid)

    def done(self) -> bool:
        """Whether it is a member of every group; asks for what is lacking."""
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
