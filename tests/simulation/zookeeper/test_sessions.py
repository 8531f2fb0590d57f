"""Session ownership when a member's messages are delayed, with complete members on a virtual network."""

from collections.abc import Callable
from random import Random

import pytest
from tests.simulation.zookeeper.fault_free import ignore, quiet

from quorate.simulation.engine.scheduler import MILLISECOND, SECOND, RandomStream
from quorate.simulation.zookeeper.client import ZooKeeperClient
from quorate.simulation.zookeeper.member import CLIENT_PORT, address_of
from quorate.verification.history import NEVER, History


class Ensemble:
    """Three serving members, with clients that each know one of them."""

    def __init__(self, seed: int, **changes: object) -> None:
        self.world = quiet(seed, 3, **changes)
        self.history = History(clock=lambda: self.world.scheduler.now)
        for sid in self.world.members:
            self.world.start(sid)
        self.until(lambda: self.world.converged(self.world.members))

    def until(self, condition: Callable[[], bool]) -> None:
        limit = self.world.scheduler.now + 60 * SECOND
        while not condition():
            assert self.world.scheduler.now < limit
            assert self.world.scheduler.step()
        assert not self.world.failure

    def at(self, sid: int) -> ZooKeeperClient:
        number = len(self.world.client_machines) + 1
        env = self.world.client_machine(number).start(Random(number))
        stream = RandomStream(self.world.seed, f"client {number}")
        return ZooKeeperClient(
            env, stream, f"c{number}", [(address_of(sid), CLIENT_PORT)], 40_000, self.history, ignore
        )


@pytest.mark.parametrize("at_leader", [False, True])
def test_late_claim_of_abandoned_member_does_not_move_session(at_leader: bool) -> None:
    """The slow member claims the session at the leader long after the client has moved to another member."""
    ensemble = Ensemble(1)
    world = ensemble.world
    leader = world.leader()
    slow, other = [sid for sid in world.members if sid != leader]
    client = ensemble.at(leader if at_leader else other)
    client.start()
    ensemble.until(lambda: client.ready)
    # Delay the slow member's messages to the leader.
    world.network.block(world.machines[slow], world.machines[leader])
    abandoned = ensemble.at(slow)
    abandoned.session.id, abandoned.session.password = client.session.id, client.session.password
    abandoned.start()
    member = world.member(slow)
    assert member is not None
    ensemble.until(lambda: client.session.id in member.server.by_session)
    world.client_machines[-1].end(powered=True)
    ensemble.until(lambda: client.session.id not in member.server.by_session)
    world.network.unblock(world.machines[slow], world.machines[leader])
    settled = world.scheduler.now + 100 * MILLISECOND
    ensemble.until(lambda: world.scheduler.now > settled)

    write = client.submit("set", "/", {"data": "there", "version": -1})
    ensemble.until(lambda: write.finished != NEVER)
    assert write.outcome == "ok"
