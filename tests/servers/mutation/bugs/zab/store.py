"""Planted bugs in persistence: the log, epochs, snapshots, recovery, purging and the handling of disk errors."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final
from zlib import adler32

from tests.servers.mutation.bugs import Bug, Patch

from lab.simulation.zookeeper.run import SIMULATION
from quorate.common.disk import Disk, Done, Operation, Remove, Rename, Sync, Truncate, Write
from quorate.errors import CorruptionError, StorageError
from quorate.servers.consensus.zab.messages import ZabEntry
from quorate.servers.zookeeper.persistence import purge, recovery, snapshot, snapshot_writer, store, txn_log
from quorate.servers.zookeeper.persistence.recovery import Recovery
from quorate.servers.zookeeper.persistence.snapshot_install import Installation, Step
from quorate.servers.zookeeper.persistence.store import Store
from quorate.servers.zookeeper.persistence.txn_log import FOLDER, LogReader, LogTail, TxnLog
from quorate.servers.zookeeper.server.member import ZooKeeperMember
from quorate.servers.zookeeper.tree.data_node import DataNode
from quorate.servers.zookeeper.tree.data_tree import DataTree

_pack = TxnLog._pack
_cut_after = txn_log.cut_after
_files_from = txn_log.files_from
_read_tail = txn_log.read_tail
_recover = Recovery.__init__
_unneeded = purge.unneeded
_take_snapshot = Store.take_snapshot
_stream = snapshot._stream
_epoch_operations = recovery.epoch_operations
_done = ZooKeeperMember._done
_steps = Installation.steps

# ---- Transaction log


def _pack_without_sync(self: TxnLog, entries: list[ZabEntry], start: int) -> tuple[list[Operation], int, int]:
    operations, size, index = _pack(self, entries, start)
    return operations[:-1], size, index


def _pack_without_folder_sync(self: TxnLog, entries: list[ZabEntry], start: int) -> tuple[list[Operation], int, int]:
    operations, size, index = _pack(self, entries, start)
    kept = [operation for operation in operations if not (isinstance(operation, Sync) and operation.path == FOLDER)]
    return kept, size, index


def _cut_the_file_alone(disk: Disk, zxid: int, snapshot_zxid: int) -> tuple[list[list[Operation]], int]:
    groups, last = _cut_after(disk, zxid, snapshot_zxid)
    return [group for group in groups if not isinstance(group[0], Remove)], last


def _cut_without_sync(disk: Disk, zxid: int, snapshot_zxid: int) -> tuple[list[list[Operation]], int]:
    groups, last = _cut_after(disk, zxid, snapshot_zxid)
    return [[operation for operation in group if not isinstance(operation, Sync)] for group in groups], last


# ---- Epochs


def _epoch_in_place(name: str, epoch: int) -> list[Operation]:
    path = f"{FOLDER}/{name}"
    return [Write(path, 0, []), Truncate(path, 0), Write(path, 0, [str(epoch).encode()]), Sync(path)]


def _epoch_without_sync(name: str, epoch: int) -> list[Operation]:
    return [operation for operation in _epoch_operations(name, epoch) if not isinstance(operation, Sync)]


# ---- Snapshots


def _sync_the_folder_instead(path: str) -> Sync:
    return Sync(FOLDER)


def _named_by_the_log(self: Store, tree: DataTree, done: Done) -> None:
    applied, tree.last_zxid = tree.last_zxid, self.last_zxid
    try:
        _take_snapshot(self, tree, done)
    finally:
        tree.last_zxid = applied


def _stream_live_tree(nodes: dict[str, DataNode], paths: list[str], *more: Any) -> Iterator[bytes]:
    return _stream(nodes, nodes, *more)  # type: ignore[arg-type]  # the planted bug


def _install_in_memory(self: Store, tree: DataTree, zxid: int, entries: list[ZabEntry], done: Done) -> None:
    self._txn_log.restart(entries[-1].zxid if entries else zxid)
    self._env.call_soon(lambda: done(None))


def _leave_the_log(self: Installation, log_disk: Disk, data_disk: Disk) -> list[Step]:
    return [
        step
        for step in _steps(self, log_disk, data_disk)
        if step[0] is not log_disk or any(isinstance(operation, Rename) for operation in step[1])
    ]


# ---- Recovery


class _AnyChecksum(int):
    """A checksum that compares equal to any other, but is serialized with its real value."""

    def __eq__(self, other: object) -> bool:
        return True

    def __ne__(self, other: object) -> bool:
        return False

    __hash__ = int.__hash__


def _unchecked(data: bytes, check: int = 1) -> int:
    return _AnyChecksum(adler32(data, check))


def _first_file_only(files: list[tuple[int, str]], zxid: int) -> list[tuple[int, str]]:
    return _files_from(files, zxid)[:1]


def _all_but_the_last(disk: Disk, after: int, folder: str = "") -> LogTail:
    tail = _read_tail(disk, after, folder)
    del tail.entries[-1:]
    tail.last_zxid = tail.entries[-1].zxid if tail.entries else after
    return tail


def _recover_without_sync(
    self: Recovery, log_disk: Disk, data_disk: Disk, log_folder: str, data_folder: str, trust_empty_snapshot: bool
) -> None:
    _recover(self, log_disk, data_disk, log_folder, data_folder, trust_empty_snapshot)
    self.steps = [
        (disk, [operation for operation in operations if not isinstance(operation, Sync)])
        for disk, operations in self.steps
    ]


# ---- Purging


def _purge_by_name(log_disk: Disk, data_disk: Disk, keep: int) -> tuple[list[str], list[str]]:
    _, snapshots = _unneeded(log_disk, data_disk, keep)
    newest = max([txn_log.zxid_of(name, txn_log.SNAPSHOT_PREFIX) for name in data_disk.list(FOLDER)], default=-1)
    return [path for first, path in txn_log.log_files(log_disk) if first <= newest], snapshots


# ---- Driver


def _ignore_failures(self: ZooKeeperMember, token: int) -> Callable[[StorageError | None], None]:
    done = _done(self, token)
    return lambda _: done(None)


def _epochs(operations: Any) -> tuple[Patch, Patch]:
    return Patch(recovery, "epoch_operations", operations), Patch(store, "epoch_operations", operations)


_read_log = LogReader.__iter__


def _read_while_possible(self: LogReader) -> Iterator[ZabEntry]:
    try:
        yield from _read_log(self)
    except CorruptionError:
        raise
    except StorageError:
        self.size = self.end


_bug = partial(Bug, SIMULATION, without=("liar", "reconfig"))

BUGS: Final = (
    _bug(
        "append-without-sync",
        "The store reports an append as durable before the fsync.",
        Patch(TxnLog, "_pack", _pack_without_sync),
        issue="forceSync=no",
        faults=("power",),
    ),
    _bug(
        "log-folder-not-synced",
        "The directory is not synced after a log file is created.",
        Patch(TxnLog, "_pack", _pack_without_folder_sync),
        faults=("power",),
    ),
    _bug(
        "later-logs-not-cut",
        "A truncation shortens the file that contains the zxid, but keeps the later files.",
        Patch(store, "cut_after", _cut_the_file_alone),
    ),
    _bug(
        "trunc-not-synced",
        "A log truncation is reported as durable too early.",
        Patch(store, "cut_after", _cut_without_sync),
        issue="ZK-5094",
        faults=("power",),
    ),
    _bug(
        "epoch-in-place",
        "An epoch file is overwritten in place instead of being replaced.",
        *_epochs(_epoch_in_place),
        issue="ZK-1653",
    ),
    _bug(
        "epoch-not-synced",
        "An epoch file is renamed into place without an fsync.",
        *_epochs(_epoch_without_sync),
        faults=("power",),
    ),
    _bug(
        "snapshot-not-synced",
        "A snapshot is renamed into place without an fsync.",
        Patch(snapshot_writer, "Sync", _sync_the_folder_instead),
        faults=("power", "wipe"),
        options={"commit_log": 1, "snap_count": 4},
    ),
    _bug(
        "snapshot-named-by-log",
        "A snapshot is named after the last logged transaction instead of the last applied one.",
        Patch(Store, "take_snapshot", _named_by_the_log),
    ),
    _bug(
        "install-in-memory",
        "When NEWLEADER is acknowledged, the leader's snapshot has replaced the tree but not the files.",
        Patch(Store, "install", _install_in_memory),
        issue="ZK-3642",
        options={"commit_log": 1},
    ),
    _bug(
        "install-keeps-log",
        "The log that a leader's snapshot replaces is not removed.",
        Patch(Installation, "steps", _leave_the_log),
        issue="ZK-1549",
        options={"commit_log": 1},
    ),
    _bug(
        "checksum-ignored",
        "Recovery accepts log records with a wrong checksum.",
        Patch(txn_log, "adler32", _unchecked),
        faults=("bit_flip", "crash"),
    ),
    _bug(
        "snapshot-of-the-living-tree",
        "A snapshot reads the live tree instead of the state at its start.",
        Patch(snapshot, "_stream", _stream_live_tree),
        options={"snap_count": 4},
    ),
    _bug(
        "snapshot-checksum-ignored",
        "Recovery accepts a snapshot with a wrong checksum.",
        Patch(snapshot, "adler32", _unchecked),
        faults=("bit_flip", "crash"),
    ),
    _bug(
        "one-log-read",
        "Recovery reads only the log file that begins before the snapshot, and not the later ones.",
        Patch(txn_log, "files_from", _first_file_only),
    ),
    _bug(
        "last-record-dropped",
        "Recovery treats the last log record as torn.",
        Patch(recovery, "read_tail", _all_but_the_last),
    ),
    _bug(
        "recovered-not-synced",
        "Recovery treats data in the page cache as durable.",
        Patch(Recovery, "__init__", _recover_without_sync),
        faults=("crash_at_disk", "power"),
    ),
    _bug(
        "purge-by-name",
        "Purging removes every log file whose name precedes the newest snapshot, even if it ends after that snapshot.",
        Patch(purge, "unneeded", _purge_by_name),
        issue="ZK-2420",
    ),
    _bug(
        "failed-sync-ignored",
        "A failed fsync counts as successful.",
        Patch(ZooKeeperMember, "_done", _ignore_failures),
        issue="PostgreSQL's fsyncgate",
        faults=("failing_sync", "full_disk"),
    ),
    _bug(
        "unreadable-is-the-end",
        "A read error counts as the end of the log.",
        Patch(LogReader, "__iter__", _read_while_possible),
        faults=("failing_read",),
    ),
)
