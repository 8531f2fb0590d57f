"""ZooKeeper's production store on virtual disks, with crashes at any step, torn writes and power loss.

After a crash, the store must hold the result of a prefix of the calls that includes every completed call. A run
therefore lists the state after each call. Recovery must find one of these states, no earlier than the last completed
one. The durable view must be such a state at all times.
"""

from collections.abc import Callable, Sequence
from random import Random

import pytest
from tests.servers.unit.simulation.worlds import TwoMachines
from tests.servers.unit.zookeeper.persistence.data_dir import apply, create
from tests.support.matrices import sliced

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.machine import SimulatedEnvironment
from lab.simulation.engine.scheduler import RandomStream
from quorate.common.disk import Done, Write
from quorate.common.time_units import MICROSECOND, MILLISECOND
from quorate.errors import StorageError
from quorate.servers.consensus.zab.messages import ZabEntry
from quorate.servers.zookeeper.persistence.recovery import Recovery
from quorate.servers.zookeeper.persistence.store import Store, StoreSettings
from quorate.servers.zookeeper.persistence.txn_log import HEADER, SECTOR
from quorate.servers.zookeeper.tree.data_tree import DataTree

pytestmark = pytest.mark.slow

History = tuple[tuple[int, bytes], ...]
"""(zxid, data) of every znode. The znode with zxid n is /n<zxid>."""
State = tuple[History, int, int]
"""History, accepted epoch, current epoch."""


def history_of(tree: DataTree, tail: Sequence[ZabEntry]) -> History:
    apply(tree, tail)
    found = [(int(path[2:], 16), node.data or b"") for path, node in tree.nodes.items() if path.startswith("/n")]
    return tuple(sorted(found))


def entries_of(history: History) -> list[ZabEntry]:
    return [create(zxid, data) for zxid, data in history]


class StoreRun:
    """One member's store across restarts. ``folders`` is 2 for separate log and data folders, and 1 for a shared
    one.
    """

    def __init__(self, seed: int, folders: int) -> None:
        self.stream = RandomStream(seed, "run")
        self.world = TwoMachines(seed)
        self.scheduler = self.world.scheduler
        self.machine = self.world.one
        self.files = [VirtualFiles(RandomStream(seed, f"files {number}")) for number in range(folders)]
        self.disks = [
            VirtualDisk(self.scheduler, RandomStream(seed, f"disk {number}"), self.files[number % folders], MILLISECOND)
            for number in range(2)
        ]
        for disk in self.disks:
            disk.on_step = self.stepped
        self.settings = StoreSettings(
            preallocate=self.stream.choice((0, 4096, 64 << 10)), log_size=self.stream.choice((0, 6000))
        )
        self.states: list[State] = [((), 0, 0)]
        """The state after each call so far. Recovery may find any from index ``reported`` on."""
        self.reported = 0
        self.steps_left = -1
        self.crashes = 0
        self.lost = 0
        """The number of unacknowledged states that crashes rolled back."""
        self.checked_views = 0
        self.written = 0

    # ---- process lifetimes

    def stepped(self, what: str) -> None:
        self.steps_left -= 1
        if self.steps_left == 0:
            self.crash()

    def crash(self, power_lost: bool | None = None) -> None:
        """Crash the process, with or without power loss."""
        if power_lost is None:
            power_lost = self.stream.chance(0.6)
        self.steps_left = -1
        self.crashes += 1
        self.machine.end(powered=not power_lost)
        for disk in self.disks:
            disk.crash()
        if power_lost:
            for files in self.files:
                files.lose_power()

    def run_process(self) -> None:
        """Run one process from recovery to its crash."""
        env = self.machine.start(Random(self.stream.between(0, 1 << 30)))
        self.steps_left = self.stream.log_uniform(1, 120)
        for disk in self.disks:
            disk.open(lambda call: self.machine.enter(env, call))
        self.store = Store(self.disks[0], self.disks[1], env, self.settings)
        self.machine.enter(env, self.recover)
        assert self.world.failures == []
        for _ in range(self.stream.between(5, 40)):
            if not self.machine.alive:
                break
            self.machine.enter(env, self.call)
            self.pass_time(env, self.stream.around(self.stream.choice((1, 1000, 5000)) * MICROSECOND))
        if self.machine.alive:
            self.crash()
        assert self.world.failures == []

    def pass_time(self, env: SimulatedEnvironment, delay: int) -> None:
        until = self.scheduler.now + delay
        self.scheduler.at(until, lambda: None)
        while env.alive and self.scheduler.now < until:
            self.scheduler.step()

    # ---- store calls and the resulting states

    def recover(self) -> None:
        found = self.store.recover()
        self.tree = found.tree
        state = (history_of(found.tree, found.tail), found.accepted_epoch, found.current_epoch)
        self.floor = found.snapshot_zxid
        index = self.find(state)
        self.lost += len(self.states) - 1 - index
        del self.states[index + 1 :]
        self.store.settle(self.reports(index))

    def find(self, state: State) -> int:
        """Return the last index of ``state``, which must not precede the last acknowledged state."""
        for index in range(len(self.states) - 1, self.reported - 1, -1):
            if self.states[index] == state:
                return index
        zxids = [zxid for zxid, _ in state[0]]
        wanted = [([f"{zxid:x}" for zxid, _ in history], *rest) for history, *rest in self.states[self.reported :]]
        raise AssertionError(f"found {[f'{zxid:x}' for zxid in zxids]} {state[1:]}, expected one of {wanted}")

    def reports(self, index: int) -> Done:
        """Return a completion callback that marks the state at ``index`` as durable."""

        def done(error: StorageError | None) -> None:
            assert error is None, error
            assert index >= self.reported, "reports come in the order of the calls"
            self.reported = index
            if self.stream.chance(0.1):
                self.check_durable()

        return done

    def check_durable(self) -> None:
        views = [self.files[0].durable(), self.files[-1].durable()]
        found = Recovery(views[0], views[1], "", "", False)
        self.find((history_of(found.tree, found.tail), found.accepted_epoch, found.current_epoch))
        self.checked_views += 1

    def led_to(self, *states: State) -> Done:
        self.states += states
        return self.reports(len(self.states) - 1)

    def call(self) -> None:
        kind = self.stream.between(0, 19)
        if kind < 15:
            self.append(self.stream.log_uniform(1, 12))
        elif kind < 17:
            self.floor = max(self.floor, self.tree.last_zxid)
            self.store.take_snapshot(self.tree, self.snapshot_taken)
        else:
            self.new_epoch()

    def snapshot_taken(self, error: StorageError | None) -> None:
        assert error is None, error

    def data(self) -> bytes:
        self.written += 1
        return (b"%d " % self.written) * self.stream.log_uniform(1, 600)

    def append(self, count: int) -> None:
        history, accepted, current = self.states[-1]
        last = history[-1][0] if history else 0
        if current == 0 or current < last >> 32:
            # A crash interrupted synchronization. Another must complete before anything is logged.
            self.new_epoch()
            return
        zxid = last + 1 if last >> 32 == current else (current << 32) + 1
        new = tuple((zxid + index, self.data()) for index in range(count))
        entries = entries_of(new)
        states: list[State] = [(history + new[: index + 1], accepted, current) for index in range(count)]
        self.store.append(entries, self.led_to(*states))
        apply(self.tree, entries)

    def new_epoch(self) -> None:
        """As in Zab: accept the epoch, adopt the leader's history, and make the epoch current."""
        history, accepted, current = self.states[-1]
        epoch = accepted + self.stream.between(1, 2)
        self.store.store_accepted_epoch(epoch, self.led_to((history, epoch, current)))
        how = self.stream.between(0, 2)
        if how == 0:
            kept = [zxid for zxid, _ in history if zxid >= max(self.floor, 1)]
            if kept:
                self.truncate(self.stream.choice(kept), epoch)
        elif how == 1:
            self.install(epoch)
        history = self.states[-1][0]
        self.store.store_current_epoch(epoch, self.led_to((history, epoch, epoch)))

    def truncate(self, zxid: int, epoch: int) -> None:
        history, _, current = self.states[-1]
        keep = sum(known <= zxid for known, _ in history)
        states = [(history[:count], epoch, current) for count in range(len(history) - 1, keep - 1, -1)]
        self.store.truncate(zxid, self.led_to(*states, (history[:keep], epoch, current)))
        self.tree = apply(DataTree(), entries_of(history[:keep]))

    def install(self, epoch: int) -> None:
        """Install another history as a snapshot and an optional log: a local prefix, then entries of a possibly new
        epoch.
        """
        history, _, current = self.states[-1]
        keep = self.stream.between(0, len(history))
        base = history[keep - 1][0] if keep else 0
        theirs = max(base >> 32, self.stream.between(current, epoch - 1), 1)
        first = base + 1 if base >> 32 == theirs else (theirs << 32) + 1
        new = history[:keep] + tuple((first + index, self.data()) for index in range(self.stream.between(1, 9)))
        split = len(new) if self.stream.chance(0.5) else self.stream.between(1, len(new))
        tree = apply(DataTree(), entries_of(new[:split]))
        self.store.install(tree, new[split - 1][0], entries_of(new[split:]), self.led_to((new, epoch, current)))
        self.tree = apply(DataTree(), entries_of(new))
        self.floor = new[split - 1][0]


def run_with_crashes(seed: int, folders: int, count: int = 8) -> StoreRun:
    run = StoreRun(seed, folders)
    for _ in range(count):
        run.run_process()
    return run


@pytest.mark.parametrize("folders", [1, 2])
def test_recovery_finds_a_prefix_with_all_acknowledged_calls(folders: int) -> None:
    crashes = lost = views = reported = 0
    for seed in range(60):
        try:
            run = run_with_crashes(seed, folders)
        except Exception as error:
            raise AssertionError(f"seed {seed}: {error}") from error
        crashes += run.crashes
        lost += run.lost
        views += run.checked_views
        reported += run.reported
    # The runs covered both cases: unacknowledged states were lost, and more states were kept.
    assert crashes == 60 * 8
    assert lost > 100
    assert views > 50
    assert reported > 1000


def test_the_same_seed_gives_the_same_run() -> None:
    def digest(run: StoreRun) -> tuple[object, ...]:
        return (run.scheduler.now, run.scheduler.events, run.states, run.reported, run.lost)

    for seed in range(5):
        assert digest(run_with_crashes(seed, 1)) == digest(run_with_crashes(seed, 1))


class Replacement:
    """A history replacement during which the process is killed. The next process then loses power."""

    old: History = tuple(((1 << 32) + index, b"old") for index in range(1, 6))

    def __init__(self, seed: int, folders: int, logged: bool) -> None:
        self.run = run = StoreRun(seed, folders)
        self.power_lost = False
        for disk in run.disks:
            disk.on_step = self.stepped
        self.base = self.old[:2]
        self.rest = tuple(((1 << 32) + index, b"new") for index in range(3, 5)) if logged else ()
        self.run_process(0, False, self.first_history)

    def stepped(self, what: str) -> None:
        self.run.steps_left -= 1
        if self.run.steps_left == 0:
            self.run.crash(self.power_lost)

    def run_process(self, steps: int, power_lost: bool, calls: Callable[[Store, Done], None]) -> tuple[History, bool]:
        """Run a process that crashes at disk step ``steps``, if reached.

        Return the recovered history and whether it finished.
        """
        run = self.run
        env = run.machine.start(Random(1))
        run.steps_left = steps
        self.power_lost = power_lost
        for disk in run.disks:
            disk.open(lambda call: run.machine.enter(env, call))
        store = Store(run.disks[0], run.disks[1], env, run.settings)
        found = store.recover()
        ends: list[StorageError | None] = []
        calls(store, ends.append)
        while env.alive and not ends:
            assert run.scheduler.step()
        assert ends in ([], [None])
        if env.alive:
            run.crash(True)
        return history_of(found.tree, found.tail), bool(ends)

    def first_history(self, store: Store, done: Done) -> None:
        store.store_accepted_epoch(1, ignored)
        store.store_current_epoch(1, ignored)
        store.append(entries_of(self.old), done)

    def replace(self, store: Store, done: Done) -> None:
        tree = apply(DataTree(), entries_of(self.base))
        store.install(tree, self.base[-1][0], entries_of(self.rest), done)

    def settle(self, store: Store, done: Done) -> None:
        store.settle(done)


def ignored(error: StorageError | None) -> None:
    assert error is None, error


@sliced(logged=[False, True], folders=[1, 2])
def test_history_replacement_is_atomic_across_crashes(folders: int, logged: bool) -> None:
    """Regression for seeds 303, 975 and 1117: the next process assumed that a killed process's writes were durable."""
    kills = losses = 0
    found: set[History] = set()
    for seed in range(400):
        history = Replacement(seed, folders, logged)
        new = history.base + history.rest
        _, replaced = history.run_process(history.run.stream.between(1, 70), False, history.replace)
        kills += not replaced
        read, settled = history.run_process(history.run.stream.between(0, 25), True, history.settle)
        losses += not settled
        last, _ = history.run_process(0, False, history.settle)
        assert read == new if replaced else read in (history.old, new), f"seed {seed}"
        assert last in ((read,) if settled or replaced else (read, history.old)), f"seed {seed}"
        found.add(last)
    assert kills > 50
    assert losses > 50
    assert found == {history.old, new}


class TestRegressions:
    """Hand-written regression tests for bugs that the random runs found."""

    def start(self, run: StoreRun) -> tuple[int, int]:
        """Recover and settle in a new process. Return the recovered epochs."""
        env = run.machine.start(Random(1))
        for disk in run.disks:
            disk.open(lambda call: run.machine.enter(env, call))
        run.store = Store(run.disks[0], run.disks[1], env, run.settings)
        found = run.store.recover()
        self.wait(run, run.store.settle)
        run.machine.end(powered=True)
        return found.accepted_epoch, found.current_epoch

    def wait(self, run: StoreRun, call: Callable[[Done], None]) -> None:
        ends: list[StorageError | None] = []
        call(ends.append)
        while not ends:
            assert run.scheduler.step()
        assert ends == [None]

    def test_abandoned_epoch_is_not_adopted_with_later_history(self) -> None:
        """Run 94: an epoch's temporary file remained, and a history from another leader made that epoch current."""
        run = StoreRun(1, 1)
        self.start(run)
        disk = run.disks[1]
        # Epoch 5 was accepted, and a crash prevented the rename of the current epoch's file.
        operations = [Write("version-2/acceptedEpoch", 0, [b"5"]), Write("version-2/currentEpoch.tmp", 0, [b"5"])]
        disk.open(lambda call: call())
        self.wait(run, lambda done: disk.submit(operations, done))
        assert self.start(run) == (5, 0)
        # The leader of epoch 6 sends a snapshot that ends in epoch 3, and the process crashes before the rest.
        env = run.machine.start(Random(1))
        for each in run.disks:
            each.open(lambda call: run.machine.enter(env, call))
        run.store = Store(run.disks[0], run.disks[1], env, run.settings)
        run.store.recover()
        zxid = (3 << 32) + 1
        tree = apply(DataTree(), [create(zxid)])
        self.wait(run, lambda done: run.store.store_accepted_epoch(6, done))
        self.wait(run, lambda done: run.store.install(tree, zxid, [], done))
        run.machine.end(powered=True)
        assert self.start(run) == (6, 0), "epoch 5 was never begun with this history"

    @pytest.mark.parametrize("kept", range(1, 16))
    def test_log_with_torn_header_is_empty(self, kept: int) -> None:
        """Run 37: a torn header followed by zeros, as in a preallocated file, was mistaken for another format."""
        run = StoreRun(1, 1)
        self.start(run)
        disk = run.disks[0]
        header = b"ZKLG\0\0\0\2" + bytes(8)
        torn = Write("version-2/log.100000001", 0, [header[:kept] + bytes(4096)])
        disk.open(lambda call: call())
        self.wait(run, lambda done: disk.submit([torn], done))
        assert self.start(run) == (0, 0)
        assert not disk.exists("version-2/log.100000001")

    def test_torn_first_append_after_snapshot_install(self) -> None:
        """Runs 2633 and 3206: the log ended before the snapshot, so a later torn file was assumed to precede the
        snapshot.
        """
        history = Replacement(1, 2, False)
        zxid = (3 << 32) + 4
        installed = apply(DataTree(), [create(zxid)])

        def replace(store: Store, done: Done) -> None:
            store.store_accepted_epoch(4, ignored)
            store.install(installed, zxid, [], ignored)
            store.store_current_epoch(4, ignored)
            store.append([create((4 << 32) + index, bytes(600)) for index in range(1, 4)], done)

        assert history.run_process(0, False, replace) == (history.old, True)
        # Simulate power loss before the sync, with only the header of the first sector persisted.
        disk = history.run.disks[0]
        lost = Write("version-2/log.400000001", HEADER.size, [bytes(SECTOR - HEADER.size)])
        disk.open(lambda call: call())
        self.wait(history.run, lambda done: disk.submit([lost], done))
        assert history.run_process(0, False, history.settle) == (((zxid, b"data"),), True)
        assert not disk.exists("version-2/log.400000001")
