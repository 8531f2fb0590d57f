"""The real and the simulated disk give the same results and errors for the same operations (``common.disk``)."""

import contextlib
import copy
import shutil
import tempfile
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

import pytest
import uvloop
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from tests.servers.integration.simulation.runner import check, run_until

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.scheduler import RandomStream, Scheduler
from quorate.common.disk import (
    Allocate,
    File,
    LogDisk,
    MakeFolder,
    Operation,
    Remove,
    Rename,
    Sync,
    Truncate,
    Write,
)
from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError
from quorate.runtime.disk.file_disk import FileDisk

pytestmark = pytest.mark.slow

MODES: dict[str, dict[str, Any]] = {"kernel": {}, "thread": {"asynchronous": False}, "unsynced": {"sync": False}}
"""The ways in which ``FileDisk`` carries out a batch."""

PATHS = ("a", "b", "d", "e", "d/a", "d/b", "d/d", "e/a", "d/d/a", "a/a")
"""Few, so that operations collide. Each may come to name a file, a folder or nothing."""
TREE: list[Operation] = [
    *[MakeFolder(path) for path in ("d", "d/d")],
    *[Write(path, 0, [path.encode() * 3]) for path in ("a", "d/a")],
]

paths = st.sampled_from(PATHS)
paths_or_root = st.sampled_from(("", *PATHS))
sizes = st.integers(0, 12) | st.sampled_from((4096, 70_000))
pieces = st.lists(st.binary(max_size=4) | st.binary(max_size=4).map(lambda data: memoryview(data)), max_size=6)
operations = st.one_of(
    st.builds(Write, paths, sizes, pieces),
    st.builds(Write, paths, st.just(0), st.sampled_from((0, 1, 17)).map(lambda count: [b"x" * 65536] * count)),
    st.builds(Sync, paths_or_root),
    st.builds(Allocate, paths, sizes),
    st.builds(Truncate, paths, sizes),
    st.builds(Rename, paths, paths),
    st.builds(MakeFolder, paths),
    st.builds(Remove, paths),
)
submissions = st.lists(st.lists(operations, max_size=5), min_size=1, max_size=4)
long_submissions = st.lists(st.lists(operations, min_size=3, max_size=8), min_size=1, max_size=4)


class World:
    """A disk, and the files that are held open on it."""

    disk: LogDisk

    def __init__(self, root: str) -> None:
        self.root = root
        self.held: list[File] = []

    def wait(self, condition: Callable[[], bool]) -> None:
        raise NotImplementedError

    def complete(self, *calls: Callable[[Callable[[Any], None]], None]) -> list[tuple[int, object]]:
        """Make all calls in one turn. Returns (index of the call, result) in the order of completion."""
        results: list[tuple[int, object]] = []

        def done(index: int, result: object) -> None:
            results.append((index, str(result) if isinstance(result, StorageError) else result))

        for index, call in enumerate(calls):
            call(partial(done, index))
        assert not results, "a completion came within the call"
        self.wait(lambda: len(results) == len(calls))
        return results

    def walk(self, folder: str = "") -> Iterator[tuple[str, bytes | None]]:
        """Yields every path with its content, or with None for a folder."""
        for name in self.disk.list(folder):
            path = f"{folder}/{name}" if folder else name
            try:
                content = self.disk.read(path)
            except StorageError:
                yield path, None
                yield from self.walk(path)
            else:
                assert self.disk.size(path) == len(content)
                assert self.read(self.disk.file(path), 0, len(content) + 1) == content, f"file({path!r}) is stale"
                yield path, content

    def read(self, file: File, offset: int, length: int) -> object:
        [(_, data)] = self.complete(partial(file.read, offset, length))
        peeked = file.peek(offset, length)
        assert peeked is None or (len(peeked) == length and peeked == data)
        return data


class RealWorld(World):
    disk: FileDisk

    def __init__(self, mode: str) -> None:
        super().__init__(tempfile.mkdtemp(prefix="quorate-contract-"))
        self.loop = uvloop.new_event_loop()
        self._open = partial(FileDisk, self.root, self.loop, **MODES[mode])
        self.disk = self._open()

    def wait(self, condition: Callable[[], bool]) -> None:
        assert run_until(self.loop, condition), "a completion did not come"

    def restart(self) -> None:
        self.disk.close()
        self.disk = self._open()

    def close(self) -> None:
        self.disk.close()
        self.loop.close()
        shutil.rmtree(self.root)


class SimulatedWorld(World):
    disk: VirtualDisk

    def __init__(self, root: str) -> None:
        super().__init__(root)
        self._scheduler = Scheduler()
        self.files = VirtualFiles(RandomStream(1, "files"), root)
        self.disk = VirtualDisk(self._scheduler, RandomStream(1, "disk"), self.files, MILLISECOND)
        self.restart()

    def wait(self, condition: Callable[[], bool]) -> None:
        while self._scheduler.step():
            pass
        assert condition(), "a completion did not come"

    def restart(self) -> None:
        self.disk.open(lambda call: call())


class Disks(RuleBasedStateMachine):
    def __init__(self, mode: str) -> None:
        super().__init__()
        self._mode = mode
        self._ambiguous = False
        """Syncs run side by side, so either of two that fail may be the one that is reported."""
        self.real = RealWorld(mode)
        self.simulated = SimulatedWorld(self.real.root)

    def teardown(self) -> None:
        self.real.close()

    def same(self, action: Callable[[World], object]) -> None:
        results = []
        for world in (self.real, self.simulated):
            try:
                results.append(action(world))
            except StorageError as error:
                results.append(f"raised {error}")
        real, simulated = results
        assert real == simulated

    @initialize(populated=st.booleans(), batch=long_submissions)
    def begin(self, populated: bool, batch: Sequence[Sequence[Operation]]) -> None:
        self.submit_valid([[TREE if populated else []], batch])

    @rule(batch=submissions)
    def submit(self, batch: Sequence[Sequence[Operation]]) -> None:
        """The first submission is carried out alone, and the others as one group commit."""

        def submit(world: World) -> object:
            results = world.complete(*[partial(world.disk.submit, each) for each in batch])
            return [(index, self._failure(error)) for index, error in results]

        self._ambiguous |= sum(isinstance(operation, Sync) for each in batch for operation in each) > 1
        self.same(submit)

    def _failure(self, error: object) -> object:
        return bool(error) if self._ambiguous else error

    @rule(batches=st.lists(long_submissions, min_size=1, max_size=3))
    def submit_valid(self, batches: Sequence[Sequence[Sequence[Operation]]]) -> None:
        """Most random operations fail, and a failure ends the disk. This rule builds long histories without one."""
        if self.simulated.complete(partial(self.simulated.disk.submit, []))[0][1] is not None:
            self.restart()
        for batch in batches:
            scratch = copy.deepcopy(self.simulated.files)
            self.submit([[operation for operation in each if _succeeds(scratch, operation)] for each in batch])
            self.contents_are_equal()

    @rule(path=paths_or_root)
    def flush(self, path: str) -> None:
        if self._mode == "unsynced":
            return  # without syncs, a flush does not even look at the path
        self.same(lambda world: self._failure(world.complete(partial(world.disk.flush, path))[0][1]))

    @rule(path=paths)
    def discard(self, path: str) -> None:
        def discard(world: World, done: Callable[[Any], None]) -> None:
            world.disk.discard(path, done)
            with contextlib.suppress(StorageError):
                world.disk.file(path)  # a reader may come before the file is gone

        self.same(lambda world: self._failure(world.complete(partial(discard, world))[0][1]))

    @rule(path=paths_or_root)
    def make_folder(self, path: str) -> None:
        self.same(lambda world: world.disk.make_folder(path))

    @rule(path=paths_or_root, offset=sizes, length=sizes | st.just(-1))
    def inspect(self, path: str, offset: int, length: int) -> None:
        self.same(lambda world: world.disk.exists(path))
        self.same(lambda world: world.disk.list(path))
        self.same(lambda world: world.disk.read(path, offset, length))
        self.same(lambda world: world.disk.total_bytes() >= world.disk.free_bytes() > 0)
        if path not in self.simulated.files.folders:  # a folder's size and time depend on the file system
            self.same(lambda world: world.disk.size(path))
            self.same(lambda world: world.disk.modified_ms(path) > 0)

    @rule(path=paths)
    def hold(self, path: str) -> None:
        self.same(lambda world: world.held.append(world.disk.file(path)))

    @precondition(lambda self: self.real.held)
    @rule(offset=sizes, length=sizes)
    def read_held(self, offset: int, length: int) -> None:
        self.same(lambda world: [world.read(file, offset, length) for file in world.held])

    @rule()
    def restart(self) -> None:
        self._ambiguous = False
        for world in (self.real, self.simulated):
            world.held.clear()
            world.restart()

    @invariant()
    def contents_are_equal(self) -> None:
        self.same(lambda world: dict(world.walk()))
        self.same(lambda world: [world.read(file, 0, 1 << 21) for file in world.held])


def _succeeds(files: VirtualFiles, operation: Operation) -> bool:
    try:
        files.execute(operation)
    except StorageError:
        return False
    return True


@contextlib.contextmanager
def populated(mode: str) -> Iterator[Disks]:
    disks = Disks(mode)
    try:
        disks.submit([TREE])
        disks.contents_are_equal()
        yield disks
        disks.contents_are_equal()
    finally:
        disks.teardown()


@pytest.mark.chaos
@pytest.mark.parametrize(
    "mode", [pytest.param(mode, marks=() if mode == "kernel" else pytest.mark.soak) for mode in MODES]
)
def test_generated_sequences(mode: str) -> None:
    check(partial(Disks, mode), examples=12)


def single_operations() -> Iterator[Operation]:
    for path in PATHS:
        yield from (Write(path, 2, data) for data in ([], [b""], [b"new"]))
        yield from (Sync(path), Allocate(path, 0), Allocate(path, 5000), Truncate(path, 1), Truncate(path, 20))
        yield from (MakeFolder(path), Remove(path))
        yield from (Rename(path, target) for target in PATHS)


def test_every_single_operation_on_every_kind_of_path() -> None:
    for operation in single_operations():
        with populated("thread") as disks:
            disks.submit([[operation]])


@pytest.mark.parametrize("path", PATHS)
def test_every_call_on_every_kind_of_path(path: str) -> None:
    for call in (Disks.hold, Disks.flush, Disks.discard, Disks.make_folder):
        with populated("thread") as disks:
            disks.inspect(path, 0, -1)
            call(disks, path)
            disks.submit([[Write("b", 0, [b"is the disk still alive?"])]])


@pytest.mark.parametrize("mode", MODES)
class TestHistories:
    """Sequences on which the two disks once differed."""

    @pytest.mark.parametrize("path", ["d", "d/a"])
    def test_a_discarded_name_is_used_again(self, mode: str, path: str) -> None:
        with populated(mode) as disks:
            disks.discard(path)
            disks.submit([[MakeFolder("d"), Write("d/a", 0, [b"new"]), Sync("d/a")]])

    def test_a_folder_is_renamed_twice_in_one_batch_and_made_again(self, mode: str) -> None:
        with populated(mode) as disks:
            disks.submit([[Rename("d", "e"), Rename("e", "b"), MakeFolder("d"), Write("d/a", 0, [b"new"])]])

    def test_a_failed_disk_deletes_nothing(self, mode: str) -> None:
        with populated(mode) as disks:
            disks.submit([[Truncate("b", 0)], [Remove("a")]])
            disks.discard("d")
            disks.flush("a")
            assert disks.real.disk.exists("d/a")
