"""Reads a member's data directories at startup (FileTxnSnapLog.restore, QuorumPeer.loadDataBase).

The result is the newest complete snapshot, all transactions logged after it, and the two epochs. Missing data that a
crash cannot explain is an error. As in Apache, an unfinished snapshot is skipped. A corrupt snapshot is skipped only if
the log covers it. This module changes no file: the caller executes ``steps``.
"""

import logging
from collections.abc import Collection, Iterator
from typing import Final

from quorate.common.disk import Disk, Operation, Remove, Rename, Sync, Write
from quorate.errors import CorruptionError, StorageError, UsageError
from quorate.servers.consensus.zab.messages import LAST_COUNTER, epoch_of
from quorate.servers.zookeeper.persistence.compression import PLAIN
from quorate.servers.zookeeper.persistence.snapshot import IncompleteSnapshotError, load_snapshot_file, snapshot_file
from quorate.servers.zookeeper.persistence.snapshot_install import Installation, Step, leftovers, pending
from quorate.servers.zookeeper.persistence.txn_log import (
    FOLDER,
    LOG_PREFIX,
    SNAPSHOT_PREFIX,
    files_from,
    log_files,
    read_tail,
    zxid_of,
)
from quorate.servers.zookeeper.tree.data_tree import DataTree

_log = logging.getLogger(__name__)

ACCEPTED_EPOCH: Final = "acceptedEpoch"
CURRENT_EPOCH: Final = "currentEpoch"
INITIALIZE: Final = "initialize"
"""A file beside ``version-2``.

If it exists, the member may create an empty database once, despite db.autocreate=false.
"""
TEMPORARY_PREFIX: Final = "tmp."
"""The prefix of snapshots that are being written. A suffix would not work: Apache loads ``snapshot.5.tmp``."""

_READ_BYTES: Final = 1 << 20
_MAX_EPOCH_BYTES: Final = 20


class Recovery:
    """The state in both directories, which the constructor reads.

    ``log_folder`` and ``data_folder`` prefix file names in messages. ``trust_empty_snapshot`` allows replaying a log
    without a snapshot, and ``autocreate`` is db.autocreate. Raises CorruptionError, UsageError or StorageError; the
    member must then not start.
    """

    def __init__(
        self,
        log_disk: Disk,
        data_disk: Disk,
        log_folder: str,
        data_folder: str,
        trust_empty_snapshot: bool,
        autocreate: bool = True,
    ) -> None:
        self._log_folder = log_folder
        self._data_folder = data_folder
        self._data_disk = data_disk
        log_disk.make_folder(FOLDER)
        data_disk.make_folder(FOLDER)
        self._names = names = data_disk.list(FOLDER)
        self._check_folders(log_disk.list(FOLDER))
        self.damaged_snapshots: list[str] = []
        """The paths of the snapshots that were skipped as corrupt."""
        installation = pending(names)
        tree, unreadable = self._newest_snapshot() if installation is None else self._installed(installation)
        self.snapshot_zxid = -1 if tree is None else tree.last_zxid
        """The zxid of the loaded snapshot, or -1 if there is none."""
        base = max(self.snapshot_zxid, 0)
        installed = None if installation is None else installation.read_log(log_disk, log_folder)
        tail = read_tail(log_disk, base, log_folder) if installed is None else installed
        self.tail = tail.entries
        self.last_zxid = last = max(base, tail.last_zxid)
        self._check_log_covers(unreadable, last)
        if tree is None and tail.entries and not trust_empty_snapshot:
            raise StorageError(
                f"{log_folder}{FOLDER}: the log has transactions, but there is no snapshot that they continue from;"
                f" expected one in {data_folder}{FOLDER}, or snapshot.trust.empty=true if this is an upgrade from"
                " ZooKeeper 3.4"
            )
        for note in tail.notes:
            _log.warning("%s", note)
        self._repairs: list[Operation] = [
            Remove(f"{FOLDER}/{name}") for name in names if name.startswith(TEMPORARY_PREFIX)
        ]
        self.had_epochs = CURRENT_EPOCH in names
        """Whether the file ``currentEpoch`` existed.

        It is missing from a backup, a copied snapshot, or the directory of Apache's standalone server.
        """
        self._read_epochs()
        self.empty = tree is None and not tail.entries
        """True if there is no snapshot and no transaction, so that the member starts a new history."""
        # Check both directories: Apache's script writes ``initialize`` into dataDir, but its server looks in
        # dataLogDir.
        marked = [disk for disk in (log_disk, data_disk) if disk.exists(INITIALIZE)]
        self.creation: list[Step] = []
        """The steps that create the empty database, if that must wait for a leader because db.autocreate is false."""
        if tree is None:
            tree = DataTree()
            if self.empty:
                self.snapshot_zxid = 0
                if autocreate or marked:
                    self._repairs += _first_snapshot(tree)
                else:
                    self.creation.append((data_disk, [*_first_snapshot(tree), Sync(FOLDER)]))
        self.tree = tree
        self.steps: list[Step] = []
        """The operations to make durable, one step after another, before anything is stored or promised.

        The recovered data may exist only in the page cache, if a process was killed before its fsync. The log continues
        in a new file, whose fsyncs would not cover that data.
        """
        if installation is not None:
            # The previous process may have been killed before it synced a truncation or the new log's name. The next
            # steps must not become durable before those.
            self.steps.append((data_disk, [Sync(FOLDER)]))
            self.steps.append((log_disk, [*_syncs(log_disk, base, ()), Sync(FOLDER)]))
            self.steps += installation.steps(log_disk, data_disk)
        self.steps += [(log_disk, group) for group in tail.repairs]
        read: list[Operation] = []
        if installed is None:
            removed = {step.path for group in tail.repairs for step in group if isinstance(step, Remove)}
            read += _syncs(log_disk, base, removed)
        self.steps.append((log_disk, [*read, *leftovers(log_disk), Sync(FOLDER)]))
        self.steps.append((data_disk, [*self._repairs, Sync(FOLDER)]))
        self.steps += [(disk, [Remove(INITIALIZE), Sync("")]) for disk in marked]

    def _check_folders(self, log_names: list[str]) -> None:
        """Reject directories that hold each other's files (ZOOKEEPER-2967).

        This happens if a setting has changed, or if two members share a directory.
        """
        if self._names == log_names:
            return  # both are the same directory
        for names, prefix, key, folder in (
            (log_names, SNAPSHOT_PREFIX, "dataLogDir", self._log_folder),
            (self._names, LOG_PREFIX, "dataDir", self._data_folder),
        ):
            wrong = [name for name in names if zxid_of(name, prefix) >= 0]
            if wrong:
                raise UsageError(
                    f"{folder}{FOLDER} ({key}) holds {wrong[0]}, which does not belong there: have dataDir and "
                    "dataLogDir"
                    " changed?"
                )

    # ---- snapshots

    def _check_log_covers(self, unreadable: list[int], last: int) -> None:
        """Raise CorruptionError unless the log after the loaded snapshot covers the unreadable snapshots.

        The log may lack their transactions, because a member never logs the contents of a snapshot that it got from its
        leader. The member's log then continues in a new epoch, so a replay from an older snapshot would show no gap.
        """
        logged = {entry.zxid for entry in self.tail}
        for zxid in unreadable:
            if zxid > last:
                problem = f"the log ends at {last:#x}, before the snapshot's zxid"
            elif zxid & LAST_COUNTER and zxid not in logged:
                problem = f"the log, up to {last:#x}, lacks the snapshot's last transaction"
            else:
                continue
            raise CorruptionError(
                f"{self._data_folder}{FOLDER}/{SNAPSHOT_PREFIX}.{zxid:x}",
                0,
                f"the snapshot is not readable, and {problem}; transactions would be lost",
            )

    def _newest_snapshot(self) -> tuple[DataTree | None, list[int]]:
        """Return the newest readable snapshot, and the zxids of newer unreadable ones, newest first."""
        found = [(zxid_of(name, SNAPSHOT_PREFIX), name) for name in self._names]
        snapshots = sorted([item for item in found if item[0] >= 0], reverse=True)
        unreadable: list[int] = []
        for zxid, name in snapshots:
            path = f"{FOLDER}/{name}"
            try:
                return load_snapshot_file(self._pieces(path), self._data_folder + path), unreadable
            except IncompleteSnapshotError as error:
                # Skipping this file loses nothing, because an Apache server does not rely on a snapshot before it is
                # complete.
                _log.warning("snapshot skipped because the server stopped while writing it: %s", error)
            except CorruptionError as error:
                _log.warning("snapshot skipped: %s", error)
                unreadable.append(zxid)
                self.damaged_snapshots.append(path)
        if unreadable:
            name = f"{SNAPSHOT_PREFIX}.{unreadable[0]:x}"
            raise CorruptionError(
                f"{self._data_folder}{FOLDER}/{name}", 0, "neither this nor any older snapshot is readable"
            )
        return None, []

    def _installed(self, installation: Installation) -> tuple[DataTree, list[int]]:
        """Load the snapshot of an installation that a crash interrupted before the final rename."""
        _log.warning(
            "a crash interrupted the installation of the leader's state as of %#x; resuming it", installation.zxid
        )
        path = installation.path
        return load_snapshot_file(self._pieces(path), self._data_folder + path), []

    def _pieces(self, path: str) -> Iterator[bytes]:
        offset = 0
        while piece := self._data_disk.read(path, offset, _READ_BYTES):
            offset += len(piece)
            yield piece

    # ---- epochs

    def _read_epochs(self) -> None:
        """Set ``accepted_epoch`` and ``current_epoch``. A missing file is derived from the last zxid."""
        epoch = epoch_of(self.last_zxid)
        # Remove the temporary epoch files. If this start does not adopt one, it is obsolete, and a later start must not
        # find it next to a newer history.
        unfinished = (ACCEPTED_EPOCH + ".tmp", CURRENT_EPOCH + ".tmp")
        self._repairs += [Remove(f"{FOLDER}/{name}") for name in unfinished if name in self._names]
        current = self._read_epoch(CURRENT_EPOCH)
        accepted = self._read_epoch(ACCEPTED_EPOCH)
        if current is None:
            current = epoch
            self._repairs += epoch_operations(CURRENT_EPOCH, current)
        if accepted is None:
            accepted = max(epoch, current)
            self._repairs += epoch_operations(ACCEPTED_EPOCH, accepted)
        if accepted < current:
            raise CorruptionError(
                f"{self._data_folder}{FOLDER}/{ACCEPTED_EPOCH}",
                0,
                f"the accepted epoch {accepted} is less than the current epoch {current}",
            )
        if epoch > current:
            current = self._later_epoch(epoch, accepted, current)
        self.accepted_epoch = accepted
        self.current_epoch = current

    def _later_epoch(self, epoch: int, accepted: int, current: int) -> int:
        """Return the current epoch when the history extends into a later epoch.

        A learner stores the history before the epoch (see StoreCurrentEpoch in Zab), so a crash between the two writes
        leaves this state. The old epoch is then still the right one to vote with. Apache adopts the new epoch if only
        the rename of its file is missing, and otherwise refuses to start (ZOOKEEPER-1653).
        """
        unfinished = self._read_epoch(CURRENT_EPOCH + ".tmp")
        if unfinished is not None and epoch <= unfinished <= accepted:
            _log.warning("the current epoch is %d: a crash kept its file from being renamed", unfinished)
            self._repairs += epoch_operations(CURRENT_EPOCH, unfinished)
            return unfinished
        if epoch > accepted:
            raise CorruptionError(
                f"{self._data_folder}{FOLDER}/{CURRENT_EPOCH}",
                0,
                f"the epochs, current {current} and accepted {accepted}, are older than the last zxid "
                f"{self.last_zxid:#x}",
            )
        _log.warning(
            "the last zxid %#x is newer than the current epoch %d: a crash interrupted the last synchronisation",
            self.last_zxid,
            current,
        )
        return current

    def _read_epoch(self, name: str) -> int | None:
        if name not in self._names:
            return None
        text = self._data_disk.read(f"{FOLDER}/{name}", 0, _MAX_EPOCH_BYTES + 1)
        digits = text.split(b"\n", 1)[0].strip()
        if len(text) <= _MAX_EPOCH_BYTES and digits.isdigit():
            return int(digits)
        if name.endswith(".tmp"):
            return None  # a crash interrupted the write
        raise CorruptionError(
            f"{self._data_folder}{FOLDER}/{name}", 0, f"expected an epoch as a decimal number, found {text!r}"
        )


def _first_snapshot(tree: DataTree) -> list[Operation]:
    """Return the operations that write an empty snapshot. Both Apache and Quorate need one to start from a log."""
    temporary, final = snapshot_paths(0)
    return [
        Remove(temporary),
        Write(temporary, 0, list(snapshot_file(tree))),
        Sync(temporary),
        Rename(temporary, final),
    ]


def _syncs(log_disk: Disk, zxid: int, but: Collection[str]) -> list[Operation]:
    """Return a Sync for each log file that may hold a transaction at or after ``zxid``."""
    return [Sync(path) for _, path in files_from(log_files(log_disk), zxid) if path not in but]


def snapshot_paths(zxid: int, mark: str = "", compression: str = PLAIN) -> tuple[str, str]:
    """Return the temporary and the final path of a snapshot."""
    name = f"{SNAPSHOT_PREFIX}.{zxid:x}{compression}"
    return f"{FOLDER}/{TEMPORARY_PREFIX}{mark}{name}", f"{FOLDER}/{name}"


def epoch_operations(name: str, epoch: int) -> list[Operation]:
    """Return the operations that atomically replace an epoch file. The caller must sync the directory."""
    path = f"{FOLDER}/{name}"
    temporary = path + ".tmp"
    return [
        Remove(temporary),
        Write(temporary, 0, [str(epoch).encode()]),
        Sync(temporary),
        Rename(temporary, path),
    ]
