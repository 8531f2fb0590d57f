"""A broker's position in the history of the metadata log.

A broker keeps its position in memory and in each log directory, and sends all these positions with each registration,
heartbeat and request for metadata. A controller serves only a broker whose positions are all in the controller's own
history.

A position is ``u64 origin, u64 term, u64 entry`` of the Paxos log, ``i64 offset`` of the metadata, and the ``u32``
epoch that Apache Kafka's quorum had reached at the import, or 0. The file ``quorate-metadata-position`` has one
position and its ``u32 CRC-32``. It is overwritten in place, and synced before the metadata affects a log. Fetched
metadata begins with the position that the broker reaches by applying it.
"""

from struct import Struct
from typing import NamedTuple
from zlib import crc32

from quorate.servers.consensus.terms import UNKNOWN, Position, TermHistory, differ
from quorate.servers.kafka.metadata.image import MetadataImage

_FORMAT = Struct(">QQQqI")
SIZE = _FORMAT.size
_POSITIONS_MAX = 1024
"""The maximum number of positions that are read from a request. A broker has one per log directory, plus one."""


class MetadataPosition(NamedTuple):
    """A ``Position`` of the Paxos log, and the offset and ``kraft_epoch`` of its image.

    The default value precedes every log entry and every image.
    """

    origin: int = UNKNOWN
    term: int = UNKNOWN
    entry: int = 0
    offset: int = -1
    kraft_epoch: int = 0

    def pack(self) -> bytes:
        return _FORMAT.pack(*self)

    def is_in(self, history: TermHistory, image: MetadataImage) -> bool:
        """Return whether a controller with this applied history and image has everything up to this position."""
        if history.terms and differ(self.origin, history.terms[0].id):
            # After an export to Apache Kafka and an import back, the metadata continues in a new log. Each such round
            # trip raises ``kraft_epoch``.
            return image.kraft_epoch > self.kraft_epoch and image.kraft_offset >= self.offset
        return self.entry <= history.end and not self.is_contradicted_by(history)

    def is_contradicted_by(self, history: TermHistory) -> bool:
        return history.contradicts(Position(self.origin, self.term, self.entry))

    def __str__(self) -> str:
        return f"{self.term:016x} of log {self.origin:016x} (entry {self.entry}, offset {self.offset})"


def position_of(history: TermHistory, image: MetadataImage) -> MetadataPosition:
    """Return the position of a controller's image."""
    if image.offset < 0:
        return MetadataPosition()
    return MetadataPosition(*history.position(history.end), image.offset, image.kraft_epoch)


def unpack_positions(data: bytes) -> list[MetadataPosition]:
    """Decode consecutive positions. An incomplete one is ignored."""
    count = min(len(data) // SIZE, _POSITIONS_MAX)
    return [MetadataPosition(*fields) for fields in _FORMAT.iter_unpack(data[: count * SIZE])]


def pack_position_file(position: MetadataPosition) -> bytes:
    data = position.pack()
    return data + crc32(data).to_bytes(4)


def unpack_position_file(content: bytes) -> MetadataPosition | None:
    """Decode the file of a log directory, or return None if it is damaged."""
    if len(content) < SIZE or crc32(content[:SIZE]).to_bytes(4) != content[SIZE : SIZE + 4]:
        return None
    return unpack_positions(content)[0]
