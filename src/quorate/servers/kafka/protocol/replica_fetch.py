"""The Fetch requests of followers and their responses, in version 17.

Only Quorate's brokers exchange them, so the codec handles one layout: fixed-size rows, which are plain tuples, and no
tagged fields except ``replica_state`` and ``diverging_epoch``. The bytes are ordinary Fetch messages, so that brokers
of different releases can replicate during a rolling upgrade.
"""

import struct
from collections.abc import Mapping, Sequence, Sized
from struct import Struct
from typing import Any, Final, NamedTuple, TypeVar

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.protocol.apis import Api
from quorate.servers.kafka.protocol.header import request_start, skip_tags
from quorate.servers.kafka.protocol.varints import Data, check_limit, pack_uvarint, read_uvarint

VERSION: Final = 17
PARTITIONS_MAX: Final = 100_000
"""The maximum number of partitions in a request, and of forgotten ones."""

Key = tuple[bytes, int]
"""A topic id and a partition index."""
RequestRow = tuple[int, int, int, int, int, int]
"""The partition, current leader epoch, fetch offset, last fetched epoch, log start offset and maximum bytes."""
Diverging = tuple[int, int]
"""A diverging epoch and its end offset."""
ReceivedRow = tuple[Key, int, int, int, Diverging | None, Data]
"""The partition, error code, high watermark, log start offset, diverging epoch and records."""


Range = TypeVar("Range", bound=Sized)
"""Records that are sent from a file."""
SentRow = tuple[int, int, int, int, Diverging | None, bytes | Range]
"""A ``ReceivedRow`` with the partition's index instead of its key. Its records may still be in a file."""

_REQUEST: Final = Struct(">iiixii")
_REQUEST_ROW: Final = Struct(">iiqiqix")
_REQUEST_END: Final = Struct(">4siqx")
_REPLICA_STATE: Final = b"\1\1\1\x0d"
"""An empty rack, and one tagged field: number 1, of 13 bytes."""
_RESPONSE_START: Final = Struct(">ii5xhi")
_RESPONSE: Final = Struct(">4xhi")
_RESPONSE_ROW: Final = Struct(">ihqqqBi")
_DIVERGING: Final = Struct(">3siqx")
_DIVERGING_TAG: Final = b"\1\0\x0d"
"""One tagged field: number 0, of 13 bytes."""
_I32: Final = Struct(">i")
_UUID_SIZE: Final = 16
_EPOCH_MAX: Final = (1 << 31) - 1


class ReplicaFetch(NamedTuple):
    """A follower's request. ``topics`` pairs each topic id with its rows."""

    replica_id: int
    broker_epoch: int
    max_wait_ms: int
    min_bytes: int
    max_bytes: int
    session_id: int
    session_epoch: int
    topics: Sequence[tuple[bytes, Sequence[RequestRow]]]
    forgotten: Sequence[Key]


def next_session_epoch(epoch: int) -> int:
    """Return the epoch of a session's next request. It wraps around to 1."""
    return epoch % _EPOCH_MAX + 1


def write_request(correlation_id: int, client_id: str, request: ReplicaFetch) -> bytes:
    """Encode the request as a frame with its length."""
    replica_id, broker_epoch, max_wait_ms, min_bytes, max_bytes, session_id, session_epoch, topics, forgotten = request
    pack = _REQUEST_ROW.pack
    parts = [_REQUEST.pack(max_wait_ms, min_bytes, max_bytes, session_id, session_epoch), pack_uvarint(len(topics) + 1)]
    for topic, rows in topics:
        parts += topic, pack_uvarint(len(rows) + 1)
        for row in rows:
            parts.append(pack(*row))
        parts.append(b"\0")
    parts.append(pack_uvarint(len(forgotten) + 1))
    for topic, partition in forgotten:
        parts += topic, b"\2", _I32.pack(partition), b"\0"
    parts.append(_REQUEST_END.pack(_REPLICA_STATE, replica_id, broker_epoch))
    body = b"".join(parts)
    return request_start(Api.FETCH, VERSION, correlation_id, client_id, len(body)) + body


def read_request(frame: bytes, at: int) -> ReplicaFetch:
    """Decode the body, which begins at ``at``. Raises RemoteProtocolError."""
    try:
        max_wait_ms, min_bytes, max_bytes, session_id, session_epoch = _REQUEST.unpack_from(frame, at)
        topics, at = _read_topics(frame, at + _REQUEST.size, _REQUEST_ROW)
        forgotten, at = _read_topics(frame, at, _I32)
        tags, replica_id, broker_epoch = _REQUEST_END.unpack(frame[at:])
    except IndexError, struct.error:
        tags = b""
    if tags != _REPLICA_STATE:
        raise RemoteProtocolError(f"a follower's Fetch of {len(frame)} bytes is truncated or has unexpected fields")
    keys = [(topic, partition) for topic, rows in forgotten for (partition,) in rows] if forgotten else ()
    return ReplicaFetch(
        replica_id, broker_epoch, max_wait_ms, min_bytes, max_bytes, session_id, session_epoch, topics, keys
    )


def _read_topics(frame: bytes, at: int, row: Struct) -> tuple[list[tuple[bytes, list[Any]]], int]:
    """Return each topic id with its unpacked rows, and the position after the last topic."""
    count, at = read_uvarint(frame, at)
    topics = []
    total = 0
    for _ in range(count - 1):
        rows, start = read_uvarint(frame, at + _UUID_SIZE)
        total += rows
        check_limit(PARTITIONS_MAX, total, "topics and partitions in Fetch")
        end = start + (rows - 1) * row.size
        if not rows or frame[end]:
            raise IndexError
        topics.append((frame[at : at + _UUID_SIZE], list(row.iter_unpack(frame[start:end]))))
        at = end + 1
    return topics, at


def write_response[Range: Sized](
    correlation_id: int, error_code: int, session_id: int, topics: Mapping[bytes, Sequence[SentRow[Range]]]
) -> list[bytes | Range]:
    """Encode the response as the parts of a frame with its length. Everything between file ranges is one part."""
    pack = _RESPONSE_ROW.pack
    run = [pack_uvarint(len(topics) + 1)]
    ranges: list[tuple[bytes, Range]] = []
    for topic, rows in topics.items():
        run += topic, pack_uvarint(len(rows) + 1)
        for partition, code, high_watermark, log_start, diverging, records in rows:
            run += pack(partition, code, high_watermark, -1, log_start, 0, -1), pack_uvarint(len(records) + 1)
            tags = b"\0" if diverging is None else _DIVERGING.pack(_DIVERGING_TAG, *diverging)
            if isinstance(records, bytes):
                run += records, tags
            else:
                ranges.append((b"".join(run), records))
                run = [tags]
        run.append(b"\0")
    run.append(b"\0")
    last = b"".join(run)
    size = _RESPONSE_START.size - _I32.size + len(last)
    parts: list[bytes | Range] = []
    for before, records in ranges:
        size += len(before) + len(records)
        parts += before, records
    parts.append(last)
    parts[0] = _RESPONSE_START.pack(size, correlation_id, error_code, session_id) + (ranges[0][0] if ranges else last)
    return parts


def read_response(frame: bytes) -> tuple[int, int, list[ReceivedRow]]:
    """Return the error code, the session id and the rows of a frame without its length. Raises RemoteProtocolError."""
    unpack, view = _RESPONSE_ROW.unpack_from, memoryview(frame)
    rows: list[ReceivedRow] = []
    try:
        at = skip_tags(frame, _I32.size)
        error_code, session_id = _RESPONSE.unpack_from(frame, at)
        topics, at = read_uvarint(frame, at + _RESPONSE.size)
        for _ in range(topics - 1):
            topic = frame[at : at + _UUID_SIZE]
            count, at = read_uvarint(frame, at + _UUID_SIZE)
            for _ in range(count - 1):
                partition, code, high_watermark, _, log_start, aborted, _ = unpack(frame, at)
                size, start = read_uvarint(frame, at + _RESPONSE_ROW.size)
                at = start + size - 1 if size else start
                records, diverging = view[start:at], None
                if aborted > 1:
                    raise IndexError
                if frame[at]:
                    tag, epoch, end_offset = _DIVERGING.unpack_from(frame, at)
                    if tag != _DIVERGING_TAG:
                        raise IndexError
                    diverging = (epoch, end_offset)
                    at += _DIVERGING.size
                else:
                    at += 1
                rows.append(((topic, partition), code, high_watermark, log_start, diverging, records))
            at = skip_tags(frame, at)
        skip_tags(frame, at)
    except IndexError, struct.error:
        raise RemoteProtocolError(
            f"the leader's Fetch response of {len(frame)} bytes is truncated or has unexpected fields"
        ) from None
    return error_code, session_id, rows
