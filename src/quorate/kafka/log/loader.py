"""The loader of one partition's directory, written by Quorate or by Kafka (Kafka's ``LogLoader``).

1. An interrupted compaction or deletion is completed or undone (``.deleted``, ``.cleaned``, ``.swap``).
2. Synced segments are compared with the manifest, or trusted if the directory has none.
3. From the first segment that is not synced or does not match, ``recovery`` reads every batch. It skips that segment's
   synced prefix if the files agree with the manifest.
4. The log end offset is compared with all evidence of its previous value. A shorter log is *incomplete*.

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
from quorate.kafka.log.checkpoints import unpack_epochs
from quorate.kafka.log.damage import Damage, DamageError
from quorate.kafka.log.file_names import (
    ABORTED,
    CLEANED,
    DELETED,
    EPOCHS,
    INDEX,
    LOG,
    MANIFEST,
    METADATA,
    SEGMENT_FILES,
    SNAPSHOT,
    SWAP,
    TEMPORARY,
    TIME_INDEX,
    WRITTEN_EPOCH,
    base_of,
    folder_of,
    path_of,
)
from quorate.kafka.log.files.evidence import LogEvidence
from quorate.kafka.log.files.log_files import LoadedLog
from quorate.kafka.log.leader_epoch_cache import LeaderEpochCache
from quorate.kafka.log.manifest import Manifest, SegmentSummary, unpack_evidence, unpack_manifest
from quorate.kafka.log.meta_properties import id_from, id_text
from quorate.kafka.log.partition import PartitionLog
from quorate.kafka.log.producer_state import ProducerStateManager
from quorate.kafka.log.reader import missing
from quorate.kafka.log.recovery import LogRecovery
from quorate.kafka.log.scanner import SegmentScanner, file_size, first_time, read_snapshot, reopen, restore_producers
from quorate.kafka.log.segment import INDEX_ENTRY, TIME_ENTRY, LogSegment
from quorate.kafka.log.settings import LogConfig
from quorate.kafka.log.transaction_index import ENTRY_SIZE as ABORTED_ENTRY_SIZE
from quorate.kafka.log.volume import Step, Steps, Volume
from quorate.kafka.protocol.checksum import crc32c

log = getLogger(__name__)

_UNBOUNDED: Final = 1 << 63


class CheckpointedState(NamedTuple):
    """A log's entries in the directory's checkpoints. These have no checksums, so the manifest takes precedence."""

    clean: bool
    """Whether the log was closed cleanly in this directory."""
    recovery_point: int
    start_offset: int
    high_watermark: int
    cleaned: int
    """The log was compacted up to this offset, or -1 if it was never compacted."""


def load(
    volume: Volume, topic: str, partition: int, settings: LogConfig, known: CheckpointedState
) -> Generator[Step, Any, PartitionLog]:
    """Open the log, and repair its files where a crash explains their state. Raises StorageError."""
    folder = folder_of(topic, partition)
    names = volume.disk.list(folder)
    if any(name.endswith((CLEANED, SWAP, TEMPORARY)) for name in names):
        yield from _complete_interrupted_swaps(volume, folder, names)
        names = volume.disk.list(folder)
    file_epochs = _read_epochs(volume, folder)
    stored = _read_manifest(volume, folder)
    manifest = stored or Manifest(
        known.start_offset, known.recovery_point, known.cleaned, _UNBOUNDED, epochs=tuple(file_epochs or ())
    )
    bases = _bases(names, LOG)
    start = yield from _start_offset(volume, folder, manifest, known, names, bases)
    segments = [LogSegment(folder, base, settings.index_interval_bytes) for base in bases]
    snapshots, epochs = _bases(names, SNAPSHOT), LeaderEpochCache([*manifest.epochs])
    synced = _UNBOUNDED if known.clean else manifest.recovery_point
    trusted, prefix = 0, manifest.synced_prefix
    if stored is not None or file_epochs is not None:
        trusted = yield from _open_synced(
            volume, segments, stored, synced if known.clean or not prefix else prefix.base
        )
    manifest = _with_gaps_checked(volume, manifest, known, segments[trusted:])
    evidence = volume.disk.read(f"{folder}/{WRITTEN_EPOCH}") if WRITTEN_EPOCH in names else b""
    written_epoch, epoch_start, gaps_end = unpack_evidence(evidence) or (-1, 0, _UNBOUNDED)
    dense_from = max(gaps_end, manifest.written_from, manifest.cleaned_offset, known.cleaned)
    recovery = LogRecovery(
        volume, segments, snapshots, epochs, synced, manifest.written_from, dense_from, manifest.epochs_from
    )
    producers = None
    if prefix is not None and not known.clean and bases[trusted : trusted + 1] == [prefix.base]:
        producers = yield from _open_prefix(volume, segments, trusted, prefix)
    resumable = producers is not None or (known.clean and trusted == len(segments))
    prefix_batches = segments[min(trusted, len(segments) - 1)].batch_count if segments else 0
    if trusted < len(segments):
        yield from recovery.run(trusted, producers)
    elif segments and (snapshots or stored):  # Kafka writes no snapshot for a log without producers
        recovery.producers = yield from restore_producers(
            volume, segments, snapshots, segments[-1].end, recovery.damages
        )
    recovery_point = min(synced, segments[min(trusted, len(segments) - 1)].base_offset) if segments else start
    if not segments or segments[-1].end < start:
        recovery.drop(0)
        recovery.operations += [Remove(path_of(folder, snapshot, SNAPSHOT)) for snapshot in snapshots]
        recovery.operations.append(Allocate(path_of(folder, start, LOG), 0))
        recovery.producers, recovery_point = ProducerStateManager(), start
        segments.append(LogSegment(folder, start, settings.index_interval_bytes))
        snapshots.clear()
    end = segments[-1].end
    operations = recovery.operations + _remove_unused(folder, names, bases, segments, snapshots)
    if operations:
        yield volume.submit(*operations)
    if settings.flush_messages == 1:
        # The writes of a killed process are in the files, but may not be synced.
        small = (f"{folder}/{METADATA}", f"{folder}/{WRITTEN_EPOCH}")
        for path in (*(segment.path for segment in segments[trusted:]), *small, folder, ""):
            yield volume.flush(path)
    if 0 <= (yield from first_time(volume, segments[0])) < volume.env.wall_ms() - volume.schedule.producer_expiration:
        recovery.producers.forgotten = True  # no snapshot has a producer that has been idle since then
    start = max(start, segments[0].base_offset)
    epochs.truncate_from_end(end)
    epochs.truncate_from_start(start)
    epochs.saved = epochs.entries() == (file_epochs or [])
    bounded = manifest._replace(
        written_from=min(manifest.written_from, end),
        epochs_from=min(manifest.epochs_from, end),
        cleaned_offset=min(manifest.cleaned_offset, segments[-1].base_offset),
    )
    state = LoadedLog(
        segments,
        snapshots,
        epochs,
        recovery.producers,
        LogEvidence(bounded, written_epoch, epoch_start, end if gaps_end == _UNBOUNDED else gaps_end),
        start_offset=start,
        recovery_point=recovery_point,
        high_watermark=max(start, min(known.high_watermark, end)),
        modified=trusted < len(segments) or bool(operations) or stored is None or not epochs.saved,
    )
    loaded = PartitionLog(volume, topic, partition, _read_topic_id(volume, folder), settings, state)
    _report(loaded, manifest, known, recovery)
    if prefix is not None and resumable and prefix.base == recovery_point and not loaded.damaged:
        loaded.recovery_point.resume_after(prefix, prefix_batches)
    yield from _finish_load(loaded, manifest, stored is None, names)
    return loaded


def _bases(names: list[str], suffix: str) -> list[int]:
    return sorted([base for name in names if name.endswith(suffix) and (base := base_of(name)) is not None])


def _start_offset(
    volume: Volume, folder: str, manifest: Manifest, known: CheckpointedState, names: list[str], bases: list[int]
) -> Generator[Step, Any, int]:
    """Return the log start offset. If the first segments are lost, insert an empty one into ``bases``.

    The loss is then a gap like any other. As a higher start offset, it would spread to the followers. The leader
    raises the start offset if no replica has these segments.
    """
    if not bases:
        return manifest.start_offset
    start = max(manifest.start_offset, known.start_offset if known.start_offset <= bases[0] else 0)
    # A manifest from before the first roll lists no segment.
    listed = [summary.base for summary in manifest.segments] or [manifest.written_from]
    first = max([base for base in listed if base <= start], default=min(listed))
    # Retention may have deleted segments past the start offset, with a crash before the manifest was saved.
    deleted = any(first <= base < bases[0] for base in _bases(names, LOG + DELETED))
    if max(start, first) < bases[0] and not deleted:
        bases.insert(0, max(start, first))
        yield volume.submit(Allocate(path_of(folder, bases[0], LOG), 0))
    return start


def _with_gaps_checked(
    volume: Volume, manifest: Manifest, known: CheckpointedState, segments: list[LogSegment]
) -> Manifest:
    """Lower ``written_from`` to the first listed segment that is missing or short, or it would pass as a normal gap.

    The cleaner also removes segments, but it rewrites the one before them. After a crash during a cleaner pass, the
    manifest may be older than the cleaner's last change.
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
) -> Generator[Step, Any, str]:
    """Initialize ``segment`` without reading all of it. Return why it cannot be trusted, or an empty string."""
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
    return ""


def _last_time_entry(volume: Volume, segment: LogSegment, times: int) -> Generator[Step, Any, tuple[int, int]]:
    """Return the timestamp (ms) and relative offset in the last of the time index's ``times`` entries, or (-1, 0)."""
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
        if size > synced:  # a power loss may have left anything in the later entries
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
    """Return the first entries of a transaction index that have this CRC-32C together, or no bytes."""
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


def _report(loaded: PartitionLog, manifest: Manifest, known: CheckpointedState, recovery: LogRecovery) -> None:
    """Report to the log any damage, and whether it is shorter than it was."""
    for damage in recovery.damages:
        loaded.report(damage)
    for segment, following in pairwise(loaded.segments.all):
        if loaded.evidence.written_from <= segment.end < following.base_offset:
            loaded.report(missing(segment, segment.end, following.base_offset))
    # Valid batches prove nothing here: a copy from before a compaction has records whose tombstones are gone.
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
    # A power loss drops records that were never synced, and their offsets are reused, as in Kafka.
    expected = max(durable, manifest.expected_end, known.high_watermark if recovery.tail_damaged else 0)
    reached = max(expected, known.high_watermark)
    loaded.health.record_previous_end(reached, loss_unbounded=recovery.lost or manifest.expected_end >= 0)
    if loaded.end_offset < reached:
        loaded.report_incomplete(f"its end offset was previously {reached}", expected)
    elif loaded.health.loss_unbounded:
        loaded.report_incomplete("records may be missing from its end", expected)


def _finish_load(loaded: PartitionLog, manifest: Manifest, adopted: bool, names: list[str]) -> Steps:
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
    """Remove unfinished temporary files, and let complete cleaned segments replace their source segments."""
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
                with suppress(DamageError):  # recovery reports it when the file has its final name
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
    manifest = unpack_manifest(volume.disk.read(path))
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
