"""Reads Apache Kafka's KRaft metadata into an image: the snapshots and segments in ``__cluster_metadata-0``.

A node that starts on Kafka's directories begins with this image. Kafka's files are not changed.
"""

import re
from collections import Counter
from collections.abc import Iterator
from logging import getLogger
from typing import TYPE_CHECKING

from quorate.common.disk import Disk
from quorate.errors import CorruptionError, RemoteProtocolError
from quorate.servers.consensus.paxos.host import JOINING
from quorate.servers.kafka.controller.bootstrap import SUPPORTED
from quorate.servers.kafka.metadata.checkpoint import Voter
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.metadata.replay import MetadataRecord, is_known, replay
from quorate.servers.kafka.protocol import KafkaError, unpack
from quorate.servers.kafka.protocol.batches import BatchHeader, batches, check_crc, records
from quorate.servers.kafka.protocol.messages import unpack_metadata

if TYPE_CHECKING:
    from quorate.servers.kafka.config.server import ServerConfig

log = getLogger(__name__)

FOLDER = "__cluster_metadata-0"
GUARD = "quorate-kafka-export-is-required.log"
"""A file in ``FOLDER`` of a controller that has had Quorate's metadata. See ``node.kafka.export_state``."""
_BOOTSTRAP = "bootstrap.checkpoint"
"""The features and users that ``kafka-storage format`` chose, up to Kafka 4.3. It is next to ``FOLDER``."""
_CHECKPOINT = re.compile(r"(\d{20})-(\d{10})\.checkpoint")
_SEGMENT = re.compile(r"(\d{20})\.log")
_QUORUM_STATE = "quorum-state"
_LEADER_EPOCH = re.compile(rb'"leaderEpoch"\s*:\s*(\d{1,10})')
_READ_SIZE = 8 << 20
"""The bytes per read, unless a batch is longer."""
_DECOMPRESSED_MAX = 1 << 30
_EPOCH_MAX = (1 << 31) - 1
_VOTERS = 6
"""The type of the control record that lists the voters."""


class KraftMetadata:
    """One controller's copy of Kafka's metadata.

    ``epoch`` and ``end`` say where its log ends. The most advanced copy has all committed records.
    """

    def __init__(self, image: MetadataImage) -> None:
        self.image = image
        self.epoch = 0
        self.end = 0
        self.voters: dict[int, Voter] = {}
        """The voters by node id, if the cluster was formatted with ``--standalone`` or ``--initial-controllers``."""


def read(disk: Disk, cluster_id: str, parent: Disk | None = None) -> KraftMetadata | None:
    """Read the metadata from a disk on ``FOLDER``. Return None if Kafka left none.

    With ``parent``, a disk on ``metadata.log.dir``, a directory that was only formatted counts too.

    Raises:
        StorageError: A file cannot be read.
        CorruptionError: A batch or record is invalid.
    """
    names = disk.list("")
    checkpoints = [match for match in map(_CHECKPOINT.fullmatch, names) if match is not None]
    segments = sorted(name for name in names if _SEGMENT.fullmatch(name))
    reader = _Reader(MetadataImage(cluster_id))
    if checkpoints:
        newest = max(checkpoints, key=lambda match: (int(match[1]), int(match[2])))
        reader.file(disk, newest[0], checkpoint=True)
        end, epoch = int(newest[1]), int(newest[2])
        reader.found.image.offset = end - 1
        reader.found.end, reader.found.epoch = end, epoch
    for name in segments:
        reader.file(disk, name)
    if parent is not None and not reader.found.end and _BOOTSTRAP in parent.list(""):
        reader.file(parent, _BOOTSTRAP, checkpoint=True)
        reader.found.image.offset = -1
    elif not checkpoints and not segments:
        return None
    return reader.finish()


def files(names: list[str]) -> list[str]:
    """Return Apache Kafka's segments and snapshots among the file names in ``FOLDER``."""
    return [name for name in names if _SEGMENT.fullmatch(name) or _CHECKPOINT.fullmatch(name)]


def quorum_epoch(disk: Disk) -> int:
    """Return the last epoch in which Apache Kafka has voted or followed here, or 0. Raises StorageError."""
    found = _LEADER_EPOCH.search(disk.read(_QUORUM_STATE)) if disk.exists(_QUORUM_STATE) else None
    return 0 if found is None else min(int(found[1]), _EPOCH_MAX)


def conflict(own: KraftMetadata | None, image: MetadataImage, config: ServerConfig) -> str | None:
    """Return a message if ``image`` does not continue the history of this node's copy, and otherwise None.

    A majority voted for the leader of the copy's last epoch, and an import takes its epoch from a majority. So a higher
    epoch proves that the leader was elected after the import, or that the import has not seen this cluster's data.
    """
    if own is None or own.epoch <= image.kraft_epoch:
        return None
    origin = f"was imported at epoch {image.kraft_epoch}" if image.kraft_epoch else "began as a new cluster"
    return (
        f"{config.metadata_dir}/{FOLDER}: the metadata has two histories: Apache Kafka's reaches epoch {own.epoch} and"
        f" offset {own.end - 1}, but Quorate's {origin}, and reaches offset {image.offset}. Stop all nodes. To"
        f" keep Apache Kafka's, run `{config.command('rejoin kafka-controller')}`, and rejoin every other"
        f" controller and every broker too. On a controller without Apache Kafka's files, then remove {JOINING} from"
        f" {FOLDER}/quorate. To keep Quorate's, move Apache Kafka's files away"
    )


class _Reader:
    def __init__(self, image: MetadataImage) -> None:
        self.found = KraftMetadata(image)
        self._dropped: Counter[str] = Counter()
        self._transaction: list[tuple[int, MetadataRecord]] | None = None
        """The records of an open metadata transaction. They apply only if its end record follows."""

    def file(self, disk: Disk, name: str, *, checkpoint: bool = False) -> None:
        at, length, size = 0, _READ_SIZE, disk.size(name)
        try:
            while at < size:
                data = disk.read(name, at, length)
                passed = 0
                for start, batch in batches(data):
                    check_crc(data, start, batch)
                    self._batch(data, start, batch, checkpoint)
                    passed = start + batch.size
                if not passed:
                    if at + len(data) >= size:
                        if checkpoint:
                            raise RemoteProtocolError("the snapshot is truncated")
                        # The file ends with a partially written batch.
                        return
                    length *= 2
                at += passed
        except (KafkaError, RemoteProtocolError) as error:
            raise CorruptionError(name if name == _BOOTSTRAP else f"{FOLDER}/{name}", at, str(error)) from None

    def _batch(self, data: bytes, at: int, batch: BatchHeader, checkpoint: bool) -> None:
        """Apply one batch. The offsets in a checkpoint are not those of the log."""
        found = self.found
        if not checkpoint:
            if batch.next_offset <= found.end:
                return
            if batch.base_offset > found.end:
                raise RemoteProtocolError(f"the records from offset {found.end} to {batch.base_offset - 1} are missing")
            found.end, found.epoch = batch.next_offset, max(found.epoch, batch.leader_epoch)
        for record in records(data, at, batch, _DECOMPRESSED_MAX):
            if batch.control:
                if record.key is not None and int.from_bytes(record.key[2:4]) == _VOTERS:
                    self._voters(record.value or b"")
            else:
                name, _, message = unpack_metadata(bytes(record.value or b""))
                self._record(record.offset, (name, message))
        if not checkpoint and self._transaction is None:
            # Control batches advance the offset too.
            found.image.offset = batch.last_offset

    def _voters(self, value: bytes) -> None:
        _, _, message = unpack(("VotersRecord",), bytes(2) + value)
        self.found.voters = {
            voter["voter_id"]: Voter(
                voter["endpoints"][0]["host"], voter["endpoints"][0]["port"], voter["voter_directory_id"]
            )
            for voter in message["voters"]
            if voter["endpoints"]
        }

    def _record(self, offset: int, record: MetadataRecord) -> None:
        name = record[0]
        if name == "BeginTransactionRecord":
            self._transaction = []
        elif name == "AbortTransactionRecord":
            self._transaction = None
        elif name == "EndTransactionRecord":
            whole, self._transaction = self._transaction or [], None
            for record_offset, inside in whole:
                self._record(record_offset, inside)
        elif self._transaction is not None:
            self._transaction.append((offset, record))
        elif is_known(name):
            self.found.image.offset = offset - 1
            replay(self.found.image, [record], MetadataDelta())
        else:
            self._dropped[name] += 1

    def finish(self) -> KraftMetadata:
        image = self.found.image
        for name in _unsupported(image):
            log.info(
                "dropped the finalized feature %s at level %d, which is not supported", name, image.features.pop(name)
            )
        for name, count in self._dropped.items():
            log.warning("skipped %d unsupported records of Kafka's metadata: %s", count, name)
        return self.found


def _unsupported(image: MetadataImage) -> Iterator[str]:
    yield from [
        name
        for name, level in image.features.items()
        if not SUPPORTED.get(name, (0, -1))[0] <= level <= SUPPORTED.get(name, (0, -1))[1]
    ]
