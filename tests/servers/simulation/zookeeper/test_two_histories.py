"""A majority loses or rolls back its disks, in virtual time. No history is merged or overwritten."""

import re
from copy import deepcopy
from random import Random
from typing import Any

import pytest
from tests.servers.simulation.zookeeper.fault_free import ignore, quiet

from lab.checkers.history import History
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.zookeeper.client import ZooKeeperClient
from lab.simulation.zookeeper.member import CLIENT_PORT, address_of
from lab.simulation.zookeeper.workload import ZooKeeperWorkload
from lab.simulation.zookeeper.world import MemberIncarnation, World
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.zookeeper.persistence import term_file
from quorate.servers.zookeeper.persistence.term_file import PATH
from quorate.servers.zookeeper.persistence.txn_log import FOLDER
from quorate.servers.zookeeper.server.history_guard import HistoryGuard

Image = list[dict[str, Any]]


class OperatedWorld(World):
    """Three members whose disks an operator replaces. ``rolled_back`` is the checker for the history on old disks."""

    def __init__(self, seed: int, **changes: object) -> None:
        options = quiet(seed, 3, **{"terms": True, "two_disks": True, "snap_count": 100_000, **changes}).options
        super().__init__(seed, options, keep_trace=False)
        self.rolled_back = deepcopy(self.checker)
        self.damaged.update(self.members)
        self.refused: dict[int, str] = {}

    def served(self, incarnation: MemberIncarnation) -> None:
        """Keep the member marked as damaged."""

    def stopped(self, incarnation: MemberIncarnation, reason: str) -> None:
        self.refused[incarnation.sid] = reason
        self.scheduler.after(0, self.stop, incarnation.sid)

    def run(self, *started: int, duration: int = 5 * SECOND) -> None:
        for sid in started:
            self.start(sid)
        ended: list[bool] = []
        self.scheduler.after(duration, ended.append, True)
        while not ended:
            self.scheduler.step()
        assert not self.failure

    def stop(self, *sids: int) -> None:
        for sid in sids:
            self.kill(sid, powered=True)

    def write(self, count: int) -> None:
        """Set the root's data ``count`` times, with a new client of the leader."""
        number = len(self.client_machines) + 1
        machine, stream = self.client_machine(number), RandomStream(self.seed, f"client {number}")
        servers, history = [(address_of(self.leader()), CLIENT_PORT)], History(clock=lambda: self.scheduler.now)
        client = ZooKeeperClient(machine.start(Random(number)), stream, f"c{number}", servers, 40_000, history, ignore)
        client.start()
        deadline = self.scheduler.now + 60 * SECOND
        for _ in range(count):
            written = ZooKeeperWorkload(self.scheduler, stream, [client], SECOND).one_write()
            while not written():
                assert self.scheduler.now < deadline
                self.scheduler.step()
        machine.end(powered=True)
        self.run(duration=SECOND)

    def versions(self) -> list[int]:
        """Return the number of writes that each member serves, or -1."""
        members = [self.member(sid) for sid in self.members]
        return [member.server.tree.nodes["/"].version if member and member.role.serving else -1 for member in members]

    def _volumes(self, sid: int) -> list[VirtualFiles]:
        return [*self.disks[sid].files, self.disks[sid].superblock.files]

    def image(self, sid: int) -> Image:
        return deepcopy([vars(volume) for volume in self._volumes(sid)])

    def mount(self, sid: int, image: Image) -> None:
        for volume, saved in zip(self._volumes(sid), deepcopy(image), strict=True):
            vars(volume).update(saved)

    def rejoin(self, sid: int) -> None:
        """Remove everything but the superblock, as ``quorate rejoin`` does."""
        for volume in self.disks[sid].files:
            volume.wipe()

    def data(self, sid: int) -> dict[str, bytes]:
        return {
            path: bytes(volume.file(path).read(0, -1))
            for volume in self.disks[sid].files
            for path in volume.files
            if path.startswith((f"{FOLDER}/log.", f"{FOLDER}/snapshot."))
        }


def forgotten(disks: str, seed: int = 1) -> OperatedWorld:
    """Return a stopped world in which only member 3 still has all 6 acknowledged writes."""
    world = OperatedWorld(seed)
    images = [world.image(sid) for sid in (1, 2)]
    world.run(1, 2, 3)
    world.write(3)
    if disks != "empty":
        images = [world.image(sid) for sid in (1, 2)]
        world.rolled_back = deepcopy(world.checker)
    if disks == "of an earlier epoch":
        world.stop(1, 2, 3)
        world.run(1, 2, 3)
    world.write(3)
    world.stop(1, 2, 3)
    for sid, image in enumerate(images, 1):
        world.mount(sid, image)
    return world


def forked(disks: str, writes: int, epochs: int) -> OperatedWorld:
    """Let members 1 and 2 make a history without member 3, and then start that one."""
    world = forgotten(disks)
    # A checker follows one history.
    original, world.checker = world.checker, world.rolled_back
    for _ in range(epochs):
        world.stop(1, 2)
        world.run(1, 2)
    if writes:
        world.write(writes)
    before = [world.data(sid) for sid in world.members]
    world.checker = original
    world.run(3)
    assert [world.data(sid) for sid in world.members] == before, "a history was merged or overwritten"
    assert world.refused
    assert all(re.search("two histories.*quorate rejoin", reason) for reason in world.refused.values()), world.refused
    return world


DISKS = ("empty", "of the same epoch", "of an earlier epoch")


@pytest.mark.slow
@pytest.mark.parametrize("disks", DISKS)
@pytest.mark.parametrize(("writes", "epochs"), [(0, 1), (1, 1), (9, 1), (0, 3), (9, 3)])
def test_owner_of_the_writes_that_a_majority_has_lost_stops_only_itself(disks: str, writes: int, epochs: int) -> None:
    world = forked(disks, writes, epochs)
    assert world.refused.keys() == {3}
    member = world.member(1)
    assert member is not None
    assert member.role.serving
    assert "server.3 is left out" in member.left_out()[0]
    world.stop(1, 2, 3)
    world.rejoin(1)
    world.rejoin(2)
    world.run(1, 2)
    assert world.versions() == [-1] * 3
    world.run(3)
    assert world.versions() == [6] * 3


@pytest.mark.parametrize("disks", DISKS)
def test_learner_refuses_a_leader_whose_vote_it_did_not_compare(disks: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HistoryGuard, "compare", lambda *arguments: "")
    assert forked(disks, 9, 3).refused.keys() == {3}


@pytest.mark.parametrize("disks", DISKS)
def test_member_that_starts_a_moment_later_is_not_overruled(disks: str) -> None:
    world = forgotten(disks)
    world.run(1, 2, duration=100 * MILLISECOND)
    world.run(3)
    assert world.versions() == [6] * 3


def test_snapshot_proves_a_commit_that_the_file_of_terms_has_missed(monkeypatch: pytest.MonkeyPatch) -> None:
    world = OperatedWorld(1, snap_count=2)
    world.run(1, 2, 3)
    world.write(3)
    images, original = [world.image(sid) for sid in (1, 2)], world.checker
    world.rolled_back = deepcopy(original)
    # The members are killed before the delayed write.
    monkeypatch.setattr(term_file, "DELAY", 600 * SECOND)
    world.write(6)
    world.stop(1, 2, 3)
    for sid, image in enumerate(images, 1):
        world.mount(sid, image)
    world.checker = world.rolled_back
    world.run(1, 2)
    world.checker = original
    world.run(3)
    assert "two histories" in world.refused[3]


def test_disk_of_another_ensemble_stops_only_its_member() -> None:
    other, world = forgotten("empty", seed=2), forgotten("empty")
    world.run(3, 1, 2)
    world.stop(3)
    world.mount(3, other.image(3))
    world.run(3)
    assert (set(world.refused), world.versions()) == ({3}, [6, 6, -1])


@pytest.mark.parametrize("sid", [1, pytest.param(2, marks=pytest.mark.slow), 3])
def test_damaged_file_of_terms_is_no_conflict(sid: int) -> None:
    world = forgotten("empty")
    world.run(3, 1, 2)
    world.stop(1, 2, 3)
    volume = next(volume for volume in world.disks[sid].files if volume.exists(PATH))
    assert volume.flip_bit(RandomStream(sid, "flip"), PATH)
    world.run(1, 2, 3)
    assert (world.refused, world.versions()) == ({}, [6] * 3)
