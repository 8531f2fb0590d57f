"""Creates the data directory of a member of a new cluster from a backup (``quorate restore``)."""

import asyncio
import os
import socket
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from hashlib import blake2b
from typing import Final

from quorate.common.address import join_host_port, split_host_port
from quorate.common.time_units import SECOND
from quorate.errors import StorageError, UsageError
from quorate.node.maintenance import restore_time
from quorate.node.maintenance.backup import opened, sync, write
from quorate.node.maintenance.rejoin import set_kv_aside
from quorate.node.maintenance.store_directory import locked
from quorate.node.store import config as nodeconfig
from quorate.node.store import directory
from quorate.node.store.config import KvConfig
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.disk.secret_files import describe_access_error, restrict_umask, switch_to_owner
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process import syscalls
from quorate.servers.consensus import superblock
from quorate.servers.consensus.paxos import journal, offline, snapshots
from quorate.servers.consensus.paxos.members import PEER
from quorate.servers.consensus.terms import Term, TermHistory, up_to
from quorate.servers.consensus.zab.messages import epoch_of
from quorate.servers.kv.store.backup import renew, revision_at
from quorate.servers.kv.store.snapshot import Restorer, snapshot
from quorate.servers.kv.store.state_machine import KvStateMachine
from quorate.servers.zookeeper.config import environment as zoocfg
from quorate.servers.zookeeper.persistence import term_file
from quorate.servers.zookeeper.persistence.backup import BackupReader
from quorate.servers.zookeeper.persistence.snapshot import FUZZY, is_fuzzy, load_unnamed_snapshot
from quorate.servers.zookeeper.persistence.txn_log import FOLDER
from quorate.servers.zookeeper.tree.data_tree import DataTree, epoch_at

_PROBE_TIMEOUT: Final = 2 * SECOND


def restore(service: str, file: str, backup: str, time_s: int | None) -> str:
    """Restore ``backup`` into the data directory that ``file`` names, and return a one-line summary.

    Args:
        service: ``zookeeper`` or ``kv``.
        file: The new member's configuration file.
        backup: The directory that holds the backup. For ZooKeeper it may also be a snapshot file. For the store it
            may also be the member's own data directory.
        time_s: The Unix time of the restore, which is the same for all members. A single member needs none.

    Raises:
        UsageError: The backup is incomplete, the data directory is not empty, a member is running, or the time is
            missing or outdated.
        QuorateError: The backup cannot be read or the data cannot be written.
    """
    if not os.path.isdir(backup) and not (service == "zookeeper" and os.path.isfile(backup)):
        raise UsageError(f"{backup} is not a folder, expected a backup")
    restrict_umask()
    return (_zookeeper if service == "zookeeper" else _kv)(file, backup, time_s)


def _require_empty(folder: str) -> None:
    """Raise UsageError if ``folder`` contains anything."""
    try:
        there = sorted(os.listdir(folder))
    except FileNotFoundError:
        return
    if there:
        raise UsageError(f"{folder} holds {there[0]}: a backup must be restored to an empty data folder")


def first_running(members: Iterable[tuple[str, int]]) -> str:
    """Return the first address that accepts a connection, as ``host:port``, or ""."""
    for host, port in members:
        with suppress(OSError):
            socket.create_connection((host, port), _PROBE_TIMEOUT / SECOND).close()
            return join_host_port(host, port)
    return ""


def _require_stopped(members: Sequence[tuple[str, int]]) -> None:
    """Raise UsageError if any of the members is running.

    A running member and a restored one would form one cluster, and one of them would lose its data.
    """
    if address := first_running(members):
        raise UsageError(
            f"a member runs at {address}: stop all members of the old cluster, and restore all of the new one "
            "before the first of them starts"
        )


@contextmanager
def _atomic_folder(data_dir: str, name: str) -> Iterator[str]:
    """Yield a temporary directory, then atomically move its subdirectory ``name`` into ``data_dir``.

    The files belong to the owner of ``data_dir``, even if root restores them.
    """
    switch_to_owner(data_dir)
    os.makedirs(data_dir, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="restoring.", dir=data_dir) as folder:
        yield folder
        os.rename(os.path.join(folder, name), os.path.join(data_dir, name))
        sync(data_dir)


def _zookeeper(file: str, backup: str, time_s: int | None) -> str:
    """Restore a ZooKeeper member."""
    config = zoocfg.load(file)
    for folder in (config.data_dir, config.data_log_dir):
        _require_empty(os.path.join(folder, FOLDER))
    _require_stopped([address for server in config.ensemble.servers for address in server.election_addresses])
    time_s = restore_time.choose(time_s, len(config.ensemble.servers), config.data_dir)
    if os.path.isdir(backup):
        tree, warning = _read_folder(backup), ""
    else:
        tree = _read_snapshot(backup)
        warning = f"; warning: {FUZZY}" if is_fuzzy(tree) else ""
    epoch = epoch_at(time_s * 1000)
    restore_time.require_after_backup(epoch > epoch_of(tree.last_zxid), backup)
    tree.renew(epoch)
    with _atomic_folder(config.data_dir, FOLDER) as folder:
        write(folder, tree)
        if not config.standalone:
            with open(os.path.join(folder, term_file.PATH), "xb", buffering=0) as terms:
                terms.write(term_file.restored(tree, config.ensemble.voters))
                syscalls.fsync(terms.fileno())
            sync(os.path.join(folder, FOLDER))
    restore_time.record(config.data_dir, time_s)
    if not config.create_folders:
        os.makedirs(os.path.join(config.data_log_dir, FOLDER), exist_ok=True)
    summary = f"{config.data_dir}: {len(tree.nodes)} znodes; the ensemble continues after zxid {tree.last_zxid:#x}"
    return summary + warning


def _read_snapshot(path: str) -> DataTree:
    try:
        with open(path, "rb") as file:
            return load_unnamed_snapshot(file.read(), path)
    except OSError as error:
        raise UsageError(f"{path}: {describe_access_error(path, error)}") from None


def _read_folder(backup: str) -> DataTree:
    if not os.path.isdir(os.path.join(backup, FOLDER)):
        raise UsageError(f"{backup} has no folder {FOLDER}, expected a backup of an ensemble")
    with opened(backup) as disk:
        files = BackupReader(disk, disk, f"{backup}/", f"{backup}/")
        if files.empty:
            raise UsageError(f"{backup}/{FOLDER} has no complete snapshot, expected one")
        files.check_complete()
        tree = files.tree()
    assert tree is not None
    return tree


def _kv(file: str, backup: str, time_s: int | None) -> str:
    """Restore a member of the key-value store."""
    config = nodeconfig.load(file)
    in_place = os.path.realpath(backup) == os.path.realpath(config.data_dir)
    # Refuse a directory with data, unless its member is still joining and has never received a log.
    if (
        not in_place
        and directory.has_data(config)
        and ((identity := directory.read(config)) is None or identity.has_log)
    ):
        remedy = f"Run {directory.command(config, 'rejoin kv')}" if len(config.members) > 1 else "Move it away"
        raise UsageError(
            f"{config.data_dir} has data, but a backup must be restored to an empty data folder. {remedy} first"
        )
    _require_stopped([split_host_port(member.addresses[PEER]) for member in config.members])
    time_s = restore_time.choose(time_s, len(config.members), config.data_dir)
    with opened(backup) as disk:
        # If the backup is a copy of a member's directory, its journal has the entries that follow the snapshot.
        durable = superblock.read(disk, 0, f"{backup}/")
        has_journal = durable or disk.list(journal.FOLDER)
        found = journal.Journal(disk, folder=f"{backup}/").recover(durable)[0] if has_journal else journal.GroupLog()
        restorer = Restorer()
        history, _, commands = offline.read(disk, found, restorer, f"{backup}/")
        if not history.end and not snapshots.indices(disk):
            raise UsageError(f"{backup}/{snapshots.FOLDER} has no snapshot and no log, expected one")
    machine = restorer.machine
    for command in commands:
        machine.apply(command)
    restore_time.require_after_backup(revision_at(time_s * 1000) > machine.store.revision, backup)
    renew(machine, time_s * 1000)
    with locked(config):
        with _atomic_folder(config.data_dir, snapshots.FOLDER) as folder:
            asyncio.run(_write(folder, config, _new_history(history, time_s, config), machine))
            if directory.has_data(config) or os.path.lexists(os.path.join(config.data_dir, directory.FILE)):
                set_kv_aside(config)
        directory.create(config, joins=False, restored=True)
        restore_time.record(config.data_dir, time_s)
    return f"{config.data_dir}: {len(machine.store.current)} keys; revisions continue after {machine.store.revision}"


def _new_history(old: TermHistory, time_s: int, config: KvConfig) -> TermHistory:
    """Return the history of a restored store. Its origin is new, and the same on all members that restore ``old``."""
    origin = int.from_bytes(blake2b(old.pack() + time_s.to_bytes(8), digest_size=8).digest())
    term = Term(1, origin, 0, 0, tuple(member.sid for member in config.members))
    return TermHistory(up_to((term,), old.end), old.end)


async def _write(folder: str, config: KvConfig, history: TermHistory, machine: KvStateMachine) -> None:
    loop = asyncio.get_running_loop()
    environment, disk = AsyncioEnvironment(loop), FileDisk(folder, loop)
    try:
        disk.make_folder(snapshots.FOLDER)
        ended: asyncio.Future[StorageError | None] = loop.create_future()
        terms, index = history
        snapshots.Writer(
            environment, disk, index, config.members, snapshot(machine), tuple, ended.set_result, terms=terms
        )
        error = await ended
        if error is not None:
            raise error
    finally:
        disk.close()
        environment.close()
