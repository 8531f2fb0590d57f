"""A restarted learner applies its history in slices, and serves only when it has applied all of it."""

import pytest
from tests.servers.simulation.zookeeper.fault_free import quiet
from tests.servers.simulation.zookeeper.test_recovery import clients

from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.zookeeper.workload import ZooKeeperWorkload
from quorate.common.time_units import SECOND
from quorate.servers.consensus.zab.messages import ZabEntry
from quorate.servers.consensus.zab.replica import ServiceEvent
from quorate.servers.zookeeper.server import member
from quorate.servers.zookeeper.server.member import ZooKeeperMember


def test_learner_applies_its_history_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    slices: list[int] = []
    handle_events = ZooKeeperMember._handle_events

    def counted(self: ZooKeeperMember, events: list[ServiceEvent]) -> None:
        serving = self.server.serving
        handle_events(self, events)
        if self.peer is not None and self.peer.learner is not None and not serving:
            slices.append(sum(isinstance(event, ZabEntry) for event in events))
        assert not self.server.serving or not self._deferred

    monkeypatch.setattr(member, "_APPLY_BYTES", 1)
    monkeypatch.setattr(ZooKeeperMember, "_handle_events", counted)
    world = quiet(1, 3)
    for sid in world.members:
        world.start(sid)
    all_clients = clients(world)

    def run(seconds: int) -> None:
        until = world.scheduler.now + seconds * SECOND
        while world.scheduler.now < until:
            world.scheduler.step()

    run(5)
    follower = next(sid for sid in world.members if sid != world.leader())
    world.kill(follower, powered=True)
    run(1)
    survivors = [client for sid, client in zip(world.members, all_clients, strict=True) if sid != follower]
    for number in range(3):
        written = ZooKeeperWorkload(world.scheduler, RandomStream(number, "write"), survivors, SECOND).one_write()
        while not written():
            world.scheduler.step()
    slices.clear()
    world.start(follower)
    run(5)
    assert not world.failure
    assert sum(slices) >= 3
    assert max(slices) == 1
