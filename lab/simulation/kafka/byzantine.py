"""The forged Fetch requests and responses of a broker (see ``lab.simulation.engine.byzantine``).

Controllers use Paxos among themselves, and the Paxos simulation has its own faulty peer.
"""

from collections.abc import Callable
from typing import Final

from lab.simulation.engine.byzantine import ABSURD_32, ABSURD_64
from lab.simulation.engine.scheduler import RandomStream
from quorate.common.jute import INT, LONG
from quorate.servers.kafka.protocol import (
    Api,
    ErrorCode,
    Message,
    RequestHeader,
    decode_request,
    decode_response,
    encode_request,
    encode_response,
    read_header,
)
from quorate.servers.kafka.protocol.batches import (
    CONTROL,
    CRC_FROM,
    HEADER,
    HEADER_SIZE,
    MAGIC_AT,
    TRANSACTIONAL,
    read_batch,
)
from quorate.servers.kafka.protocol.checksum import crc32c
from quorate.servers.kafka.protocol.frames import FrameReader

_SHARE: Final = 0.3
"""The fraction of the faulty peer's Fetch requests and responses that are forged."""
_FRAME_MAX: Final = 1 << 30
_UNKNOWN_ERROR: Final = 30_000
_NEGATIVE: Final = -2
"""An invalid negative number. -1 would be valid, and means unknown."""
_ATTRIBUTES, _LAST_OFFSET_DELTA, _PRODUCER = 5, 6, 9
"""Indexes into the fields of a batch header."""

ByzantineStream = Callable[[], RandomStream | None]
"""Returns the stream for a broker's forgeries, or None unless it is the faulty peer."""


class FetchForger:
    """Forges messages on one connection between two brokers.

    ``forge_requests`` and ``forge_responses`` take the bytes that each end writes, and return the bytes to send.
    """

    def __init__(self, caller: ByzantineStream, callee: ByzantineStream) -> None:
        self._caller = caller
        self._callee = callee
        self._requests = FrameReader(_FRAME_MAX)
        self._responses = FrameReader(_FRAME_MAX)
        self._fetches: dict[int, RequestHeader] = {}
        """The Fetch requests without a response, by correlation id."""

    def forge_requests(self, data: bytes) -> bytes:
        return _each(self._requests, data, self._request)

    def forge_responses(self, data: bytes) -> bytes:
        return _each(self._responses, data, self._response)

    def _request(self, frame: bytes) -> bytes | None:
        header, at = read_header(frame)
        if header.api != Api.FETCH:
            return None
        self._fetches[header.correlation_id] = header
        stream = self._caller()
        if stream is None or not stream.chance(_SHARE):
            return None
        request = decode_request(header, frame, at)
        _change_request(stream, request)
        return encode_request(header.api, header.version, header.correlation_id, header.client_id, request)

    def _response(self, frame: bytes) -> bytes | None:
        header, stream = self._fetches.pop(int.from_bytes(frame[: INT.size]), None), self._callee()
        if header is None or stream is None or not stream.chance(_SHARE):
            return None
        response = decode_response(header.api, header.version, frame)[1]
        rows = [row for topic in response["responses"] for row in topic["partitions"]]
        if not rows:
            return 2 * encode_response(header, response)  # The second response matches no request.
        _change_row(stream, stream.choice(rows))
        return encode_response(header, response)


def _each(frames: FrameReader, data: bytes, forge: Callable[[bytes], bytes | None]) -> bytes:
    """Return the frames that ``data`` completes, with length prefixes. ``forge`` returns None to keep a frame."""
    frames.add(data)
    sent = b""
    while frames.complete:
        frame = frames.complete.popleft()
        sent += forge(frame) or INT.pack(len(frame)) + frame
    return sent


def _change_request(stream: RandomStream, request: Message) -> None:
    epoch, offset = stream.choice(ABSURD_32), stream.choice(ABSURD_64)
    changes = [(request, "session_epoch", epoch), (request["replica_state"], "replica_epoch", offset)]
    for topic in request["topics"]:
        for row in topic["partitions"]:
            changes += [
                (row, "fetch_offset", stream.choice((offset, _NEGATIVE))),
                (row, stream.choice(("current_leader_epoch", "last_fetched_epoch")), epoch),
            ]
    part, name, value = stream.choice(changes)
    part[name] = value


def _change_row(stream: RandomStream, row: Message) -> None:
    if row["records"] and stream.chance(0.6):
        row["records"] = _damaged(stream, bytes(row["records"]))
        return
    offset = stream.choice((*ABSURD_64, _NEGATIVE))
    changes: tuple[Message, ...] = (
        {"error_code": _UNKNOWN_ERROR},
        {"high_watermark": offset},
        {"log_start_offset": offset},
        {"log_start_offset": offset, "error_code": ErrorCode.OFFSET_OUT_OF_RANGE},
        {"diverging_epoch": {"epoch": stream.choice((0, *ABSURD_32)), "end_offset": offset}},
    )
    row.update(stream.choice(changes))


def _damaged(stream: RandomStream, records: bytes) -> bytes:
    batch = records[: read_batch(records).size]
    flipped = bytearray(batch)
    flipped[stream.between(MAGIC_AT, len(batch) - 1)] ^= 1 << stream.between(0, 7)
    unreadable = batch[:HEADER_SIZE].ljust(len(batch), b"\xff")
    return stream.choice(
        (
            bytes(flipped),
            batch + batch,
            batch[: stream.between(1, len(batch) - 1)],
            LONG.pack(stream.choice(ABSURD_64)) + batch[LONG.size :],
            _resealed(batch, {_LAST_OFFSET_DELTA: -stream.choice(ABSURD_32)}),
            _resealed(unreadable, {_ATTRIBUTES: CONTROL | TRANSACTIONAL, _PRODUCER: 0}),
        )
    )


def _resealed(batch: bytes, changes: dict[int, int]) -> bytes:
    """Return the batch with changed header fields and a matching checksum."""
    fields = [changes.get(index, field) for index, field in enumerate(HEADER.unpack_from(batch))]
    checked = HEADER.pack(*fields)[CRC_FROM:] + batch[HEADER_SIZE:]
    return batch[: MAGIC_AT + 1] + crc32c(checked).to_bytes(4) + checked
