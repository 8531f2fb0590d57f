"""Gives a stopped Kafka controller the metadata of other nodes (``quorate restore kafka-controller``).

The new log continues the history of its source with a term of its own, and has this controller as its only voter. A
broker that has seen no newer metadata than the source therefore continues as if the controller had restarted. Any other
node is in conflict with the new log (``consensus.terms``), and stops with its data intact.
"""

import asyncio
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from quorate.common.disk import Done, Rename, Sync
from quorate.errors import StorageError, UsageError
from quorate.node.kafka import directories
from quorate.node.kafka.export_state import require_no_export
from quorate.node.maintenance import rejoin
from quorate.node.maintenance.backup import opened
from quorate.node.maintenance.restore import first_running
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.disk.secret_files import restrict_umask, switch_to_owner
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.servers.consensus import superblock
from quorate.servers.consensus.paxos import admission, journal, offline, snapshots
from quorate.servers.consensus.paxos.messages import Install, StorePromise
from quorate.servers.consensus.terms import Term, TermHistory, appended
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.controller.service import replay_entry
from quorate.servers.kafka.log.meta_properties import PROPERTIES, read_meta_properties
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.metadata.position import position_of
from quorate.servers.kafka.metadata.snapshot import SnapshotLoader, snapshot
from quorate.servers.kafka.quorum import kraft_import, member
from quorate.servers.kafka.quorum.host import address_of, host_settings
from quorate.servers.kafka.quorum.metadata_copy import COPY, StoredCopy
from quorate.servers.kafka.storage_format import FormatPlan

_LOG = os.path.basename(member.FOLDER)
_STAGED = f"{_LOG}-restoring"


class _Source(NamedTuple):
    """The metadata in a broker's copy or a controller's log."""

    path: Path
    history: TermHistory
    image: MetadataImage

    def __str__(self) -> str:
        return f"{self.path} (offset {self.image.offset}, {len(self.image.topics)} topics)"


def restore_controller(config: ServerConfig, paths: Sequence[str]) -> str:
    """Restore the newest metadata in ``paths``, and return a one-line summary. An interrupted run can be repeated.

    Empty directories are formatted, and an existing log is set aside.

    Raises:
        UsageError: A path has no metadata, the paths have conflicting histories or belong to another cluster, or a
            controller is running.
        QuorateError: The metadata cannot be read or written.
    """
    if not config.controller:
        raise UsageError(f"{config.file}: process.roles does not include controller")
    found = directories.survey(config)
    source = _newest([each for path in paths for each in _read(Path(path), found.cluster_id)])
    cluster_id = source.image.cluster_id
    if found.cluster_id not in ("", cluster_id):
        raise UsageError(
            f"{source.path} is from the cluster {cluster_id}, but this node was formatted for {found.cluster_id}. If"
            f" that was a mistake, move everything out of {', '.join(found.identities)}"
        )
    require_no_export(config.metadata_dir)
    _require_others_stopped(config)
    restrict_umask()
    switch_to_owner(config.metadata_dir)
    directories.format_directories(config, FormatPlan(cluster_id, joins=True))
    folder = f"{config.metadata_dir}/{kraft_import.FOLDER}"
    with rejoin.locked_kafka(config):
        found = directories.survey(config)
        shutil.rmtree(f"{folder}/{_STAGED}", ignore_errors=True)
        directories.execute(f"{folder}/{_STAGED}", [])
        asyncio.run(_write(config, f"{folder}/{_STAGED}", found.identities[config.metadata_dir].directory_id, source))
        if not found.with_partitions:
            # Any metadata position files (see ``rejoin``) belong to an empty cluster that a container image has created
            # on the new disk.
            rejoin.set_positions_aside(config.log_dirs)
        # The guard file keeps this node from creating a new cluster if the command is interrupted.
        Path(folder, kraft_import.GUARD).touch()
        if os.path.lexists(f"{folder}/{_LOG}"):
            rejoin.set_aside(folder, [_LOG])
        directories.execute(folder, [Rename(_STAGED, _LOG), Sync("")])
        if os.path.lexists(f"{folder}/{COPY}"):
            rejoin.set_aside(folder, [COPY])
    return f"restored {source}; controller {config.node_id} starts as the only voter, so start it before any other"


def restore_copied_folder(config: ServerConfig) -> str:
    """Restore the only voter from the metadata that the operator has copied from another node, as in Apache Kafka.

    Nothing is restored if the voter has a log, or if the copy was written by this node itself when it was a broker.
    Return the summary, or "" if nothing is restored. Raises the same errors as ``restore_controller``.
    """
    path, found = Path(config.metadata_dir, kraft_import.FOLDER, COPY), directories.survey(config)
    if found.unformatted or path.with_name(_LOG).joinpath(journal.FOLDER).exists():
        return ""
    return "" if _read_copy(path).node == config.node_id else restore_controller(config, [str(path)])


def _newest(sources: list[_Source]) -> _Source:
    newest = max(sources, key=lambda each: (each.image.kraft_epoch, each.history.end))
    for other in sources:
        if not position_of(other.history, other.image).is_in(newest.history, newest.image):
            raise UsageError(f"the metadata has two histories: {newest} and {other}. Name only the one to keep")
    return newest


def _read(path: Path, cluster_id: str) -> list[_Source]:
    """Return the sources of metadata in a ``metadata.log.dir``, or in a part of that directory.

    A node that has changed its roles has two sources: a broker's copy and a controller's log.
    """
    with rejoin.storage_errors(str(path)):
        folders = (path, path / kraft_import.FOLDER)
        copies = [each for each in (path, *(folder / COPY for folder in folders)) if each.is_file()]
        logs = [each for each in (path, *(folder / _LOG for folder in folders)) if (each / journal.FOLDER).is_dir()]
        sources = [_Source(each, *_read_copy(each).load()) for each in copies]
        sources += [_read_log(each, cluster_id) for each in logs]
    sources = [each for each in sources if each.image.offset >= 0]
    if not sources:
        raise UsageError(f"{path} has no metadata, expected the {kraft_import.FOLDER} of a broker or a controller")
    return sources


def _read_copy(path: Path) -> StoredCopy:
    with rejoin.storage_errors(str(path)):
        return StoredCopy.unpack(path.read_bytes(), str(path))


def _read_log(path: Path, cluster_id: str) -> _Source:
    """Read all entries that a controller has accepted. ``cluster_id`` is used if ``meta.properties`` is missing."""
    loader = SnapshotLoader(next(_cluster_ids(path), cluster_id))
    if not loader.image.cluster_id:
        raise UsageError(f"{path}: the cluster is unknown: put that node's {PROPERTIES} beside {kraft_import.FOLDER}")
    with opened(str(path)) as disk:
        found = journal.Journal(disk, folder=f"{path}/").recover(superblock.read(disk, 0, f"{path}/"))[0]
        history, _, commands = offline.read(disk, found, loader, f"{path}/")
    for command in commands:
        replay_entry(loader.image, command)
    return _Source(path, history, loader.image)


def _cluster_ids(path: Path) -> Iterator[str]:
    for parent in path.absolute().parents:
        if parent.name == kraft_import.FOLDER:
            with opened(str(parent.parent)) as disk:
                identity = read_meta_properties(disk)
            if identity is not None:
                yield identity.cluster_id


def _require_others_stopped(config: ServerConfig) -> None:
    own = address_of(host_settings(config, "", "", b"").announcement(0))
    if address := first_running(each for each in config.voters.values() if each != own):
        raise UsageError(
            f"a controller runs at {address}. If it has the metadata, format this one with --join instead. Otherwise"
            " stop it first"
        )


async def _write(config: ServerConfig, folder: str, directory: bytes, source: _Source) -> None:
    """Write a snapshot and a journal that make this controller the only voter. Raises StorageError."""
    loop, image = asyncio.get_running_loop(), source.image

    async def finish(begin: Callable[[Done], object]) -> None:
        ended: asyncio.Future[StorageError | None] = loop.create_future()
        begin(ended.set_result)
        if error := await ended:
            raise error

    settings = host_settings(config, image.cluster_id, folder, directory)
    with closing(AsyncioEnvironment(loop)) as env, closing(FileDisk(folder, loop)) as disk:
        log = journal.Journal(disk, segment=settings.segment, preallocate=settings.preallocate)
        log.recover()
        log.id = admission.journal_id(int.from_bytes(env.secret(7)), founder=False)
        own, index = settings.announcement(log.id), source.history.end + 1
        terms = appended(source.history.terms, Term(index, int.from_bytes(env.secret(8)), 0, env.wall_ms(), (own.sid,)))
        disk.make_folder(snapshots.FOLDER)
        await finish(lambda done: snapshots.Writer(env, disk, index, (own,), snapshot(image), tuple, done, terms=terms))
        # Store the highest ballot so far, so that it is not reused. Two terms with one ballot would look like a fork.
        ballot = max(term.epoch for term in terms)
        await finish(lambda done: log.write([StorePromise(ballot, 0), Install(index, 0)], done))
