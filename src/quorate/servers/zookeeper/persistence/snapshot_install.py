"""Atomically replaces a member's whole history with its leader's.

The old history may hold committed entries of which few other copies exist, so none of it may be lost before everything
from the leader is durable. The leader's snapshot alone is not enough: a leader that is not established yet sends its
recovered state, followed by its log. So the new history is written next to the old one:

1. The transactions after the snapshot, if there are any, are written to ``installed.log.<first zxid>``.
2. The snapshot is written to ``tmp.installed.snapshot.<zxid>``.
3. It is renamed to ``installed.<first zxid, or 0>.snapshot.<zxid>``. This is the commit point: from here on, the new
   history is valid, whatever else the directories hold.
4. The old log is truncated after the snapshot's zxid, and the new log gets its final name.
5. Newer snapshots are removed, and the snapshot gets its final name.

After a crash, recovery completes an installation that has reached step 3, and removes the files of one that has not.
Apache's servers and tools ignore all these names.
"""

import re
from collections.abc import Sequence
from typing import Final

from quorate.common.disk import Disk, Operation, Remove, Rename, Sync
from quorate.errors import CorruptionError
from quorate.servers.zookeeper.persistence.txn_log import (
    FOLDER,
    SNAPSHOT_PREFIX,
    LogReader,
    LogTail,
    cut_after,
    follows,
    log_name,
    zxid_of,
)

PREFIX: Final = "installed."
_LOG_PREFIX: Final = f"{PREFIX}log."
_COMMITTED: Final = re.compile(r"installed\.([0-9a-f]{1,16})\.snapshot\.([0-9a-f]{1,16})(\.gz|\.snappy|)")

Step = tuple[Disk, list[Operation]]
"""Operations on one disk that must be durable before the next step starts."""


class Installation:
    """The installation of a snapshot at ``zxid`` and the log after it.

    ``first`` is the zxid of the first transaction after the snapshot, or 0. ``compression`` is the snapshot's
    extension.
    """

    def __init__(self, zxid: int, first: int, compression: str) -> None:
        self.zxid = zxid
        self.first = first
        self.snapshot = f"{SNAPSHOT_PREFIX}.{zxid:x}{compression}"
        """The snapshot's final name."""

    @property
    def path(self) -> str:
        return f"{FOLDER}/{PREFIX}{self.first:x}.{self.snapshot}"

    @property
    def log_path(self) -> str:
        return f"{FOLDER}/{PREFIX}{log_name(self.first)}"

    def commit(self, data_disk: Disk, temporary: str) -> Step:
        """Return the step that makes the snapshot at ``temporary``, and its log, the valid history."""
        return data_disk, [Rename(temporary, self.path), Sync(FOLDER)]

    def steps(self, log_disk: Disk, data_disk: Disk) -> list[Step]:
        """Return the steps after ``commit``, for this process or the next one."""
        steps: list[Step] = []
        if self.first == 0 or log_disk.exists(self.log_path):
            groups, _ = cut_after(log_disk, self.zxid, self.zxid)
            steps += [(log_disk, group) for group in groups]
            if self.first:
                steps.append((log_disk, [Rename(self.log_path, f"{FOLDER}/{log_name(self.first)}"), Sync(FOLDER)]))
        newer = [name for name in data_disk.list(FOLDER) if zxid_of(name, SNAPSHOT_PREFIX) > self.zxid]
        if newer:
            steps.append((data_disk, [*[Remove(f"{FOLDER}/{name}") for name in newer], Sync(FOLDER)]))
        steps.append((data_disk, [Rename(self.path, f"{FOLDER}/{self.snapshot}"), Sync(FOLDER)]))
        return steps

    def read_log(self, log_disk: Disk, folder: str) -> LogTail | None:
        """Return the transactions after the snapshot, or None if their file already has its final name.

        Any damage raises CorruptionError, because the whole file was durable before the commit point.
        """
        tail = LogTail()
        if not self.first:
            return tail
        if not log_disk.exists(self.log_path):
            return None
        reader = LogReader(log_disk, self.log_path, folder + self.log_path)
        previous = self.zxid
        for entry in reader:
            if not follows(previous, entry.zxid):
                raise CorruptionError(reader.shown, reader.end, f"zxid {entry.zxid:#x} comes after {previous:#x}")
            previous = tail.last_zxid = entry.zxid
            tail.entries.append(entry)
        if reader.torn or not tail.entries:
            raise CorruptionError(reader.shown, reader.end, reader.torn or "the file contains no transactions")
        return tail


def pending(names: Sequence[str]) -> Installation | None:
    """Return the installation that a crash interrupted after its commit point, given the data directory's listing."""
    for name in names:
        match = _COMMITTED.fullmatch(name)
        if match is not None:
            return Installation(int(match[2], 16), int(match[1], 16), match[3])
    return None


def leftovers(log_disk: Disk) -> list[Operation]:
    """Return the operations that remove the log of an installation that was never committed."""
    return [Remove(f"{FOLDER}/{name}") for name in log_disk.list(FOLDER) if name.startswith(_LOG_PREFIX)]
