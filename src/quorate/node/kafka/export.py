"""Migration back to Apache Kafka: exports a stopped controller's metadata as a snapshot that Apache Kafka can load.

Both metadata logs live in ``__cluster_metadata-0``, Quorate's in the subdirectory ``quorate``. A controller goes
through these states. Each transition is atomic, so the export can be killed at any time and run again.

*Live*
    Quorate's log has the metadata. Quorate starts, and Apache Kafka refuses to start (``kraft_import.GUARD``).
*Offered*
    ``quorate/offers`` exists (``export_offers``). Neither program starts. The other controllers may have finished
    their export using this offer, so this controller must not vote or extend its log any more. The operator may go
    back to *live* if no controller has reached a later state.
*Decided*
    The chosen snapshot is staged. Neither program starts. Apache Kafka's old files move into ``quorate``, which then
    moves to ``quorate-OFFSET-EPOCH``, where neither program reads it.
*Exported*
    The snapshot has its real name. Either program can start; Quorate then imports the snapshot
    (``kafka.quorum.initial_state``). Another export changes nothing.
"""

import asyncio
import os
from collections.abc import Sequence
from contextlib import ExitStack, closing

from quorate.common.disk import Operation, Remove, Rename, Sync, Write
from quorate.errors import StorageError, UsageError
from quorate.node.kafka import export_offers
from quorate.node.kafka.directories import lock, survey
from quorate.node.kafka.export_offers import Offer, checksum, choose
from quorate.node.kafka.export_state import staged, staged_name
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.disk.secret_files import switch_to_owner
from quorate.servers.consensus import superblock
from quorate.servers.consensus.paxos import offline
from quorate.servers.consensus.paxos.journal import Journal
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.controller.node_ids import node_of
from quorate.servers.kafka.controller.service import replay_entry
from quorate.servers.kafka.log.meta_properties import read_meta_properties
from quorate.servers.kafka.metadata.checkpoint import checkpoint, epoch_of, name_of
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.metadata.snapshot import SnapshotLoader, restore, snapshot
from quorate.servers.kafka.quorum import kraft_import
from quorate.servers.kafka.quorum.initial_state import is_imported
from quorate.servers.kafka.quorum.kraft_import import GUARD
from quorate.servers.kafka.quorum.member import FOLDER

_QUORATE_SUBFOLDER = FOLDER.removeprefix(f"{kraft_import.FOLDER}/")


def export(config: ServerConfig) -> str:
    """Export the metadata, and return the path of the snapshot.

    Raises:
        UsageError: There is nothing to export, an offer is missing, the node is running, or Apache Kafka has run
            since the import.
        StorageError: A file is damaged, or cannot be read or written.
    """
    root = config.metadata_dir
    if not config.controller or not (os.path.isdir(f"{root}/{FOLDER}") or staged(root)):
        raise _nothing_to_export(root)
    survey(config).require_formatted()
    switch_to_owner(root)
    with ExitStack() as stack:
        for folder in config.directories:
            stack.callback(os.close, lock(folder))
        loop = stack.enter_context(closing(asyncio.new_event_loop()))
        theirs, top = (stack.enter_context(closing(FileDisk(f"{root}/{at}", loop))) for at in (kraft_import.FOLDER, ""))
        end, epoch = staged(root) or _stage(top, theirs, loop, config)
        if theirs.exists(_QUORATE_SUBFOLDER):
            _move_aside(theirs, loop, end, epoch)
        name = name_of(end, epoch)
        _execute(theirs, loop, [Rename(staged_name(end, epoch), name), Sync("")])
    return f"{root}/{kraft_import.FOLDER}/{name}"


def _nothing_to_export(root: str) -> UsageError:
    if os.path.exists(f"{root}/{kraft_import.FOLDER}/{GUARD}"):
        return UsageError(
            f"{root}/{FOLDER}: this controller has lost its metadata: start it while the other controllers run, or"
            " restore this folder"
        )
    return UsageError(
        f"{root}: there is no Quorate metadata to export; Apache Kafka can start on this node's folders as they are"
    )


def _stage(top: FileDisk, theirs: FileDisk, loop: asyncio.AbstractEventLoop, config: ServerConfig) -> tuple[int, int]:
    """Go to the state *decided*, and return the snapshot's end offset and epoch. Raises UsageError or StorageError."""
    root = config.metadata_dir
    identity = read_meta_properties(top)
    assert identity is not None
    quorum_epoch = kraft_import.quorum_epoch(theirs)
    with closing(FileDisk(f"{root}/{FOLDER}", loop)) as ours:
        image, epoch = _read(ours, identity.cluster_id, config)
        copy = None if is_imported(ours, quorum_epoch) else kraft_import.read(theirs, identity.cluster_id)
    if problem := kraft_import.conflict(copy, image, config):
        raise UsageError(problem)
    image, epoch = _agree(top, loop, config, image, epoch, quorum_epoch)
    end = image.offset + 1
    # The timestamp is 0, so that all controllers write the same file.
    _write(top, loop, f"{kraft_import.FOLDER}/{staged_name(end, epoch)}", b"".join(checkpoint(image, epoch, 0)))
    return end, epoch


def _move_aside(disk: FileDisk, loop: asyncio.AbstractEventLoop, end: int, epoch: int) -> None:
    """Move Quorate's log aside, with Apache Kafka's old files, which would interfere. Raises StorageError."""
    names = disk.list("")
    old = [each for each in names if each != staged_name(end, epoch) and not os.path.isdir(f"{disk.root}/{each}")]
    target = f"{_QUORATE_SUBFOLDER}-{end}-{epoch}"
    while target in names:
        target += "-again"  # The log was restored, and is exported for the second time.
    moves = [Rename(each, f"{_QUORATE_SUBFOLDER}/before-{each}") for each in old]
    _execute(disk, loop, [*moves, Sync(_QUORATE_SUBFOLDER), Sync(""), Rename(_QUORATE_SUBFOLDER, target), Sync("")])


def _agree(
    disk: FileDisk,
    loop: asyncio.AbstractEventLoop,
    config: ServerConfig,
    image: MetadataImage,
    epoch: int,
    quorum_epoch: int,
) -> tuple[MetadataImage, int]:
    """Write this controller's offer, and return the chosen image and the epoch to export.

    Raises UsageError or StorageError.
    """
    folder, cluster_id = export_offers.FOLDER, image.cluster_id
    data = b"".join(snapshot(image))
    kraft_epoch = max(image.kraft_epoch, quorum_epoch)
    own = Offer(epoch, image.offset + 1, config.node_id, kraft_epoch, checksum(cluster_id, data))
    disk.make_folder(folder)
    _write(disk, loop, f"{folder}/{own.name}", data)
    chosen, epoch = choose(disk.list(folder), config.voters, image.kraft_epoch, f"{config.metadata_dir}/{folder}")
    path = f"{folder}/{chosen.name}"
    data = disk.read(path)
    if checksum(cluster_id, data) != chosen.checksum:
        raise UsageError(
            f"{config.metadata_dir}/{path}: wrong checksum, expected a complete copy of an offer of cluster "
            f"{cluster_id}"
        )
    return restore(data, cluster_id), epoch


def _write(disk: FileDisk, loop: asyncio.AbstractEventLoop, path: str, data: bytes) -> None:
    """Create or replace a file below the metadata directory, atomically and durably. Raises StorageError."""
    part = f"{FOLDER}/export"
    steps: list[Operation] = [
        Remove(part),
        Write(part, 0, [data]),
        Sync(part),
        Rename(part, path),
        Sync(path.rpartition("/")[0]),
    ]
    _execute(disk, loop, steps)


def _read(disk: FileDisk, cluster_id: str, config: ServerConfig) -> tuple[MetadataImage, int]:
    """Return the image of everything that this controller has accepted, and the corresponding epoch."""
    found, _ = Journal(disk, folder=f"{disk.root}/").recover(superblock.read(disk, 0, f"{disk.root}/"))
    restorer = SnapshotLoader(cluster_id)
    _, members, commands = offline.read(disk, found, restorer, f"{disk.root}/")
    image = restorer.image
    for payload in commands:
        replay_entry(image, payload)
    if image.offset < 0:
        raise _nothing_to_export(config.metadata_dir)
    sids = [member.sid for member in members]
    nodes = [node_of(sid) for sid in sids]
    if 2 * len(config.voters.keys() & nodes) <= len(nodes):
        # Require a majority, because a minority of the controllers may lack committed entries.
        raise UsageError(
            f"controller.quorum.voters must name a majority of the controllers {', '.join(map(str, nodes))}"
        )
    return image, epoch_of(found.accepted, sids)


def _execute(disk: FileDisk, loop: asyncio.AbstractEventLoop, operations: Sequence[Operation]) -> None:
    """Execute disk operations and wait for them. Raises StorageError."""
    ended: asyncio.Future[StorageError | None] = loop.create_future()
    disk.submit(operations, ended.set_result)
    error = loop.run_until_complete(ended)
    if error is not None:
        raise error
