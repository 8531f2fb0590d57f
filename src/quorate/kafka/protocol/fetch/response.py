"""The encoding and decoding of Fetch responses."""

import struct
from collections.abc import Sequence
from struct import Struct
from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.kafka.protocol.apis import Api
from quorate.kafka.protocol.current_leader import NodeEndpoint, pack_leader, pack_nodes, read_tags
from quorate.kafka.protocol.fetch.topics import by_topic, pack_topic, read_topic
from quorate.kafka.protocol.header import (
    RequestHeader,
    read_response_header,
    response_start,
    skip_tags,
)
from quorate.kafka.protocol.varints import pack_string, pack_uvarint, read_uvarint


class FetchedPartition:
    """One partition of a Fetch response.

    Attributes:
        records: The record bytes, or only their length if the caller sends them separately.
        diverging: The epoch and end offset at which the follower's log diverges from the leader's.
        leader: The id and epoch of the current leader, from which the client should fetch instead.
        aborted: The (producer id, first offset) of each aborted transaction, or None if they were not requested.
    """

    __slots__ = (
        "aborted",
        "diverging",
        "error_code",
        "high_watermark",
        "last_stable_offset",
        "leader",
        "log_start_offset",
        "partition",
        "preferred_read_replica",
        "records",
        "topic",
    )

    def __init__(
        self,
        topic: str | bytes,
        partition: int,
        error_code: int = 0,
        high_watermark: int = -1,
        last_stable_offset: int = -1,
        log_start_offset: int = -1,
        records: bytes | memoryview | int = b"",
    ) -> None:
        self.topic = topic
        self.partition = partition
        self.error_code = error_code
        self.high_watermark = high_watermark
        self.last_stable_offset = last_stable_offset
        self.log_start_offset = log_start_offset
        self.records = records
        self.preferred_read_replica = -1
        self.diverging: tuple[int, int] | None = None
        self.leader: tuple[int, int] | None = None
        self.aborted: list[tuple[int, int]] | None = None


class FetchResponse:
    """A Fetch response, with the partitions of all topics in one list."""

    __slots__ = ("error_code", "partitions", "session_id", "throttle_time_ms")

    def __init__(
        self, partitions: list[FetchedPartition], error_code: int = 0, session_id: int = 0, throttle_time_ms: int = 0
    ) -> None:
        self.partitions = partitions
        self.error_code = error_code
        self.session_id = session_id
        self.throttle_time_ms = throttle_time_ms


_I32: Final = Struct(">i")
_I32_I64: Final = Struct(">iq")
_I64_I64: Final = Struct(">qq")
_SESSION: Final = Struct(">ii")
_RESPONSE: Final = Struct(">ihi")
_PARTITION: Final = Struct(">ihqqq")
"""Partition, error, high watermark, last stable offset, log start offset."""
_PARTITION_V4: Final = Struct(">ihqq")
_NOTHING_ABORTED: Final = b"\0\xff\xff\xff\xff"
"""A null list of aborted transactions, and no preferred read replica."""


_FLEXIBLE: Final = 12
_NODES_FROM: Final = 16


def write_fetch_response(
    header: RequestHeader, response: FetchResponse, nodes: Sequence[NodeEndpoint] = ()
) -> list[bytes]:
    """Encode a response frame in parts. The partitions of a topic must be adjacent.

    After each part except the last, the caller sends the records of the next partition whose ``records`` is a length
    greater than 0.
    """
    version, flexible = header.version, header.flexible
    done: list[bytes] = []
    parts: list[bytes | memoryview] = []
    sent_by_caller = 0
    if version >= 7:
        parts.append(_RESPONSE.pack(response.throttle_time_ms, response.error_code, response.session_id))
    else:
        parts.append(_I32.pack(response.throttle_time_ms))
    topics = by_topic([partition.topic for partition in response.partitions])
    parts.append(pack_uvarint(len(topics) + 1) if flexible else _I32.pack(len(topics)))
    at = 0
    for topic, count in topics:
        if flexible:
            parts += pack_topic(topic), pack_uvarint(count + 1)
        else:
            parts += pack_string(str(topic)), _I32.pack(count)
        for fetched in response.partitions[at : at + count]:
            records = fetched.records
            size = records if isinstance(records, int) else len(records)
            if flexible:
                _write_flexible(parts, fetched)
                parts.append(pack_uvarint(size + 1))
            else:
                _write_plain(parts, version, fetched)
                parts.append(_I32.pack(size))
            if not isinstance(records, int):
                parts.append(records)
            elif records:
                done.append(b"".join(parts))
                parts.clear()
                sent_by_caller += records
            if flexible:
                parts.append(_fetched_tags(fetched))
        if flexible:
            parts.append(b"\0")
        at += count
    if flexible:
        parts.append(pack_nodes(nodes, 0) if nodes and version >= _NODES_FROM else b"\0")
    done.append(b"".join(parts))
    done[0] = response_start(header, sum(map(len, done)) + sent_by_caller) + done[0]
    return done


def _write_flexible(parts: list[bytes | memoryview], fetched: FetchedPartition) -> None:
    parts.append(
        _PARTITION.pack(
            fetched.partition,
            fetched.error_code,
            fetched.high_watermark,
            fetched.last_stable_offset,
            fetched.log_start_offset,
        )
    )
    if fetched.aborted is None and fetched.preferred_read_replica == -1:
        parts.append(_NOTHING_ABORTED)
        return
    if fetched.aborted is None:
        parts.append(b"\0")
    else:
        parts.append(pack_uvarint(len(fetched.aborted) + 1))
        parts += [_I64_I64.pack(*aborted) + b"\0" for aborted in fetched.aborted]
    parts.append(_I32.pack(fetched.preferred_read_replica))


def _fetched_tags(fetched: FetchedPartition) -> bytes:
    if fetched.diverging is None and fetched.leader is None:
        return b"\0"
    tags = []
    if fetched.diverging is not None:
        tags.append(b"\0\x0d" + _I32_I64.pack(*fetched.diverging) + b"\0")
    if fetched.leader is not None:
        tags.append(pack_leader(fetched.leader, 1))
    return bytes((len(tags),)) + b"".join(tags)


def _write_plain(parts: list[bytes | memoryview], version: int, fetched: FetchedPartition) -> None:
    start = (fetched.partition, fetched.error_code, fetched.high_watermark, fetched.last_stable_offset)
    parts.append(_PARTITION_V4.pack(*start) if version < 5 else _PARTITION.pack(*start, fetched.log_start_offset))
    if fetched.aborted is None:
        parts.append(_I32.pack(-1))
    else:
        parts.append(_I32.pack(len(fetched.aborted)))
        parts += [_I64_I64.pack(*aborted) for aborted in fetched.aborted]
    if version >= 11:
        parts.append(_I32.pack(fetched.preferred_read_replica))


def read_fetch_response(version: int, frame: bytes) -> tuple[int, FetchResponse]:
    """Return the correlation id and the response, in version 12 or later. Raises RemoteProtocolError.

    The records are memoryviews into ``frame``.
    """
    assert version >= _FLEXIBLE
    correlation_id, at = read_response_header(Api.FETCH, version, frame)
    try:
        return correlation_id, _read_body(version, frame, at)
    except (IndexError, struct.error):
        raise RemoteProtocolError(f"Fetch response is truncated: {len(frame)} bytes") from None
    except UnicodeDecodeError:
        raise RemoteProtocolError("Fetch response has a string that is not UTF-8") from None


def _read_body(version: int, frame: bytes, at: int) -> FetchResponse:
    view = memoryview(frame)
    throttle_time_ms, error_code, session_id = _RESPONSE.unpack_from(frame, at)
    topics, at = read_uvarint(frame, at + 10)
    partitions: list[FetchedPartition] = []
    for _ in range(topics - 1):
        topic, at = read_topic(version, frame, at)
        count, at = read_uvarint(frame, at)
        for _ in range(count - 1):
            fetched = FetchedPartition(topic, *_PARTITION.unpack_from(frame, at))
            at += 30
            if frame[at]:
                aborted, at = read_uvarint(frame, at)
                fetched.aborted = []
                for _ in range(aborted - 1):
                    fetched.aborted.append(_I64_I64.unpack_from(frame, at))
                    at = skip_tags(frame, at + 16)
            else:
                at += 1
            (fetched.preferred_read_replica,) = _I32.unpack_from(frame, at)
            size, at = read_uvarint(frame, at + 4)
            if size:
                at += size - 1
                if at > len(frame):
                    raise IndexError
                fetched.records = view[at - size + 1 : at]
            if frame[at]:
                tags, at = read_tags(frame, at)
                if 0 in tags:
                    fetched.diverging = _I32_I64.unpack_from(frame, tags[0][0])
                if 1 in tags:
                    fetched.leader = _SESSION.unpack_from(frame, tags[1][0])
            else:
                at += 1
            partitions.append(fetched)
        at = skip_tags(frame, at)
    skip_tags(frame, at)
    return FetchResponse(partitions, error_code, session_id, throttle_time_ms)
