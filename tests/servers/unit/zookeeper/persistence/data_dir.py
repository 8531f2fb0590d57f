"""A data directory on the real disk for tests, with stores, sample transactions and simulated power loss."""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.support.limits import TIMEOUT_S

from quorate.common.disk import Disk, Done, Operation
from quorate.errors import StorageError
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.servers.consensus.zab.messages import ZabEntry
from quorate.servers.zookeeper.persistence.store import Recovered, Store, StoreSettings
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL
from quorate.servers.zookeeper.protocol.constants import Op
from quorate.servers.zookeeper.protocol.txns import Create, SetData, Txn, unpack_txn
from quorate.servers.zookeeper.tree.data_tree import DataTree

FOLDER = "version-2"


def create(zxid: int, data: bytes = b"data") -> ZabEntry:
    """Return a transaction that creates /n<zxid>."""
    record = Create(Op.CREATE2, f"/n{zxid:x}", data, OPEN_ACL, False, -1)
    return ZabEntry(zxid, Txn(0x77, zxid & 0xFFFF, zxid, 1_700_000_000_000, record).pack())


def set_data(zxid: int, path: str, data: bytes, version: int) -> ZabEntry:
    return ZabEntry(zxid, Txn(0x77, zxid & 0xFFFF, zxid, 1_700_000_000_000, SetData(path, data, version)).pack())


def zxids(entries: Sequence[ZabEntry]) -> list[int]:
    return [entry.zxid for entry in entries]


def apply(tree: DataTree, entries: Sequence[ZabEntry]) -> DataTree:
    for entry in entries:
        tree.apply(unpack_txn(entry.payload))
    return tree


class Power:
    """The number of operations that complete before the power fails. -1 means that it never fails."""

    def __init__(self, operations: int = -1) -> None:
        self.left = operations
        self.used = 0


class ReplaceableDisk(FileDisk):
    """A FileDisk whose methods can be patched even if its module is compiled."""


class CutOffDisk:
    """A FileDisk that stops when its power fails. After that it reports no completions."""

    def __init__(self, disk: FileDisk, power: Power) -> None:
        self.disk = disk
        self.power = power
        self.list = disk.list
        self.exists = disk.exists
        self.size = disk.size
        self.read = disk.read
        self.file = disk.file
        self.free_bytes = disk.free_bytes
        self.total_bytes = disk.total_bytes
        self.make_folder = disk.make_folder

    def submit(self, operations: Sequence[Operation], done: Done) -> None:
        power = self.power
        power.used += len(operations)
        if power.left < 0:
            self.disk.submit(operations, done)
        elif power.left >= len(operations) and power.left > 0:
            power.left -= len(operations)
            self.disk.submit(operations, done)
        else:
            kept = list(operations[: power.left])
            power.left = 0
            self.disk.submit(kept, lambda error: None)


class Session:
    """One process's use of the data directory, with an event loop, two disks and a store."""

    def __init__(self, path: Path, settings: StoreSettings | None = None, power: Power | None = None) -> None:
        self.path = path
        self.loop = asyncio.new_event_loop()
        self.env = AsyncioEnvironment(self.loop)
        self.env.random.seed(0)
        self.disks: list[FileDisk] = [ReplaceableDisk(str(path), self.loop), ReplaceableDisk(str(path), self.loop)]
        self.power = power or Power()
        log: Disk = CutOffDisk(self.disks[0], self.power)
        data: Disk = CutOffDisk(self.disks[1], self.power)
        self.log_disk, self.data_disk = log, data
        self.store = Store(log, data, self.env, settings or small())

    def recover(self) -> Recovered:
        return self.store.recover()

    def wait(self, *calls: Callable[[Done], None]) -> list[StorageError | None]:
        """Start the calls back to back and return the result of each."""
        ends: list[asyncio.Future[StorageError | None]] = []
        for call in calls:
            future = self.loop.create_future()
            ends.append(future)
            call(_setter(future))

        async def gather() -> list[StorageError | None]:
            return await asyncio.wait_for(asyncio.gather(*ends), 30)

        return self.loop.run_until_complete(gather())

    def do(self, *calls: Callable[[Done], None]) -> None:
        """Like ``wait``, but assert that all calls succeed."""
        for error in self.wait(*calls):
            assert error is None, error

    def append(self, *entries: ZabEntry) -> None:
        self.do(lambda done: self.store.append(list(entries), done))

    def settle(self) -> None:
        """Run the loop until the disks are idle and no new operations start."""
        quiet, deadline = 0, self.loop.time() + TIMEOUT_S
        while quiet < 5:
            assert self.loop.time() < deadline, "the disks did not become idle"
            used = self.power.used
            futures: list[asyncio.Future[None]] = []
            for disk in self.disks:
                future = self.loop.create_future()
                futures.append(future)
                # lambda default
                disk.submit([], lambda error, future=future: future.set_result(None))  # type: ignore[misc]
            self.loop.run_until_complete(asyncio.wait_for(asyncio.gather(*futures), 30))
            self.loop.run_until_complete(asyncio.sleep(0))
            is_writing = self.store.snapshotting and self.power.left != 0
            quiet = quiet + 1 if self.power.used == used and not is_writing else 0

    def close(self) -> None:
        for disk in self.disks:
            disk.close()
        self.loop.run_until_complete(asyncio.sleep(0))
        self.loop.close()

    def files(self) -> list[str]:
        return sorted(entry.name for entry in (self.path / FOLDER).iterdir())

    def __enter__(self) -> Session:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()


def _setter(future: asyncio.Future[StorageError | None]) -> Done:
    def done(error: StorageError | None) -> None:
        future.set_result(error)

    return done


def small(**changes: int) -> StoreSettings:
    """Return settings that produce small files."""
    return StoreSettings(preallocate=changes.pop("preallocate", 64 << 10), snap_count=changes.pop("snap_count", 1000))


def write_log(path: Path, *entries: ZabEntry) -> Path:
    """Create a data directory with an empty snapshot and one log, and return the log's path."""
    with Session(path) as session:
        session.recover()
        session.append(*entries)
    return path / FOLDER / f"log.{entries[0].zxid:x}"


def recover(path: Path) -> Recovered:
    """Recover as a new process would, complete any repairs, and return the recovered state."""
    with Session(path) as session:
        found = session.recover()
        session.do(lambda done: session.store.append([], done))
        return found
