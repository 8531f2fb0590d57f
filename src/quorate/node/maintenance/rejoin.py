"""Sets a stopped node's history aside, so that it adopts that of the other nodes at its next start.

This implements ``quorate rejoin``, which is needed when the logs of a cluster's nodes have diverged.
Files that are *set aside* are moved or renamed, not deleted. A Kafka broker's *positions* are the files that record the
newest metadata that was applied to each log directory.
"""

import asyncio
import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import count
from pathlib import Path

from quorate.errors import QuorateError, StorageError, UsageError
from quorate.node.kafka.directories import execute, lock, survey
from quorate.node.kafka.export_state import require_no_export
from quorate.node.maintenance import format_kafka
from quorate.node.maintenance.backup import sync
from quorate.node.maintenance.store_directory import locked
from quorate.node.store import config as nodeconfig
from quorate.node.store import directory
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.disk.secret_files import describe_access_error, switch_to_owner
from quorate.servers.consensus import superblock
from quorate.servers.consensus.paxos import journal, offline
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.log.file_names import METADATA_POSITION, REJOINED, parse_folder
from quorate.servers.kafka.metadata.position import unpack_position_file
from quorate.servers.kafka.metadata.snapshot import SnapshotLoader
from quorate.servers.kafka.quorum import kraft_import, member
from quorate.servers.kafka.quorum.initial_state import is_imported
from quorate.servers.kafka.quorum.kraft_import import GUARD
from quorate.servers.kafka.quorum.metadata_copy import COPY
from quorate.servers.kafka.storage_format import make_joiner
from quorate.servers.zookeeper.config import environment as zoocfg
from quorate.servers.zookeeper.persistence.txn_log import FOLDER


def kv(file: str) -> str:
    """Set aside a store member's data, and make it a joiner. Return a summary. Raises UsageError or StorageError."""
    config = nodeconfig.load(file)
    directory.require_others(config)
    if not directory.has_data(config) and not os.path.lexists(f"{config.data_dir}/{directory.FILE}"):
        directory.check_owner(config)  # This raises the error that says that the directory is not formatted.
    with locked(config):
        summary = set_kv_aside(config)
        directory.create(config, joins=True)
    return summary


def set_kv_aside(config: nodeconfig.KvConfig) -> str:
    """Set aside the files in a store member's locked directory, which leaves it unformatted, and return a summary.

    Raises UsageError or StorageError.
    """
    # Move the identity file first, so that after an interruption the member cannot start with only some of its files.
    return set_aside(config.data_dir, (directory.FILE, *directory.DATA))


def set_zookeeper_aside(folder: str) -> str:
    """Set aside the data and the superblock in a locked dataDir or dataLogDir, and return a summary.

    Raises UsageError or StorageError.
    """
    return set_aside(folder, (FOLDER, superblock.FILE))


def zookeeper(file: str) -> str:
    """Set aside the data of a ZooKeeper member, and return a one-line summary. Raises UsageError or StorageError.

    The superblock stays, so the member abstains from elections. Otherwise two members without data could elect a
    leader, and begin an empty history.
    """
    config = zoocfg.load(file)
    if config.standalone:
        raise UsageError(f"{file}: a standalone server has no other members whose history it could take")
    switch_to_owner(config.data_dir)
    # Move the log first, because a member can start from a snapshot without its log, but not the other way round.
    folders = list({os.path.realpath(folder): folder for folder in (config.data_log_dir, config.data_dir)}.values())
    with closing(asyncio.new_event_loop()) as loop, ExitStack() as disks:
        for folder in folders:
            disks.enter_context(closing(FileDisk(folder, loop))).lock()
        present = [folder for folder in folders if os.path.lexists(f"{folder}/{FOLDER}")] or [config.data_dir]
        summary = "; ".join([set_aside(folder, (FOLDER,)) for folder in present])
        if not config.create_folders:
            for folder in folders:
                with storage_errors(folder):
                    os.mkdir(f"{folder}/{FOLDER}")
                    sync(folder)
        return summary


def kafka_controller(file: str | None) -> str:
    """Set aside a controller's metadata log, rejoin its broker if needed, and return a summary.

    Raises UsageError or StorageError.
    """
    with stopped_kafka(file, "controller") as config:
        require_no_export(config.metadata_dir)
        log = os.path.basename(member.FOLDER)
        folder = f"{config.metadata_dir}/{kraft_import.FOLDER}"
        if not os.path.isdir(f"{folder}/{log}"):
            if not any(Path(folder).glob(f"set-aside-*/{log}")):
                raise UsageError(f"{folder}: there is no history to set aside")
            with storage_errors(folder):
                # An earlier run may have been interrupted after it set the log aside. Create an empty log directory, so
                # that the steps below can be repeated.
                os.mkdir(f"{folder}/{log}")
        if config.broker and _has_followed(config):
            _rejoin_logs(config)
        summary = set_aside(folder, (log, GUARD))
        if not config.is_only_voter and not _awaits_import(folder, log):
            make_joiner(config, execute)
        return summary


def kafka_broker(file: str | None) -> str:
    """Let a broker accept the controllers' history, and return a summary. Raises UsageError or StorageError."""
    with stopped_kafka(file, "broker") as config:
        return f"the next start takes the controllers' history; rejoined logs: {_rejoin_logs(config)}"


@contextmanager
def stopped_kafka(file: str | None, role: str) -> Iterator[ServerConfig]:
    """Yield the configuration of a node with this role, and lock its directories meanwhile. Raises UsageError."""
    config = format_kafka.load(file)
    if not getattr(config, role):
        raise UsageError(f"{config.file}: process.roles does not include {role}")
    survey(config).require_formatted()
    switch_to_owner(config.metadata_dir)
    with locked_kafka(config):
        yield config


@contextmanager
def locked_kafka(config: ServerConfig) -> Iterator[None]:
    """Lock a node's directories. Raises UsageError if it runs."""
    with ExitStack() as stack:
        for folder in config.directories:
            stack.callback(os.close, lock(folder))
        yield


def _awaits_import(folder: str, log: str) -> bool:
    """Return whether ``folder`` has metadata of Apache Kafka that none of the set-aside logs has imported.

    The node then begins a new history from that metadata, instead of joining an existing one.
    """
    with closing(asyncio.new_event_loop()) as loop, ExitStack() as stack:
        paths = (folder, *Path(folder).glob(f"set-aside-*/{log}"))
        theirs, *ours = [stack.enter_context(closing(FileDisk(str(path), loop))) for path in paths]
        epoch = kraft_import.quorum_epoch(theirs)
        return epoch > 0 and not any(is_imported(disk, epoch) for disk in ours)


def _has_followed(config: ServerConfig) -> bool:
    """Return whether the broker's logs may have been written under the history of this node's controller.

    If they were not, the logs may belong to the history that the cluster keeps, and may be the only complete copies of
    their partitions. The broker's position files then stay in place, so that the controllers can check them. Raises
    StorageError.
    """
    contents = []
    for folder in config.log_dirs:
        if os.path.exists(path := Path(folder, METADATA_POSITION)):
            with storage_errors(folder):
                contents.append(path.read_bytes())
    positions = [*filter(None, map(unpack_position_file, contents))]
    if not positions:
        return True
    root = f"{config.metadata_dir}/{member.FOLDER}"
    with closing(asyncio.new_event_loop()) as loop, closing(FileDisk(root, loop)) as disk:
        try:
            found = journal.Journal(disk).recover(superblock.read(disk, 0, root))[0]
            history, _, _ = offline.read(disk, found, SnapshotLoader(""), root)
        except QuorateError:
            return False  # The log is damaged.
    # A controller may apply entries of its last term before they are on its own disk.
    return bool(history.terms) and not all(
        each.is_contradicted_by(history._replace(end=max(history.end, each.entry))) for each in positions
    )


def _rejoin_logs(config: ServerConfig) -> int:
    """Mark all partitions as rejoined, set the broker's positions aside, and return the number of partitions.

    Raises StorageError.
    """
    marked = 0
    for folder in config.log_dirs:
        with storage_errors(folder):
            for path in Path(folder).iterdir():
                if path.name != kraft_import.FOLDER and parse_folder(path.name) is not None and path.is_dir():
                    _mark(str(path), REJOINED)
                    marked += 1
    # Set the positions aside last, because they keep the broker from starting while only some partitions are marked.
    if os.path.exists(f"{config.metadata_dir}/{kraft_import.FOLDER}/{COPY}"):
        set_aside(f"{config.metadata_dir}/{kraft_import.FOLDER}", [COPY])
    set_positions_aside(config.log_dirs)
    return marked


def set_positions_aside(log_dirs: Iterable[str]) -> None:
    """Set aside the metadata position of each of these locked directories. Raises StorageError."""
    for folder in log_dirs:
        if os.path.exists(path := Path(folder, METADATA_POSITION)):
            with storage_errors(folder):
                # Rename the file in place, because Apache Kafka does not start with an unknown subdirectory here.
                os.replace(path, f"{path}.set-aside")
                sync(folder)


def set_aside(folder: str, names: Iterable[str]) -> str:
    """Move these entries of ``folder`` into a new subdirectory, in order. Raises UsageError or StorageError."""
    present = [name for name in names if os.path.lexists(f"{folder}/{name}")]
    if not present:
        raise UsageError(f"{folder}: there is no history to set aside")
    target = next(path for number in count(1) if not os.path.lexists(path := f"{folder}/set-aside-{number}"))
    with storage_errors(folder):
        os.mkdir(target)
        for name in present:
            os.rename(f"{folder}/{name}", f"{target}/{name}")
            sync(target)
            sync(folder)
    return f"the history is now in {target}; the next start takes the history of the other nodes"


def _mark(folder: str, name: str) -> None:
    Path(folder, name).touch()
    sync(folder)


@contextmanager
def storage_errors(folder: str) -> Iterator[None]:
    """Turn an OSError into a StorageError that names ``folder``."""
    try:
        yield
    except OSError as error:
        raise StorageError(f"{folder}: {describe_access_error(folder, error)}") from None
