"""The encoding of metadata log entries.

An entry is a sequence of records in the format of Apache Kafka's ``__cluster_metadata``, each prefixed with its length
(u32).
"""

from collections.abc import Iterable
from struct import Struct

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.metadata.replay import MetadataRecord
from quorate.servers.kafka.protocol.messages import pack_metadata, unpack_metadata

_LENGTH = Struct(">I")

VERSIONS = {
    "RegisterBrokerRecord": 3,
    "PartitionRecord": 2,
    "PartitionChangeRecord": 2,
    "BrokerRegistrationChangeRecord": 2,
}
"""The version in which each record type is written. Other types use version 0."""


def pack_entry(records: Iterable[MetadataRecord]) -> bytes:
    pieces: list[bytes] = []
    for name, message in records:
        packed = pack_metadata(name, VERSIONS.get(name, 0), message)
        pieces += (_LENGTH.pack(len(packed)), packed)
    return b"".join(pieces)


def unpack_entry(data: bytes) -> list[MetadataRecord]:
    """Decode the records of an entry. Raises RemoteProtocolError."""
    found = []
    at, end = 0, len(data)
    while at < end:
        if end - at < _LENGTH.size:
            raise RemoteProtocolError(f"metadata entry is truncated at byte {at} of {end}")
        (length,) = _LENGTH.unpack_from(data, at)
        at += _LENGTH.size
        if length > end - at:
            raise RemoteProtocolError(f"metadata record of {length} bytes at byte {at} exceeds the entry size {end}")
        name, _, message = unpack_metadata(data[at : at + length])
        found.append((name, message))
        at += length
    return found
