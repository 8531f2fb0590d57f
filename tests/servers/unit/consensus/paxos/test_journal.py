"""The journal on virtual disks with torn writes.

After any crash, recovery yields a prefix of the writes that includes every acknowledged write.
"""

from collections.abc import Sequence
from functools import partial
from zlib import crc32

import pytest
from tests.servers.unit.consensus.paxos.harness import ManualDisk, after_power_loss

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.scheduler import RandomStream, Scheduler
from quorate.common import disk as disks
from quorate.common.disk import Remove
from quorate.common.time_units import MILLISECOND
from quorate.errors import CorruptionError, StorageError, UsageError
from quorate.servers.consensus.paxos import journal as journals
from quorate.servers.consensus.paxos.journal import FOLDER, HEADER, RECORD, GroupLog, Journal, path_of
from quorate.servers.consensus.paxos.messages import (
    AdoptLog,
    AppendLog,
    Install,
    PaxosEntry,
    StoreDecided,
    StorePromise,
    Write,
)

State = tuple[int, int, int, int, tuple[PaxosEntry, ...]]


class Model:
    """The expected log."""

    def __init__(self) -> None:
        self.promised = self.accepted = self.base = 0
        self.entries: list[PaxosEntry] = []
        """The entries, starting at index 1."""

    def carry_out(self, write: Write) -> None:
        entries = self.entries
        if isinstance(write, StorePromise):
            self.promised = write.ballot
        elif isinstance(write, AdoptLog):
            self.promised = self.accepted = write.ballot
            entries[write.first - 1 :] = write.entries
        elif isinstance(write, AppendLog):
            entries += write.entries
        else:
            self.base = write.index
            entries += [PaxosEntry(0, b"by a snapshot")] * (write.index - len(entries))

    def state(self) -> State:
        return self.promised, self.accepted, self.base, len(self.entries), tuple(self.entries[self.base :])


def state_of(log: GroupLog) -> State:
    return log.promised, log.accepted, log.base, log.last, tuple(log.entries)


class Run:
    def __init__(self, seed: int) -> None:
        self.stream = RandomStream(seed, "journal")
        self.scheduler = Scheduler()
        self.files = VirtualFiles(RandomStream(seed, "files"))
        self.disk = VirtualDisk(self.scheduler, RandomStream(seed, "disk"), self.files, MILLISECOND)
        self.disk.on_step = self.stepped
        self.model = Model()
        self.states = [self.model.state()]
        self.reported = 0
        self.steps_left = -1
        self.alive = False
        self.lost = 0
        self.removed = 0

    def stepped(self, what: str) -> None:
        self.steps_left -= 1
        if self.steps_left == 0:
            self.crash()

    def crash(self) -> None:
        self.alive = False
        self.steps_left = -1
        self.disk.crash(power_lost=self.stream.chance(0.6))

    def run_until_crash(self) -> None:
        stream = self.stream
        self.disk.open(lambda call: call())
        self.alive = True
        self.journal = Journal(
            self.disk, segment=stream.choice((1000, 5000)), preallocate=stream.choice((0, 4096, 64 << 10))
        )
        found, _ = self.journal.recover()
        self.recovered(state_of(found))
        self.steps_left = stream.log_uniform(1, 100)
        for _ in range(stream.between(5, 40)):
            if self.alive:
                self.write()
                self.pass_time(stream.around(stream.choice((1, 1000, 5000)) * 1000))
        if self.alive:
            self.crash()

    def pass_time(self, delay: int) -> None:
        until = self.scheduler.now + delay
        self.scheduler.at(until, lambda: None)
        while self.alive and self.scheduler.now < until:
            self.scheduler.step()

    def recovered(self, state: State) -> None:
        assert state in self.states[self.reported :], "the state never existed or lacks an acknowledged write"
        at = self.reported + self.states[self.reported :].index(state)
        self.lost += len(self.states) - 1 - at
        # Until the journal is synced, a power loss may still undo part of the recovered state.
        self.states = self.states[self.reported : at + 1]
        self.reported = 0
        self.journal.settle(partial(self.done, len(self.states) - 1, self.journal))
        model = self.model
        model.promised, model.accepted, model.base, last, entries = state
        model.entries = [*[PaxosEntry(0, b"snapshot")] * model.base, *entries]
        assert len(model.entries) == last

    def write(self) -> None:
        """Write a batch. Each of its writes produces a state that a crash may leave behind."""
        writes: list[Write] = []
        for _ in range(self.stream.between(1, 4)):
            write = self.any_write()
            self.model.carry_out(write)
            self.states.append(self.model.state())
            writes.append(write)
        self.journal.write(writes, partial(self.done, len(self.states) - 1, self.journal))

    def done(self, count: int, journal: Journal, error: StorageError | None) -> None:
        assert error is None
        if journal is self.journal and self.alive:
            self.reported = max(self.reported, count)
            before = journal.segments
            journal.remove_old(lambda error: None)
            self.removed += before - journal.segments

    def any_write(self) -> Write:
        stream, model = self.stream, self.model
        kind = stream.between(0, 9)
        last, base = len(model.entries), model.base
        if kind == 0:
            return StorePromise(model.promised + stream.between(1, 9), 1)
        if kind == 1:
            first = stream.between(base + 1, last + 1)
            return AdoptLog(model.promised + 1, first, self.entries(stream.between(0, 5)), 1)
        if kind == 2:
            return Install(stream.between(base, last + stream.choice((0, 0, 5))), 1)
        return AppendLog(self.entries(stream.between(1, 3)), 1)

    def entries(self, count: int) -> tuple[PaxosEntry, ...]:
        stream = self.stream
        sizes = [stream.choice((0, 10, 100, 600, 3000)) for _ in range(count)]
        return tuple(PaxosEntry(0, bytes([stream.between(0, 255)]) * size) for size in sizes)


@pytest.mark.slow
@pytest.mark.parametrize("block", [*range(2), *(pytest.param(block, marks=pytest.mark.soak) for block in range(2, 4))])
def test_crash_leaves_prefix_with_all_acknowledged_writes(block: int) -> None:
    lost = removed = 0
    for seed in range(block * 100, block * 100 + 60):
        run = Run(seed)
        try:
            for _ in range(6):
                run.run_until_crash()
        except Exception as error:
            raise AssertionError(f"seed {seed}") from error
        lost += run.lost
        removed += run.removed
    assert lost > 100, "crashes must lose some writes"
    assert removed > 20, "segments must be removed"


class Files:
    """An in-memory disk without faults."""

    def __init__(self) -> None:
        self.scheduler = Scheduler()
        self.files = VirtualFiles(RandomStream(1, "files"))
        self.disk = VirtualDisk(self.scheduler, RandomStream(1, "disk"), self.files, MILLISECOND)

    def journal(self, writes: Sequence[Sequence[Write]] = (), **settings: int) -> Journal:
        self.disk.open(lambda call: call())
        journal = Journal(self.disk, preallocate=0, folder="data", **settings)
        journal.recover()
        for batch in writes:
            results: list[StorageError | None] = []
            journal.write(batch, results.append)
            while not results:
                self.scheduler.step()
            assert results == [None]
        return journal

    def recover(self) -> tuple[GroupLog, list[str]]:
        self.disk.open(lambda call: call())
        return Journal(self.disk, folder="data").recover()

    def change(self, offset: int, data: bytes, number: int = 1) -> None:
        content = self.files.file(path_of(number))
        content.write(offset, data)


def append(*payloads: bytes) -> AppendLog:
    return AppendLog(tuple(PaxosEntry(0, payload) for payload in payloads), 1)


def test_bit_flip_in_acknowledged_record_is_reported_as_corruption() -> None:
    files = Files()
    files.journal([[append(b"first")], [append(b"second")], [append(b"third")]])
    size = files.disk.size(path_of(1))
    for offset in range(HEADER.size, size):
        byte = files.disk.read(path_of(1), offset, 1)[0]
        files.change(offset, bytes([byte ^ 0x10]))
        with pytest.raises(CorruptionError, match=r"^data/journal/00000001: offset \d+: the record is invalid"):
            files.recover()
        files.change(offset, bytes([byte]))
    assert [entry.payload for entry in files.recover()[0].entries] == [b"first", b"second", b"third"]


def test_lost_sector_is_corruption_unless_in_last_write() -> None:
    files = Files()
    writes = [[append(bytes([number]) * 2000)] for number in range(1, 5)]
    files.journal(writes)
    size = files.disk.size(path_of(1))
    last = HEADER.size + RECORD.size + 48 + 1 + 3 * (RECORD.size + 8 + 5 + 2000 + 1)
    for sector in range(0, size, 512):
        offset = max(sector, HEADER.size)
        kept = files.disk.read(path_of(1), offset, 512 - offset % 512)
        files.change(offset, bytes(len(kept)))
        if sector + 512 <= last:
            with pytest.raises(CorruptionError, match="though it was durable"):
                files.recover()
        elif sector >= last:
            found, notes = files.recover()
            assert found.last == 3
            assert notes == [f"data/journal/00000001: torn record at offset {last}, cut"]
            return
        files.change(offset, kept)
    raise AssertionError("no sector lies in the last record alone")


def test_foreign_file_and_missing_segment_are_reported() -> None:
    files = Files()
    files.journal([[append(bytes(900))] for _ in range(6)], segment=1000)
    assert len(files.disk.list(FOLDER)) == 6
    files.files.file(path_of(1)).write(0, b"something")
    with pytest.raises(UsageError, match="data/journal/00000001 is not a journal"):
        files.recover()
    files = Files()
    files.journal([[append(bytes(900))] for _ in range(6)], segment=1000)
    results: list[StorageError | None] = []
    files.disk.submit([Remove(path_of(2))], results.append)
    while not results:
        files.scheduler.step()
    with pytest.raises(CorruptionError, match=r"data/journal/00000003: offset 0: the preceding segment 2 is missing"):
        files.recover()


def test_multi_record_adoption_is_atomic(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.servers.consensus.paxos.journal.PART_BYTES", 1000)
    files = Files()
    files.journal([[append(b"old", b"chosen")]])
    before = files.disk.size(path_of(1))
    entries = tuple(PaxosEntry(0, bytes([number]) * 600) for number in range(1, 8))
    journal = files.journal([[AdoptLog(7 << 16 | 1, 2, entries, 1)]])
    found, _ = files.recover()
    assert found.entries == [PaxosEntry(0, b"old"), *entries]
    assert found.accepted == 7 << 16 | 1
    # The end of the adoption is lost. None of it is recovered, and its remains do not affect the next adoption.
    size = files.disk.size(path_of(1))
    cut = size - 512
    files.change(cut, bytes(size - cut))
    found, notes = files.recover()
    assert len(notes) == 1
    assert found.entries == [PaxosEntry(0, b"old"), PaxosEntry(0, b"chosen")]
    assert before < size
    del journal
    files.journal([[AdoptLog(9 << 16 | 1, 2, entries[:1], 1)]])
    assert files.recover()[0].entries == [PaxosEntry(0, b"old"), entries[0]]


@pytest.mark.parametrize("kept", [0, 1, 40, RECORD.size + 40, RECORD.size + 41, RECORD.size + 47])
def test_segment_is_valid_only_with_a_complete_state(kept: int) -> None:
    """A crash tears the head of a new segment. Later writes must not lose the state."""
    files = Files()
    files.journal([[StorePromise(7, 1), append(bytes(600))]])
    files.journal([[append(b"next")]], segment=500)
    assert files.disk.list(FOLDER) == ["00000001", "00000002"]
    cut = HEADER.size + kept
    files.change(cut, bytes(files.disk.size(path_of(2)) - cut), 2)
    journal = files.journal([[append(b"again")], [Install(2, 3)]], segment=500)
    results: list[StorageError | None] = []
    journal.remove_old(results.append)
    while not results:
        files.scheduler.step()
    assert files.disk.list(FOLDER) == ["00000002"]
    found, _ = files.recover()
    assert (found.promised, found.base, found.last) == (7, 2, 2)


def test_journal_truncated_before_its_durable_end_is_corruption() -> None:
    files = Files()
    durable_end = files.journal([[append(b"first")], [append(b"second")]]).durable_end()
    assert Journal(files.disk).recover(durable_end)[0].last == 2
    size = files.disk.size(path_of(1))
    for cut in reversed(range(size)):
        files.change(cut, bytes(size - cut))
        files.disk.open(lambda call: call())
        with pytest.raises(CorruptionError, match=rf"journal/00000001: offset \d+: .* durable up to offset {size}"):
            Journal(files.disk).recover(durable_end)


# ---- The order of writes and syncs


def started(disk: ManualDisk, segment: int = 1 << 20) -> Journal:
    journal = Journal(disk, segment=segment, preallocate=0)
    journal.recover()
    return journal


def test_segment_starts_only_when_the_earlier_ones_are_durable_and_writes_keep_their_order() -> None:
    disk = ManualDisk()
    journal = started(disk, segment=1000)
    for payload in (bytes(1000), b"second"):
        journal.write([append(payload)], lambda error: journal.write([append(b"last")], lambda error: None))
    assert journal.segments == 1
    disk.work()
    assert [entry.payload for entry in Journal(disk).recover()[0].entries[1:]] == [b"second", b"last", b"last"]


def test_waiting_writes_start_one_segment_at_a_time() -> None:
    disk = ManualDisk()
    journal = started(disk, segment=1000)
    segments: list[int] = []
    for _ in range(3):
        journal.write([append(bytes(1000))], lambda error: segments.append(journal.segments))
    disk.work()
    assert segments == [1, 2, 3]


def test_torn_tail_is_cut_durably_before_the_next_write() -> None:
    files = Files()
    files.journal([[append(b"first")], [append(bytes(100))]])
    files.files.file(path_of(1)).resize(files.disk.size(path_of(1)) - 1)
    disk, steps = ManualDisk(files.files), list[str]()
    disk.on_step = steps.append
    disk.submit([], lambda error: None)  # a busy disk puts everything that follows in one batch
    started(disk).write([append(b"next")], lambda error: None)
    disk.work()
    assert steps.index("truncated") < steps.index("synced") < steps.index("write")


def test_late_record_of_an_older_snapshot_does_not_lower_the_base() -> None:
    files = Files()
    files.journal([[append(b"a", b"b", bytes(1000)), Install(2, 1), Install(1, 1)]] * 2, segment=1000)
    assert files.recover()[0].base == 2


def test_recovered_journal_settles_when_its_file_and_its_name_are_durable() -> None:
    files = Files()
    files.journal([[append(b"first")]])
    disk = ManualDisk()
    disk.make_folder(FOLDER)
    disk.files.get_or_create(path_of(1)).write(0, files.disk.read(path_of(1)))
    survivors: list[VirtualFiles] = []
    started(disk).settle(lambda error: survivors.append(after_power_loss(disk.files)))
    disk.work()
    assert Journal(ManualDisk(survivors[0])).recover()[0].last == 1


def test_failed_write_does_not_advance_the_durable_end() -> None:
    disk = ManualDisk()
    journal = started(disk)
    disk.files.syncs_to_fail = 1
    journal.write([append(b"lost")], lambda error: None)
    disk.work()
    assert not journal.is_on_disk
    assert Journal(ManualDisk()).recover(journal.durable_end())[0].last == 0


def three_segments() -> tuple[Files, Journal]:
    """Return a journal with one entry in each of three segments."""
    files = Files()
    return files, files.journal([[append(bytes(1000))] for _ in range(3)], segment=1000)


def test_durable_end_follows_the_journal_into_a_new_segment() -> None:
    files, journal = three_segments()
    assert Journal(files.disk).recover(journal.durable_end())[0].last == 3
    files.files.remove(path_of(3))
    with pytest.raises(CorruptionError, match="superblock"):
        Journal(files.disk).recover(journal.durable_end())


def test_segment_numbers_are_hexadecimal() -> None:
    files = Files()
    files.journal([[append(bytes(100))] for _ in range(17)], segment=100)
    assert files.recover()[0].last == 17


@pytest.mark.parametrize(
    ("size", "message"), [(0, "no records"), (HEADER.size, "no records"), (500, "incomplete record")]
)
def test_only_the_newest_segment_may_be_torn(size: int, message: str) -> None:
    files, _ = three_segments()
    files.files.file(path_of(2)).resize(size)
    with pytest.raises(CorruptionError, match=f"{message}.*and there is a later segment"):
        files.recover()


def test_older_segment_that_lost_whole_records_is_corruption() -> None:
    files, _ = three_segments()
    files.files.file(path_of(2)).resize(HEADER.size + RECORD.size + 48 + 1)
    with pytest.raises(CorruptionError, match="does not match the earlier segments"):
        files.recover()


def test_oldest_segment_must_not_be_missing_without_a_snapshot() -> None:
    files, _ = three_segments()
    files.files.remove(path_of(1))
    with pytest.raises(CorruptionError, match="entries 1 to 1 are missing"):
        files.recover()


def test_segment_without_its_state_is_corruption() -> None:
    """The member would lose its promise when the earlier segments are removed."""
    files = Files()
    files.journal([[append(bytes(1000)), StorePromise(7, 1)], [append(b"next")]], segment=1000)
    rest = files.disk.read(path_of(2), HEADER.size + RECORD.size + 48 + 1)
    files.files.file(path_of(2)).resize(HEADER.size)
    files.change(HEADER.size, rest, 2)
    with pytest.raises(CorruptionError, match="the STATE record is missing"):
        files.recover()


@pytest.mark.parametrize(("version", "problem"), [(3, "of format 3, expected format 5"), (6, "has format version 6")])
def test_journal_of_another_format_is_refused(version: int, problem: str) -> None:
    files, _ = three_segments()
    files.change(8, version.to_bytes(4))
    with pytest.raises(UsageError, match=problem):
        files.recover()


def test_segment_of_version_4_is_read_and_not_extended() -> None:
    files = Files()
    files.journal([[append(b"old")]])
    files.change(8, (4).to_bytes(4))
    before = files.disk.read(path_of(1))
    assert files.journal([[append(b"new")], [append(b"newer")]]).segments == 2
    assert files.disk.read(path_of(1)) == before
    assert HEADER.unpack_from(files.disk.read(path_of(2)))[1] == 5
    assert [entry.payload for entry in files.recover()[0].entries] == [b"old", b"new", b"newer"]


@pytest.mark.parametrize("source", [1, 3])
def test_copy_of_another_segment_is_corruption(source: int) -> None:
    files, _ = three_segments()
    files.change(0, files.disk.read(path_of(source)), 2)
    with pytest.raises(CorruptionError, match=f"its header names segment {source}"):
        files.recover()


def records(writes: Sequence[Write]) -> tuple[bytes, list[bytes]]:
    """Return the header and the records of a segment with these writes."""
    files = Files()
    files.journal([writes])
    data, found = files.disk.read(path_of(1), HEADER.size), []
    while data:
        size = RECORD.size + RECORD.unpack_from(data)[0] + 1
        found.append(data[:size])
        data = data[size:]
    return files.disk.read(path_of(1), 0, HEADER.size), found


@pytest.mark.parametrize(
    ("order", "recovered"),
    [
        ("append1 append2 part1 part2 adopt", b"abcd"),
        ("append1 append2 part1 part2", b"ab"),
        ("append1 append2 part1 part1 part2 adopt", b"abcd"),
        ("append2", None),
        ("append1 append1", None),
        ("append1 part1 part2 adopt", None),
        ("append1 append2 part2", None),
        ("append1 append2 part1 part2 part2", None),
        ("append1 append2 part1 adopt", None),
    ],
)
def test_missing_or_repeated_record_is_corruption(
    order: str, recovered: bytes | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only an adoption that a crash has interrupted may be incomplete, and may start again."""
    monkeypatch.setattr("quorate.servers.consensus.paxos.journal.PART_BYTES", 1)
    header, found = records([append(b"a"), append(b"b"), AdoptLog(7, 3, append(b"c", b"d").entries, 1)])
    named = dict(zip(("state", "append1", "append2", "part1", "part2", "adopt"), found, strict=True))
    disk = ManualDisk()
    disk.make_folder(FOLDER)
    disk.files.get_or_create(path_of(1)).write(0, header + b"".join(named[name] for name in ("state", *order.split())))
    if recovered is None:
        with pytest.raises(CorruptionError):
            Journal(disk).recover()
    else:
        assert b"".join(entry.payload for entry in Journal(disk).recover()[0].entries) == recovered


def forged(kind: int, body: bytes) -> bytes:
    """Return a record with valid checksums."""
    head = RECORD.pack(len(body), kind, 0, crc32(body), 0)[:-4]
    return head + crc32(head).to_bytes(4) + body + b"\xff"


@pytest.mark.parametrize(
    ("kind", "body", "problem"),
    [
        (journals.DECIDED, (2).to_bytes(8), "entry 2 is chosen, but the log ends at 1"),
        (9, bytes(40), "a record of unknown kind 9"),
        (journals.PROMISE, bytes(7), "8 bytes"),
        (journals.APPEND, (2).to_bytes(8) + b"\0", "shorter than its header"),
    ],
    ids=["decided", "kind", "promise", "append"],
)
def test_record_with_valid_checksums_and_invalid_content_is_corruption(kind: int, body: bytes, problem: str) -> None:
    files = Files()
    files.journal([[append(b"first")]])
    files.change(files.disk.size(path_of(1)), forged(kind, body))
    with pytest.raises(CorruptionError, match=problem):
        files.recover()


@pytest.mark.parametrize(
    ("write", "state"),
    [
        (StorePromise(7, 1), (7, 0, 0, 1, 0)),
        (AdoptLog(7, 1, (), 1), (7, 7, 0, 0, 0)),
        (Install(5, 1), (0, 0, 5, 5, 0)),
        (StoreDecided(1), (0, 0, 0, 1, 1)),
    ],
)
def test_next_segment_starts_with_the_result_of_each_write(write: Write, state: tuple[int, ...]) -> None:
    files = Files()
    files.journal([[append(b"first"), write], [StoreDecided(state[4])]], segment=1)
    log, notes = files.recover()
    assert (log.promised, log.accepted, log.base, log.last, log.decided) == state
    assert (files.disk.exists(path_of(2)), notes) == (True, [])


def test_segment_stays_until_a_snapshot_covers_it() -> None:
    disk = ManualDisk()
    journal = started(disk, segment=1)
    needed = []
    for writes in ([append(b"a", b"b")], [Install(1, 1)], [Install(2, 1)]):
        journal.write(writes, lambda error: None)
        disk.work()
        journal.remove_old(lambda error: None)
        disk.work()
        needed.append((journal.needs_oldest, disk.exists(path_of(1))))
    assert needed == [(False, True), (True, True), (False, False)]


def test_adoption_may_replace_entries_of_a_removed_segment() -> None:
    files = Files()
    adopted = (PaxosEntry(0, b"x"), PaxosEntry(0, b"y"))
    writes: list[Write] = [append(b"a", b"b"), AdoptLog(7, 1, adopted, 1)]
    files.journal([[write] for write in writes], segment=1)
    files.files.remove(path_of(1))
    log = files.recover()[0]
    assert (log.start, tuple(log.entries)) == (0, adopted)


def test_unsynced_bytes_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journals, "UNSYNCED_LIMIT", 1000)
    disk = ManualDisk()
    journal = started(disk)
    submitted: list[disks.Done] = []
    monkeypatch.setattr(disk, "submit", lambda operations, done: submitted.append(done))
    for _ in range(3):
        journal.write([append(bytes(400))], lambda error: None)
    assert len(submitted) == 2
    submitted[0](None)
    assert len(submitted) == 3


def test_each_segment_grows_in_steps_and_is_on_disk_after_its_first_write() -> None:
    disk = ManualDisk()
    journal = Journal(disk, segment=10_000, preallocate=8192)
    journal.recover()
    settled: list[StorageError | None] = []
    journal.settle(settled.append)
    disk.work()
    assert (settled, journal.is_on_disk, disk.list(FOLDER)) == ([None], False, [])
    sizes = []
    for size in (100, 5000, 5000, 100):
        journal.write([append(bytes(size))], lambda error: None)
        disk.work()
        sizes.append((disk.size(path_of(journal.segments)), journal.is_on_disk))
    assert sizes == [(8192, True), (16384, True), (16384, True), (8192, True)]


def test_other_files_in_the_folder_are_ignored() -> None:
    files = Files()
    files.journal([[append(b"first")]])
    for name in ("cafe", "lostfile"):
        files.files.execute(disks.Write(f"{FOLDER}/{name}", 0, [b"x"]))
    assert files.recover()[0].last == 1


@pytest.mark.parametrize(
    ("content", "notes"),
    [
        (bytes(16), []),
        (bytes(16) + b"x", ["journal/00000002: no header, cut"]),
        (HEADER.pack(journals.MAGIC, journals.VERSION, 2), []),
    ],
    ids=["zeros", "lost header", "only a header"],
)
def test_segment_that_never_became_durable_is_replaced_by_the_next_write(content: bytes, notes: list[str]) -> None:
    files = Files()
    files.journal([[append(b"first")]])
    files.files.execute(disks.Write(path_of(2), 0, [content]))
    disk = ManualDisk(files.files)
    journal = Journal(disk, preallocate=0)
    assert journal.recover()[1] == notes
    disk.work()
    assert not disk.exists(path_of(2))
    journal.write([append(b"second")], lambda error: None)
    disk.work()
    assert (disk.exists(path_of(2)), files.recover()[0].last) == (True, 2)


def test_short_file_of_another_format_is_refused() -> None:
    files = Files()
    files.journal()
    files.files.execute(disks.Write(path_of(1), 0, [journals.MAGIC + b"\1"]))
    with pytest.raises(UsageError, match="is not a journal"):
        files.recover()


def test_recovered_log_starts_after_the_snapshot_even_if_an_adoption_starts_before_it() -> None:
    files = Files()
    adopted = append(b"a", b"b", b"c").entries
    files.journal([[Install(2, 1), AdoptLog(7, 1, adopted, 1)]])
    log = files.recover()[0]
    assert (log.start, tuple(log.entries)) == (2, adopted[2:])
