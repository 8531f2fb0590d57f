"""The virtual disk: its guarantees, and the possible effects of a crash, a fault or power loss."""

from collections.abc import Callable

import pytest

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.disk.power_loss import EXTEND, RESIZE, SECTOR, WRITE, Change, survivors
from lab.simulation.engine.scheduler import RandomStream, Scheduler
from quorate.common.disk import Allocate, Disk, LogDisk, MakeFolder, Operation, Remove, Rename, Sync, Truncate, Write
from quorate.common.time_units import MILLISECOND
from quorate.errors import LocalProtocolError, StorageError

pytestmark = pytest.mark.slow

SEEDS = range(200)


class Harness:
    """A disk with one folder, ``d``, and a process that receives every completion immediately."""

    def __init__(self, seed: int = 1) -> None:
        self.scheduler = Scheduler()
        self.files = VirtualFiles(RandomStream(seed, "files"), "data")
        self.disk = VirtualDisk(self.scheduler, RandomStream(seed, "disk"), self.files, MILLISECOND)
        self.ends: list[StorageError | None] = []
        self.open()
        self.disk.make_folder("d")

    def open(self) -> None:
        self.disk.open(lambda call: call())

    def submit(self, *operations: Operation) -> None:
        self.disk.submit(operations, self.ends.append)

    def run(self) -> None:
        while self.scheduler.step():
            pass

    def do(self, *operations: Operation) -> None:
        self.submit(*operations)
        self.run()
        assert self.ends.pop() is None

    def fail(self, *operations: Operation) -> str:
        self.submit(*operations)
        self.run()
        error = self.ends.pop()
        assert error is not None
        return str(error)


def write(path: str, data: bytes, offset: int = 0) -> Write:
    return Write(path, offset, [data])


def contents(disk: Disk) -> dict[str, bytes]:
    return {name: disk.read(f"d/{name}") for name in disk.list("d")}


class TestOperations:
    def test_implements_disk_protocol(self) -> None:
        disk: Disk = Harness().disk
        assert disk.list("d") == []
        view: Disk = Harness().disk.files.durable()
        assert view.list("d") == []

    def test_submit_is_asynchronous_and_completes_in_order(self) -> None:
        harness = Harness()
        order: list[int] = []
        for number in range(5):
            harness.disk.submit(
                [write("d/f", b"%d" % number, number)],
                lambda error, number=number: order.append(number),  # type: ignore[misc]
            )
        assert order == []
        assert not harness.disk.exists("d/f")
        harness.run()
        assert order == [0, 1, 2, 3, 4]
        assert contents(harness.disk) == {"f": b"01234"}

    def test_vectored_sparse_and_overlapping_writes(self) -> None:
        harness = Harness()
        harness.do(Write("d/f", 3, [b"ab", b"", b"cd"]), write("d/f", b"XY", 4), write("d/f", b"end", 9))
        assert harness.disk.read("d/f") == b"\0\0\0aXYd\0\0end"
        assert harness.disk.read("d/f", 4, 2) == b"XY"
        assert harness.disk.read("d/f", 11, 100) == b"d"
        assert harness.disk.read("d/f", 12, 100) == b""
        assert harness.disk.size("d/f") == 12

    def test_allocated_space_is_sparse_and_reads_as_zeros(self) -> None:
        harness = Harness()
        harness.do(Allocate("d/f", 64 << 20), write("d/f", b"abc"), Allocate("d/f", 10))
        assert harness.disk.size("d/f") == 64 << 20
        assert harness.disk.read("d/f", 0, 5) == b"abc\0\0"
        assert harness.disk.read("d/f", 5 << 20, 1 << 20) == bytes(1 << 20)
        assert harness.disk.read("d/f", (64 << 20) - 2, 100) == b"\0\0"
        assert len(harness.files.files["d/f"].data) == 3

    def test_truncate_shrinks_and_extends(self) -> None:
        harness = Harness()
        harness.do(write("d/f", b"abcdef"), Truncate("d/f", 2), Truncate("d/f", 4))
        assert harness.disk.read("d/f") == b"ab\0\0"

    def test_renames_and_removals(self) -> None:
        harness = Harness()
        harness.do(write("d/a", b"a"), write("d/b", b"b"), Rename("d/a", "d/b"), Remove("d/c"), write("d/a", b"new"))
        assert contents(harness.disk) == {"a": b"new", "b": b"a"}
        harness.do(Remove("d/b"))
        assert contents(harness.disk) == {"a": b"new"}

    @pytest.mark.parametrize(
        ("operation", "message"),
        [
            (write("nowhere/f", b"x"), "data/nowhere/f: no such file or directory"),
            (write("d", b"x"), "data/d: is a directory"),
            (Sync("d/f"), "data/d/f: no such file or directory"),
            (Truncate("d/f", 1), "data/d/f: no such file or directory"),
            (Rename("d/f", "d/g"), "data/d/f: no such file or directory"),
            (Remove("d"), "data/d: is a directory"),
        ],
    )
    def test_first_failure_fails_the_batch_and_later_batches(self, operation: Operation, message: str) -> None:
        harness = Harness()
        harness.submit(write("d/before", b"x"))
        harness.submit(operation, write("d/after", b"x"))
        harness.submit(write("d/after", b"x"))
        harness.run()
        harness.submit(write("d/after", b"x"))
        harness.run()
        # The first submission was its own batch. The second failed together with the third.
        assert [str(end) for end in harness.ends] == ["None", message, message, message]
        # A sync fails at the end of its batch.
        assert harness.disk.list("d") == (["after", "before"] if isinstance(operation, Sync) else ["before"])
        harness.open()
        harness.ends.clear()
        harness.do(write("d/after", b"x"))

    def test_read_errors(self) -> None:
        harness = Harness()
        harness.do(write("d/f", b"x"))
        with pytest.raises(StorageError, match="data/d/g: no such file or directory"):
            harness.disk.read("d/g")
        with pytest.raises(StorageError, match="data/d: is a directory"):
            harness.disk.read("d")
        with pytest.raises(StorageError, match="data/d/f: not a directory"):
            harness.disk.list("d/f")
        with pytest.raises(StorageError, match="it is a file, not a folder"):
            harness.disk.make_folder("d/f/g")
        with pytest.raises(StorageError, match="d/g: no such file"):
            harness.disk.files.durable().size("d/g")
        with pytest.raises(LocalProtocolError):
            harness.disk.files.durable().submit([], harness.ends.append)

    def test_asynchronous_reads(self) -> None:
        harness = Harness()
        found: list[bytes | StorageError] = []
        harness.do(write("d/f", b"abcdef"))
        file = harness.disk.file("d/f")
        file.read(1, 3, found.append)
        assert found == []
        harness.run()
        assert found.pop() == b"bcd"
        with pytest.raises(StorageError, match="data/d/g: no such file or directory"):
            harness.disk.file("d/g")
        harness.files.reads_to_fail = 1
        for _ in range(2):
            file.read(0, 2, found.append)
            harness.run()
        assert [str(end) for end in found] == ["data/d/f: input/output error", "b'ab'"]
        file.read(0, 2, found.append)
        harness.disk.crash()
        harness.open()
        harness.run()
        assert len(found) == 2
        file = harness.disk.file("d/f")
        harness.do(Remove("d/f"))
        file.read(4, 10, found.append)
        harness.run()
        assert found[2] == b"ef"

    def test_folders(self) -> None:
        harness = Harness()
        harness.disk.make_folder("e/f/g")
        harness.do(write("e/f/x", b"x"))
        assert harness.disk.list("") == ["d", "e"]
        assert harness.disk.list("e/f") == ["g", "x"]
        assert harness.disk.list("none") == []
        harness.disk.crash(power_lost=True)
        assert harness.disk.exists("e/f/g")

    def test_queued_submissions_share_one_sync(self) -> None:
        harness = Harness()
        synced = harness.disk.files.changes
        harness.submit()
        harness.submit(write("d/f", b"a"), Sync("d/f"))
        harness.submit(write("d/f", b"b", 1), Sync("d/f"))
        harness.run()
        assert harness.ends == [None, None, None]
        assert harness.disk.files.changes == synced + 1, "one sync of the file for both"

    def test_restore_speed_ends_a_slowdown(self) -> None:
        took: list[int] = []
        for slowdown, restore_speed in ((1, False), (100_000, False), (100_000, True)):
            harness = Harness()
            harness.disk.slowdown = slowdown
            harness.submit(write("d/f", b"abc"), Sync("d/f"))
            if restore_speed:
                harness.disk.restore_speed()
            while not harness.ends:
                assert harness.scheduler.step()
            took.append(harness.scheduler.now)
            assert harness.disk.read("d/f") == b"abc"
        well, slow, hurried = took
        assert max(well, hurried) < 100 * MILLISECOND < slow

    def test_delayed_completion_does_not_reach_next_process(self) -> None:
        harness = Harness()
        held: list[Callable[[], None]] = []
        harness.disk.open(held.append)
        harness.submit(write("d/f", b"x"), Sync("d/f"), Sync("d"))
        harness.run()
        assert harness.ends == []
        harness.open()
        held.pop()()
        harness.run()
        assert harness.ends == []
        assert contents(harness.disk) == {"f": b"x"}


class TestSteps:
    def test_every_operation_is_announced_before_and_after(self) -> None:
        harness = Harness()
        steps: list[str] = []
        harness.disk.on_step = steps.append
        harness.do(
            write("d/t", b"x"), Sync("d/t"), Rename("d/t", "d/f"), Sync("d"), Truncate("d/f", 0), Allocate("d/f", 9)
        )
        assert steps[:6] == ["write", "written", "sync", "synced", "rename", "renamed"]
        assert steps[6:] == ["truncate", "truncated", "allocate", "allocated", "sync", "synced"]

    @pytest.mark.parametrize("power", [False, True])
    def test_a_crash_at_any_step_ends_the_batch_there(self, power: bool) -> None:
        """An atomic replacement always leaves the complete old or the complete new content."""
        seen: set[bytes] = set()
        for seed in range(300):
            harness = Harness(seed)
            harness.do(write("d/f", b"o" * 700), Sync("d/f"), Sync("d"))
            left = [seed % 12]

            def step(what: str, harness: Harness = harness, left: list[int] = left) -> None:
                left[0] -= 1
                if left[0] < 0:
                    harness.disk.on_step = None
                    harness.disk.crash(power)

            harness.disk.on_step = step
            harness.submit(Remove("d/t"), write("d/t", b"n" * 700), Sync("d/t"), Rename("d/t", "d/f"), Sync("d"))
            harness.run()
            data = harness.disk.read("d/f")
            assert data in (b"o" * 700, b"n" * 700)
            if harness.ends:
                assert harness.ends == [None]
                assert data == b"n" * 700
            seen.add(data)
        assert len(seen) == 2

    def test_in_flight_write_is_torn_at_any_byte(self) -> None:
        lengths: set[int] = set()
        for seed in SEEDS:
            harness = Harness(seed)
            harness.disk.on_step = lambda what, harness=harness: harness.disk.crash()
            harness.submit(write("d/f", b"0123456789"))
            harness.run()
            data = harness.disk.read("d/f")
            assert b"0123456789".startswith(data)
            lengths.add(len(data))
            assert harness.ends == []
        assert lengths == set(range(11))


class TestKill:
    def test_completed_writes_and_a_prefix_of_the_queue_survive(self) -> None:
        found: set[bytes] = set()
        for seed in SEEDS:
            harness = Harness(seed)
            harness.do(write("d/f", b"kept"))
            for number in range(4):
                harness.submit(write("d/f", b"%d" % number * 3, 4 + 3 * number))
            harness.disk.crash()
            harness.run()
            data = harness.disk.read("d/f")
            assert b"kept000111222333".startswith(data)
            assert len(data) >= 4
            found.add(data)
            assert harness.ends == []
        assert len(found) == 13

    def test_kill_does_not_make_data_durable(self) -> None:
        lost = 0
        for seed in SEEDS:
            harness = Harness(seed)
            harness.do(write("d/f", b"x"), Sync("d"))
            harness.disk.crash()
            assert contents(harness.disk.files.durable()) == {"f": b""}
            harness.open()
            assert harness.disk.read("d/f") == b"x"
            harness.disk.crash(power_lost=True)
            lost += harness.disk.read("d/f") != b"x"
        assert 0 < lost < len(SEEDS)


class TestPower:
    def test_a_prefix_of_directory_changes_survives(self) -> None:
        steps = [
            {"a": b"a", "b": b"b"},
            {"a": b"a", "b": b"b", "new": b""},
            {"b": b"a", "new": b""},
            {"b": b"a"},
            {"b": b"a", "new": b""},
        ]
        seen = []
        for seed in SEEDS:
            harness = Harness(seed)
            harness.do(write("d/a", b"a"), Sync("d/a"), write("d/b", b"b"), Sync("d/b"), Sync("d"))
            harness.do(Allocate("d/new", 0), Rename("d/a", "d/b"), Remove("d/new"), Allocate("d/new", 0))
            assert contents(harness.disk.files.durable()) == steps[0]
            harness.disk.crash(power_lost=True)
            found = contents(harness.disk)
            assert found in steps
            assert contents(harness.disk.files.durable()) == found
            seen.append(found)
        assert all(step in seen for step in steps)

    def test_a_rename_to_another_folder_never_loses_the_file(self) -> None:
        for seed in SEEDS:
            harness = Harness(seed)
            harness.disk.make_folder("e")
            harness.do(write("d/f", b"f"), Sync("d/f"), Sync("d"), Rename("d/f", "e/f"), write("e/g", b""))
            if seed % 2:
                harness.do(Sync("e"))
            harness.disk.crash(power_lost=True)
            assert (harness.disk.list("d"), harness.disk.list("e")) in (
                [([], ["f", "g"])] if seed % 2 else [(["f"], []), ([], ["f"]), ([], ["f", "g"])]
            )

    def test_unsynced_rename_may_leave_incomplete_content(self) -> None:
        """A rename without a sync may leave an empty file."""
        found = set()
        for seed in SEEDS:
            harness = Harness(seed)
            harness.do(write("d/f", b"old"), Sync("d/f"), Sync("d"), write("d/t", b"new"), Rename("d/t", "d/f"))
            harness.disk.crash(power_lost=True)
            found.add(harness.disk.read("d/f"))
        assert {b"old", b"new", b""} <= found
        assert all(data == b"old" or b"new".startswith(data.rstrip(b"\0")) for data in found)

    def test_unsynced_data_survive_in_any_combination_of_sectors(self) -> None:
        """The synced prefix survives. After it, sectors may be lost out of order and the tail may be torn."""
        reordered = torn = whole = nothing = short = 0
        new = b"".join(bytes([65 + index]) * SECTOR for index in range(8))
        for seed in range(400):
            harness = Harness(seed)
            harness.do(write("d/f", b"s" * 100), Sync("d/f"), Sync("d"))
            harness.do(write("d/f", new[:1000], 100), write("d/f", new[1000:], 1100))
            harness.disk.crash(power_lost=True)
            data = harness.disk.read("d/f")
            assert data[:100] == b"s" * 100
            assert 100 <= len(data) <= 100 + len(new)
            kept = data[100:]
            assert all(ours in (0, theirs) for ours, theirs in zip(kept, new, strict=False))
            end = len(kept.rstrip(b"\0"))
            reordered += 0 in kept[:end]
            torn += (100 + end) % SECTOR != 0 and 0 < end < len(new)
            whole += kept == new
            nothing += kept == b""
            short += len(kept) < len(new)
        assert min(reordered, torn, whole, nothing, short) > 10

    def test_writes_to_one_sector_persist_in_order(self) -> None:
        for seed in range(400):
            harness = Harness(seed)
            harness.do(Allocate("d/f", 4096), Sync("d/f"), Sync("d"))
            for number in range(10):
                harness.do(write("d/f", b"%d" % number, number))
            harness.disk.crash(power_lost=True)
            assert b"0123456789".startswith(harness.disk.read("d/f").rstrip(b"\0"))

    def test_overwritten_data_are_the_old_or_the_new(self) -> None:
        for seed in SEEDS:
            harness = Harness(seed)
            harness.do(write("d/f", b"o" * 3000), Sync("d/f"), Sync("d"))
            harness.do(write("d/f", b"n" * 2000, 500), Truncate("d/f", 1500), write("d/f", b"m" * 500, 1500))
            view = harness.disk.files.durable()
            assert (view.read("d/f"), view.size("d/f")) == (b"o" * 3000, 3000)
            harness.disk.crash(power_lost=True)
            data = harness.disk.read("d/f")
            if len(data) == 3000:
                assert set(data) <= set(b"on")
            else:
                assert 1500 <= len(data) <= 2000
                assert set(data[:1500]) <= set(b"on")
                assert set(data[1500:]) <= set(b"m\0")

    def test_surviving_changes_stay_within_bounds(self) -> None:
        for seed in SEEDS:
            changes: list[Change] = [(EXTEND, 900, b""), (WRITE, 10, b"x" * 600), (RESIZE, 300, b"")]
            for kind, at, data in survivors(list(changes), 5, RandomStream(seed, "s")):
                assert kind in (WRITE, EXTEND, RESIZE)
                assert at + len(data) <= 900


def random_operations(stream: RandomStream) -> list[Operation]:
    path = f"d/{stream.between(0, 2)}"
    kind = stream.between(0, 9)
    size = stream.log_uniform(1, 3000)
    if kind == 0:
        return [Remove(path)]
    if kind == 1:
        return [write("d/t", bytes([stream.between(1, 255)]) * size), Rename("d/t", path)]
    if kind == 2:
        return [Allocate(path, size)]
    if kind == 3:
        return [Allocate(path, 0), Truncate(path, size)]
    data = bytes([stream.between(1, 255)]) * size
    return [write(path, data, stream.between(0, 2000))]


def random_run(seed: int) -> tuple[dict[str, bytes], dict[str, bytes], int]:
    """Run random operations, sync everything, write unsynced data to other files, and lose power."""
    harness = Harness(seed)
    stream = RandomStream(seed, "test")
    for _ in range(stream.between(1, 30)):
        harness.submit(*random_operations(stream))
        if stream.chance(0.2):
            harness.run()
        if stream.chance(0.1):
            harness.disk.crash(power_lost=stream.chance(0.5))
            harness.open()
    harness.run()
    harness.do(*[Sync(f"d/{name}") for name in harness.disk.list("d")], Sync("d"))
    synced = contents(harness.disk)
    assert contents(harness.disk.files.durable()) == synced
    for number in range(stream.between(0, 5)):
        harness.submit(Allocate(f"d/u{number}", 3000), write(f"d/u{number}", b"u" * 2000, 700))
        if stream.chance(0.5):
            harness.run()
    harness.disk.crash(power_lost=True)
    return synced, contents(harness.disk), harness.scheduler.now


def test_synced_data_survives_power_loss() -> None:
    more = 0
    for seed in range(500):
        synced, found, _ = random_run(seed)
        assert {name: found.get(name) for name in synced} == synced
        more += len(found) > len(synced)
    assert more > 50


def test_same_seed_is_deterministic() -> None:
    for seed in range(50):
        assert random_run(seed) == random_run(seed)


def test_durable_view_matches_last_sync() -> None:
    """The model has each file's content at its last sync, and the names at the folder's last sync."""
    for seed in range(300):
        harness = Harness(seed)
        stream = RandomStream(seed, "test")
        model: dict[str, bytes] = {}
        for _ in range(30):
            harness.do(*random_operations(stream))
            names = harness.disk.list("d")
            before = harness.disk.files.changes
            if names and stream.chance(0.3):
                harness.do(*[Sync(f"d/{name}") for name in names], Sync("d"))
                model = contents(harness.disk)
                assert harness.disk.files.changes > before
            assert contents(harness.disk.files.durable()) == model


class TestFaults:
    def test_failed_sync_may_drop_only_unsynced_data(self) -> None:
        dropped = 0
        for seed in SEEDS:
            harness = Harness(seed)
            harness.do(write("d/f", b"s" * 100), Sync("d/f"), Sync("d"))
            harness.disk.files.syncs_to_fail = 1
            assert harness.fail(write("d/f", b"n" * 9000, 100), Sync("d/f")) == "data/d/f: input/output error"
            assert harness.fail(write("d/f", b"x")) == "data/d/f: input/output error"
            data = harness.disk.read("d/f")
            assert data[:100] == b"s" * 100
            assert set(data[100:]) <= set(b"n\0")
            dropped += data[100:] != b"n" * 9000
            assert contents(harness.disk.files.durable()) == {"f": b"s" * 100}
            harness.open()
            harness.do(Sync("d/f"))
            assert contents(harness.disk.files.durable()) == {"f": data}
        assert 0 < dropped < len(SEEDS)

    def test_full_disk_writes_partially_and_fails_until_freed(self) -> None:
        for seed in SEEDS:
            harness = Harness(seed)
            harness.do(write("d/f", b"kept"), Sync("d/f"), Sync("d"))
            harness.disk.files.full = True
            assert harness.fail(write("d/f", b"0123456789", 4)) == "data/d/f: no space left on device"
            data = harness.disk.read("d/f")
            assert b"kept012345678".startswith(data)
            assert len(data) >= 4
            harness.open()
            assert harness.fail(write("d/f", b"x", 20)) == "data/d/f: no space left on device"
            with pytest.raises(StorageError, match="no space left"):
                harness.disk.make_folder("new")
            harness.disk.files.full = False
            harness.open()
            harness.do(write("d/f", b"again", 4), Sync("d/f"))
            assert harness.disk.read("d/f").startswith(b"keptagain")

    def test_bit_flip_changes_one_bit_and_persists(self) -> None:
        in_zeros = 0
        for seed in SEEDS:
            harness = Harness(seed)
            data = b"abc" * 100
            harness.do(write("d/f", data), Allocate("d/f", 64 << 20), Sync("d/f"), write("g", b"x"), Sync("d"))
            flip = harness.disk.files.flip_bit(RandomStream(seed, "flip"), "d/f")
            assert flip is not None
            if seed % 2:
                harness.disk.crash(power_lost=True)
            offset = flip.offset
            assert offset < 64 << 20
            before = data[offset] if offset < len(data) else 0
            after = harness.disk.read("d/f", offset, 1)[0]
            assert (before ^ after).bit_count() == 1
            assert str(flip) == f"d/f: bit {(before ^ after).bit_length() - 1} of byte {offset}"
            rest = bytearray(harness.disk.read("d/f", 0, len(data)))
            if offset < len(data):
                rest[offset] = before
            assert rest == data
            in_zeros += offset >= len(data)
            harness.disk.files.undo_flip(flip)
            assert harness.disk.read("d/f", offset, 1)[0] == before
        assert 0 < in_zeros < len(SEEDS) // 2

    def test_a_wiped_disk_is_empty_and_can_be_used(self) -> None:
        harness = Harness()
        harness.do(write("d/f", b"x"), Sync("d/f"), Sync("d"))
        harness.submit(write("d/g", b"x"))
        harness.disk.crash()
        harness.disk.files.wipe()
        harness.run()
        assert harness.ends == []
        assert harness.disk.list("") == harness.disk.files.durable().list("") == []
        harness.open()
        harness.disk.make_folder("d")
        harness.do(write("d/f", b"y"))
        assert contents(harness.disk) == {"f": b"y"}


class TestFlushAndDiscard:
    def test_flush_makes_earlier_writes_durable(self) -> None:
        harness = Harness()
        disk: LogDisk = harness.disk
        harness.do(write("d/f", b"one"))
        disk.flush("d/f", harness.ends.append)
        disk.flush("d", harness.ends.append)
        assert harness.ends == []
        harness.run()
        assert harness.ends == [None, None]
        harness.do(write("d/f", b"two", 3))
        harness.disk.crash(power_lost=True)
        assert harness.disk.read("d/f").startswith(b"one")

    def test_failed_flush_fails_the_disk(self) -> None:
        harness = Harness()
        harness.do(write("d/f", b"one"))
        harness.files.syncs_to_fail = 1
        harness.disk.flush("d/f", harness.ends.append)
        harness.run()
        assert "input/output error" in str(harness.ends.pop())
        assert "input/output error" in harness.fail(write("d/f", b"two"))

    def test_a_folder_that_was_not_synced_may_be_lost(self) -> None:
        found: set[tuple[bool, bool]] = set()
        for seed in SEEDS:
            harness = Harness(seed)
            harness.do(MakeFolder("d/loose"), MakeFolder("e"))
            harness.do(write("e/f", b"one"), Sync("e/f"), Sync("e"), Sync(""))
            harness.disk.crash(power_lost=True)
            found.add((harness.disk.exists("d/loose"), harness.disk.exists("e/f")))
        assert found == {(True, True), (False, True)}

    def test_a_folder_is_renamed_and_discarded(self) -> None:
        harness = Harness()
        harness.do(write("d/f", b"old"), write("d/g", b"x"), Rename("d", "e"))
        harness.disk.make_folder("d")
        harness.do(write("d/f", b"new"), Sync("d/f"), Sync("d"))
        assert (harness.disk.read("d/f"), harness.disk.read("e/f")) == (b"new", b"old")
        assert "exists" in harness.fail(Rename("d", "e"))
        harness.open()
        harness.disk.discard("e", harness.ends.append)
        harness.disk.discard("d/none", harness.ends.append)
        harness.run()
        assert harness.ends == [None, None]
        harness.disk.crash(power_lost=True)
        assert (harness.disk.list(""), contents(harness.disk)) == (["d"], {"f": b"new"})
