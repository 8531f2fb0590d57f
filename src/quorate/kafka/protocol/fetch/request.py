"""The encoding and decoding of Fetch requests."""

import struct
from collections.abc import Sequence
from struct import Struct
from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.kafka.protocol.apis import Api
from quorate.kafka.protocol.current_leader import read_tags
from quorate.kafka.protocol.fetch.topics import by_topic, pack_topic, read_string, read_topic
from quorate.kafka.protocol.header import (
    RequestHeader,
    request_start,
    skip_tags,
)
from quorate.kafka.protocol.varints import check_limit, pack_compact, pack_uvarint, read_uvarint


class FetchPartition:
    """One partition of a Fetch request.

    ``topic`` is the name, or from version 13 the id (16 bytes). Epochs and offsets that the version lacks are -1.
    """

    __slots__ = (
        "current_leader_epoch",
        "directory_id",
        "fetch_offset",
        "high_watermark",
        "last_fetched_epoch",
        "log_start_offset",
        "max_bytes",
        "partition",
        "topic",
    )

    def __init__(
        self,
        topic: str | bytes,
        partition: int,
        fetch_offset: int,
        max_bytes: int,
        current_leader_epoch: int = -1,
        last_fetched_epoch: int = -1,
        log_start_offset: int = -1,
        directory_id: bytes = bytes(16),
        high_watermark: int = (1 << 63) - 1,
    ) -> None:
        self.topic = topic
        self.partition = partition
        self.fetch_offset = fetch_offset
        self.max_bytes = max_bytes
        self.current_leader_epoch = current_leader_epoch
        self.last_fetched_epoch = last_fetched_epoch
        self.log_start_offset = log_start_offset
        self.directory_id = directory_id
        self.high_watermark = high_watermark


class FetchRequest:
    """A Fetch request.

    ``replica_id`` is -1 for a consumer. ``forgotten`` lists the (topic, partition) pairs to remove from the fetch
    session.
    """

    __slots__ = (
        "forgotten",
        "isolation_level",
        "max_bytes",
        "max_wait_ms",
        "min_bytes",
        "partitions",
        "rack_id",
        "replica_epoch",
        "replica_id",
        "session_epoch",
        "session_id",
    )

    def __init__(
        self,
        partitions: list[FetchPartition],
        max_wait_ms: int = 500,
        min_bytes: int = 1,
        max_bytes: int = 0x7FFFFFFF,
        replica_id: int = -1,
        replica_epoch: int = -1,
        isolation_level: int = 0,
        session_id: int = 0,
        session_epoch: int = -1,
        forgotten: Sequence[tuple[str | bytes, int]] = (),
        rack_id: str = "",
    ) -> None:
        self.partitions = partitions
        self.max_wait_ms = max_wait_ms
        self.min_bytes = min_bytes
        self.max_bytes = max_bytes
        self.replica_id = replica_id
        self.replica_epoch = replica_epoch
        self.isolation_level = isolation_level
        self.session_id = session_id
        self.session_epoch = session_epoch
        self.forgotten = forgotten
        self.rack_id = rack_id


_NO_EPOCH: Final = -1
_NO_HIGH_WATERMARK: Final = (1 << 63) - 1
_ZERO_UUID: Final = bytes(16)

_I16: Final = Struct(">h")
_I32: Final = Struct(">i")
_I64: Final = Struct(">q")
_I32_I64: Final = Struct(">iq")
_START: Final = Struct(">iiiib")
"""Replica id, max wait, min bytes, max bytes, isolation level."""
_START_V15: Final = Struct(">iiib")
_SESSION: Final = Struct(">ii")
_PARTITION: Final = Struct(">iiqiqi")
"""Partition, current leader epoch, fetch offset, last fetched epoch, log start offset, max bytes."""
_PARTITION_V9: Final = Struct(">iiqqi")
_PARTITION_V5: Final = Struct(">iqqi")
_PARTITION_V4: Final = Struct(">iqi")

PARTITIONS_MAX: Final = 100_000
"""The maximum number of partitions in a request."""

_FLEXIBLE: Final = 12
_REPLICA_STATE_FROM: Final = 15


def read_fetch_request(header: RequestHeader, frame: bytes, at: int) -> FetchRequest:
    """Decode the request body that starts at ``at``. Raises RemoteProtocolError."""
    try:
        return (_read_flexible if header.flexible else _read_plain)(header.version, frame, at)
    except (IndexError, struct.error):
        raise RemoteProtocolError(f"Fetch version {header.version} is truncated: {len(frame)} bytes") from None
    except UnicodeDecodeError:
        raise RemoteProtocolError("Fetch has a string that is not UTF-8") from None


def _read_flexible(version: int, frame: bytes, at: int) -> FetchRequest:
    replica_id, replica_epoch = -1, _NO_EPOCH
    if version < _REPLICA_STATE_FROM:
        replica_id, max_wait_ms, min_bytes, max_bytes, isolation_level = _START.unpack_from(frame, at)
        at += 17
    else:
        max_wait_ms, min_bytes, max_bytes, isolation_level = _START_V15.unpack_from(frame, at)
        at += 13
    session_id, session_epoch = _SESSION.unpack_from(frame, at)
    topics, at = read_uvarint(frame, at + 8)
    partitions: list[FetchPartition] = []
    check_limit(PARTITIONS_MAX, topics, "topics in Fetch")
    for _ in range(topics - 1):
        topic, at = read_topic(version, frame, at)
        count, at = read_uvarint(frame, at)
        if len(partitions) + count > PARTITIONS_MAX:
            raise RemoteProtocolError(f"Fetch has more than {PARTITIONS_MAX} partitions")
        for _ in range(count - 1):
            partition, epoch, offset, last_epoch, log_start, partition_max_bytes = _PARTITION.unpack_from(frame, at)
            at += 32
            found = FetchPartition(topic, partition, offset, partition_max_bytes, epoch, last_epoch, log_start)
            partitions.append(found)
            if frame[at]:
                tags, at = read_tags(frame, at)
                if 0 in tags:
                    found.directory_id = frame[tags[0][0] : tags[0][1]]
                if 1 in tags:
                    (found.high_watermark,) = _I64.unpack_from(frame, tags[1][0])
            else:
                at += 1
        at = skip_tags(frame, at)
    forgotten: list[tuple[str | bytes, int]] = []
    topics, at = read_uvarint(frame, at)
    check_limit(PARTITIONS_MAX, topics, "topics in Fetch")
    for _ in range(topics - 1):
        topic, at = read_topic(version, frame, at)
        count, at = read_uvarint(frame, at)
        if len(forgotten) + count > PARTITIONS_MAX:
            raise RemoteProtocolError(f"Fetch has more than {PARTITIONS_MAX} forgotten partitions")
        for _ in range(count - 1):
            forgotten.append((topic, _I32.unpack_from(frame, at)[0]))
            at += 4
        at = skip_tags(frame, at)
    rack_id, at = read_string(frame, at)
    if frame[at]:
        tags, at = read_tags(frame, at)
        if 1 in tags and version >= _REPLICA_STATE_FROM:
            replica_id, replica_epoch = _I32_I64.unpack_from(frame, tags[1][0])
    return FetchRequest(
        partitions,
        max_wait_ms,
        min_bytes,
        max_bytes,
        replica_id,
        replica_epoch,
        isolation_level,
        session_id,
        session_epoch,
        forgotten,
        rack_id,
    )


def _read_plain(version: int, frame: bytes, at: int) -> FetchRequest:
    replica_id, max_wait_ms, min_bytes, max_bytes, isolation_level = _START.unpack_from(frame, at)
    at += 17
    session_id, session_epoch = 0, -1
    if version >= 7:
        session_id, session_epoch = _SESSION.unpack_from(frame, at)
        at += 8
    (topics,) = _I32.unpack_from(frame, at)
    at += 4
    partitions: list[FetchPartition] = []
    check_limit(PARTITIONS_MAX, topics, "topics in Fetch")
    for _ in range(topics):
        topic, at = _read_plain_string(frame, at)
        (count,) = _I32.unpack_from(frame, at)
        at += 4
        if len(partitions) + count > PARTITIONS_MAX:
            raise RemoteProtocolError(f"Fetch has more than {PARTITIONS_MAX} partitions")
        for _ in range(count):
            epoch = log_start = -1
            if version >= 9:
                partition, epoch, offset, log_start, partition_max_bytes = _PARTITION_V9.unpack_from(frame, at)
                at += 28
            elif version >= 5:
                partition, offset, log_start, partition_max_bytes = _PARTITION_V5.unpack_from(frame, at)
                at += 24
            else:
                partition, offset, partition_max_bytes = _PARTITION_V4.unpack_from(frame, at)
                at += 16
            partitions.append(FetchPartition(topic, partition, offset, partition_max_bytes, epoch, -1, log_start))
    forgotten: list[tuple[str | bytes, int]] = []
    if version >= 7:
        (topics,) = _I32.unpack_from(frame, at)
        at += 4
        check_limit(PARTITIONS_MAX, topics, "topics in Fetch")
        for _ in range(topics):
            topic, at = _read_plain_string(frame, at)
            (count,) = _I32.unpack_from(frame, at)
            at += 4
            if len(forgotten) + count > PARTITIONS_MAX:
                raise RemoteProtocolError(f"Fetch has more than {PARTITIONS_MAX} forgotten partitions")
            for _ in range(count):
                forgotten.append((topic, _I32.unpack_from(frame, at)[0]))
                at += 4
    rack_id = _read_plain_string(frame, at)[0] if version >= 11 else ""
    return FetchRequest(
        partitions,
        max_wait_ms,
        min_bytes,
        max_bytes,
        replica_id,
        _NO_EPOCH,
        isolation_level,
        session_id,
        session_epoch,
        forgotten,
        rack_id,
    )


def _read_plain_string(data: bytes, at: int) -> tuple[str, int]:
    (size,) = _I16.unpack_from(data, at)
    end = at + 2 + size
    if size < 0 or end > len(data):
        raise RemoteProtocolError(f"Fetch has a string with invalid length {size}")
    return data[at + 2 : end].decode(), end


def write_fetch_request(version: int, correlation_id: int, client_id: str | None, request: FetchRequest) -> bytes:
    """Encode a complete request frame in version 12 or later.

    The partitions of a topic must be adjacent, also in ``forgotten``.
    """
    assert version >= _FLEXIBLE
    start = (request.max_wait_ms, request.min_bytes, request.max_bytes, request.isolation_level)
    parts = [
        _START.pack(request.replica_id, *start) if version < _REPLICA_STATE_FROM else _START_V15.pack(*start),
        _SESSION.pack(request.session_id, request.session_epoch),
    ]
    topics = by_topic([partition.topic for partition in request.partitions])
    parts.append(pack_uvarint(len(topics) + 1))
    at = 0
    for topic, count in topics:
        parts += pack_topic(topic), pack_uvarint(count + 1)
        for partition in request.partitions[at : at + count]:
            parts.append(
                _PARTITION.pack(
                    partition.partition,
                    partition.current_leader_epoch,
                    partition.fetch_offset,
                    partition.last_fetched_epoch,
                    partition.log_start_offset,
                    partition.max_bytes,
                )
            )
            parts.append(_partition_tags(version, partition))
        at += count
        parts.append(b"\0")
    topics = by_topic([topic for topic, _ in request.forgotten])
    parts.append(pack_uvarint(len(topics) + 1))
    at = 0
    for topic, count in topics:
        parts += pack_topic(topic), pack_uvarint(count + 1)
        parts += [_I32.pack(partition) for _, partition in request.forgotten[at : at + count]]
        at += count
        parts.append(b"\0")
    parts.append(pack_compact(request.rack_id))
    if version >= _REPLICA_STATE_FROM and request.replica_id >= 0:
        parts += b"\1\1\x0d", _I32_I64.pack(request.replica_id, request.replica_epoch), b"\0"
    else:
        parts.append(b"\0")
    body = b"".join(parts)
    return request_start(Api.FETCH, version, correlation_id, client_id, len(body)) + body


def _partition_tags(version: int, partition: FetchPartition) -> bytes:
    tags = []
    if version >= 17 and partition.directory_id != _ZERO_UUID:
        tags.append(b"\0\x10" + partition.directory_id)
    if version >= 18 and partition.high_watermark != _NO_HIGH_WATERMARK:
        tags.append(b"\1\x08" + _I64.pack(partition.high_watermark))
    return bytes((len(tags),)) + b"".join(tags)
