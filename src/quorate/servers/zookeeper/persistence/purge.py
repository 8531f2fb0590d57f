"""Autopurge: removes old snapshots and logs (PurgeTxnLog.java, DatadirCleanupManager.java).

It keeps the newest ``keep`` valid snapshots, and all logs needed to replay from the oldest of them. Everything older is
removed, including invalid snapshots. A newer invalid snapshot is kept, so that an operator can examine it.
"""

import logging
from functools import partial
from typing import Final

from quorate.common.disk import Disk, Done, Operation, Remove, Sync
from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError
from quorate.servers.zookeeper.persistence.compression import GZIP, MAGIC_BYTES, SNAPPY, has_magic
from quorate.servers.zookeeper.persistence.snapshot import SEAL_END
from quorate.servers.zookeeper.persistence.txn_log import FOLDER, SNAPSHOT_PREFIX, files_from, log_files, zxid_of

_log = logging.getLogger(__name__)

KEEP_MIN: Final = 3
_MIN_SNAPSHOT_BYTES: Final = 10


def is_valid_snapshot(disk: Disk, path: str) -> bool:
    """Return whether a snapshot looks complete.

    This is Apache's check: the file ends with a seal (see ``snapshot``), or starts with the magic bytes of its
    compression format.
    """
    for extension in (GZIP, SNAPPY):
        if path.endswith(extension):
            return has_magic(disk.read(path, 0, MAGIC_BYTES), extension)
    size = disk.size(path)
    return size >= _MIN_SNAPSHOT_BYTES and disk.read(path, size - len(SEAL_END), len(SEAL_END)) == SEAL_END


def unneeded(log_disk: Disk, data_disk: Disk, keep: int) -> tuple[list[str], list[str]]:
    """Return the paths of the logs and of the snapshots that can be removed, oldest first. Raises StorageError."""
    keep = max(keep, KEEP_MIN)
    found = [(zxid_of(name, SNAPSHOT_PREFIX), name) for name in data_disk.list(FOLDER)]
    snapshots = sorted((zxid, f"{FOLDER}/{name}") for zxid, name in found if zxid >= 0)
    kept: list[int] = []
    for zxid, path in reversed(snapshots):
        if len(kept) < keep and is_valid_snapshot(data_disk, path):
            kept.append(zxid)
    if not kept:
        return [], []
    oldest = kept[-1]
    logs = log_files(log_disk)
    needed = set(files_from(logs, oldest))
    return (
        [path for zxid, path in logs if (zxid, path) not in needed],
        [path for zxid, path in snapshots if zxid < oldest],
    )


class Purger:
    """Purges at :meth:`start` and then every ``interval_ms``. As in Apache, 0 or less disables it."""

    def __init__(self, log_disk: Disk, data_disk: Disk, env: Environment, keep: int, interval_ms: int) -> None:
        self._log_disk = log_disk
        self._data_disk = data_disk
        self._env = env
        self._keep = keep
        self._interval = interval_ms * MILLISECOND
        self._timer: Timer | None = None
        self._stopped = False

    def start(self) -> None:
        if self._interval > 0:
            self._stopped = False
            self._repeat()

    def stop(self) -> None:
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _repeat(self) -> None:
        def purged(error: StorageError | None) -> None:
            if not self._stopped:
                if error is not None:
                    _log.error("purge failed: %s", error)
                self._timer = self._env.call_at(self._env.now() + self._interval, self._repeat)

        self.purge(purged)

    def purge(self, done: Done) -> None:
        """Remove the unneeded files now. Snapshots go first, because they are useless without their logs."""
        try:
            logs, snapshots = unneeded(self._log_disk, self._data_disk, self._keep)
        except StorageError as error:
            self._env.call_soon(partial(done, error))
            return
        for path in snapshots + logs:
            _log.info("purge: removing %s", path)

        def snapshots_removed(error: StorageError | None) -> None:
            if error is None:
                _remove(self._log_disk, logs, done)
            else:
                done(error)

        _remove(self._data_disk, snapshots, snapshots_removed)


def _remove(disk: Disk, paths: list[str], done: Done) -> None:
    operations: list[Operation] = [Remove(path) for path in paths]
    if operations:
        operations.append(Sync(FOLDER))
    disk.submit(operations, done)
