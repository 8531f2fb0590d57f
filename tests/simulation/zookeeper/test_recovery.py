"""How long an ensemble is without a leader after its leader is killed, in virtual time: what the protocol itself costs with a
network of 0.1 ms and a disk of 1 ms. No wall clock is involved.
"""

from random import Random

import pytest

from quorate.simulation.engine.scheduler import MICROSECOND, MILLISECOND, SECOND, RandomStream
from quorate.simulation.zookeeper import options as swarm
from quorate.simulation.zookeeper.client import ZooKeeperClient
from quorate.simulation.zookeeper.member import CLIENT_PORT, address_of
from quorate.simulation.zookeeper.workload import ZooKeeperWorkload
from quorate.simulation.zookeeper.world import World
from quorate.verification.history import History, Operation

RECOVERY_MAX = 150 * MILLISECOND
"""Half of it is measured; an election that waits for its repetitions or for finalize_wait takes over 200 ms."""
ROUNDS = 5


def quiet(seed: int, members: int) -> World:
    options = swarm.complete(
        seed,
        {
            "voters": members,
            "observers": 0,
            "tick": 2000 * MILLISECOND,
            "delay": 100 * MICROSECOND,
            "disk_latency": MILLISECOND,
            "split": 0.0,
            "batching": 0.0,
            "drift_ppm": 0,
            "blind": False,
            "enabled": [],
        },
    )
    return World(seed, options, keep_trace=False)


def ignore(operation: Operation) -> None:
    """Nobody counts these."""


def clients(world: World) -> list[ZooKeeperClient]:
    """One at every member, which it never leaves."""
    found = []
    for number, sid in enumerate(world.members, 1):
        env = world.client_machine(number).start(Random(f"{world.seed} {number}"))
        stream = RandomStream(world.seed, f"client {number}")
        servers = [(address_of(sid), CLIENT_PORT)]
        history = History(clock=lambda: world.scheduler.now)
        found.append(ZooKeeperClient(env, stream, f"c{number}", servers, 40_000, history, ignore))
        found[-1].start()
    return found


@pytest.mark.parametrize("members", [3, 5])
def test_a_killed_leader_is_replaced_at_once(members: int) -> None:
    times = []
    for seed in range(10):
        world = quiet(seed, members)
        for sid in world.members:
            world.start(sid)
        everybody = clients(world)
        for _ in range(ROUNDS):
            settled = world.scheduler.now + SECOND
            while world.scheduler.now < settled or not world.leader():
                world.scheduler.step()
            leader = world.leader()
            killed = world.scheduler.now
            world.kill(leader, powered=True)
            survivors = [client for sid, client in zip(world.members, everybody, strict=True) if sid != leader]
            workload = ZooKeeperWorkload(world.scheduler, RandomStream(seed, f"killed at {killed}"), survivors, SECOND)
            written = workload.one_write()
            # the connections that the leader's death closed must be seen as closed first
            while not world.leader() or not written():
                assert world.scheduler.now < killed + 60 * SECOND
                assert world.scheduler.step()
            times.append(world.scheduler.now - killed)
            world.start(leader)
        assert not world.failure
    assert max(times) <= RECOVERY_MAX, sorted(times)
