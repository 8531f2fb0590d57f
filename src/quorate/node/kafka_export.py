"""Migration back to Apache Kafka: exports a stopped controller's metadata as a snapshot that Apache Kafka can load.

Both metadata logs live in ``__cluster_metadata-0``, Quorate's in the subdirectory ``quorate``. The export installs a
snapshot in Apache's location, and then moves Quorate's log aside. Either kind of node can start on the result. If the
export is interrupted, Quorate's log is still there, and the next export starts over.

All controllers export the same snapshot (``kafka_export_offers``).
"""

import asyncio
import os
import time
from collections.abc import Sequence

from quorate.common.disk import Operation, Remove, Rename, Sync, Write
from quorate.consensus import watermark
from quorate.consensus.paxos import offline
from quorate.consensus.paxos.journal import GroupLog, Journal
from quorate.errors import StorageError, UsageError
from quorate.kafka.config.server import ServerConfig
from quorate.kafka.controller.node_ids import node_of, sid_of
from quorate.kafka.controller.service import replay_entry
from quorate.kafka.log.meta_properties import PROPERTIES, MetaProperties, pack_meta_properties, read_meta_properties
from quorate.kafka.metadata.checkpoint import checkpoint, epoch_of, name_of
from quorate.kafka.metadata.image import MetadataImage
from quorate.kafka.metadata.snapshot import SnapshotLoader
from quorate.kafka.quorum import kraft_import
from quorate.kafka.quorum.member import FOLDER
from quorate.kafka.quorum.voters import GROUP
from quorate.node import kafka_export_offers
from quorate.node.kafka import lock
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.disk.secret_files import switch_to_owner

_QUORATE_SUBFOLDER = FOLDER.removeprefix(f"{kraft_import.FOLDER}/")


def export(config: ServerConfig) -> str:
    """Export the metadata, and return the path of the snapshot.

    Raises:
        UsageError: There is nothing to export, an offer is missing, or the node is running.
        StorageError: A file is damaged, or cannot be read or written.
    """
    root = config.metadata_dir
    if not config.controller or not os.path.isdir(f"{root}/{FOLDER}"):
        raise UsageError(
            f"{root}: there is no Quorate metadata to export; Apache Kafka can start on this node's folders as they are"
        )
    switch_to_owner(root)
    locks = [lock(folder) for folder in dict.fromkeys((*config.log_dirs, root))]
    loop = asyncio.new_event_loop()
    ours, theirs, top = (FileDisk(f"{root}/{folder}", loop) for folder in (FOLDER, kraft_import.FOLDER, ""))
    try:
        identity = next(filter(None, [read_meta_properties(top), *_identities(config, loop)]), None)
        if identity is None:
            raise UsageError(f"{root}: {PROPERTIES} was not found here or in log.dirs")
        image, epoch = _read(ours, identity.cluster_id, config)
        now_ms = time.time_ns() // 1_000_000
        chosen, snapshot = _agree(top, loop, config, image, epoch)
        name = name_of(chosen.end, chosen.epoch)
        if read_meta_properties(top) is None:
            # This is a dedicated metadata directory, in which Quorate writes no meta.properties.
            identity = MetaProperties(config.node_id, identity.cluster_id, os.urandom(16))
            _execute(
                top, loop, [Write(PROPERTIES, 0, [pack_meta_properties(identity, now_ms)]), Sync(PROPERTIES), Sync("")]
            )
        part = f"{_QUORATE_SUBFOLDER}/export"
        _execute(theirs, loop, [Remove(part), Write(part, 0, [snapshot]), Sync(part)])
        # Apache's old files would interfere. They move aside together with Quorate's log, where neither program reads
        # them.
        old = [each for each in theirs.list("") if not os.path.isdir(f"{theirs.root}/{each}")]
        moves = [Rename(each, f"{_QUORATE_SUBFOLDER}/before-{each}") for each in old]
        _execute(
            theirs,
            loop,
            [
                *moves,
                Rename(part, name),
                Sync(""),
                Rename(_QUORATE_SUBFOLDER, f"{_QUORATE_SUBFOLDER}-{image.offset + 1}-{epoch}"),
                Sync(""),
            ],
        )
    finally:
        for disk in (ours, theirs, top):
            disk.close()
        loop.close()
        for descriptor in locks:
            os.close(descriptor)
    return f"{root}/{kraft_import.FOLDER}/{name}"


def _agree(
    disk: FileDisk, loop: asyncio.AbstractEventLoop, config: ServerConfig, image: MetadataImage, epoch: int
) -> tuple[kafka_export_offers.Offer, bytes]:
    """Write this controller's offer, and return the chosen offer and its snapshot.

    Raises UsageError or StorageError.
    """
    folder = kafka_export_offers.FOLDER
    # The timestamp is 0, so that each run writes the same offer.
    snapshot = b"".join(checkpoint(image, epoch, 0))
    own = kafka_export_offers.Offer(
        epoch, image.offset + 1, config.node_id, kafka_export_offers.checksum(image.cluster_id, snapshot)
    )
    disk.make_folder(folder)
    path = f"{folder}/{own.name}"
    _execute(disk, loop, [Remove(path), Write(path, 0, [snapshot]), Sync(path)])
    chosen = kafka_export_offers.choose(disk.list(folder), config.voters, f"{config.metadata_dir}/{folder}")
    path = f"{folder}/{chosen.name}"
    snapshot = disk.read(path, 0, disk.size(path))
    if kafka_export_offers.checksum(image.cluster_id, snapshot) != chosen.checksum:
        raise UsageError(
            f"{config.metadata_dir}/{path}: wrong checksum, expected a complete copy of an offer of cluster "
            f"{image.cluster_id}"
        )
    return chosen, snapshot


def _identities(config: ServerConfig, loop: asyncio.AbstractEventLoop) -> list[MetaProperties | None]:
    found = []
    for folder in config.log_dirs:
        disk = FileDisk(folder, loop)
        found.append(read_meta_properties(disk))
        disk.close()
    return found


def _read(disk: FileDisk, cluster_id: str, config: ServerConfig) -> tuple[MetadataImage, int]:
    """Return the image of everything that this controller has accepted, and the corresponding epoch."""
    logs, _ = Journal(disk, folder=f"{disk.root}/").recover(watermark.read(disk, 0, f"{disk.root}/"))
    found = logs.get(GROUP, GroupLog())
    restorer = SnapshotLoader(cluster_id)
    _, members, commands = offline.read(disk, GROUP, found, restorer, f"{disk.root}/")
    image = restorer.image
    for payload in commands:
        replay_entry(image, payload)
    if image.offset < 0:
        raise UsageError(f"{disk.root}: this controller has no metadata yet")
    sids = sorted([member.sid for member in members] or map(sid_of, config.voters))
    nodes = [node_of(sid) for sid in sids]
    if 2 * len(config.voters.keys() & nodes) <= len(nodes):
        # A minority may lack committed entries.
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
