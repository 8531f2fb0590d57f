"""Checks of the client history and the final tree against the transaction log on the members' disks."""

from collections.abc import Sequence
from pathlib import Path

from tests.support.ensembles import Ensemble
from tests.support.zookeeper_trees import Tree

from lab.checkers import zookeeper
from lab.checkers.history import History
from lab.simulation.zookeeper.requests import stat_fields
from quorate.clients.zookeeper.requests import unpack_stat
from quorate.common.disk import Done, File, Operation
from quorate.servers.zookeeper.persistence.txn_log import LogReader, log_files
from quorate.servers.zookeeper.protocol.txns import unpack_txn


class _Folder:
    """Read-only access to a member's data folder."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def exists(self, path: str) -> bool:
        return (self.root / path).exists()

    def free_bytes(self) -> int:
        raise AssertionError("only for reading")

    def total_bytes(self) -> int:
        raise AssertionError("only for reading")

    def make_folder(self, folder: str) -> None:
        raise AssertionError("only for reading")

    def submit(self, operations: Sequence[Operation], done: Done) -> None:
        raise AssertionError("only for reading")

    def file(self, path: str) -> File:
        raise AssertionError("only for recovery")

    def size(self, path: str) -> int:
        return (self.root / path).stat().st_size

    def read(self, path: str, offset: int = 0, length: int = -1) -> bytes:
        with (self.root / path).open("rb") as file:
            file.seek(offset)
            return file.read(length)

    # Defined last, because it shadows the built-in ``list``.
    def list(self, folder: str) -> list[str]:
        return sorted(path.name for path in (self.root / folder).iterdir())


def read_log(folder: Path) -> zookeeper.Log:
    """Return all transactions in the folder's log files, in order."""
    disk = _Folder(folder)
    entries = [entry for _, path in log_files(disk) for entry in LogReader(disk, path)]
    return [(entry.zxid, unpack_txn(entry.payload)) for entry in entries]


def committed_log(ensemble: Ensemble) -> zookeeper.Log | None:
    """Return the log of a member that was never wiped or sent a snapshot, or None if there is no such member.

    No client may be writing, so that every logged transaction is committed.
    """
    for member in ensemble.members:
        snapshots = {int(path.name.split(".")[1], 16) for path in (member.folder / "version-2").glob("snapshot.*")}
        if 0 in snapshots:
            log = read_log(member.folder)
            # A snapshot from a leader has a zxid that is not in the log.
            if snapshots <= {0, *[zxid for zxid, _ in log]}:
                return log
    return None


def findings(history: History, log: zookeeper.Log | None, tree: Tree) -> list[str]:
    """Return the violations in the client history and in the final tree, excluding /zookeeper."""
    left_behind = [f"ephemerals: {path} is left behind" for path, node in tree.items() if node.owner]
    if log is None:
        return [*zookeeper.check(history), *left_behind]
    replay = zookeeper.Replay(history, log)
    shown = {path: (node.data or b"", stat_fields(unpack_stat(node.stat))) for path, node in tree.items()}
    left = [
        finding for finding in zookeeper.differences(replay.tree, shown) if not finding.startswith("state: /zookeeper")
    ]
    return [*zookeeper.check(history, replay), *left, *left_behind]
