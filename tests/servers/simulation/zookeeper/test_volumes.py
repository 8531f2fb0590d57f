"""Unmounted logs, empty databases and a grown standalone server, in virtual time."""

from collections.abc import Callable
from copy import deepcopy
from typing import Any, cast

import pytest
from tests.servers.simulation.zookeeper.test_two_histories import Image, OperatedWorld

from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.zookeeper.world import MemberIncarnation
from quorate.common.disk import Sync, Write
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import QuorateError
from quorate.servers.zookeeper.persistence import set_aside
from quorate.servers.zookeeper.persistence.recovery import INITIALIZE
from quorate.servers.zookeeper.persistence.txn_log import FOLDER

ALL = (1, 2, 3)
LOG, DATA = 0, 1


class Unchecked:
    """Takes the place of the checker, which follows one history of one ensemble."""

    def __getattr__(self, name: str) -> Callable[..., bool]:
        return lambda *arguments: True


class VolumeWorld(OperatedWorld):
    def start_failed(self, incarnation: MemberIncarnation, error: QuorateError) -> None:
        self.refused[incarnation.sid] = str(error)
        self.stop(incarnation.sid)

    def volume(self, sid: int, which: int) -> VirtualFiles:
        return self.disks[sid].files[which]

    def unmount_logs(self, *sids: int) -> dict[int, Image]:
        images = {sid: self.image(sid) for sid in sids}
        for sid in sids:
            self.volume(sid, LOG).wipe()
        return images

    def shut_down(self, *sids: int) -> None:
        """Stop the members as SIGTERM does."""
        errors: list[object] = []
        for member in filter(None, map(self.member, sids)):
            member.stop()
            member.cover_log(self.scheduler.now + SECOND, errors.append)
        self.run(duration=SECOND)
        assert errors == [None] * len(sids)
        self.stop(*sids)

    def mount_log(self, sid: int, image: Image) -> None:
        vars(self.volume(sid, LOG)).update(deepcopy(image[LOG]))

    def problem(self, sid: int) -> str:
        member = self.member(sid)
        return (member and member.problem) or ""

    def waits(self) -> bool:
        return self.versions() == [-1] * 3 and "mount it" in self.problem(3) and not self.refused

    def kept(self, sid: int) -> list[str]:
        return [name for name in self.volume(sid, DATA).list("") if name.startswith(set_aside.PREFIX)]

    def alone(self, sid: int, writes: int) -> None:
        """Run member 1 as a standalone server, and give its volumes to ``sid``."""
        self.checker, self.members, empty = cast(Any, Unchecked()), (1,), self.image(1)
        self.run(1)
        self.write(writes)
        self.stop(1)
        self.members, written = ALL, self.image(1)
        self.mount(1, empty)
        self.mount(sid, written)
        self.disks[sid].superblock.files.wipe()  # It names the member.


def written(lagging: int = 0, **options: object) -> VolumeWorld:
    """Return a stopped world with 6 acknowledged writes, of which the member ``lagging`` has 3."""
    world = VolumeWorld(1, **options)
    world.run(*ALL)
    world.write(3)
    if lagging:
        world.stop(lagging)
        world.run()
    world.write(3)
    world.stop(*[sid for sid in ALL if sid != lagging])
    return world


@pytest.mark.parametrize(
    ("unmounted", "lagging"), [pytest.param(ALL, 0, marks=pytest.mark.slow), (ALL, 1), ((2, 3), 1)]
)
def test_members_without_their_logs_wait_for_them(unmounted: tuple[int, ...], lagging: int) -> None:
    world = written(lagging)
    images = world.unmount_logs(*unmounted)
    for _ in range(2):
        world.stop(*world.incarnations)
        world.run(*ALL, duration=20 * SECOND)
        assert world.waits(), "votes without the logs"
    for sid, image in images.items():
        world.stop(sid)
        world.mount_log(sid, image)
        world.run(sid, duration=20 * SECOND)
        assert set(world.versions()) <= {-1, 6}, "serves without the logs"
    assert (world.versions(), world.refused) == ([6] * 3, {})


@pytest.mark.parametrize("members", [(1,), ALL])
def test_logs_are_needed_only_after_a_crash(members: tuple[int, ...]) -> None:
    """Containers that keep only dataDir are recreated."""
    world = VolumeWorld(1)
    world.members = members
    world.run(*members)
    for writes in (3, 0, 3):
        if writes:
            world.write(writes)
        world.shut_down(*members)
        world.unmount_logs(*members)
        world.run(*members)
    assert (set(world.versions()), world.refused) == ({6}, {})
    early = {sid: world.image(sid)[-1] for sid in members}
    world.write(3)
    world.stop(*members)
    for sid, superblock in early.items():
        world.mount(sid, [*world.image(sid)[:-1], superblock])
    world.unmount_logs(*members)
    world.run(*members)
    assert "mount it" in world.refused.get(1, world.problem(1)), "serves without the logs"
    assert set(world.versions()) == {-1}


@pytest.mark.parametrize("members", [(1,), ALL])
def test_transaction_in_flight_at_a_clean_stop_matters_only_in_an_ensemble(members: tuple[int, ...]) -> None:
    world = VolumeWorld(1)
    world.members = members
    world.run(*members)
    world.write(3)
    running = list(filter(None, map(world.member, members)))
    while any(member.store.last_zxid == member.server.tree.last_zxid for member in running):  # A session expires.
        world.scheduler.step()
    world.shut_down(*members)
    world.unmount_logs(*members)
    world.run(*members)
    assert set(world.versions()) == {-1 if members == ALL else 3}


def test_stop_during_the_start_covers_no_log_that_was_not_replayed() -> None:
    world = VolumeWorld(1)
    world.members = (1,)
    world.run(1)
    world.write(3)
    world.stop(1)
    world.start(1)
    world.shut_down(1)
    world.unmount_logs(1)
    world.run(1)
    assert world.versions() == [-1], "serves without the logs"


@pytest.mark.parametrize("clean", [False, True])
def test_late_mount_hides_no_write(clean: bool) -> None:
    world = VolumeWorld(1)
    world.members = (1,)
    world.run(1)
    world.write(3)
    world.shut_down(1)
    image = world.unmount_logs(1)[1]
    world.run(1)
    early = world.image(1)[-1]
    world.write(3)
    (world.shut_down if clean else world.stop)(1)
    world.mount(1, [*world.image(1)[:-1], early])  # The superblock follows the log with a delay.
    world.mount_log(1, image)
    world.run(1)
    assert world.versions() == [6 if clean else -1], "serves without the logs"


def test_log_that_was_given_up_does_not_continue_a_later_history() -> None:
    world = VolumeWorld(1)
    world.checker, world.members = cast(Any, Unchecked()), (1,)
    world.run(1)
    world.write(9)
    world.stop(1)
    image = world.unmount_logs(1)[1]
    world.disks[1].superblock.files.wipe()
    world.run(1)
    world.write(1)
    world.shut_down(1)
    world.mount_log(1, image)
    world.run(1)
    assert world.versions() == [-1], "mixes two histories"


def test_operator_accepts_the_loss_of_all_logs() -> None:
    world = written()
    world.unmount_logs(*ALL)
    world.run(*ALL)
    assert "`rm quorate.superblock`" in world.problem(1)
    world.stop(*ALL)
    world.checker = world.rolled_back
    for sid in ALL:
        world.disks[sid].superblock.files.wipe()
    world.run(*ALL)
    world.write(1)
    assert (world.versions(), world.refused) == ([1] * 3, {})


def test_member_is_complete_again_when_its_log_is_back() -> None:
    world = written()
    images = world.unmount_logs(*ALL)
    world.run(*ALL)
    world.stop(*ALL)
    for sid in (1, 2):
        world.mount_log(sid, images[sid])
    world.run(1, 2)
    assert world.versions() == [6, 6, -1], "distrusts an intact log"


@pytest.mark.parametrize("replaced", [pytest.param((3,), marks=pytest.mark.slow), (2, 3)])
def test_replaced_log_disks_are_repaired(replaced: tuple[int, ...]) -> None:
    world = written()
    world.unmount_logs(*replaced)
    world.run(*ALL)
    world.stop(*ALL)
    world.run(2, 3)
    assert world.versions() == [-1, 6, 6]


def test_log_of_another_member_is_refused() -> None:
    world = written()
    world.mount_log(1, world.image(2))
    world.run(*ALL)
    assert world.versions() == [-1, 6, 6], "mixes two directories"
    assert "`quorate rejoin zookeeper zoo.cfg`" in world.refused[1]


def test_standalone_server_refuses_to_start_without_its_log() -> None:
    world = VolumeWorld(1)
    world.members = (1,)
    world.run(1)
    world.write(3)
    world.stop(1)
    image = world.unmount_logs(1)[1]
    world.run(1)
    assert "mount it" in world.refused[1]
    world.mount_log(1, image)
    world.run(1)
    assert world.versions() == [3]


def test_without_autocreate_only_initialized_members_vote() -> None:
    world = VolumeWorld(1)
    world.options["autocreate"] = False
    for _ in range(2):
        world.run(*ALL)
        assert world.versions() == [-1] * 3, "votes without a database"
        assert "`touch initialize`" in world.problem(1)
        world.stop(*ALL)
    for sid, which in ((1, LOG), (2, DATA)):
        world.volume(sid, which).execute(Write(INITIALIZE, 0, [b""]))
        world.volume(sid, which).execute(Sync(""))
    world.run(*ALL)
    world.write(3)
    assert not any(world.volume(sid, which).exists(INITIALIZE) for sid in ALL for which in (LOG, DATA))
    world.stop(*ALL)
    world.wipe(1)
    world.run(1, 3)
    assert world.versions() == [-1] * 3, "votes without a database"
    world.run(2)
    assert world.versions() == [3] * 3


def test_disks_are_replaced_one_at_a_time_and_leave_nothing_aside() -> None:
    """Each member crashes at some point of its first synchronization, which is by SNAP."""
    world = written(commit_log=1)
    world.run(*ALL)
    for sid, crash_ms in zip(ALL * 2, (6, 8, 10, 12, 15, 20), strict=True):
        world.stop(sid)
        world.wipe(sid)
        world.run()
        world.run(sid, duration=crash_ms * MILLISECOND)
        assert world.versions()[sid - 1] in (-1, 6)
        world.kill(sid, powered=False)
        world.run(sid)
        assert world.versions() == [6] * 3
    assert not any(map(world.kept, ALL))


def test_standalone_server_grows_if_it_starts_first() -> None:
    world = VolumeWorld(1)
    world.alone(1, 3)
    world.run(1, 2)
    world.run(3)
    assert (world.versions(), world.refused, world.kept(1)) == ([3] * 3, {}, [])


@pytest.mark.parametrize(("writes", "of_apache"), [(0, False), (9, False), (9, True)])
def test_standalone_server_is_not_replaced_by_an_empty_ensemble(writes: int, of_apache: bool) -> None:
    world = VolumeWorld(1)
    world.options["terms"] = not of_apache
    world.alone(1, 3)
    world.options["terms"] = True
    world.run(2, 3)
    if writes:
        world.write(writes)
    before = world.data(1)
    world.run(1)
    assert world.data(1) == before, "replaces the standalone history"
    assert (world.versions(), world.refused) == ([-1, writes, writes], {})
    assert "To keep it, stop the others" in world.problem(1)
    assert all("`quorate rejoin zookeeper zoo.cfg`" in world.problem(sid) for sid in (2, 3))
    world.stop(2, 3)
    world.rejoin(2)
    world.rejoin(3)
    world.run(2, 3)
    assert not any(map(world.problem, ALL))
    assert world.versions() == [3] * 3


def test_standalone_data_on_a_former_member_does_not_condemn_the_ensemble() -> None:
    other, world = VolumeWorld(2), written()
    other.alone(1, 3)
    world.mount(1, other.image(1))
    world.run(2, 3)
    world.run(1)
    assert world.versions() == [-1, 6, 6]
    assert "To give up this member's history, run `quorate rejoin" in world.refused[1]


def test_two_standalone_servers_are_not_merged() -> None:
    world = VolumeWorld(1)
    world.alone(2, 5)
    world.alone(1, 3)
    world.run(1, 2)
    assert world.refused, "merges two standalone histories"


@pytest.mark.parametrize("writes", [0, 9])
def test_history_is_set_aside_if_the_leader_shows_none(writes: int) -> None:
    """Without terms, the members trust zxids, as under an Apache leader."""
    world = VolumeWorld(1, terms=False)
    world.alone(1, 3)
    before = world.data(1)
    world.run(2, 3)
    if writes:
        world.write(writes)
    world.run(1)
    assert world.versions() == [writes] * 3
    assert world.kept(1), "erases acknowledged transactions"
    copy = world.volume(1, DATA).durable()
    (folder,) = world.kept(1)
    for path in (f"{FOLDER}/snapshot.0", f"{FOLDER}/log.1"):
        assert copy.read(f"{folder}/{path}").rstrip(b"\0") == before[path].rstrip(b"\0")


def test_set_aside_copy_survives_a_full_disk_and_replaces_no_earlier_one() -> None:
    world = VolumeWorld(1, terms=False)
    world.alone(1, 3)
    world.run(2, 3)
    world.run(1)
    world.stop(*ALL)
    (folder,) = world.kept(1)
    first = world.volume(1, DATA).durable().read(f"{folder}/{FOLDER}/log.1")
    other = VolumeWorld(2, terms=False)
    other.alone(1, 3)
    world.mount(1, other.image(1))
    disk, earlier = world.volume(1, DATA), f"{folder}/{FOLDER}/log.1"
    disk.make_folder(f"{folder}/{FOLDER}")
    for operation in (Write(earlier, 0, [first]), Sync(earlier), Sync(f"{folder}/{FOLDER}")):
        disk.execute(operation)
    world.run(2, 3)
    world.start(1)
    while len(world.kept(1)) < 2 and world.versions()[0] < 0:
        world.scheduler.step()
    disk.full = True
    world.run()
    assert disk.durable().read(earlier) == first, "overwrites an earlier copy"
    assert "make room" in world.refused[1]
    disk.full = False
    world.run(1)
    assert (world.versions(), world.kept(1)) == ([0] * 3, [folder, f"{folder}-2"])
    assert disk.durable().read(earlier) == first != disk.durable().read(f"{folder}-2/{FOLDER}/log.1")


@pytest.mark.parametrize("of_apache", [False, True])
def test_committed_end_is_set_aside_if_the_leader_lacks_it(of_apache: bool) -> None:
    """Two members without terms return with old disks. The third was last led by one with terms, or ``of_apache``."""
    world = VolumeWorld(1, terms=not of_apache)
    world.checker = cast(Any, Unchecked())
    world.run(1, 2)
    world.options["terms"] = True
    world.run(3)
    world.write(3)
    old = [world.image(sid) for sid in (1, 2)]
    world.write(3)
    world.stop(*ALL)
    for sid, image in enumerate(old, 1):
        world.mount(sid, image)
    world.options["terms"] = False
    world.run(1, 2)
    world.options["terms"] = True
    world.run(3)
    assert world.versions() == [3] * 3
    assert world.kept(3)


def test_uncommitted_tail_is_not_set_aside() -> None:
    world = VolumeWorld(1)
    world.run(*ALL)
    world.write(7)
    leader = world.leader()
    member, others = world.member(leader), [sid for sid in ALL if sid != leader]
    assert member is not None
    applied = member.server.tree.last_zxid
    while member.store.last_zxid == applied:  # The leader closes the session when it expires.
        world.scheduler.step()
    world.stop(*others)
    world.run()
    assert member.server.tree.last_zxid == applied
    world.stop(leader)
    world.run(*others)
    world.run(leader)
    assert (world.versions(), world.kept(leader)) == ([7] * 3, [])


@pytest.mark.parametrize("members", [(1,), ALL])
@pytest.mark.parametrize("force_sync", [False, True])
def test_shorter_logs_are_accepted_only_without_force_sync(members: tuple[int, ...], force_sync: bool) -> None:
    world = VolumeWorld(1)
    world.checker, world.members, world.options["force_sync"] = cast(Any, Unchecked()), members, force_sync
    world.run(*members)
    world.write(3)
    old = {sid: world.image(sid) for sid in members}
    world.write(3)
    world.stop(*members)
    for sid, image in old.items():
        world.mount_log(sid, image)
    world.run(*members)
    assert set(world.versions()) == {-1 if force_sync else 3}
