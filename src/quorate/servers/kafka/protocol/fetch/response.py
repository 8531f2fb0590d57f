"""The encoding of Fetch responses."""

from collections.abc import Iterable, Sequence
from struct import Struct
from typing import Final, Protocol

from quorate.common.disk import File
from quorate.servers.kafka.protocol.current_leader import NodeEndpoint, pack_leader, pack_nodes
from quorate.servers.kafka.protocol.header import RequestHeader, response_start
from quorate.servers.kafka.protocol.varints import pack_compact, pack_string, pack_uvarint


class FilePart(Protocol):
    """A file range within a response, such as a ``log.FileSlice``."""

    file: File
    position: int
    length: int


class FetchedPartition:
    """One partition of a Fetch response.

    The object caches its encoding. Once it has been used in a response, it must not change, and it may be reused only
    in responses of the same API version.

    Attributes:
        records: The batches, or their place in a file.
        size: Their length in bytes.
        end: The offset after them, or -1 if there are none. It is not sent.
        diverging: The epoch and end offset at which the consumer's records diverge from the log.
        leader: The id and epoch of the current leader, from which the client should fetch instead.
        aborted: The (producer id, first offset) of each aborted transaction, or None if they were not requested.
    """

    __slots__ = (
        "aborted",
        "diverging",
        "encoded",
        "end",
        "error_code",
        "high_watermark",
        "last_stable_offset",
        "leader",
        "log_start_offset",
        "partition",
        "preferred_read_replica",
        "records",
        "size",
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
        aborted: list[tuple[int, int]] | None = None,
    ) -> None:
        self.topic = topic
        self.partition = partition
        self.error_code = error_code
        self.high_watermark = high_watermark
        self.last_stable_offset = last_stable_offset
        self.log_start_offset = log_start_offset
        self.aborted = aborted
        self.records: bytes | FilePart = b""
        self.size = 0
        self.end = -1
        self.preferred_read_replica = -1
        self.diverging: tuple[int, int] | None = None
        self.leader: tuple[int, int] | None = None
        self.encoded = b""


_I32: Final = Struct(">i")
_I32_I64: Final = Struct(">iq")
_I64_I64: Final = Struct(">qq")
_RESPONSE: Final = Struct(">ihi")
_PARTITION: Final = Struct(">ihqqq")
"""Partition, error, high watermark, last stable offset, log start offset."""
_PARTITION_V4: Final = Struct(">ihqq")

_FLEXIBLE: Final = 12
_NODES_FROM: Final = 16


def write_fetch_response(
    header: RequestHeader,
    partitions: Iterable[FetchedPartition],
    session_id: int = 0,
    error_code: int = 0,
    throttle_time_ms: int = 0,
    nodes: Sequence[NodeEndpoint] = (),
) -> list[bytes | FilePart]:
    """Encode a response frame, in one part unless records are in files. The partitions are grouped by topic."""
    version, flexible = header.version, header.flexible
    topics: dict[str | bytes, list[FetchedPartition]] = {}
    for fetched in partitions:
        if fetched.topic in topics:
            topics[fetched.topic].append(fetched)
        else:
            topics[fetched.topic] = [fetched]
    pieces = [
        b"",  # a placeholder for the header, which is encoded once the size is known
        _RESPONSE.pack(throttle_time_ms, error_code, session_id) if version >= 7 else _I32.pack(throttle_time_ms),
        pack_uvarint(len(topics) + 1) if flexible else _I32.pack(len(topics)),
    ]
    files: list[tuple[int, FilePart]] = []
    size = 0
    for topic, rows in topics.items():
        if flexible:
            pieces += topic if isinstance(topic, bytes) else pack_compact(topic), pack_uvarint(len(rows) + 1)
        else:
            pieces += pack_string(str(topic)), _I32.pack(len(rows))
        for fetched in rows:
            if not fetched.encoded:
                before, after = _around_records(version, fetched)
                if not isinstance(fetched.records, bytes):
                    pieces += before, after
                    files.append((len(pieces) - 1, fetched.records))
                    size += fetched.size
                    continue
                fetched.encoded = before + fetched.records + after
            pieces.append(fetched.encoded)
        if flexible:
            pieces.append(b"\0")
    if flexible:
        pieces.append(pack_nodes(nodes, 0) if nodes and version >= _NODES_FROM else b"\0")
    pieces[0] = response_start(header, size + sum(map(len, pieces)))
    parts: list[bytes | FilePart] = []
    start = 0
    for stop, file in files:
        parts += b"".join(pieces[start:stop]), file
        start = stop
    parts.append(b"".join(pieces[start:]))
    return parts


def _around_records(version: int, fetched: FetchedPartition) -> tuple[bytes, bytes]:
    """Encode the fields of a partition that come before its records, and those that come after them."""
    aborted = fetched.aborted
    before = _PARTITION.pack(
        fetched.partition,
        fetched.error_code,
        fetched.high_watermark,
        fetched.last_stable_offset,
        fetched.log_start_offset,
    )
    if version < _FLEXIBLE:
        if version < 5:
            before = before[: _PARTITION_V4.size]
        before += _I32.pack(-1 if aborted is None else len(aborted))
        if aborted:
            before += b"".join([_I64_I64.pack(*each) for each in aborted])
        if version >= 11:
            before += _I32.pack(fetched.preferred_read_replica)
        return before + _I32.pack(fetched.size), b""
    if aborted:
        before += pack_uvarint(len(aborted) + 1) + b"".join([_I64_I64.pack(*each) + b"\0" for each in aborted])
    else:
        before += b"\0" if aborted is None else b"\1"
    before += _I32.pack(fetched.preferred_read_replica) + pack_uvarint(fetched.size + 1)
    if fetched.diverging is None and fetched.leader is None:
        return before, b"\0"
    tags = []
    if fetched.diverging is not None:
        tags.append(b"\0\x0d" + _I32_I64.pack(*fetched.diverging) + b"\0")
    if fetched.leader is not None:
        tags.append(pack_leader(fetched.leader, 1))
    return before, bytes((len(tags),)) + b"".join(tags)
