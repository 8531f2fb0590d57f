"""Restores of a standalone server on virtual disks, with a crash at each step of the disks."""

from collections.abc import Callable
from itertools import count
from random import Random

import pytest
from tests.servers.unit.simulation.worlds import TwoMachines
from tests.servers.unit.zookeeper.persistence.data_dir import apply, create
from tests.support.matrices import sliced

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.scheduler import RandomStream
from quorate.common.disk import Sync, Write
from quorate.common.net.http.message import Pending, Request
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.runtime.process.usage import host_environment, usage
from quorate.servers.consensus.superblock import Superblock
from quorate.servers.zookeeper.admin.commands import COMMAND_URL, AdminCommands
from quorate.servers.zookeeper.admin.member_status import MemberStatus
from quorate.servers.zookeeper.admin.privileged_commands import PrivilegedCommands
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.persistence.member_list_file import MemberListFile
from quorate.servers.zookeeper.persistence.snapshot import snapshot_file
from quorate.servers.zookeeper.persistence.store import Store, StoreSettings
from quorate.servers.zookeeper.persistence.superblock import HistorySuperblock
from quorate.servers.zookeeper.server.member import ZooKeeperMember
from quorate.servers.zookeeper.tree.data_tree import DataTree

pytestmark = pytest.mark.slow

BACKUP = b"".join(snapshot_file(apply(DataTree(), [create(0x77)])))
RESTORED = {"/n77"}


class StandaloneServer:
    """A standalone server across restarts. ``folders`` is 2 if the log has its own folder, and otherwise 1."""

    def __init__(self, seed: int, folders: int) -> None:
        self.world = TwoMachines(seed)
        self.machine = self.world.one
        self.files = [VirtualFiles(RandomStream(seed, f"files {number}")) for number in range(folders)]
        self.disks = [
            VirtualDisk(self.world.scheduler, RandomStream(seed, name), self.files[number % folders], MILLISECOND)
            for number, name in enumerate(("log", "data"))
        ]

    def start(self) -> None:
        env = self.env = self.machine.start(Random(1))
        for disk in self.disks:
            disk.open(lambda call: self.machine.enter(env, call))
        config = MemberConfig("zoo.cfg", admin_rate_limit=0)
        superblock = HistorySuperblock(Superblock(env, self.disks[1], 0, ""), config.voter)
        store = Store(self.disks[0], self.disks[1], env, StoreSettings(preallocate=4096), superblock)
        member_list = MemberListFile(self.disks[1], "")
        self.member = ZooKeeperMember(env, config, store, lambda *_: None, pytest.fail, member_list=member_list)
        report = MemberStatus(config, "", {}, usage, host_environment)
        self.commands = PrivilegedCommands(self.member, AdminCommands(report, COMMAND_URL))
        self.machine.enter(env, self.member.start)
        self.until(lambda: self.member.server.serving)

    def crash(self, power_lost: bool) -> None:
        self.machine.end(powered=not power_lost)
        for disk in self.disks:
            disk.crash()
        for files in self.files if power_lost else ():
            files.lose_power()

    def crash_after(self, steps: int, power_lost: bool) -> None:
        taken = count(1)
        for disk in self.disks:
            disk.on_step = lambda what: self.crash(power_lost) if next(taken) == steps else None

    def until(self, condition: Callable[[], bool]) -> None:
        """Run until the condition holds or the server crashes."""
        limit = self.world.scheduler.now + 60 * SECOND
        while self.machine.alive and not condition():
            assert self.world.scheduler.now < limit
            assert self.world.scheduler.step()
        assert self.world.failures == []

    def write(self) -> None:
        member = self.member
        entry = create(member.core.next_zxid)
        member.core.propose(entry.payload)
        self.machine.enter(self.env, member.schedule)
        self.until(lambda: member.server.tree.last_zxid == entry.zxid)

    def restore(self) -> None:
        request = Request("POST", f"{COMMAND_URL}/restore", [], {"authorization": "ip"}, BACKUP, ("127.0.0.1", 1))
        server = self.member.server
        before = server.stats.restore_time.count
        assert isinstance(self.commands(request), Pending)
        self.until(lambda: server.stats.restore_time.count > before)

    def paths(self) -> set[str]:
        return {path for path in self.member.server.tree.nodes if path.startswith("/n")}


@sliced(power_lost=[False, True], folders=[1, 2])
def test_crash_leaves_the_old_or_the_restored_state(power_lost: bool, folders: int) -> None:
    outcomes = set()
    for steps in count(1):
        server = StandaloneServer(steps, folders)
        server.start()
        for _ in range(3):
            server.write()
        old = server.paths()
        server.crash_after(steps, power_lost)
        server.restore()
        acknowledged = server.machine.alive
        server.crash_after(0, power_lost)
        if acknowledged:
            server.crash(power_lost)
        server.start()
        assert server.paths() in ([RESTORED] if acknowledged else [old, RESTORED])
        outcomes.add((acknowledged, server.paths() == RESTORED))

        # Nothing that the crash left behind may undo a later write, or prevent another restore.
        for change in (server.write, server.restore, server.write):
            change()
            expected = server.paths()
            server.crash(power_lost=True)
            server.start()
            assert server.paths() == expected
        assert len(expected - RESTORED) == 1
        if acknowledged:
            break
    assert outcomes == {(False, False), (False, True), (True, True)}


@pytest.mark.parametrize("power_lost", [False, True])
def test_crash_in_the_first_start_on_a_copy_of_an_ensembles_snapshot(power_lost: bool) -> None:
    """That start creates the epoch files, which must not make the directory look like a member's."""
    tree = apply(DataTree(), [create(0x500000077)])
    tree.publish_config(b"server.1=a:2888:3888\nserver.2=b:2888:3888\nversion=0", 0, 0)
    path, copy = "version-2/snapshot.500000077", list(snapshot_file(tree))
    for steps in count(1):
        server = StandaloneServer(steps, 1)
        server.disks[1].make_folder("version-2")
        for operation in (Write(path, 0, copy), Sync(path), Sync("version-2"), Sync("")):
            server.files[0].execute(operation)
        server.crash_after(steps, power_lost)
        server.start()
        served = server.machine.alive
        server.crash_after(0, power_lost)
        if served:
            server.crash(power_lost)
        server.start()
        assert server.paths() == {"/n500000077"}
        if served:
            break
