"""Copies a member's history before it is replaced by one that may lack acknowledged transactions.

The copy has the newest snapshot and the logs after it, in ``dataDir/set-aside-<last zxid>/version-2``. Autopurge does
not touch it, and ``quorate restore`` reads it. The originals are unchanged until the copy is durable. The copy gets its
final name when it is complete, and never replaces an earlier copy.

Unless an operator has asked for a restore, the copy has the file ``UNREVIEWED``, which ``quorate status`` reports.
"""

from collections.abc import Iterator
from typing import Final

from quorate.common.disk import Disk, Remove, Rename, Sync, Write
from quorate.servers.zookeeper.persistence.snapshot_install import Step
from quorate.servers.zookeeper.persistence.txn_log import FOLDER, SNAPSHOT_PREFIX, files_from, log_files, zxid_of

PREFIX: Final = "set-aside-"
_UNFINISHED: Final = f"{PREFIX}unfinished"
MARKER: Final = "UNREVIEWED"
_PIECE: Final = 1 << 20


def unused_folder(data_disk: Disk, zxid: int) -> str:
    """Return an unused folder name for the copy of a history that ends at ``zxid``.

    If an earlier copy ended at the same zxid, the name gets a number as a suffix.
    """
    folder, number = f"{PREFIX}{zxid:#x}", 1
    while data_disk.exists(folder):
        number += 1
        folder = f"{PREFIX}{zxid:#x}-{number}"
    return folder


def folders(data_disk: Disk) -> list[str]:
    """Return the names of the complete copies."""
    return [name for name in data_disk.list("") if name.startswith(PREFIX) and name != _UNFINISHED]


def copy_history(log_disk: Disk, data_disk: Disk, snapshot_zxid: int, folder: str, restores: bool) -> Iterator[Step]:
    """Yield the steps that copy the history into ``folder``, one piece of a file at a time. Raises StorageError."""
    names = [name for name in data_disk.list(FOLDER) if zxid_of(name, SNAPSHOT_PREFIX) >= max(snapshot_zxid, 0)]
    logs = [path for _, path in files_from(log_files(log_disk), snapshot_zxid + 1)]
    files = [*[(data_disk, f"{FOLDER}/{name}") for name in names], *[(log_disk, path) for path in logs]]
    inner = f"{_UNFINISHED}/{FOLDER}"
    data_disk.make_folder(inner)
    yield data_disk, [Remove(f"{inner}/{name}") for name in data_disk.list(inner)]
    for disk, path in files:
        target, offset = f"{_UNFINISHED}/{path}", 0
        yield data_disk, [Write(target, 0, [b""])]
        while piece := disk.read(path, offset, _PIECE):
            # Skip the pieces of a log that are all zeros, to leave out preallocated space. If such a piece is inside a
            # record, the write of the record's end mark leaves a file hole, which reads as zeros.
            if path not in logs or piece.strip(b"\0"):
                yield data_disk, [Write(target, offset, [piece])]
            offset += len(piece)
        yield data_disk, [Sync(target)]
    if not restores:
        marker = f"{_UNFINISHED}/{MARKER}"
        yield data_disk, [Write(marker, 0, [b""]), Sync(marker), Sync(_UNFINISHED)]
    yield data_disk, [Sync(inner), Rename(_UNFINISHED, folder), Sync("")]
