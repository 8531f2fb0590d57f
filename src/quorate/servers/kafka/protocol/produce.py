"""The hand-written codec of Produce requests and responses.

It covers versions 3 to 13. Versions from 9 are flexible, and version 13 identifies topics by id.
"""

import struct
from collections.abc import Sequence
from functools import lru_cache
from struct import Struct
from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.protocol.apis import Api
from quorate.servers.kafka.protocol.current_leader import NodeEndpoint, pack_leader, pack_nodes
from quorate.servers.kafka.protocol.header import RequestHeader, response_start, skip_tags
from quorate.servers.kafka.protocol.varints import (
    STRING_MAX,
    Data,
    check_limit,
    pack_compact,
    pack_string,
    pack_uvarint,
    read_uvarint,
)


class ProducePartition:
    """One partition of a Produce request, and its result for the response.

    ``topic`` is the name, or from version 13 the id (16 bytes). ``records`` has the batches, or is None if the client
    sent null. ``record_errors`` has pairs of a record's index in its batch and a text. ``leader`` is the id and epoch
    of the current leader (from version 10).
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
        "records",
        "topic",
    )

    def __init__(self, topic: str | bytes, partition: int, records: Data | None = None) -> None:
        self.topic = topic
        self.partition = partition
        self.records = records
        self.error_code = 0
        self.base_offset = self.log_append_time = self.log_start_offset = -1
        self.error_message: str | None = None
        self.record_errors: Sequence[tuple[int, str | None]] = ()
        self.leader: tuple[int, int] | None = None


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


_FLEXIBLE_START: Final = Struct(">hiB")
"""Acks, timeout, and the first byte of the number of topics."""
_FLEXIBLE_PARTITION: Final = Struct(">iBB")
"""Partition, and the next two bytes, which usually hold the size of its records."""
_PLAIN_START: Final = Struct(">hii")
_I16: Final = Struct(">h")
_I32: Final = Struct(">i")
_I32_I32: Final = Struct(">ii")
_OUTCOME: Final = Struct(">ihqqq")
"""Partition, error, base offset, log append time, log start offset."""
_OUTCOME_V3: Final = Struct(">ihqq")

PARTITIONS_MAX: Final = 100_000
"""The maximum number of partitions in a request."""
_COPIED_MAX: Final = 4096
"""In a request up to this size, records are copied, which is cheaper than creating views. Larger requests use views."""
_BY_ID: Final = 13
_LEADERS_FROM: Final = 10
_LOG_START_FROM: Final = 5
_MESSAGES_FROM: Final = 8


def read_produce_request(header: RequestHeader, frame: bytes, at: int) -> ProduceRequest:
    """Decode the request body that starts at ``at``. Raises RemoteProtocolError."""
    try:
        return (_read_flexible if header.flexible else _read_plain)(header.version, frame, at)
    except IndexError, struct.error:
        raise RemoteProtocolError(f"Produce version {header.version} is truncated: {len(frame)} bytes") from None
    except UnicodeDecodeError:
        raise RemoteProtocolError("Produce has a string that is not UTF-8") from None


def _read_flexible(version: int, frame: bytes, at: int) -> ProduceRequest:
    end = len(frame)
    view = frame if end <= _COPIED_MAX else memoryview(frame)
    transactional_id = None
    size, at = read_uvarint(frame, at) if frame[at] else (0, at + 1)
    if size:
        check_limit(STRING_MAX, size - 1, "bytes in the transactional id of Produce")
        at += size - 1
        transactional_id = frame[at - size + 1 : at].decode()
    acks, timeout_ms, topics = _FLEXIBLE_START.unpack_from(frame, at)
    at += 7
    if topics > 127:
        topics, at = read_uvarint(frame, at - 1)
    check_limit(PARTITIONS_MAX, topics, "topics in Produce")
    partitions: list[ProducePartition] = []
    while topics > 1:
        topics -= 1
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
        while count > 1:
            count -= 1
            partition, size, high = _FLEXIBLE_PARTITION.unpack_from(frame, at)
            if size < 128:
                at += 5
            elif high < 128:
                size += high * 128 - 128
                at += 6
            else:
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
    if frame[at]:
        skip_tags(frame, at)
    return ProduceRequest(transactional_id, acks, timeout_ms, partitions)


def _read_plain(version: int, frame: bytes, at: int) -> ProduceRequest:
    end = len(frame)
    view = frame if end <= _COPIED_MAX else memoryview(frame)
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
    results: Sequence[ProducePartition],
    throttle_time_ms: int = 0,
    nodes: Sequence[NodeEndpoint] | None = None,
) -> bytes:
    """Encode the complete response frame. The results of a topic must be adjacent."""
    if len(results) == 1 and not (results[0].error_code or throttle_time_ms) and header.version >= _LOG_START_FROM:
        only = results[0]
        layout, size, before, after = _success_template(header.version, only.topic)
        return layout.pack(
            size,
            header.correlation_id,
            before,
            only.partition,
            0,
            only.base_offset,
            only.log_append_time,
            only.log_start_offset,
            after,
        )
    return _write_response(header, results, throttle_time_ms, nodes)


@lru_cache(maxsize=4096)
def _success_template(version: int, topic: str | bytes) -> tuple[Struct, int, bytes, bytes]:
    """Return the layout, size and constant parts of the usual response, which accepts one partition's batch.

    The parts lie before and after the fields of ``_OUTCOME``. They are cut from an encoded example.
    """
    example = _write_response(RequestHeader(Api.PRODUCE, version, 0, None), [ProducePartition(topic, -1)], 0, None)
    before, _, after = example[8:].rpartition(_OUTCOME.pack(-1, 0, -1, -1, -1))
    return Struct(f">ii{len(before)}s{_OUTCOME.format[1:]}{len(after)}s"), len(example) - 4, before, after


def _write_response(
    header: RequestHeader,
    results: Sequence[ProducePartition],
    throttle_time_ms: int,
    nodes: Sequence[NodeEndpoint] | None,
) -> bytes:
    version = header.version
    topics: list[list[ProducePartition]] = []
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


def _write_plain(parts: list[bytes], version: int, result: ProducePartition) -> None:
    outcome = (result.partition, result.error_code, result.base_offset, result.log_append_time)
    parts.append(
        _OUTCOME_V3.pack(*outcome) if version < _LOG_START_FROM else _OUTCOME.pack(*outcome, result.log_start_offset)
    )
    if version >= _MESSAGES_FROM:
        parts.append(_I32.pack(len(result.record_errors)))
        for index, text in result.record_errors:
            parts += _I32.pack(index), pack_string(text)
        parts.append(pack_string(result.error_message))


def _write_flexible(parts: list[bytes], version: int, result: ProducePartition) -> None:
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
