"""Reads a member's state from its files, even while it runs, for backup and restore.

A snapshot is fuzzy: it contains some of the changes that were made while it was being written. Replaying the log makes
it exact. So a backup applies the log to the snapshot, and saves the result as a new snapshot that needs no log.
Apache's servers and tools can read it.
"""

from quorate.common.disk import Disk
from quorate.servers.consensus import superblock
from quorate.servers.zookeeper.persistence.recovery import Recovery
from quorate.servers.zookeeper.persistence.superblock import check_copy
from quorate.servers.zookeeper.persistence.txn_log import read_tail
from quorate.servers.zookeeper.protocol.txns import unpack_txn
from quorate.servers.zookeeper.tree.data_tree import DataTree


class BackupReader:
    """Reads the newest snapshot and the log after it.

    The disks are ``dataLogDir`` and ``dataDir``, and the directory names prefix file names in messages. Raises
    CorruptionError, StorageError or UsageError. If a running member is changing the files, a retry may succeed.
    """

    def __init__(self, log_disk: Disk, data_disk: Disk, log_folder: str, data_folder: str) -> None:
        self._log_disk = log_disk
        self._log_folder = log_folder
        self._found = Recovery(log_disk, data_disk, log_folder, data_folder, False)
        self.empty = self._found.empty

    def check_complete(self) -> None:
        """Raise CorruptionError if the superblock in a copy of a member's directory shows that data is missing."""
        check_copy(superblock.read(self._log_disk, 0, self._log_folder), self._found, self._log_folder)

    def tree(self, zxid: int = 0) -> DataTree | None:
        """Return the tree with the whole log applied, or None if the log does not reach ``zxid`` yet.

        Do not call this again after it has returned a tree. For a running member, pass a zxid that the member reached
        after the snapshot was read. The snapshot then contains no write that is later than ``zxid``. Raises the same
        errors as the constructor.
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
