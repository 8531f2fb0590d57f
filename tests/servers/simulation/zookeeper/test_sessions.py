"""Sessions that move or reconnect, with complete members on a virtual network."""

from collections.abc import Callable
from random import Random

import pytest
from tests.servers.simulation.zookeeper.fault_free import ignore, quiet

from lab.checkers.history import NEVER, History, Operation
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.zookeeper.client import ZooKeeperClient
from lab.simulation.zookeeper.member import CLIENT_PORT, address_of
from quorate.common.time_units import MILLISECOND, SECOND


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

    def at(self, sid: int, resets_xid: bool = False) -> ZooKeeperClient:
        number = len(self.world.client_machines) + 1
        env = self.world.client_machine(number).start(Random(number))
        stream = RandomStream(self.world.seed, f"client {number}")
        return ZooKeeperClient(
            env, stream, f"c{number}", [(address_of(sid), CLIENT_PORT)], 40_000, self.history, ignore, resets_xid
        )

    def write(self, client: ZooKeeperClient, version: int = -1) -> Operation:
        """Send a setData from inside the client's process. From outside, it would wait for the next ping."""
        sent: list[Operation] = []
        client.run_in_process(lambda: sent.append(client.submit("set", "/", {"data": "x", "version": version})))
        self.until(lambda: bool(sent))
        return sent[0]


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


@pytest.mark.parametrize("from_leader", [False, True])
def test_session_that_a_follower_revalidates_belongs_to_that_follower(from_leader: bool) -> None:
    ensemble = Ensemble(1)
    leader = ensemble.world.leader()
    follower, other = [sid for sid in ensemble.world.members if sid != leader]
    old, new = ensemble.at(leader if from_leader else other), ensemble.at(follower)
    old.start()
    ensemble.until(lambda: old.ready)
    new.session.id, new.session.password = old.session.id, old.session.password
    new.start()
    ensemble.until(lambda: new.ready)

    accepted = ensemble.write(new)
    ensemble.until(lambda: accepted.finished != NEVER)
    assert accepted.outcome == "ok"
    rejected = ensemble.write(old)
    ensemble.until(lambda: rejected.finished != NEVER)
    assert rejected.outcome != "ok"


def test_late_write_of_an_old_connection_does_not_complete_a_request_with_the_same_xid() -> None:
    """The client numbers the requests of each connection from 1, as kazoo does."""
    ensemble = Ensemble(1)
    world = ensemble.world
    follower = next(sid for sid in world.members if sid != world.leader())
    member = world.member(follower)
    assert member is not None
    client = ensemble.at(follower, resets_xid=True)
    client.start()
    ensemble.until(lambda: client.ready)
    for sid in set(world.members) - {follower}:
        for disk in world.disks[sid].disks:
            disk.slowdown = 1000
    connection, zxid = member.server.by_session[client.session.id], member.server.tree.last_zxid
    late = ensemble.write(client)
    ensemble.until(lambda: bool(connection.pending))
    connection.close()
    ensemble.until(lambda: late.finished != NEVER and client.ready)

    conflicting = ensemble.write(client, version=99)
    ensemble.until(lambda: bool(member.server.by_session[client.session.id].pending))
    assert member.server.tree.last_zxid == zxid, "the first write must still be in flight"
    ensemble.until(lambda: conflicting.finished != NEVER)
    assert conflicting.outcome == "fail"
