"""Whose a session is, when members hear late of what its client did: whole members on a virtual network."""

from collections.abc import Callable
from random import Random

import pytest
from tests.simulation.zookeeper.test_recovery import ignore, quiet

from quorate.simulation.engine.scheduler import MILLISECOND, SECOND, RandomStream
from quorate.simulation.zookeeper.client import ZooKeeperClient
from quorate.simulation.zookeeper.member import CLIENT_PORT, address_of
from quorate.verification.history import NEVER, History


class Ensemble:
    """Three members that serve, and clients that know one of them each."""

    def __init__(self, seed: int) -> None:
        self.world = quiet(seed, 3)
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
def test_a_client_that_gave_a_member_up_is_left_alone_when_that_hears_of_it_late(at_leader: bool) -> None:
    """The slow member asks the leader for the session when the client has long been at another one."""
    ensemble = Ensemble(1)
    world = ensemble.world
    leader = world.leader()
    slow, other = [sid for sid in world.members if sid != leader]
    client = ensemble.at(leader if at_leader else other)
    client.start()
    ensemble.until(lambda: client.ready)
    # what the slow member says reaches the leader after this
    world.network.block(world.machines[slow], world.machines[leader])
    given_up = ensemble.at(slow)
    given_up.session.id, given_up.session.password = client.session.id, client.session.password
    given_up.start()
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
