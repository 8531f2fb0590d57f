"""The syncs that a topic's ``flush.messages`` and ``flush.ms`` require.

``written_offset`` advances when the disk confirms an append. If the topic requires it, a sync follows and advances
``durable_offset``. Each sync covers everything that was written during the previous one (group commit). Followers can
fetch written records while the leader is still syncing them.
"""

from quorate.servers.kafka.log.file_names import METADATA, SEGMENT_FILES, WRITTEN_EPOCH, path_of
from quorate.servers.kafka.log.files.segments import LogSegments
from quorate.servers.kafka.log.files.tasks import LogTasks
from quorate.servers.kafka.log.settings import FOREVER, LogConfig
from quorate.servers.kafka.log.volume import Steps, Task, Volume


class _UnsyncedPath:
    """A path that must be synced before the records from ``offset`` on are durable.

    Entries are compared by identity, because a path may be added again for newer changes while it is being synced.
    """

    __slots__ = ("offset", "path")

    def __init__(self, offset: int, path: str) -> None:
        self.offset = offset
        self.path = path


class LogFlusher:
    """The offsets up to which a log is written and durable. Acknowledgements depend on them.

    Invariants:
        - ``durable_offset <= written_offset <=`` the log end offset.
        - With ``syncs_each_append``, ``durable_offset`` passes a record only after two things are synced: the record's
          segment, and every path that was passed to ``require`` with the record's offset or an earlier one.
        - If ``LogSegments.generation`` changes during a sync, that sync does not advance ``durable_offset``, because
          the offsets may now belong to other records.

    Args:
        volume: The disk of the log directory.
        segments: The log's segments. All their batches must already be in the files.
        tasks: The log's tasks.
        settings: The topic's settings. ``configure`` must be called with them before the first append.
    """

    __slots__ = (
        "_flush_messages",
        "_flush_ms",
        "_folder",
        "_next_flush",
        "_segments",
        "_syncing",
        "_tasks",
        "_timed_flush",
        "_unsynced_paths",
        "_volume",
        "durable_offset",
        "syncs_each_append",
        "written_offset",
    )

    def __init__(self, volume: Volume, segments: LogSegments, tasks: LogTasks, settings: LogConfig) -> None:
        self._volume = volume
        self._segments = segments
        self._tasks = tasks
        self._folder = segments.active.folder
        self.written_offset = segments.active.end
        """All records before this offset can be read from the file, and survive a crash of the process."""
        self.durable_offset = self.written_offset
        """All records before this offset are as durable as the topic requires, and count towards the high watermark.

        If ``flush.messages`` is 1, they survive a power loss. Otherwise this equals ``written_offset``.
        """
        self.syncs_each_append = settings.flush_messages == 1
        self._syncing = False
        self._flush_messages = self._flush_ms = FOREVER
        self._next_flush = FOREVER
        """The offset that triggers the next background sync, for a topic with ``flush.messages`` above 1."""
        self._timed_flush: Task | None = None
        """The task that syncs after ``flush.ms``. It runs only while there are unsynced records."""
        self._unsynced_paths: list[_UnsyncedPath] = []
        if segments.size:
            # Require a sync of ``WRITTEN_EPOCH``, because a killed process may have left that file unsynced.
            self.require(0, f"{self._folder}/{WRITTEN_EPOCH}")
        else:
            self._require_auxiliary_paths()

    def configure(self, settings: LogConfig, end_offset: int, recovery_point: int) -> None:
        """Apply a topic's settings.

        Args:
            settings: The new settings.
            end_offset: The log end offset, from which ``flush.messages`` counts.
            recovery_point: The offset before which the log is known to be synced.
        """
        if settings.flush_messages == 1 and not self.syncs_each_append:
            # Trust only the recovery point, because earlier appends may be unsynced. Before a broker has received its
            # topics' settings, it opens their logs with other settings.
            self.durable_offset = min(self.durable_offset, recovery_point)
            self._require_auxiliary_paths()
            if not self._syncing:
                self._syncing = True
                self._tasks.run(self._sync())
        self.syncs_each_append = settings.flush_messages == 1
        self._flush_messages = settings.flush_messages
        self._next_flush = end_offset + settings.flush_messages
        if settings.flush_ms != self._flush_ms:
            self._flush_ms = settings.flush_ms
            if self._timed_flush is not None:
                self._timed_flush.stop()
            due = self._flush_ms < FOREVER and self.written_offset > recovery_point
            self._timed_flush = self._tasks.run(self._flush_by_time()) if due else None

    def written(self, end: int) -> None:
        """Record that the disk has confirmed the appends before the offset ``end``."""
        self.written_offset = end
        if not self.syncs_each_append:
            self.durable_offset = end
            if end >= self._next_flush:
                self._next_flush = end + self._flush_messages
                self._tasks.run(self.sync_active())
            elif self._flush_ms < FOREVER and self._timed_flush is None:
                self._timed_flush = self._tasks.run(self._flush_by_time())
        elif not self._syncing:
            self._syncing = True
            self._tasks.run(self._sync())
        self._tasks.on_change()

    def _sync(self) -> Steps:
        segments = self._segments
        while self.durable_offset < self.written_offset:
            end, generation = self.written_offset, segments.generation
            for path in [each.path for each in segments.starting_with(self.durable_offset) if each.base_offset < end]:
                yield self._volume.flush(path)
            if self._unsynced_paths:
                yield from self.sync_paths(end)
            if generation == segments.generation:
                self.durable_offset = end
                self._tasks.on_change()
        self._syncing = False

    def _flush_by_time(self) -> Steps:
        """Sync every ``flush.ms``, and stop when nothing has been written since the last sync began."""
        synced = None
        while synced != (self._segments.generation, self.written_offset):
            yield self._volume.sleep(self._flush_ms)
            if self._volume.error is not None:
                break
            synced = self._segments.generation, self.written_offset
            yield from self.sync_active()
        self._timed_flush = None

    def sync_active(self) -> Steps:
        """Sync the batches that are written to the active segment."""
        yield self._volume.flush(self._segments.active.path)

    def sync_segment(self, base: int) -> Steps:
        """Sync the segment with this base offset, and its indexes."""
        for suffix in SEGMENT_FILES:
            yield self._volume.flush(path_of(self._folder, base, suffix))

    def require(self, offset: int, path: str) -> None:
        """Record that the records from ``offset`` on are not durable until this file or directory is synced."""
        self._unsynced_paths.append(_UnsyncedPath(offset, path))

    def _require_auxiliary_paths(self) -> None:
        for path in (f"{self._folder}/{METADATA}", f"{self._folder}/{WRITTEN_EPOCH}", self._folder, ""):
            self.require(self.durable_offset, path)

    def sync_paths(self, end: int) -> Steps:
        """Sync the required paths that the offsets before ``end`` depend on."""
        unsynced = [entry for entry in self._unsynced_paths if entry.offset < end]
        if unsynced:
            # Wait for the queued operations, which may create these paths. A flush does not wait for the queue.
            yield self._volume.submit()
        for path in dict.fromkeys([entry.path for entry in unsynced]):
            yield self._volume.flush(path)
        self._unsynced_paths = [entry for entry in self._unsynced_paths if entry not in unsynced]

    def truncate(self, end: int) -> None:
        """Record that the active segment was truncated to the offset ``end``."""
        self.written_offset = min(self.written_offset, end)
        self.durable_offset = min(self.durable_offset, end)
        # Require a sync of the truncated file. If a power loss undid the truncation, a later segment would not continue
        # the log.
        path = self._segments.active.path
        self._unsynced_paths = [
            _UnsyncedPath(min(entry.offset, end), entry.path) for entry in self._unsynced_paths if entry.path != path
        ]
        self.require(end, path)

    def skip_to(self, offset: int) -> None:
        """Move both offsets to ``offset``. The log must have no unwritten records before ``offset``."""
        self.written_offset = self.durable_offset = offset
