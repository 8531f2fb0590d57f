"""The decoding of Fetch requests."""

import struct
from struct import Struct
from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.protocol.current_leader import read_tags
from quorate.servers.kafka.protocol.header import RequestHeader, skip_tags
from quorate.servers.kafka.protocol.varints import STRING_MAX, check_limit, read_uvarint

FetchPartition = tuple[int, int, int, int, int]
"""One partition of a request: its index, current leader epoch, fetch offset, last fetched epoch and maximum bytes.

Epochs that the version lacks are -1. The fields that only Apache Kafka's followers send are skipped.
"""


class FetchRequest:
    """A Fetch request.

    Attributes:
        replica_id: Negative for a consumer.
        topics: The partitions of each topic. A topic is a name, or from version 13 an id (16 bytes).
        forgotten: The (topic, partition) pairs to remove from the fetch session.
    """

    __slots__ = (
        "forgotten",
        "isolation_level",
        "max_bytes",
        "max_wait_ms",
        "min_bytes",
        "rack_id",
        "replica_id",
        "session_epoch",
        "session_id",
        "topics",
    )

    replica_id: int
    max_wait_ms: int
    min_bytes: int
    max_bytes: int
    isolation_level: int
    session_id: int
    session_epoch: int
    topics: list[tuple[str | bytes, list[FetchPartition]]]
    forgotten: list[tuple[str | bytes, int]]
    rack_id: str


_I16: Final = Struct(">h")
_I32: Final = Struct(">i")
_START: Final = Struct(">iiib")
"""Max wait, min bytes, max bytes, isolation level."""
_SESSION: Final = Struct(">ii")
_PARTITION: Final = Struct(">iiqi8xi")
_PARTITION_V9: Final = Struct(">iiq8xi")
_PARTITION_V5: Final = Struct(">iq8xi")
_PARTITION_V4: Final = Struct(">iqi")

PARTITIONS_MAX: Final = 100_000
"""The maximum number of partitions in a request."""
BY_ID_FROM: Final = 13
"""From this version on, topics are identified by id."""
_REPLICA_STATE_FROM: Final = 15


def read_fetch_request(header: RequestHeader, frame: bytes, at: int) -> FetchRequest:
    """Decode the request body that starts at ``at``. Raises RemoteProtocolError."""
    request, version = FetchRequest(), header.version
    request.replica_id, request.session_id, request.session_epoch, request.rack_id = -1, 0, -1, ""
    request.topics, request.forgotten = [], []
    try:
        if version < _REPLICA_STATE_FROM:
            (request.replica_id,) = _I32.unpack_from(frame, at)
            at += 4
        request.max_wait_ms, request.min_bytes, request.max_bytes, request.isolation_level = _START.unpack_from(
            frame, at
        )
        at += 13
        if version >= 7:
            request.session_id, request.session_epoch = _SESSION.unpack_from(frame, at)
            at += 8
        (_read_flexible if header.flexible else _read_plain)(request, version, frame, at)
    except IndexError, struct.error:
        raise RemoteProtocolError(f"Fetch version {version} is truncated: {len(frame)} bytes") from None
    except UnicodeDecodeError:
        raise RemoteProtocolError("Fetch has a string that is not UTF-8") from None
    return request


def _read_flexible(request: FetchRequest, version: int, frame: bytes, at: int) -> None:
    topic: str | bytes
    unpack, total = _PARTITION.unpack_from, 0
    topics, at = read_uvarint(frame, at)
    check_limit(PARTITIONS_MAX, topics, "topics in Fetch")
    for _ in range(topics - 1):
        topic, at = (frame[at : at + 16], at + 16) if version >= BY_ID_FROM else _read_string(frame, at)
        count, at = read_uvarint(frame, at)
        if total + count > PARTITIONS_MAX:
            raise RemoteProtocolError(f"Fetch has more than {PARTITIONS_MAX} partitions")
        partitions: list[FetchPartition] = []
        for _ in range(count - 1):
            partitions.append(unpack(frame, at))
            at = skip_tags(frame, at + 32) if frame[at + 32] else at + 33
        total += len(partitions)
        request.topics.append((topic, partitions))
        at = skip_tags(frame, at) if frame[at] else at + 1
    if frame[at : at + 3] == b"\1\1\0":
        return  # no forgotten topics, no rack and no tagged fields
    forgotten = request.forgotten
    topics, at = read_uvarint(frame, at)
    check_limit(PARTITIONS_MAX, topics, "topics in Fetch")
    for _ in range(topics - 1):
        topic, at = (frame[at : at + 16], at + 16) if version >= BY_ID_FROM else _read_string(frame, at)
        count, at = read_uvarint(frame, at)
        at = skip_tags(frame, _read_forgotten(forgotten, topic, count - 1, frame, at))
    request.rack_id, at = _read_string(frame, at)
    if frame[at]:
        tags, at = read_tags(frame, at)
        if 1 in tags and version >= _REPLICA_STATE_FROM:
            (request.replica_id,) = _I32.unpack_from(frame, tags[1][0])


def _read_plain(request: FetchRequest, version: int, frame: bytes, at: int) -> None:
    layout = _PARTITION_V9 if version >= 9 else _PARTITION_V5 if version >= 5 else _PARTITION_V4
    total = 0
    (topics,) = _I32.unpack_from(frame, at)
    at += 4
    check_limit(PARTITIONS_MAX, topics, "topics in Fetch")
    for _ in range(topics):
        topic, at = _read_plain_string(frame, at)
        count = max(_I32.unpack_from(frame, at)[0], 0)
        total += count
        if total > PARTITIONS_MAX:
            raise RemoteProtocolError(f"Fetch has more than {PARTITIONS_MAX} partitions")
        start, at = at + 4, at + 4 + count * layout.size
        if at > len(frame):
            raise IndexError
        rows = layout.iter_unpack(frame[start:at])
        if version >= 9:
            request.topics.append((topic, [(index, epoch, offset, -1, size) for index, epoch, offset, size in rows]))
        else:
            request.topics.append((topic, [(index, -1, offset, -1, size) for index, offset, size in rows]))
    if version >= 7:
        (topics,) = _I32.unpack_from(frame, at)
        at += 4
        check_limit(PARTITIONS_MAX, topics, "topics in Fetch")
        for _ in range(topics):
            topic, at = _read_plain_string(frame, at)
            at = _read_forgotten(request.forgotten, topic, _I32.unpack_from(frame, at)[0], frame, at + 4)
    if version >= 11:
        request.rack_id = _read_plain_string(frame, at)[0]


def _read_forgotten(
    forgotten: list[tuple[str | bytes, int]], topic: str | bytes, count: int, frame: bytes, at: int
) -> int:
    """Add ``count`` partitions of a topic to ``forgotten``, and return the position after them."""
    if len(forgotten) + count > PARTITIONS_MAX:
        raise RemoteProtocolError(f"Fetch has more than {PARTITIONS_MAX} forgotten partitions")
    for _ in range(count):
        forgotten.append((topic, _I32.unpack_from(frame, at)[0]))
        at += 4
    return at


def _read_string(data: bytes, at: int) -> tuple[str, int]:
    size, at = read_uvarint(data, at)
    if not size:
        raise RemoteProtocolError("Fetch has a null name, expected a string")
    check_limit(STRING_MAX, size - 1, "bytes in a name of Fetch")
    end = at + size - 1
    return data[at:end].decode(), end


def _read_plain_string(data: bytes, at: int) -> tuple[str, int]:
    (size,) = _I16.unpack_from(data, at)
    end = at + 2 + size
    if size < 0 or end > len(data):
        raise RemoteProtocolError(f"Fetch has a string with invalid length {size}")
    return data[at + 2 : end].decode(), end
