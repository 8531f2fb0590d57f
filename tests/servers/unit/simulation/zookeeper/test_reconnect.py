"""A session that reconnects while requests from its previous connection are in flight."""

import random
from collections.abc import Callable

from lab.checkers.history import History, Operation
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.zookeeper import options as swarm
from lab.simulation.zookeeper.client import ZooKeeperClient
from lab.simulation.zookeeper.member import CLIENT_PORT, address_of
from lab.simulation.zookeeper.world import World
from quorate.common.time_units import MILLISECOND, SECOND


def quiet_world(seed: int, **changes: object) -> World:
    options = swarm.complete(
        seed, {"enabled": [], "drift_ppm": 0, "blind": False, "batching": 0.0, **swarm.GLOBAL_SESSIONS, **changes}
    )
    return World(seed, options, keep_trace=False)


def step_until(world: World, condition: Callable[[], bool]) -> None:
    limit = world.scheduler.now + 60 * SECOND
    while not condition():
        assert world.scheduler.now < limit
        assert world.scheduler.step()
    assert not world.failure, world.failure


def test_reused_xid_does_not_receive_stale_response() -> None:
    """kazoo restarts xids at 1 on each connection, so a late transaction of the old one can share a new request's
    xid.
    """
    world = quiet_world(1, voters=1, observers=0, disk_latency=20 * MILLISECOND, delay=MILLISECOND // 10)
    history = History(clock=lambda: world.scheduler.now)
    ended: list[Operation] = []
    machine = world.client_machine(1)
    env = machine.start(random.Random(1))
    world.start(1)
    servers = [(address_of(1), CLIENT_PORT)]
    client = ZooKeeperClient(
        env, RandomStream(1, "client"), "c1", servers, 10_000, history, ended.append, resets_xid=True
    )
    client.start()
    step_until(world, lambda: client.ready)
    submitted: list[Operation] = []

    def create() -> None:
        submitted.append(client.submit("create", "/a", {"data": "first"}))

    def get_and_set() -> None:
        submitted.append(client.submit("set", "/", {"data": "second", "version": -1}))
        submitted.append(client.submit("create", "/a", {"data": "third"}))

    client.run_in_process(create)
    member = world.member(1)
    assert member is not None
    step_until(world, lambda: member.server.outstanding == 1)
    world.network.reset(next(end for end in world.network.ends if end.machine is machine and end.open))
    step_until(world, lambda: not client.ready)
    step_until(world, lambda: client.ready)
    client.run_in_process(get_and_set)
    step_until(world, lambda: len(submitted) == 3 and client.session.outstanding == 0)
    first, second, third = submitted
    assert first.outcome == "unknown"
    assert second.outcome == "ok", second
    assert second.result["stat"]["dataLength"] == len("second")
    assert third.outcome == "fail", third
    assert third.result["error"] == -110
