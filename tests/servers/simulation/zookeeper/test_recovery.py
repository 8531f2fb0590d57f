"""Failover time after the leader is killed, measured in virtual time.

This is the cost of the protocol itself, with 0.1 ms of network delay and 1 ms of disk latency.
"""

from random import Random

import pytest
from tests.servers.simulation.zookeeper.fault_free import ignore, quiet

from lab.checkers.history import History
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.zookeeper.client import ZooKeeperClient
from lab.simulation.zookeeper.member import CLIENT_PORT, address_of
from lab.simulation.zookeeper.workload import ZooKeeperWorkload
from lab.simulation.zookeeper.world import World
from quorate.common.time_units import MILLISECOND, SECOND

RECOVERY_MAX = 150 * MILLISECOND
"""Twice the measured time. An election that waits for a resend or for finalize_wait takes over 200 ms."""
ROUNDS = 5


def clients(world: World) -> list[ZooKeeperClient]:
    """Start one client per member, each pinned to its member."""
    found = []
    for number, sid in enumerate(world.members, 1):
        env = world.client_machine(number).start(Random(f"{world.seed} {number}"))
        stream = RandomStream(world.seed, f"client {number}")
        servers = [(address_of(sid), CLIENT_PORT)]
        history = History(clock=lambda: world.scheduler.now)
        found.append(ZooKeeperClient(env, stream, f"c{number}", servers, 40_000, history, ignore))
        found[-1].start()
    return found


@pytest.mark.slow
@pytest.mark.parametrize("members", [3, 5])
def test_killed_leader_is_replaced_quickly(members: int) -> None:
    times = []
    for seed in range(10):
        world = quiet(seed, members)
        for sid in world.members:
            world.start(sid)
        all_clients = clients(world)
        for _ in range(ROUNDS):
            settled = world.scheduler.now + SECOND
            while world.scheduler.now < settled or not world.leader():
                world.scheduler.step()
            leader = world.leader()
            killed = world.scheduler.now
            world.kill(leader, powered=True)
            survivors = [client for sid, client in zip(world.members, all_clients, strict=True) if sid != leader]
            workload = ZooKeeperWorkload(world.scheduler, RandomStream(seed, f"killed at {killed}"), survivors, SECOND)
            written = workload.one_write()
            # Clients must first notice the connections that the leader's death closed.
            while not world.leader() or not written():
                assert world.scheduler.now < killed + 60 * SECOND
                assert world.scheduler.step()
            times.append(world.scheduler.now - killed)
            world.start(leader)
        assert not world.failure
    assert max(times) <= RECOVERY_MAX, sorted(times)
