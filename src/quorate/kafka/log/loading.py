"""Opening one partition's folder, as Kafka's LogLoader does it: ours, or one that Kafka wrote.

1. What a compaction or a deletion has left half done is ended or undone (``.deleted``, ``.cleaned``, ``.swap``).
2. After a clean stop, indexes and checkpoints are believed. After any other end, every batch from the recovery point's segment on is read and its CRC checked. The log ends before
   the first one that is damaged; what is behind it is removed. Indexes, leader epochs and producers' states are made anew from what was read.

The leader epochs from there on are taken from the batches alone. Kafka keeps those of the checkpoint file, which may be of batches that were lost.
"""

from collections.abc import Generator
from functools import partial
from logging import getLogger
from typing import Any, Final

from quorate.kafka.log.aborted import ENTRY_SIZE as ABORTED_ENTRY_SIZE
from quorate.kafka.log.aborted import pack_aborted
from quorate.kafka.log.checkpoints import unpack_epochs
from quorate.kafka.log.epochs import LeaderEpochs
from quorate.kafka.log.identity import id_from, id_text
from quorate.kafka.log.names import (
    ABORTED,
    CLEANED,
    DELETED,
    EPOCHS,
    INDEX,
    LOG,
    METADATA,
    SEGMENT_FILES,
    SNAPSHOT,
    SWAP,
    TEMPORARY,
    TIME_INDEX,
    base_of,
    folder_of,
    path_of,
)
from quorate.kafka.log.partition import PartitionLog
from quorate.kafka.log.producers import ProducerStates
from quorate.kafka.log.scanning import Scan, recover, reopen, restore_producers
from quorate.kafka.log.segment import INDEX_ENTRY, TIME_ENTRY, Segment
from quorate.kafka.log.settings import LogSettings
from quorate.kafka.log.volume import Step, Steps, Volume
from quorate.storage.disk import Allocate, Operation, Remove, Rename, Truncate, Write

log = getLogger(__name__)

_NOWHERE: Final = 1 << 63


class Known:
    """What the directory's checkpoints say of a log. ``clean``: the process before this one ended as it should. ``cleaned``: up to which offset the log was compacted, -1 for never."""

    __slots__ = ("clean", "cleaned", "high_watermark", "recovery_point", "start_offset")

    def __init__(self, clean: bool, recovery_point: int, start_offset: int, high_watermark: int, cleaned: int) -> None:
        self.clean = clean
        self.cleaned = cleaned
        self.recovery_point = recovery_point
        self.start_offset = start_offset
        self.high_watermark = high_watermark


Loading = Generator[Step, Any, PartitionLog]


def load(volume: Volume, topic: str, partition: int, settings: LogSettings, known: Known) -> Loading:
    """Raises StorageError."""
    folder = folder_of(topic, partition)
    names = volume.disk.list(folder)
    if any(name.endswith((DELETED, CLEANED, SWAP, TEMPORARY)) for name in names):
        yield from _end_what_was_begun(volume, folder, names)
        names = volume.disk.list(folder)
    epochs = _read_epochs(volume, folder)
    snapshots = _bases(names, SNAPSHOT)
    segments = [Segment(folder, base, settings.index_interval_bytes) for base in _bases(names, LOG)]
    repairs: list[Operation] = []
    damaged = _first_to_recover(segments, names, known, epochs)
    epochs = epochs or LeaderEpochs()
    for number in range(min(damaged, len(segments) - 1)):
        yield from _trust(volume, segments[number], segments[number + 1].base)
    if damaged < len(segments):
        # what is read again may not be synced, nor what is repaired
        recovery_point = min(known.recovery_point, segments[damaged].base)
        dense_from = recovery_point
        if known.cleaned >= 0:
            # Compaction leaves gaps between segments, but never behind the recovery point (``cleaner``). Kafka's may, up to where its checkpoint says.
            dense_from = max(known.recovery_point, known.cleaned) if known.recovery_point else _NOWHERE
        producers = yield from _recover(volume, segments, damaged, snapshots, epochs, dense_from, repairs)
        end = segments[-1].recent_from if not segments[-1].lasts else segments[-1].lasts[-1] + 1
    elif segments:
        recovery_point = segments[-1].base
        end = yield from reopen(volume, segments[-1], volume.disk.size(segments[-1].path))
        segments[-1].aborted = _size(volume, segments[-1], ABORTED) // ABORTED_ENTRY_SIZE
        producers = ProducerStates()
        if snapshots:  # or Kafka's producers never needed any
            producers = yield from restore_producers(volume, folder, segments, snapshots, end)
    if not segments or end < known.start_offset:
        for segment in segments:
            log.warning("%s: removed, the log starts at %d", segment.path, known.start_offset)
            repairs += [Remove(path_of(folder, segment.base, suffix)) for suffix in SEGMENT_FILES]
        recovery_point = end = known.start_offset
        segments = [Segment(folder, end, settings.index_interval_bytes)]
        producers = ProducerStates()
        repairs += [Remove(path_of(folder, snapshot, SNAPSHOT)) for snapshot in snapshots]
        snapshots = []
        repairs.append(Allocate(segments[0].path, 0))
    useful = {segment.base for segment in segments} | {max([each for each in snapshots if each <= end], default=end)}
    for snapshot in [snapshot for snapshot in snapshots if snapshot not in useful]:
        snapshots.remove(snapshot)
        repairs.append(Remove(path_of(folder, snapshot, SNAPSHOT)))
    if repairs:
        yield volume.submit(*repairs)
    if settings.flush_messages == 1:
        # a process that was killed leaves what it wrote, but maybe not synced
        for segment in segments[damaged:]:
            yield volume.flush(segment.path)
        for path in (f"{folder}/{METADATA}", folder, ""):
            yield volume.flush(path)
    first = Scan(volume, segments[0].path, 0, segments[0].size)
    yield from first.next()
    if first.batch is not None and first.batch.max_timestamp < volume.env.wall_ms() - volume.producer_expiration_ms:
        producers.forgotten = True  # one that was silent since then would be in no snapshot
    epochs.cut_end(end)
    start = max(known.start_offset, segments[0].base)
    epochs.cut_start(start)
    loaded = PartitionLog(
        volume,
        topic,
        partition,
        _read_topic_id(volume, folder),
        settings,
        segments,
        start,
        end,
        recovery_point,
        max(start, min(known.high_watermark, end)),
        epochs,
        producers,
        snapshots,
    )
    loaded.touched = damaged < len(segments) or bool(repairs)
    if known.cleaned >= 0 and recovery_point < loaded.segment.base:
        # the next start must not take the gaps for damage
        yield partial(loaded.flushed, loaded.segment.base)
    return loaded


def _bases(names: list[str], suffix: str) -> list[int]:
    return sorted([base for name in names if name.endswith(suffix) and (base := base_of(name)) is not None])


def _first_to_recover(segments: list[Segment], names: list[str], known: Known, epochs: LeaderEpochs | None) -> int:
    """The number of the first segment whose indexes cannot be believed; as many as there are if all can."""
    first = len(segments)
    if epochs is None:
        first = 0
    elif not known.clean:
        first = max(first - 1, 0)
        while first and segments[first].base > known.recovery_point:
            first -= 1
    present = set(names)
    for number, segment in enumerate(segments[:first]):
        if not all(f"{segment.base:020d}{suffix}" in present for suffix in (INDEX, TIME_INDEX)):
            log.warning("%s has no index: this segment and those behind it are read", segment.path)
            return number
    return first


def _trust(volume: Volume, segment: Segment, following: int) -> Steps:
    """A segment that others follow."""
    disk = volume.disk
    segment.size = disk.size(segment.path)
    segment.recent_from = following
    saved, times, aborted = (_size(volume, segment, suffix) for suffix in (INDEX, TIME_INDEX, ABORTED))
    segment.aborted = aborted // ABORTED_ENTRY_SIZE
    count = times // TIME_ENTRY.size
    newest, relative = -1, 0
    if count:
        last = yield volume.read(
            path_of(segment.folder, segment.base, TIME_INDEX), (count - 1) * TIME_ENTRY.size, TIME_ENTRY.size
        )
        newest, relative = TIME_ENTRY.unpack(last)
    segment.restore(saved // INDEX_ENTRY.size, 0, count, newest, segment.base + relative)


def _size(volume: Volume, segment: Segment, suffix: str) -> int:
    path = path_of(segment.folder, segment.base, suffix)
    return volume.disk.size(path) if volume.disk.exists(path) else 0


def _recover(
    volume: Volume,
    segments: list[Segment],
    first: int,
    snapshots: list[int],
    epochs: LeaderEpochs,
    dense_from: int,
    repairs: list[Operation],
) -> Generator[Step, Any, ProducerStates]:
    """Read the segments from ``first`` on. Those behind a damaged one are taken out of ``segments``.

    ``dense_from``: behind this offset each segment begins where the last one ends. Else a part was lost when the disk failed, and what follows has to come from the leader again.
    """
    base, folder = segments[first].base, segments[first].folder
    epochs.cut_end(base)
    for snapshot in [snapshot for snapshot in snapshots if snapshot > base]:
        snapshots.remove(snapshot)
        repairs.append(Remove(path_of(folder, snapshot, SNAPSHOT)))
    producers = yield from restore_producers(volume, folder, segments[:first], snapshots, base)
    end = base
    for number in range(first, len(segments)):
        segment = segments[number]
        if segment.base < end or (number > first and max(end, dense_from) < segment.base):
            # it was cut off, and that was lost with the power; or something is missing before it
            _drop(segments, number, repairs)
            break
        size = volume.disk.size(segment.path)
        if number > first:
            snapshots.append(segment.base)
            repairs.append(Write(path_of(folder, segment.base, SNAPSHOT), 0, [producers.pack()]))
        aborted = yield from recover(volume, segment, size, epochs, producers)
        repairs += [Remove(path_of(folder, segment.base, suffix)) for suffix in (INDEX, TIME_INDEX, ABORTED)]
        if aborted:
            repairs.append(Write(path_of(folder, segment.base, ABORTED), 0, [pack_aborted(aborted)]))
            segment.aborted = len(aborted)
        if segment.size < size:
            log.warning("%s: cut at byte %d of %d, where no whole batch begins", segment.path, segment.size, size)
            repairs.append(Truncate(segment.path, segment.size))
            _drop(segments, number + 1, repairs)
            break
        end = segment.lasts[-1] + 1 if segment.lasts else segment.recent_from
    for segment in segments[first:-1]:
        repairs += segment.finish()
    return producers


def _drop(segments: list[Segment], number: int, repairs: list[Operation]) -> None:
    """The log ends before the segment of this number."""
    for segment in segments[number:]:
        log.warning("%s: removed, the log ends before it", segment.path)
        repairs += [Remove(path_of(segment.folder, segment.base, suffix)) for suffix in SEGMENT_FILES]
    del segments[number:]


def _end_what_was_begun(volume: Volume, folder: str, names: list[str]) -> Steps:
    """Remove what was to be removed. Compacted segments that were whole take their place, and those they were made of go."""
    unfinished = min([base_of(name) or 0 for name in names if name.endswith(CLEANED)], default=None)
    swaps = []
    operations: list[Operation] = []
    for name in names:
        if name.endswith(SWAP) and (unfinished is None or (base_of(name) or 0) < unfinished):
            swaps.append(name)
        elif name.endswith((DELETED, CLEANED, SWAP, TEMPORARY)):
            operations.append(Remove(f"{folder}/{name}"))
    replaced = [name for name in swaps if name.endswith(LOG + SWAP)]
    if replaced:
        begin = min([base_of(name) or 0 for name in replaced])
        end = begin
        for name in replaced:
            path = f"{folder}/{name}"
            scan = Scan(volume, path, 0, volume.disk.size(path))
            yield from scan.next()
            while scan.batch is not None:
                end = max(end, scan.batch.next_offset)
                yield from scan.next()
        for name in names:
            base = base_of(name)
            if name.endswith((*SEGMENT_FILES, SNAPSHOT)) and base is not None and begin <= base < end:
                operations.append(Remove(f"{folder}/{name}"))
    operations += [Rename(f"{folder}/{name}", f"{folder}/{name.removesuffix(SWAP)}") for name in swaps]
    yield volume.submit(*operations)


def _read_epochs(volume: Volume, folder: str) -> LeaderEpochs | None:
    """None if the file is damaged."""
    path = f"{folder}/{EPOCHS}"
    if not volume.disk.exists(path):
        return LeaderEpochs()
    entries = unpack_epochs(volume.disk.read(path))
    return None if entries is None else LeaderEpochs(entries)


def pack_topic_id(topic_id: bytes) -> bytes:
    """The content of ``partition.metadata``, which ends without a newline."""
    return f"version: 0\ntopic_id: {id_text(topic_id)}".encode()


def _read_topic_id(volume: Volume, folder: str) -> bytes:
    """Zeros if it is not there, as after a loss of power right after the partition was made."""
    path = f"{folder}/{METADATA}"
    if volume.disk.exists(path):
        _, found, text = volume.disk.read(path).decode("ascii", "replace").partition("topic_id: ")
        if found:
            try:
                return id_from(text.strip())
            except ValueError:
                log.warning("%s makes no sense", path)
    return bytes(16)
