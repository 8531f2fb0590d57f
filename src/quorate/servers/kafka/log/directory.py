"""One entry of ``log.dirs``: its logs, checkpoints and background jobs (Kafka's ``LogManager`` for one directory)."""

from collections.abc import Callable, Collection, Generator
from functools import partial
from logging import getLogger
from typing import Any, Final

from quorate.common.disk import Allocate, LogDisk, Operation, Remove, Rename, Sync, Write
from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import StorageError
from quorate.servers.kafka.log.checkpoints import (
    AWAIT_SYNCS,
    CheckpointFile,
    pack_offsets,
    replace,
    unpack_offsets,
    without_partitions,
    write_barrier,
)
from quorate.servers.kafka.log.cleaner.cleaner import clean_if_dirty, dirty_ratio
from quorate.servers.kafka.log.file_names import (
    CLEAN_SHUTDOWN,
    CLEANED_OFFSETS,
    DELETE,
    FUTURE,
    HIGH_WATERMARKS,
    METADATA_POSITION,
    RECOVERY_POINTS,
    REJOINED,
    START_OFFSETS,
    STRAY,
    TEMPORARY,
    TOPIC_IDS,
    UNEXPECTED,
    folder_of,
    is_deleted,
    parse_folder,
    parse_future,
    retired_folder,
)
from quorate.servers.kafka.log.files.evidence import LogEvidence
from quorate.servers.kafka.log.files.log_files import LoadedLog
from quorate.servers.kafka.log.integrity.checkpointer import run_checkpointer
from quorate.servers.kafka.log.integrity.salvage import salvage
from quorate.servers.kafka.log.integrity.scrubber import Scrubber
from quorate.servers.kafka.log.leader_epoch_cache import LeaderEpochCache
from quorate.servers.kafka.log.loader import CheckpointedState, load, pack_topic_id
from quorate.servers.kafka.log.manifest import Manifest
from quorate.servers.kafka.log.meta_properties import (
    MetaProperties,
    pack_clean_shutdown,
    read_clean_shutdown,
)
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.producer_state import ProducerStateManager
from quorate.servers.kafka.log.retention import delete_old_segments
from quorate.servers.kafka.log.schedule import DEFAULT_SCHEDULE, Schedule
from quorate.servers.kafka.log.segment import LogSegment
from quorate.servers.kafka.log.settings import LogConfig
from quorate.servers.kafka.log.volume import Step, Steps, Task, Volume, essential
from quorate.servers.kafka.protocol import ErrorCode, KafkaError

log = getLogger(__name__)

Offsets = dict[tuple[str, int], int]

_METADATA_TOPIC: Final = "__cluster_metadata"
"""The topic of the metadata log, which Kafka's controllers keep among the partition logs."""
LOGS_PER_TURN: Final = 200
"""The number of logs that a background job visits in one turn of the event loop."""
PRODUCERS_PER_TURN: Final = 5000
"""The expiration check yields to the event loop after this many producers."""
_LOGS_PER_MS: Final = 100
"""A checkpoint write is delayed by 1 ms per this many logs.

A checkpoint lists all logs, so the delay lets several changes share one write.
"""
_CUT_MAX: Final = 32
"""If more logs than this are deleted, encoding the checkpoints again is cheaper than cutting out each entry."""
_FULL_RETENTION: Final = 1 * SECOND
"""The longest pause between two passes of retention while the disk is full."""
_RECENT_TIME: Final = 5 * SECOND
"""The interval at which ``_age`` runs. A new batch is served without verification for at most two such intervals."""


def _close_unless_deleted(partition: PartitionLog) -> Steps:
    """Close a log.

    This runs as a task of the log itself, because a move between log directories may still delete the log. Raises
    StorageError.
    """

    def close() -> Generator[Step, Any, StorageError | bool]:
        try:
            yield from partition.close()
        except StorageError as error:
            return error  # A StorageError that a step returns is raised in the waiting task.
        return True

    closed = yield partition.tasks.run_as_step(close())
    if partition.deleted:
        yield partition.volume.pause  # Pause, because this code is running inside the call that deletes the log.
    elif not closed:
        raise StorageError(f"{partition.folder} may not be synced: an unexpected error occurred while closing it")


def _stored_high_watermark(partition: PartitionLog) -> int:
    """Return the high watermark for the checkpoint.

    The result is 0 while a log is being emptied, because its files may still end before the high watermark. An
    incomplete log keeps its earlier checkpoint, which is the only evidence of what it has lost.
    """
    emptying = partition.segments.active.pending_rewrites and partition.written_offset == partition.start_offset
    return 0 if emptying else max(partition.high_watermark, partition.checkpointed_end if partition.incomplete else 0)


class LogDirectory:
    """A log directory.

    Args:
        identity: The content of its ``meta.properties``.
        settings: Returns a topic's settings when its logs are opened.
        failed: Called once with the reason when the directory goes offline. From then on its logs fail with
            KAFKA_STORAGE_ERROR, and nothing is written. Other directories keep working.
        confirm: Calls its argument once every log has the settings that the cluster had committed before the call.
            It passes the current time (ms) for expiring records, or -1 if no record may expire. Each pass of retention
            and of compaction waits for that call. The default passes this host's time at once.
        schedule: The intervals of the background jobs.
        clean: Whether the cleaner runs.
        salvage: The directories of the logs whose damaged records are discarded when they are opened.
    """

    def __init__(
        self,
        env: Environment,
        disk: LogDisk,
        identity: MetaProperties,
        settings: Callable[[str], LogConfig],
        failed: Callable[[str], None],
        *,
        confirm: Callable[[Callable[[int], None]], None] | None = None,
        schedule: Schedule = DEFAULT_SCHEDULE,
        clean: bool = True,
        salvage: Collection[str] = (),
    ) -> None:
        self.identity = identity
        self.logs: dict[tuple[str, int], PartitionLog] = {}
        """The open logs, by topic and partition."""
        self.missing: Offsets = {}
        """The last high watermark of each partition whose log was here and is now lost, moved or set aside.

        These entries stay in the checkpoint until ``forget_missing``, so that another restart does not hide the loss.
        """
        self._topic_ids: dict[tuple[str, int], int] = {}
        """The topic ids that the metadata has confirmed for ``logs`` and ``missing``, as integers."""
        self._packed_topic_ids: bytes | None = None
        """The encoded checkpoint of ``_topic_ids``, or None if it must be encoded again."""
        self.broker_epoch = -1
        """The broker epoch at the previous shutdown if that was clean, or -1."""
        self._position = self._synced_position = b""
        """The content of ``METADATA_POSITION`` that this process has last written, and last synced."""
        self._env = env
        self._confirm: Step = confirm or (lambda done: done(env.wall_ms()))
        self._volume = Volume(env, disk, failed)
        self._volume.on_truncation = self._hold_for_checkpoints
        self._volume.on_start_offset_change = partial(self._coalesce, self._save_start_offsets)
        self._settings = settings
        self._volume.schedule = schedule
        self._clean = clean
        self._salvage = salvage
        self._high_watermarks = CheckpointFile(self._volume, HIGH_WATERMARKS)
        self._recovery_points = CheckpointFile(self._volume, RECOVERY_POINTS)
        self._start_offsets = CheckpointFile(self._volume, START_OFFSETS)
        self._cleaned_offsets = CheckpointFile(self._volume, CLEANED_OFFSETS)
        self._topic_ids_file = CheckpointFile(self._volume, TOPIC_IDS)
        self.scrubber = Scrubber(self._volume, self.logs, schedule.scrub_rate)
        self._deleted: list[tuple[PartitionLog, str]] = []
        """The logs that were deleted or set aside and are not renamed yet, with their new directory names."""
        self.retiring: list[tuple[str, int]] = []
        """The partitions whose logs were removed, but would still be found here after a power failure."""
        self.promoted: dict[tuple[str, int], PartitionLog] = {}
        """The copies that ``promote`` is renaming. They are not in ``logs`` meanwhile."""
        self._promotions: dict[tuple[str, int], Task] = {}
        self._outdated = False
        """Whether the checkpoints still list logs that ``forget_missing`` has dropped."""
        self._coalesced: set[Callable[[], None]] = set()
        """The checkpoint writes that are scheduled."""
        self._next_release = 0
        """The earliest time at which truncations may write the checkpoints again."""
        self._next_job = 0
        """The earliest time for the next periodic job that visits all logs in one turn."""
        self._opening: Task | None = None
        self._opened = False
        self._cleaner_backoff: Task | None = None
        """The task that starts the cleaner again, while the cleaner is idle."""

    def reconfigure(self, schedule: Schedule) -> None:
        """Apply a new producer expiration and cleaner backoff. If the backoff has changed, the cleaner runs at once."""
        before, self._volume.schedule = self._volume.schedule, schedule
        if schedule.cleaner_backoff != before.cleaner_backoff and self._cleaner_backoff is not None:
            self._cleaner_backoff.stop()
            self._volume.run(self._run_cleaner())

    @property
    def offline(self) -> bool:
        """Whether the directory has failed and is no longer used."""
        return self._volume.error is not None

    @property
    def write_delay(self) -> int:
        """The value of ``Volume.write_delay``."""
        return self._volume.write_delay

    def set_full(self, full: bool) -> None:
        """Set ``Volume.full``.

        If the disk is full when the directory opens, retention runs often until there is room.
        """
        self._volume.full = full

    def fail(self, error: StorageError) -> None:
        """Take the directory offline."""
        self._volume.fail(error)

    # ---- opening and closing

    def open(self, done: Callable[[StorageError | None], None]) -> None:
        """Load and recover all logs. ``done`` is called when they are ready."""
        self._opening = self._volume.run(self._open(done))

    def _open(self, done: Callable[[StorageError | None], None]) -> Steps:
        try:
            yield from self._load()
        except StorageError as error:
            done(error)
            return
        self._opened = True
        done(None)
        schedule = self._volume.schedule
        for work, delay, interval in (
            (self._save_high_watermarks, schedule.high_watermarks, schedule.high_watermarks),
            (self._save_recovery_points, schedule.recovery_points, schedule.recovery_points),
            (self._save_start_offsets, schedule.start_offsets, schedule.start_offsets),
            (self._age, _RECENT_TIME // MILLISECOND, _RECENT_TIME // MILLISECOND),
        ):
            self._volume.run(essential(self._repeat(work, delay, interval)))
        self._volume.run(self._run_producer_expiration())
        self._volume.run(self._run_retention())
        interval = min(_RECENT_TIME // MILLISECOND, schedule.recovery_points)
        self._volume.run(essential(run_checkpointer(self._volume, self.logs, schedule.recovery_bytes, interval)))
        if schedule.scrub_rate:
            self._volume.run(self.scrubber.run(schedule.initial_delay, schedule.scrub_interval))
        if self._clean:
            self._volume.run(self._run_cleaner_after(schedule.initial_delay))

    def _load(self) -> Steps:
        volume, disk = self._volume, self._volume.disk
        names = disk.list("")
        epoch = read_clean_shutdown(disk)
        self.broker_epoch = -1 if epoch is None else epoch
        # Remove the marker first, so that no later start trusts that clean shutdown.
        yield volume.submit(
            Remove(CLEAN_SHUTDOWN), *[Remove(name) for name in names if name.endswith(TEMPORARY)], Sync("")
        )
        checkpoints: list[Offsets] = []
        for name in (RECOVERY_POINTS, START_OFFSETS, HIGH_WATERMARKS, CLEANED_OFFSETS, TOPIC_IDS):
            checkpoints.append(self._read_offsets(name))
            if len(names) > LOGS_PER_TURN:
                yield volume.pause
        recovery_points, starts, high_watermarks, cleaned, self._topic_ids = checkpoints
        if recovery_points.keys() - high_watermarks.keys() or HIGH_WATERMARKS not in names:
            # Treat the shutdown as unclean. Without the high watermark checkpoint, a lost log would go unnoticed and
            # count as complete.
            self.broker_epoch = -1
        # A log takes precedence over a move's copy of it in the same directory.
        present = {key: name for parse in (parse_future, parse_folder) for name in names if (key := parse(name))}
        self.missing = {key: offset for key, offset in high_watermarks.items() if key not in present}
        lowered = False
        for name in names:
            key = parse_folder(name) or parse_future(name)
            if is_deleted(name):
                volume.run(volume.discard_later([name], 0))
            elif name.endswith(STRAY):
                log.info("%s was set aside earlier; remove the folder when its records are not needed", name)
                if disk.exists(f"{name}/{UNEXPECTED}"):
                    volume.set_aside.add(name)
            elif key is not None and present[key] == name and key[0] != _METADATA_TOPIC:
                known = CheckpointedState(
                    epoch is not None and key in recovery_points,
                    recovery_points.get(key, 0),
                    starts.get(key, 0),
                    high_watermarks.get(key, 0),
                    cleaned.get(key, -1),
                )
                loaded = self.logs[key] = yield from load(volume, *key, self._settings(key[0]), known, name)
                loaded.health.rejoined = disk.exists(f"{name}/{REJOINED}")
                if name in self._salvage:
                    yield from salvage(loaded)
                lowered = lowered or loaded.recovery_point.offset < known.recovery_point
        if lowered:
            yield volume.submit(*self._checkpoint_barrier())

    def _read_offsets(self, name: str) -> Offsets:
        disk = self._volume.disk
        if not disk.exists(name):
            return {}
        found = unpack_offsets(disk.read(name))
        if found is None:
            log.warning("%s is damaged, and is treated as empty", name)
        return found or {}

    def close(self, broker_epoch: int, done: Callable[[StorageError | None], None]) -> None:
        """Write and sync everything, and create ``.kafka_cleanshutdown``. Nothing may be appended after this call.

        If the logs are still loading, nothing is written, because a log that was not checked is not clean.
        """
        if self._opened:
            self._opened = False
            self._volume.run(self._close(broker_epoch, done))
            return
        if self._opening is not None:
            self._opening.stop()
        self._volume.close()
        done(None)

    def _close(self, broker_epoch: int, done: Callable[[StorageError | None], None]) -> Steps:
        volume = self._volume
        if volume.error is not None:
            done(StorageError(str(volume.error)))
            return
        for promotion in self._promotions.values():
            promotion.stop()
        self._delete()
        self.sync_position()
        try:
            yield volume.gather([_close_unless_deleted(partition) for partition in self.logs.values()])
            # Rename the directories of the logs that were deleted meanwhile. They were not closed cleanly, so the next
            # start must not find them under their old names.
            self._delete()
            yield volume.submit(*self._checkpoint_barrier())
            if volume.error is not None:  # A background operation has failed meanwhile.
                raise StorageError(str(volume.error))
            yield from replace(volume, CLEAN_SHUTDOWN, pack_clean_shutdown(broker_epoch))
        except StorageError as error:
            volume.fail(error)
            done(error)
            return
        volume.close()
        done(None)

    # ---- the position in the metadata log

    def write_position(self, content: bytes) -> None:
        """Overwrite ``METADATA_POSITION``. The file is smaller than a sector, so that is atomic."""
        if content != self._position and self._active:
            self._position = content
            self._volume.enqueue([Write(METADATA_POSITION, 0, [content])], self._volume.check)

    def sync_position(self) -> None:
        """Make the position durable before any later write. Call this before applying the metadata to a log."""
        if self._position != self._synced_position and not self.offline:
            folder = [] if self._synced_position else [Sync("")]
            self._synced_position = self._position
            self._volume.enqueue([Sync(METADATA_POSITION), *folder, AWAIT_SYNCS], self._volume.check)

    # ---- logs

    def create(self, topic: str, partition: int, topic_id: bytes, *, future: bool = False) -> PartitionLog:
        """Create a log, which can be used at once. Raises KafkaError.

        With ``future``, the log is the copy that a move between log directories writes.
        """
        volume = self._volume
        if volume.error is not None:
            raise volume.failure()
        folder = folder_of(topic, partition)
        if future:
            folder = retired_folder(folder, self._env.random.randbytes(16).hex(), FUTURE)
            if parse_future(folder) != (topic, partition):
                raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, "the topic's name is too long for a move")
        self.sync_position()
        self._delete()
        settings = self._settings(topic)
        segment = LogSegment(folder, 0, settings.index_interval_bytes)
        empty = LoadedLog([segment], [], LeaderEpochCache(), ProducerStateManager(), LogEvidence(Manifest()))
        created = PartitionLog(volume, topic, partition, topic_id, settings, empty)
        created.create(pack_topic_id(topic_id))
        self.logs[topic, partition] = created
        self.confirm_topic_id(created)
        return created

    def promote(self, copy: PartitionLog, done: Callable[[], None]) -> None:
        """Close a move's copy, and open it under the partition's own name. ``done`` is also called after a failure."""
        if self._active:
            self._promotions[copy.topic, copy.partition] = self._volume.run(self._promote(copy, done))
        elif self._opened:
            done()

    def _promote(self, copy: PartitionLog, done: Callable[[], None]) -> Steps:
        volume, key = self._volume, (copy.topic, copy.partition)
        folder = folder_of(*key)
        self.promoted[key] = self.logs.pop(key)
        self.missing[key] = copy.high_watermark
        try:
            yield from copy.close()
            copy.retire()
            yield volume.submit(Rename(copy.folder, folder), Sync(""), AWAIT_SYNCS)
            known = CheckpointedState(
                True, copy.recovery_point.offset, copy.start_offset, copy.high_watermark, copy.evidence.cleaned_offset
            )
            self.logs[key] = yield from load(volume, *key, copy.settings, known, folder)
            del self.missing[key]
        except StorageError as error:
            volume.fail(error)
        del self.promoted[key]
        self._promotions.pop(key, None)
        done()

    def when_removed(self, done: Callable[[], None]) -> None:
        """Call ``done`` when the removals of logs so far are durable, or the directory has failed."""
        self._delete()
        self._volume.enqueue([], lambda error: done())

    def set_aside_count(self) -> int:
        """Return the number of paths in ``Volume.set_aside`` that the operator has not removed yet."""
        try:
            return 0 if self.offline else sum(map(self._volume.disk.exists, self._volume.set_aside))
        except StorageError:
            return len(self._volume.set_aside)

    def confirm_topic_id(self, partition: PartitionLog) -> None:
        """Record that the metadata has this log's topic id.

        The id goes into a checkpoint, so it stays known even if the partition's directory is lost.
        """
        self._topic_ids[partition.topic, partition.partition] = int.from_bytes(partition.topic_id)
        self._packed_topic_ids = None

    def is_missing(self, key: tuple[str, int], topic_id: bytes) -> bool:
        """Return whether the partition is in ``missing``. An entry with a different topic id does not count."""
        number = int.from_bytes(topic_id)
        return key in self.missing and self._topic_ids.get(key, number) == number

    def delete(self, partition: PartitionLog) -> None:
        """Remove the log at once, and delete its files after ``file.delete.delay.ms``."""
        self._retire(partition, DELETE)

    def set_aside(self, partition: PartitionLog, reason: str, *, expected: bool = False) -> None:
        """Remove the log at once, but keep its directory under the name ``TOPIC-N.ID-stray``, as Kafka does.

        ``expected`` means that normal operation explains the stray log, so the operator need not look at the records.
        """
        name = self._retire(partition, STRAY)
        if name and not self.offline:
            if not expected and partition.segments.size:
                self._volume.set_aside.add(name)
                self._volume.enqueue([Allocate(f"{partition.folder}/{UNEXPECTED}", 0)], self._volume.check)
            # Ignore ``expected_end`` after ``quorate rejoin``. An operator who empties a folder before a rejoin intends
            # to give up its records.
            reached = max(partition.high_watermark, 0 if partition.rejoined else partition.expected_end)
            if reached > 0:
                self.missing[partition.topic, partition.partition] = reached
            log.warning(
                "%s (offsets %d to %d) is set aside as %s: %s",
                *(partition.folder, partition.start_offset, partition.end_offset, name, reason),
            )

    def forget_missing(self, key: tuple[str, int]) -> None:
        """Record that the loss of a log was handled. A new log with this name must not inherit the old checkpoint."""
        if self.missing.pop(key, None) is not None:
            self._outdated, self._packed_topic_ids = True, None
            self._coalesce(self._delete)

    def _retire(self, partition: PartitionLog, ending: str) -> str | None:
        """Remove the log, and return its directory's new name, or None if this log directory lacks it."""
        key = (partition.topic, partition.partition)
        if self.logs.get(key) is not partition:
            return None
        self.sync_position()
        del self.logs[key]
        self._packed_topic_ids = None
        partition.retire()
        self._coalesce(self._delete)
        self.retiring.append(key)
        name = retired_folder(folder_of(*key), self._env.random.randbytes(16).hex(), ending)
        self._deleted.append((partition, name))
        return name

    def _delete(self) -> None:
        """Drop the deleted logs from the checkpoints, and rename their directories.

        This must happen before a log with the same name is created, which would otherwise be mistaken for the old one.
        """
        deleted, self._deleted = self._deleted, []
        volume = self._volume
        outdated, self._outdated = self._outdated, False
        if volume.error is not None or not (deleted or outdated):
            return
        keys = [(partition.topic, partition.partition) for partition, _ in deleted]
        # A missing log must keep its entry, with its last high watermark.
        missing_changed = outdated or any(key in self.missing for key in keys)
        if missing_changed or len(keys) > _CUT_MAX:
            operations = self._checkpoint_barrier()
        else:
            operations = self._checkpoint_barrier(cut=keys)
        for partition, name in deleted:
            operations.append(Rename(partition.folder, name))
            if name.endswith(DELETE):
                volume.run(volume.discard_later([name], partition.settings.file_delete_delay_ms))

        def renamed(error: StorageError | None) -> None:
            del self.retiring[: len(deleted)]
            volume.check(error)

        volume.enqueue([*operations, Sync(""), AWAIT_SYNCS], renamed)

    # ---- checkpoints

    @property
    def _checkpoint_delay(self) -> int:
        return len(self.logs) // _LOGS_PER_MS * MILLISECOND

    def _hold_for_checkpoints(self) -> None:
        """Hold the write queue until the checkpointed offsets are lowered, so that truncations share one write.

        A truncation waits only for the current turn, unless it closely follows others.
        """
        if not self._volume.held:
            self._volume.hold()
            # Cancel the saves in progress. Their renames would be held too, and would later restore the old offsets.
            for file in (
                self._topic_ids_file,
                self._high_watermarks,
                self._recovery_points,
                self._start_offsets,
                self._cleaned_offsets,
            ):
                file.cancel()
            self._env.call_at(max(self._env.now(), self._next_release), self._release)

    def _release(self) -> None:
        if self._volume.held:
            self._volume.release(self._pack_barrier())
            self._next_release = self._env.now() + self._checkpoint_delay

    def _coalesce(self, write: Callable[[], None]) -> None:
        """Run ``write`` soon, unless it is scheduled. A write per changed log would take quadratic time."""

        def run() -> None:
            self._coalesced.remove(write)
            if self._active:  # Closing writes all checkpoints.
                write()

        if write not in self._coalesced:
            self._coalesced.add(write)
            if delay := self._checkpoint_delay:
                self._env.call_at(self._env.now() + delay, run)
            else:
                self._env.call_soon(run)

    def _pack_recovery_points(self) -> bytes:
        return pack_offsets({key: each.recovery_point.offset for key, each in self.logs.items()})

    def _pack_start_offsets(self) -> bytes:
        return pack_offsets({key: each.start_offset for key, each in self.logs.items()})

    def _pack_cleaned(self) -> bytes:
        logs = self.logs.items()
        return pack_offsets({key: offset for key, each in logs if (offset := each.evidence.cleaned_offset) >= 0})

    def _save_high_watermarks(self) -> None:
        self._topic_ids_file.save(self._pack_topic_ids())
        self._high_watermarks.save(self._pack_high_watermarks())
        self.sync_position()

    def _pack_high_watermarks(self) -> bytes:
        return pack_offsets(self.missing | {key: _stored_high_watermark(each) for key, each in self.logs.items()})

    def _pack_topic_ids(self) -> bytes:
        if self._packed_topic_ids is None:
            self._topic_ids = {
                key: each for key, each in self._topic_ids.items() if key in self.logs or key in self.missing
            }
            self._packed_topic_ids = pack_offsets(self._topic_ids)
        return self._packed_topic_ids

    def _save_recovery_points(self) -> None:
        self._recovery_points.save(self._pack_recovery_points())

    def _save_start_offsets(self) -> None:
        self._start_offsets.save(self._pack_start_offsets())

    def _save_cleaned_offsets(self) -> None:
        self._cleaned_offsets.save(self._pack_cleaned())

    def _checkpoint_barrier(self, cut: Collection[tuple[str, int]] = ()) -> list[Operation]:
        """Return a write barrier with the current checkpoints of all logs, which the caller must submit at once.

        With ``cut``, the checkpoints are not rebuilt from the logs. Instead, the entries of these partitions are
        removed from the last saved content, and all other entries stay unchanged.
        """
        # Release the write queue first. Otherwise this barrier would wait in the queue. The release would then write
        # newer checkpoints ahead of it, and the barrier would overwrite them with older ones.
        self._release()
        return self._pack_barrier(cut)

    def _pack_barrier(self, cut: Collection[tuple[str, int]] = ()) -> list[Operation]:
        contents: list[tuple[str, bytes]] = []
        for file, pack in (
            (self._topic_ids_file, self._pack_topic_ids),
            (self._high_watermarks, self._pack_high_watermarks),
            (self._recovery_points, self._pack_recovery_points),
            (self._start_offsets, self._pack_start_offsets),
            (self._cleaned_offsets, self._pack_cleaned),
        ):
            saved = file.newest
            content = without_partitions(saved, cut) if cut and saved is not None else pack()
            contents.append(file.supersede(content))
        return write_barrier(contents)

    # ---- background jobs

    def _repeat(self, work: Callable[[], None], first_ms: int, interval_ms: int) -> Steps:
        yield self._volume.sleep(first_ms)
        while self._volume.error is None:
            # Jobs that are due together take separate turns.
            wait = max(self._next_job - self._env.now(), 0)
            self._next_job = self._env.now() + wait + self._checkpoint_delay
            if wait:
                yield self._volume.sleep(wait // MILLISECOND)
            if self._volume.error is None:
                work()
            yield self._volume.sleep(interval_ms)

    def _run_retention(self) -> Steps:
        delay = self._volume.schedule.initial_delay
        while self._volume.error is None:
            yield self._volume.sleep(min(delay, _FULL_RETENTION // MILLISECOND) if self._volume.full else delay)
            if self._volume.error is None:
                yield from self._delete_old((yield self._confirm))
            delay = self._volume.schedule.retention

    def delete_old(self, done: Callable[[], None]) -> None:
        """Start a retention pass that uses this host's clock, and call ``done`` after it.

        This method is for tests that have advanced all clocks, because the cluster's time catches up only with the next
        heartbeats. The pass needs a controller quorum.
        """

        def work() -> Steps:
            if self._active:
                now = self._env.wall_ms()
                yield self._confirm
                yield from self._delete_old(now)
            done()

        self._volume.run(work())

    def _delete_old(self, now: int) -> Steps:
        postponed: list[PartitionLog] = []

        def visit(partition: PartitionLog) -> None:
            if not partition.compacting:
                delete_old_segments(partition, now)
                if partition.segments.pending_snapshots:
                    postponed.append(partition)

        yield from self._for_each_log(visit)
        for partition in postponed[:]:
            if self._active and not partition.deleted:
                yield partition.tasks.run_as_step(partition.segments.submit_with_snapshots(partition.end_offset))
            if self._active and not partition.deleted:
                visit(partition)

    def _for_each_log(self, visit: Callable[[PartitionLog], None]) -> Steps:
        """Visit the logs that exist now, unless they are deleted or the directory closes before their turn."""
        for count, partition in enumerate([*self.logs.values()]):
            if count and not count % LOGS_PER_TURN:
                yield self._volume.pause
            if self._active and not partition.deleted:
                visit(partition)

    @property
    def _active(self) -> bool:
        return self._opened and not self.offline

    def _age(self) -> None:
        for partition in self.logs.values():
            partition.age()

    def _run_producer_expiration(self) -> Steps:
        yield self._volume.sleep(min(self._volume.schedule.initial_delay, self._volume.schedule.producer_check))
        while self._volume.error is None:
            yield from self._expire_producers()
            yield self._volume.sleep(self._volume.schedule.producer_check)

    def _expire_producers(self) -> Steps:
        checked = 0
        for partition in [*self.logs.values()]:
            partition.producers.rejected.clear()
            producer_ids = [*partition.producers.states]
            for first in range(0, len(producer_ids), PRODUCERS_PER_TURN):
                some = producer_ids[first : first + PRODUCERS_PER_TURN]
                partition.producers.expire(
                    some, self._env.now() // MILLISECOND, self._volume.schedule.producer_expiration
                )
                checked += len(some)
                if checked >= PRODUCERS_PER_TURN:
                    checked = 0
                    yield self._volume.pause

    def _run_cleaner_after(self, delay_ms: int) -> Steps:
        yield self._volume.sleep(delay_ms)
        self._volume.run(self._run_cleaner())

    def _run_cleaner(self) -> Steps:
        """Compact logs until none is dirty, and then start the backoff."""
        self._cleaner_backoff = None
        while self._volume.error is None:
            if self._volume.full or not (yield from self._clean_dirty_logs()):
                self._cleaner_backoff = self._volume.run(self._run_cleaner_after(self._volume.schedule.cleaner_backoff))
                return

    def _clean_dirty_logs(self) -> Generator[Step, Any, bool]:
        """Compact each dirty log once, the dirtiest first. Return whether any compaction has completed."""
        ranked_at = yield self._confirm
        ratios: dict[PartitionLog, float] = {}
        yield from self._for_each_log(lambda each: ratios.update({each: dirty_ratio(each, ranked_at)}))
        cleaned = False
        for partition in sorted(filter(ratios.get, ratios), key=ratios.__getitem__, reverse=True):
            now = yield self._confirm
            if self._active and (yield from clean_if_dirty(partition, now)):
                cleaned = True
                self._coalesce(self._save_cleaned_offsets)
        return cleaned
