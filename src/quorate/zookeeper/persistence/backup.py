"""The state of a member from its files, also while it runs: for backups, and for an ensemble that begins with one.

Snapshots are fuzzy: they have some of the writes that came while they were written, and the log makes them exact. So a backup is a snapshot with the log applied,
written as a snapshot that needs no log. Apache's servers and tools read it.
"""

from quorate.common.disk import Disk
from quorate.consensus import watermark
from quorate.zookeeper.persistence.recovery import Recovery
from quorate.zookeeper.persistence.txn_log import read_tail
from quorate.zookeeper.persistence.watermark import check_copy
from quorate.zookeeper.protocol.txns import unpack_txn
from quorate.zookeeper.tree.data_tree import DataTree


class BackupReader:
    """Reads the newest snapshot. The folders are those of ``dataLogDir`` and ``dataDir``; their names are put before those of files in messages.

    Raises CorruptionError, StorageError, UsageError. Where a member writes to the files, that may be because they change, and another attempt may succeed.
    """

    def __init__(self, log_disk: Disk, data_disk: Disk, log_folder: str, data_folder: str) -> None:
        self._log_disk = log_disk
        self._log_folder = log_folder
        self._found = Recovery(log_disk, data_disk, log_folder, data_folder, False)
        self.empty = self._found.empty

    def check_complete(self) -> None:
        """Raises CorruptionError if the watermark in the copy of a member's folder shows that a part is missing."""
        check_copy(watermark.read(self._log_disk, 0, self._log_folder), self._found, self._log_folder)

    def tree(self, zxid: int = 0) -> DataTree | None:
        """The tree with everything that is logged by now, None if that does not reach to ``zxid`` yet. To be taken once.

        Of a running member, ``zxid`` is one that it had reached after the snapshot was read: the snapshot has nothing of later writes. Raises as the constructor does.
        """
        found = self._found
        entries, last = found.tail, found.last_zxid
        if last < zxid:
            tail = read_tail(self._log_disk, max(found.snapshot_zxid, 0), self._log_folder)
            entries, last = tail.entries, max(last, tail.last_zxid)
        if last < zxid:
            return None
        for entry in entries:
            found.tree.apply(unpack_txn(entry.payload), False)
        return found.tree
