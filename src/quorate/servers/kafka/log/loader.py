"""The loader of one partition's directory, written by Quorate or by Kafka (Kafka's ``LogLoader``).

1. An interrupted compaction or deletion is completed or undone (``.deleted``, ``.cleaned``, ``.swap``).
2. Synced segments are compared with the manifest, or trusted if the directory has none.
3. From the first segment that is not synced or does not match, ``recovery`` reads every batch. It skips that segment's
   synced prefix if the files agree with the manifest.
4. The repairs that recovery has collected are written, and unused files are removed.
5. The log end offset is compared with the offsets in the manifest and the checkpoints. A log that has become shorter is
   *incomplete*.

Leader epochs after the recovery point are taken only from the batches. Kafka keeps those of the checkpoint file, which
may belong to lost batches.
"""

from collections.abc import Generator
from contextlib import suppress
from functools import partial
from itertools import pairwise
from logging import INFO, WARNING, getLogger
from typing import Any, Final, NamedTuple

from quorate.common.disk import Allocate, Operation, Remove, Rename, Truncate
from quorate.servers.kafka.log.checkpoints import unpack_epochs
from quorate.servers.kafka.log.damage import Damage, DamageError
from quorate.servers.kafka.log.file_names import (
    ABORTED,
    CLEANED,
    DAMAGED,
    DELETED,
    EPOCHS,
    INDEX,
    LOG,
    MANIFEST,
    METADATA,
    SEGMENT_FILES,
    SNAPSHOT,
    SWAP,
    TAIL,
    TEMPORARY,
    TIME_INDEX,
    WRITTEN_EPOCH,
    base_of,
    path_of,
)
from quorate.servers.kafka.log.files.evidence import LogEvidence
from quorate.servers.kafka.log.files.log_files import LoadedLog
from quorate.servers.kafka.log.leader_epoch_cache import LeaderEpochCache
from quorate.servers.kafka.log.manifest import Manifest, SegmentSummary, unpack_evidence, unpack_manifest
from quorate.servers.kafka.log.meta_properties import id_from, id_text
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.producer_state import ProducerStateManager
from quorate.servers.kafka.log.reader import missing
from quorate.servers.kafka.log.recovery import LogRecovery
from quorate.servers.kafka.log.scanner import (
    SegmentScanner,
    file_size,
    first_time,
    read_snapshot,
    reopen,
    restore_producers,
)
from quorate.servers.kafka.log.segment import INDEX_ENTRY, TIME_ENTRY, LogSegment
from quorate.servers.kafka.log.settings import LogConfig
from quorate.servers.kafka.log.transaction_index import ENTRY_SIZE as ABORTED_ENTRY_SIZE
from quorate.servers.kafka.log.volume import Step, Steps, Volume
from quorate.servers.kafka.protocol.checksum import crc32c

log = getLogger(__name__)

_UNBOUNDED: Final = 1 << 63


class CheckpointedState(NamedTuple):
    """A log's entries in the directory's checkpoint files. Those have no checksums, so the manifest has priority."""

    clean: bool
    """Whether the log was closed cleanly in this directory."""
    recovery_point: int
    start_offset: int
    high_watermark: int
    cleaned: int
    """The log was compacted up to this offset, or -1 if it was never compacted."""


def load(
    volume: Volume, topic: str, partition: int, settings: LogConfig, known: CheckpointedState, folder: str
) -> Generator[Step, Any, PartitionLog]:
    """Open the log, and repair its files where a crash explains their state. Raises StorageError."""
    names = volume.disk.list(folder)
    if any(name.endswith((CLEANED, SWAP, TEMPORARY)) for name in names):
        yield from _complete_interrupted_swaps(volume, folder, names)
        names = volume.disk.list(folder)
    volume.set_aside.update(f"{folder}/{name}" for name in names if name.endswith(DAMAGED) and not name.endswith(TAIL))
    loader = _LogLoader(volume, folder, names, settings, known)
    yield from loader.find_segments()
    yield from loader.open_synced_segments()
    recovery = yield from loader.recover_unsynced_segments()
    yield from loader.repair_files(recovery)
    state = yield from loader.loaded_state(recovery)
    loaded = PartitionLog(volume, topic, partition, _read_topic_id(volume, folder), settings, state)
    yield from loader.finish(loaded, recovery)
    return loaded


class _LogLoader:
    """The steps of ``load``, in order. The attributes hold the findings that each step passes on to the later ones."""

    def __init__(
        self, volume: Volume, folder: str, names: list[str], settings: LogConfig, known: CheckpointedState
    ) -> None:
        self._volume = volume
        self._folder = folder
        self._names = names
        self._settings = settings
        self._known = known
        self._file_epochs = _read_epochs(volume, folder)
        self._stored = _read_manifest(volume, folder)
        self._manifest = self._stored or Manifest(
            known.start_offset, known.recovery_point, known.cleaned, _UNBOUNDED, epochs=tuple(self._file_epochs or ())
        )
        """The stored manifest, or else one with the values of Kafka's checkpoints."""
        self._synced = _UNBOUNDED if known.clean else self._manifest.recovery_point
        """The offset before which the log was durable."""
        self._epochs = LeaderEpochCache([*self._manifest.epochs])
        self._snapshots = _bases(names, SNAPSHOT)
        self._bases = _bases(names, LOG)
        self._segments: list[LogSegment] = []
        self._start_offset = 0
        self._recovery_point = 0
        self._trusted = 0
        """The number of segments at the log's start that were opened from their indexes, and need no recovery."""
        self._prefix_batches: int | None = None
        """The number of batches in the manifest's synced prefix, or None if that prefix was not confirmed."""
        self._written_epoch, self._epoch_start, self._gaps_end = -1, 0, _UNBOUNDED
        """The content of the file ``WRITTEN_EPOCH``. See ``LogEvidence``."""
        self._repaired = False

    def find_segments(self) -> Steps:
        """Determine the log start offset and the segments, which are not opened yet."""
        self._start_offset = yield from _start_offset(
            self._volume, self._folder, self._manifest, self._known, self._names, self._bases
        )
        self._segments = [LogSegment(self._folder, base, self._settings.index_interval_bytes) for base in self._bases]

    def open_synced_segments(self) -> Steps:
        """Open the segments that were durable and still match the manifest."""
        # If the manifest and ``leader-epoch-checkpoint`` are both missing, only the batches have the leader epochs, so
        # recovery must read all segments.
        if self._stored is not None or self._file_epochs is not None:
            prefix = self._manifest.synced_prefix
            end = self._synced if self._known.clean or prefix is None else prefix.base
            self._trusted = yield from _open_synced(self._volume, self._segments, self._stored, end)
        self._manifest = _with_gaps_checked(self._volume, self._manifest, self._known, self._segments[self._trusted :])

    def recover_unsynced_segments(self) -> Generator[Step, Any, LogRecovery]:
        """Read the other segments batch by batch. The result has the producer state, the damage and the repairs."""
        segments, snapshots = self._segments, self._snapshots
        recovery = self._new_recovery()
        producers = yield from self._skip_synced_prefix()
        if self._trusted < len(segments):
            yield from recovery.run(self._trusted, producers)
        elif segments and (snapshots or self._stored):  # Kafka writes no snapshot for a log without producers
            recovery.producers = yield from restore_producers(
                self._volume, segments, snapshots, segments[-1].end, recovery.damages
            )
        if segments and segments[-1].end >= self._start_offset:
            self._recovery_point = min(self._synced, self._first_unsynced().base_offset)
        else:
            self._begin_empty_log(recovery)
        return recovery

    def _new_recovery(self) -> LogRecovery:
        if WRITTEN_EPOCH in self._names:
            evidence = unpack_evidence(self._volume.disk.read(f"{self._folder}/{WRITTEN_EPOCH}"))
            if evidence is not None:
                self._written_epoch, self._epoch_start, self._gaps_end = evidence
        manifest = self._manifest
        return LogRecovery(
            self._volume,
            self._segments,
            self._snapshots,
            self._epochs,
            self._synced,
            written_from=manifest.written_from,
            dense_from=max(self._gaps_end, manifest.written_from, manifest.cleaned_offset, self._known.cleaned),
            epochs_from=manifest.epochs_from,
        )

    def _skip_synced_prefix(self) -> Generator[Step, Any, ProducerStateManager | None]:
        """Try to open the first unsynced segment up to the recovery point. Return the producer state there."""
        prefix, segments, trusted = self._manifest.synced_prefix, self._segments, self._trusted
        if prefix is None:
            return None
        producers = None
        if not self._known.clean and trusted < len(segments) and segments[trusted].base_offset == prefix.base:
            producers = yield from _open_prefix(self._volume, segments, trusted, prefix)
        if producers is not None or (self._known.clean and trusted == len(segments)):
            self._prefix_batches = self._first_unsynced().batch_count if segments else 0
        return producers

    def _first_unsynced(self) -> LogSegment:
        """Return the first segment that is not trusted, or the last segment if all are."""
        return self._segments[min(self._trusted, len(self._segments) - 1)]

    def _begin_empty_log(self, recovery: LogRecovery) -> None:
        """Replace all segments by an empty one at the log start offset, because no segment reaches that offset."""
        folder, start, listed = self._folder, self._start_offset, self._manifest.segments
        recovery.drop(0, deleted=bool(listed) and listed[0].base >= start)
        recovery.operations += [Remove(path_of(folder, snapshot, SNAPSHOT)) for snapshot in self._snapshots]
        recovery.operations.append(Allocate(path_of(folder, start, LOG), 0))
        recovery.producers = ProducerStateManager()
        self._segments.append(LogSegment(folder, start, self._settings.index_interval_bytes))
        self._snapshots.clear()
        self._recovery_point = start

    def repair_files(self, recovery: LogRecovery) -> Steps:
        """Write the repairs of recovery and remove unused files. With ``flush.messages=1``, also sync the log."""
        folder = self._folder
        unused = _remove_unused(folder, self._names, self._bases, self._segments, self._snapshots)
        if recovery.operations or unused:
            self._repaired = True
            yield self._volume.submit(*recovery.operations, *unused)
        if self._settings.flush_messages == 1:
            # The writes of a killed process are in the files, but may not be synced.
            unsynced = [segment.path for segment in self._segments[self._trusted :]]
            for path in (*unsynced, f"{folder}/{METADATA}", f"{folder}/{WRITTEN_EPOCH}", folder, ""):
                yield self._volume.flush(path)

    def loaded_state(self, recovery: LogRecovery) -> Generator[Step, Any, LoadedLog]:
        """Return the log's state, with all offsets from other files limited to the range that the segments cover."""
        volume, segments, epochs, manifest = self._volume, self._segments, self._epochs, self._manifest
        oldest_time = yield from first_time(volume, segments[0])
        if 0 <= oldest_time < volume.env.wall_ms() - volume.schedule.producer_expiration:
            # The oldest batch is older than the producer expiration time. So some producers may have expired, and would
            # then be missing from the snapshots.
            recovery.producers.forgotten = True
        start, end = max(self._start_offset, segments[0].base_offset), segments[-1].end
        epochs.truncate_from_end(end)
        epochs.truncate_from_start(start)
        epochs.saved = epochs.entries() == (self._file_epochs or [])
        bounded = manifest._replace(
            written_from=min(manifest.written_from, end),
            epochs_from=min(manifest.epochs_from, end),
            cleaned_offset=min(manifest.cleaned_offset, segments[-1].base_offset),
        )
        gaps_end = end if self._gaps_end == _UNBOUNDED else self._gaps_end
        return LoadedLog(
            segments,
            self._snapshots,
            epochs,
            recovery.producers,
            LogEvidence(bounded, self._written_epoch, self._epoch_start, gaps_end),
            start_offset=start,
            recovery_point=self._recovery_point,
            high_watermark=max(start, min(self._known.high_watermark, end)),
            modified=self._trusted < len(segments) or self._repaired or self._stored is None or not epochs.saved,
        )

    def finish(self, loaded: PartitionLog, recovery: LogRecovery) -> Steps:
        """Report damage and losses to the log, keep its synced prefix if that is intact, and save the findings."""
        _report(loaded, self._manifest, self._known, recovery, self._is_newest_segment_gone())
        prefix, batches = self._manifest.synced_prefix, self._prefix_batches
        if prefix is not None and batches is not None and prefix.base == self._recovery_point and not loaded.damaged:
            loaded.recovery_point.resume_after(prefix, batches)
        yield from _save_findings(loaded, self._manifest, self._stored is None, self._names)

    def _is_newest_segment_gone(self) -> bool:
        """Return whether the last segment's file is missing, and a power failure cannot explain that."""
        if not self._bases:
            return WRITTEN_EPOCH in self._names
        return any(self._bases[-1] < each.base <= self._manifest.recovery_point for each in self._manifest.segments)


def _bases(names: list[str], suffix: str) -> list[int]:
    return sorted([base for name in names if name.endswith(suffix) and (base := base_of(name)) is not None])


def _start_offset(
    volume: Volume, folder: str, manifest: Manifest, known: CheckpointedState, names: list[str], bases: list[int]
) -> Generator[Step, Any, int]:
    """Return the log start offset. If the first segments are lost, insert an empty one into ``bases``.

    The loss is then a gap like any other. If the start offset were raised instead, the loss would spread to the
    followers. The leader raises the start offset if no replica has these segments.
    """
    if not bases:
        return manifest.start_offset
    start = max(manifest.start_offset, known.start_offset if known.start_offset <= bases[0] else 0)
    # A manifest from before the first roll lists no segment.
    listed = [summary.base for summary in manifest.segments] or [manifest.written_from]
    first = max([base for base in listed if base <= start], default=min(listed))
    # Retention may have deleted segments past the start offset, and the broker may have crashed before it saved the
    # manifest.
    deleted = any(first <= base < bases[0] for base in _bases(names, LOG + DELETED))
    if max(start, first) < bases[0] and not deleted:
        bases.insert(0, max(start, first))
        yield volume.submit(Allocate(path_of(folder, bases[0], LOG), 0))
    return start


def _with_gaps_checked(
    volume: Volume, manifest: Manifest, known: CheckpointedState, segments: list[LogSegment]
) -> Manifest:
    """Lower ``written_from`` to the first listed segment that is missing or too short.

    Otherwise the loss would pass as a normal gap. The cleaner also removes segments, but then it rewrites the preceding
    segment. So a missing segment counts as lost if the preceding one still has its listed size. After a crash during a
    cleaner pass, a short segment does not count as a loss, because the manifest may be out of date.
    """
    sizes_hold = known.clean or not manifest.rewriting
    summaries = {summary.base: summary for summary in manifest.segments}
    for segment, following in pairwise(segments):
        summary, size = summaries.get(segment.base_offset), volume.disk.size(segment.path)
        if size and summary is not None:
            lost = size == summary.size and summary.end in summaries and summary.end < following.base_offset
            lost = lost or (sizes_hold and size < summary.size)
        else:  # ``_start_offset`` replaces a lost first segment with an empty file
            lost = not size and any(
                each.size and each.base <= segment.base_offset < each.end for each in manifest.segments
            )
        if lost and segment.base_offset < manifest.written_from:
            epochs_from = max(manifest.epochs_from, manifest.written_from)
            return manifest._replace(written_from=segment.base_offset, epochs_from=epochs_from)
    return manifest


def _open_synced(
    volume: Volume, segments: list[LogSegment], manifest: Manifest | None, synced: int
) -> Generator[Step, Any, int]:
    """Open segments from their indexes, and return the index of the first one that must be read in full."""
    summaries = {summary.base: summary for summary in manifest.segments} if manifest else {}
    for number, segment in enumerate(segments):
        following = segments[number + 1].base_offset if number + 1 < len(segments) else _UNBOUNDED
        if following > synced:
            return number
        opened = LogSegment(segment.folder, segment.base_offset, segment.index_interval)
        summary = summaries.get(segment.base_offset)
        problem = yield from _open_segment(volume, opened, following, summary)
        if not problem and summary is not None and summary.end < following < _UNBOUNDED and summary.end in summaries:
            problem = "the next segment is missing"
        if problem or (manifest is not None and summary is None):
            if problem and opened.size:
                # After a crash this is expected: the cleaner may have just replaced the segment.
                level = WARNING if synced == _UNBOUNDED else INFO
                log.log(level, "%s: %s; the log is read from this segment on", segment.path, problem)
            return number
        segments[number] = opened
    return len(segments)


def _open_segment(
    volume: Volume, segment: LogSegment, following: int, summary: SegmentSummary | None
) -> Generator[Step, Any, str | None]:
    """Initialize ``segment`` without reading all of it. Return why it cannot be trusted, or None."""
    folder, base = segment.folder, segment.base_offset
    segment.size = size = volume.disk.size(segment.path)
    if not all(volume.disk.exists(path_of(folder, base, suffix)) for suffix in (INDEX, TIME_INDEX)):
        return "an index is missing"
    entries = file_size(volume, segment, INDEX) // INDEX_ENTRY.size
    times = file_size(volume, segment, TIME_INDEX) // TIME_ENTRY.size
    if aborted := file_size(volume, segment, ABORTED) // ABORTED_ENTRY_SIZE:
        segment.add_aborted((yield volume.read(path_of(folder, base, ABORTED), 0, aborted * ABORTED_ENTRY_SIZE)))
    if summary is not None:
        if size != summary.size:
            return f"it has {size} bytes, expected {summary.size}"
        if (entries, times, segment.aborted_crc) != (summary.index_entries, summary.time_entries, summary.aborted_crc):
            return "an index differs from the manifest"
    if following == _UNBOUNDED:
        try:
            yield from reopen(volume, segment, size)
        except DamageError as error:
            return error.damage.reason
        if summary is not None and segment.end != summary.end:
            return f"it ends at offset {segment.end}, expected {summary.end}"
        if summary is not None and segment.highest_time()[0] != summary.max_time:
            return "the time index differs from the manifest"
        if segment.saved_entries != entries:
            return "the index disagrees with the log"
        segment.index_oldest(len(segment.last_offsets))
        segment.restore_times(times, segment.max_time)
    elif summary is not None:
        segment.recent_from = summary.end
        segment.restore(entries, 0, times, summary.max_time, summary.max_time_offset)
    else:
        newest, relative = yield from _last_time_entry(volume, segment, times)
        segment.recent_from = following
        segment.restore(entries, 0, times, newest, base + relative)
    return None


def _last_time_entry(volume: Volume, segment: LogSegment, times: int) -> Generator[Step, Any, tuple[int, int]]:
    """Return the timestamp (ms) and relative offset in the last entry of the time index.

    ``times`` is the number of entries. If it is 0, the result is (-1, 0).
    """
    if not times:
        return -1, 0
    path = path_of(segment.folder, segment.base_offset, TIME_INDEX)
    return TIME_ENTRY.unpack((yield volume.read(path, (times - 1) * TIME_ENTRY.size, TIME_ENTRY.size)))


def _open_prefix(
    volume: Volume, segments: list[LogSegment], number: int, prefix: SegmentSummary
) -> Generator[Step, Any, ProducerStateManager | None]:
    """Open the segment with index ``number`` up to the end of its synced prefix, and return the producer state there.

    Return None if any file disagrees with ``prefix``. The segment must then be read from its start.
    """
    segment = LogSegment(segments[number].folder, prefix.base, segments[number].index_interval)
    folder = segment.folder
    producers = yield from read_snapshot(volume, folder, prefix.end)
    if producers is None or volume.disk.size(segment.path) < prefix.size:
        return None
    if prefix.aborted_crc and (size := file_size(volume, segment, ABORTED)):
        entries = yield volume.read(path_of(folder, prefix.base, ABORTED), 0, size)
        segment.add_aborted(_entries_with_crc(entries, prefix.aborted_crc))
    if segment.aborted_crc != prefix.aborted_crc:
        return None
    for suffix, synced in (
        (INDEX, prefix.index_entries * INDEX_ENTRY.size),
        (TIME_INDEX, prefix.time_entries * TIME_ENTRY.size),
        (ABORTED, segment.aborted * ABORTED_ENTRY_SIZE),
    ):
        size = file_size(volume, segment, suffix)
        if size < synced:
            return None
        if size > synced:  # a power loss may have left garbage in the later entries
            yield volume.submit(Truncate(path_of(folder, prefix.base, suffix), synced))
    try:
        yield from reopen(volume, segment, prefix.size)
    except DamageError:
        return None
    found = segment.end, segment.highest_time(), segment.saved_entries
    last_time, _ = yield from _last_time_entry(volume, segment, prefix.time_entries)
    if (
        found != (prefix.end, (prefix.max_time, prefix.max_time_offset), prefix.index_entries)
        or last_time > prefix.max_time
    ):
        return None
    segment.restore_times(prefix.time_entries, last_time)
    segments[number] = segment
    log.info("%s: recovery resumes at offset %d", folder, prefix.end)
    return producers


def _entries_with_crc(entries: bytes, expected: int) -> bytes:
    """Return the prefix of a transaction index whose CRC-32C is ``expected``, or empty bytes if there is none."""
    crc = 0
    for end in range(ABORTED_ENTRY_SIZE, len(entries) + 1, ABORTED_ENTRY_SIZE):
        if (crc := crc32c(entries[end - ABORTED_ENTRY_SIZE : end], crc)) == expected:
            return entries[:end]
    return b""


def _remove_unused(
    folder: str, names: list[str], bases: list[int], segments: list[LogSegment], snapshots: list[int]
) -> list[Operation]:
    """Return operations that remove orphaned indexes, and the producer snapshots that no later start needs."""
    operations: list[Operation] = []
    present = set(bases)
    for name in names:
        if name.endswith((INDEX, TIME_INDEX, ABORTED)) and (base := base_of(name)) is not None and base not in present:
            operations.append(Remove(f"{folder}/{name}"))
    end = segments[-1].end
    useful = {segment.base_offset for segment in segments} | {
        max([each for each in snapshots if each <= end], default=end)
    }
    for snapshot in [snapshot for snapshot in snapshots if snapshot not in useful]:
        snapshots.remove(snapshot)
        operations.append(Remove(path_of(folder, snapshot, SNAPSHOT)))
    return operations


def _report(
    loaded: PartitionLog, manifest: Manifest, known: CheckpointedState, recovery: LogRecovery, tail_gone: bool
) -> None:
    """Report to the log any damage, and whether it is shorter than it was."""
    for damage in recovery.damages:
        loaded.report(damage)
    for segment, following in pairwise(loaded.segments.all):
        if loaded.evidence.written_from <= segment.end < following.base_offset:
            loaded.report(missing(segment, segment.end, following.base_offset))
    # Compare the sizes with the manifest, to detect a segment that was replaced by an old copy. Valid batches prove
    # nothing here, because a copy from before a compaction has records whose tombstones are gone.
    synced = _UNBOUNDED if known.clean else 0 if manifest.rewriting else manifest.recovery_point
    summaries = {summary.base: summary for summary in manifest.segments if summary.base < synced}
    for segment in loaded.segments.all:
        summary = summaries.get(segment.base_offset)
        if summary is not None and segment.end == summary.end and segment.size != summary.size:
            reason = f"the file was replaced: it has {segment.size} bytes, expected {summary.size}"
            loaded.report(Damage(segment.path, 0, segment.base_offset, segment.end, reason))
    for first, end in (*recovery.unresolved, manifest.unresolved):
        if first < min(end, loaded.end_offset):
            loaded.report_unresolved(first, end)
    durable = 0
    if manifest.segments:
        durable = manifest.segments[-1].end if known.clean else manifest.recovery_point
    elif known.clean and not loaded.end_offset:
        durable = known.high_watermark  # The folder was emptied, so only the checkpoint is left.
    # A power loss drops records that were never synced, and their offsets are reused, as in Kafka.
    expected = max(durable, manifest.expected_end, known.high_watermark if recovery.tail_damaged or tail_gone else 0)
    reached = max(expected, known.high_watermark)
    loaded.health.lacks_records = manifest.lacks_records
    if loaded.end_offset < reached:
        loaded.health.checkpointed_end = reached
        loaded.report_incomplete(f"its end offset was previously {reached}", expected)
    elif recovery.lost or manifest.expected_end >= 0:
        loaded.report_incomplete("records may be missing from its end", expected)


def _save_findings(loaded: PartitionLog, manifest: Manifest, adopted: bool, names: list[str]) -> Steps:
    """Save the findings of this start in the manifest. Only then remove the files of deleted segments."""
    volume = loaded.volume
    if loaded.recovery_point.offset < loaded.segments.active.base_offset:
        yield partial(loaded.recovery_point.wait_flushed, loaded.segments.active.base_offset)
    elif (
        loaded.damaged
        or (adopted and loaded.end_offset)
        or (loaded.recovery_point.offset < manifest.recovery_point and loaded.recovery_point.synced_prefix is None)
        or loaded.start_offset != manifest.start_offset
    ):
        loaded.save_manifest()
        yield loaded.manifest.saved
    if deleted := [name for name in names if name.endswith(DELETED) and name not in (MANIFEST, WRITTEN_EPOCH)]:
        yield volume.submit(*[Remove(f"{loaded.folder}/{name}") for name in deleted])


def _complete_interrupted_swaps(volume: Volume, folder: str, names: list[str]) -> Steps:
    """Remove unfinished temporary files, and replace source segments by their cleaned copies if those are complete."""
    unfinished = min([base_of(name) or 0 for name in names if name.endswith(CLEANED)], default=None)
    swaps = []
    operations: list[Operation] = []
    for name in names:
        if name.endswith(SWAP) and (unfinished is None or (base_of(name) or 0) < unfinished):
            swaps.append(name)
        elif name.endswith((CLEANED, SWAP, TEMPORARY)):
            operations.append(Remove(f"{folder}/{name}"))
    replaced = [name for name in swaps if name.endswith(LOG + SWAP)]
    if replaced:
        begin = min([base_of(name) or 0 for name in replaced])
        end = begin
        for name in replaced:
            segment = LogSegment(folder, base_of(name) or 0, 0)
            segment.path += SWAP
            scan = SegmentScanner(volume, segment, volume.disk.size(segment.path))
            while scan.position < scan.end:
                with suppress(DamageError):  # recovery reports the damage when the file has its final name
                    yield from scan.next()
            end = max(end, scan.next_offset)
        for name in names:
            base = base_of(name)
            if name.endswith((*SEGMENT_FILES, SNAPSHOT)) and base is not None and begin <= base < end:
                operations.append(Remove(f"{folder}/{name}"))
    operations += [Rename(f"{folder}/{name}", f"{folder}/{name.removesuffix(SWAP)}") for name in swaps]
    yield volume.submit(*operations)


def _read_epochs(volume: Volume, folder: str) -> list[tuple[int, int]] | None:
    """Return the entries of ``leader-epoch-checkpoint``, or None if it is missing or damaged."""
    path = f"{folder}/{EPOCHS}"
    return unpack_epochs(volume.disk.read(path)) if volume.disk.exists(path) else None


def _read_manifest(volume: Volume, folder: str) -> Manifest | None:
    """Return the manifest, or None if it is damaged or Apache Kafka was the last to use the directory."""
    path = f"{folder}/{MANIFEST}"
    if not volume.disk.exists(path):
        return None
    manifest = unpack_manifest(volume.disk.read(path), path)
    if manifest is None:
        log.warning("%s is damaged, and will be rewritten", path)
    return manifest


def pack_topic_id(topic_id: bytes) -> bytes:
    """Return the content of ``partition.metadata``, which has no final newline."""
    return f"version: 0\ntopic_id: {id_text(topic_id)}".encode()


def _read_topic_id(volume: Volume, folder: str) -> bytes:
    """Return the topic id, or zeros if it is missing, as after a power loss right after the partition's creation."""
    path = f"{folder}/{METADATA}"
    if volume.disk.exists(path):
        _, found, text = volume.disk.read(path).decode("ascii", "replace").partition("topic_id: ")
        if found:
            try:
                return id_from(text.strip())
            except ValueError:
                log.warning("%s has an invalid topic id", path)
    return bytes(16)
