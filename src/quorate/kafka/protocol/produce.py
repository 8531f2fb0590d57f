"""The hand-written codec of Produce requests and responses.

It covers versions 3 to 13. Versions from 9 are flexible, and version 13 identifies topics by id.
"""

import struct
from collections.abc import Sequence
from struct import Struct
from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.kafka.protocol.current_leader import NodeEndpoint, pack_leader, pack_nodes
from quorate.kafka.protocol.header import RequestHeader, response_start, skip_tags
from quorate.kafka.protocol.varints import (
    STRING_MAX,
    check_limit,
    pack_compact,
    pack_string,
    pack_uvarint,
    read_uvarint,
)


class ProducePartition:
    """One partition of a Produce request.

    ``topic`` is the name, or from version 13 the id (16 bytes). ``records`` is a view of the batches in the request
    frame, or None if the client sent null.
    """

    __slots__ = ("partition", "records", "topic")

    def __init__(self, topic: str | bytes, partition: int, records: memoryview | None) -> None:
        self.topic = topic
        self.partition = partition
        self.records = records


class ProduceRequest:
    """A Produce request.

    ``acks`` is -1 for all in-sync replicas, 1 for the leader only, or 0 for no response. ``partitions`` is in request
    order, with those of one topic adjacent.
    """

    __slots__ = ("acks", "partitions", "timeout_ms", "transactional_id")

    def __init__(
        self, transactional_id: str | None, acks: int, timeout_ms: int, partitions: list[ProducePartition]
    ) -> None:
        self.transactional_id = transactional_id
        self.acks = acks
        self.timeout_ms = timeout_ms
        self.partitions = partitions


class ProduceResult:
    """One partition of a Produce response.

    ``record_errors`` has pairs of a record's index in its batch and a text. ``leader`` is the id and epoch of the
    current leader (from version 10).
    """

    __slots__ = (
        "base_offset",
        "error_code",
        "error_message",
        "leader",
        "log_append_time",
        "log_start_offset",
        "partition",
        "record_errors",
        "topic",
    )

    def __init__(
        self,
        topic: str | bytes,
        partition: int,
        error_code: int = 0,
        base_offset: int = -1,
        log_append_time: int = -1,
        log_start_offset: int = -1,
    ) -> None:
        self.topic = topic
        self.partition = partition
        self.error_code = error_code
        self.base_offset = base_offset
        self.log_append_time = log_append_time
        self.log_start_offset = log_start_offset
        self.error_message: str | None = None
        self.record_errors: Sequence[tuple[int, str | None]] = ()
        self.leader: tuple[int, int] | None = None


_ACKS: Final = Struct(">hi")
_PLAIN_START: Final = Struct(">hii")
_I16: Final = Struct(">h")
_I32: Final = Struct(">i")
_I32_I32: Final = Struct(">ii")
_OUTCOME: Final = Struct(">ihqqq")
"""Partition, error, base offset, log append time, log start offset."""
_OUTCOME_V3: Final = Struct(">ihqq")

PARTITIONS_MAX: Final = 100_000
"""The maximum number of partitions in a request."""
_BY_ID: Final = 13
_LEADERS_FROM: Final = 10
_LOG_START_FROM: Final = 5
_MESSAGES_FROM: Final = 8


def read_produce_request(header: RequestHeader, frame: bytes, at: int) -> ProduceRequest:
    """Decode the request body that starts at ``at``. Raises RemoteProtocolError."""
    try:
        return (_read_flexible if header.flexible else _read_plain)(header.version, frame, at)
    except (IndexError, struct.error):
        raise RemoteProtocolError(f"Produce version {header.version} is truncated: {len(frame)} bytes") from None
    except UnicodeDecodeError:
        raise RemoteProtocolError("Produce has a string that is not UTF-8") from None


def _read_flexible(version: int, frame: bytes, at: int) -> ProduceRequest:
    view = memoryview(frame)
    end = len(frame)
    transactional_id = None
    size, at = read_uvarint(frame, at)
    if size:
        check_limit(STRING_MAX, size - 1, "bytes in the transactional id of Produce")
        at += size - 1
        transactional_id = frame[at - size + 1 : at].decode()
    acks, timeout_ms = _ACKS.unpack_from(frame, at)
    topics, at = read_uvarint(frame, at + 6)
    partitions: list[ProducePartition] = []
    check_limit(PARTITIONS_MAX, topics, "topics in Produce")
    for _ in range(topics - 1):
        topic: str | bytes
        if version >= _BY_ID:
            topic = frame[at : at + 16]
            at += 16
        else:
            size = frame[at]
            at += 1
            if size > 127:
                size, at = read_uvarint(frame, at - 1)
                check_limit(STRING_MAX, size - 1, "bytes in a topic name of Produce")
            if not size:
                raise RemoteProtocolError("Produce has a topic without a name")
            at += size - 1
            topic = frame[at - size + 1 : at].decode()
        count = frame[at]
        at += 1
        if count > 127:
            count, at = read_uvarint(frame, at - 1)
        if len(partitions) + count > PARTITIONS_MAX:
            raise RemoteProtocolError(f"Produce has more than {PARTITIONS_MAX} partitions")
        for _ in range(count - 1):
            (partition,) = _I32.unpack_from(frame, at)
            size, at = read_uvarint(frame, at + 4)
            if size:
                at += size - 1
                if at > end:
                    raise IndexError
                partitions.append(ProducePartition(topic, partition, view[at - size + 1 : at]))
            else:
                partitions.append(ProducePartition(topic, partition, None))
            at = at + 1 if frame[at] == 0 else skip_tags(frame, at)
        at = at + 1 if frame[at] == 0 else skip_tags(frame, at)
    skip_tags(frame, at)
    return ProduceRequest(transactional_id, acks, timeout_ms, partitions)


def _read_plain(version: int, frame: bytes, at: int) -> ProduceRequest:
    view = memoryview(frame)
    end = len(frame)
    transactional_id = None
    (size,) = _I16.unpack_from(frame, at)
    at += 2
    if size >= 0:
        at += size
        transactional_id = frame[at - size : at].decode()
    acks, timeout_ms, topics = _PLAIN_START.unpack_from(frame, at)
    at += 10
    partitions: list[ProducePartition] = []
    check_limit(PARTITIONS_MAX, topics, "topics in Produce")
    for _ in range(topics):
        (size,) = _I16.unpack_from(frame, at)
        if size < 0:
            raise RemoteProtocolError("Produce has a topic without a name")
        at += 2 + size
        topic = frame[at - size : at].decode()
        (count,) = _I32.unpack_from(frame, at)
        at += 4
        if len(partitions) + count > PARTITIONS_MAX:
            raise RemoteProtocolError(f"Produce has more than {PARTITIONS_MAX} partitions")
        for _ in range(count):
            partition, size = _I32_I32.unpack_from(frame, at)
            at += 8
            if size >= 0:
                at += size
                if at > end:
                    raise IndexError
                partitions.append(ProducePartition(topic, partition, view[at - size : at]))
            else:
                partitions.append(ProducePartition(topic, partition, None))
    return ProduceRequest(transactional_id, acks, timeout_ms, partitions)


def write_produce_response(
    header: RequestHeader,
    results: Sequence[ProduceResult],
    throttle_time_ms: int = 0,
    nodes: Sequence[NodeEndpoint] | None = None,
) -> bytes:
    """Encode the complete response frame. The results of a topic must be adjacent."""
    version = header.version
    topics: list[list[ProduceResult]] = []
    last: str | bytes | None = None
    for result in results:
        if result.topic != last:
            last = result.topic
            topics.append([])
        topics[-1].append(result)
    parts: list[bytes] = []
    if not header.flexible:
        parts.append(_I32.pack(len(topics)))
        for topic_results in topics:
            parts += pack_string(str(topic_results[0].topic)), _I32.pack(len(topic_results))
            for result in topic_results:
                _write_plain(parts, version, result)
        parts.append(_I32.pack(throttle_time_ms))
    else:
        parts.append(pack_uvarint(len(topics) + 1))
        for topic_results in topics:
            topic = topic_results[0].topic
            parts += topic if isinstance(topic, bytes) else pack_compact(topic), pack_uvarint(len(topic_results) + 1)
            for result in topic_results:
                _write_flexible(parts, version, result)
            parts.append(b"\0")
        parts.append(_I32.pack(throttle_time_ms))
        parts.append(pack_nodes(nodes, 0) if nodes and version >= _LEADERS_FROM else b"\0")
    body = b"".join(parts)
    return response_start(header, len(body)) + body


def _write_plain(parts: list[bytes], version: int, result: ProduceResult) -> None:
    outcome = (result.partition, result.error_code, result.base_offset, result.log_append_time)
    parts.append(
        _OUTCOME_V3.pack(*outcome) if version < _LOG_START_FROM else _OUTCOME.pack(*outcome, result.log_start_offset)
    )
    if version >= _MESSAGES_FROM:
        parts.append(_I32.pack(len(result.record_errors)))
        for index, text in result.record_errors:
            parts += _I32.pack(index), pack_string(text)
        parts.append(pack_string(result.error_message))


def _write_flexible(parts: list[bytes], version: int, result: ProduceResult) -> None:
    parts.append(
        _OUTCOME.pack(
            result.partition, result.error_code, result.base_offset, result.log_append_time, result.log_start_offset
        )
    )
    if not result.error_code:
        parts.append(_NO_ERRORS)
        return
    parts.append(pack_uvarint(len(result.record_errors) + 1))
    for index, text in result.record_errors:
        parts += _I32.pack(index), pack_compact(text), b"\0"
    parts.append(pack_compact(result.error_message))
    parts.append(b"\1" + pack_leader(result.leader, 0) if result.leader and version >= _LEADERS_FROM else b"\0")


_NO_ERRORS: Final = b"\1\0\0"
"""No record errors, no message, no tagged fields."""
