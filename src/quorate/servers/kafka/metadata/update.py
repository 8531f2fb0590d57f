"""A part of the metadata log, as a controller sends it to a broker, and as the broker stores it.

    position (``metadata.position``), u32 length of the terms, terms (``consensus.terms``), body

The body is the start of a snapshot, or log entries. Each entry is preceded by the offset of its first record (i64) and
its length (u32).
"""

from struct import Struct
from typing import NamedTuple

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.terms import Terms, unpack_terms
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.metadata.position import SIZE, MetadataPosition, unpack_positions
from quorate.servers.kafka.metadata.records import unpack_entry
from quorate.servers.kafka.metadata.replay import replay

ENTRY = Struct(">qI")
_TERMS_AT = SIZE + 4


class MetadataUpdate(NamedTuple):
    """An update whose ``body`` brings the reader's metadata to ``position``.

    ``terms`` are the log's terms up to that position. They are empty if the reader already has them.
    """

    position: MetadataPosition
    terms: Terms
    body: bytes = b""

    def pack(self) -> bytes:
        terms = b"".join(term.pack() for term in self.terms)
        return b"".join([self.position.pack(), len(terms).to_bytes(4), terms, self.body])

    @staticmethod
    def unpack(data: bytes) -> MetadataUpdate:
        """Decode an update. Raises RemoteProtocolError."""
        end = _TERMS_AT + int.from_bytes(data[SIZE:_TERMS_AT])
        if len(data) < end:
            raise RemoteProtocolError(f"metadata of {len(data)} bytes, expected at least {end}")
        return MetadataUpdate(unpack_positions(data[:SIZE])[0], unpack_terms(data[_TERMS_AT:end]), data[end:])

    def apply(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Replay the entries. Raises RemoteProtocolError if they are malformed or not consecutive."""
        at = 0
        while at < len(self.body):
            if len(self.body) - at < ENTRY.size:
                raise RemoteProtocolError(f"metadata entries are truncated at byte {at} of {len(self.body)}")
            first, length = ENTRY.unpack_from(self.body, at)
            at += ENTRY.size
            if first != image.offset + 1:
                raise RemoteProtocolError(f"metadata from offset {first}, expected {image.offset + 1}")
            replay(image, unpack_entry(self.body[at : at + length]), delta)
            at += length
