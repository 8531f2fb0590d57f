"""Snapshots of the metadata log: an image as the records that rebuild it.

A snapshot starts with a header for the state that no record holds (``u8 version, i64 offset, i64 offset of the last
feature change``). Imported metadata has version 2, which adds ``u32 kraft_epoch, i64 kraft_offset``. Entries in the
format of the log follow.
"""

from collections.abc import Iterator
from struct import Struct

from quorate.errors import CorruptionError, RemoteProtocolError
from quorate.servers.kafka.metadata.acls import row_of
from quorate.servers.kafka.metadata.image import BrokerRegistration, MetadataDelta, MetadataImage
from quorate.servers.kafka.metadata.records import pack_entry, unpack_entry
from quorate.servers.kafka.metadata.replay import PROTOCOLS, MetadataRecord, partition_record, replay

VERSION = 1
_IMPORTED = 2
_HEAD = Struct(">Bqq")
_IMPORTED_HEAD = Struct(">BqqIq")
_LENGTH = Struct(">I")
_ENTRY_RECORDS = 500
"""The maximum number of records in an entry."""
_CHUNK_BYTES = 4 << 20
"""Larger entries are split into chunks, because the reader of a snapshot file limits the chunk size."""


def records_of(image: MetadataImage) -> Iterator[MetadataRecord]:
    """Yield the records that rebuild the image from an empty one, except for its offset."""
    for name, level in sorted(image.features.items(), key=lambda item: (item[0] != "metadata.version", item[0])):
        yield "FeatureLevelRecord", {"name": name, "feature_level": level}
    for broker in image.brokers.values():
        yield _broker_record(broker)
    for topic in image.topics.values():
        yield "TopicRecord", {"name": topic.name, "topic_id": topic.id}
        for number, state in enumerate(topic.partitions):
            yield partition_record(topic.id, number, state)
    for (type_, resource), settings in image.configs.items():
        for name, value in settings.items():
            yield (
                "ConfigRecord",
                {"resource_type": type_, "resource_name": resource, "name": name, "value": value},
            )
    for entity, quotas in image.quotas.items():
        parts = [{"entity_type": type_, "entity_name": name} for type_, name in entity]
        for key, limit in quotas.items():
            yield "ClientQuotaRecord", {"entity": parts, "key": key, "value": limit, "remove": False}
    for (user, mechanism), (salt, stored_key, server_key, iterations) in image.scram.items():
        yield (
            "UserScramCredentialRecord",
            {
                "name": user,
                "mechanism": mechanism,
                "salt": salt,
                "stored_key": stored_key,
                "server_key": server_key,
                "iterations": iterations,
            },
        )
    for id_, acl in image.acls.items():
        yield "AccessControlEntryRecord", {"id": id_, **row_of(acl)}
    if image.next_producer_id:
        yield (
            "ProducerIdsRecord",
            {"broker_id": -1, "broker_epoch": -1, "next_producer_id": image.next_producer_id},
        )


def _broker_record(broker: BrokerRegistration) -> MetadataRecord:
    return "RegisterBrokerRecord", {
        "broker_id": broker.id,
        "incarnation_id": broker.incarnation,
        "broker_epoch": broker.epoch,
        "end_points": [
            {
                "name": name,
                "host": endpoint.host,
                "port": endpoint.port,
                "security_protocol": PROTOCOLS.index(endpoint.protocol),
            }
            for name, endpoint in broker.listeners.items()
        ],
        "features": [
            {"name": name, "min_supported_version": minimum, "max_supported_version": maximum}
            for name, (minimum, maximum) in broker.features.items()
        ],
        "rack": broker.rack,
        "fenced": broker.fenced,
        "in_controlled_shutdown": broker.shutting_down,
        "log_dirs": list(broker.directories),
    }


def snapshot(image: MetadataImage) -> Iterator[bytes]:
    """Yield the chunks of a snapshot. ``image`` must not change until the iteration ends."""
    if image.kraft_epoch:
        yield _IMPORTED_HEAD.pack(_IMPORTED, image.offset, image.features_epoch, image.kraft_epoch, image.kraft_offset)
    else:
        yield _HEAD.pack(VERSION, image.offset, image.features_epoch)
    records = []
    for record in records_of(image):
        records.append(record)
        if len(records) == _ENTRY_RECORDS:
            yield from _framed(records)
            records = []
    if records:
        yield from _framed(records)


def _framed(records: list[MetadataRecord]) -> Iterator[bytes]:
    entry = pack_entry(records)
    data = _LENGTH.pack(len(entry)) + entry
    for at in range(0, len(data), _CHUNK_BYTES):
        yield data[at : at + _CHUNK_BYTES]


def restore(data: bytes, cluster_id: str) -> MetadataImage:
    """Return the image in a complete snapshot. Raises CorruptionError."""
    restorer = SnapshotLoader(cluster_id)
    restorer.feed(data)
    restorer.finish()
    return restorer.image


class SnapshotLoader:
    """A reader that builds an image from a snapshot, which may arrive in chunks of any size."""

    def __init__(self, cluster_id: str) -> None:
        self.image = MetadataImage(cluster_id)
        self._head: tuple[int, ...] | None = None
        self._buffer = b""

    def feed(self, piece: bytes) -> None:
        """Replay the next chunk. Raises CorruptionError."""
        data = self._buffer + piece
        at = 0
        if self._head is None:
            head = _IMPORTED_HEAD if data and data[0] == _IMPORTED else _HEAD
            if len(data) < head.size:
                self._buffer = data
                return
            self._head = head.unpack_from(data)
            if self._head[0] not in (VERSION, _IMPORTED):
                raise CorruptionError(
                    "metadata snapshot", 0, f"version {self._head[0]}, this program reads {VERSION} and {_IMPORTED}"
                )
            at = head.size
        while len(data) - at >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(data, at)
            end = at + _LENGTH.size + length
            if end > len(data):
                break
            try:
                replay(self.image, unpack_entry(data[at + _LENGTH.size : end]), MetadataDelta())
            except RemoteProtocolError as error:
                raise CorruptionError("metadata snapshot", at, str(error)) from None
            at = end
        self._buffer = data[at:]

    def assemble(self) -> tuple[()]:
        """Return no steps, because each piece is replayed as it arrives."""
        return ()

    def finish(self) -> None:
        """Complete the image. Raises CorruptionError if the snapshot is truncated."""
        if self._head is None or self._buffer:
            raise CorruptionError(
                "metadata snapshot", 0, f"truncated: {len(self._buffer)} bytes of an incomplete header or entry"
            )
        version, self.image.offset, self.image.features_epoch = self._head[:3]
        if version == _IMPORTED:
            self.image.kraft_epoch, self.image.kraft_offset = self._head[3:]
