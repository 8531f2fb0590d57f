"""Formats the Kafka protocol for the trace: the API of each request and response, and the offsets of records."""

from collections.abc import Iterator
from struct import Struct
from typing import Final

from lab.simulation.engine.trace_format import Formatters, StreamFormatter
from lab.simulation.paxos.trace_format import PaxosReader
from quorate.servers.consensus.paxos.handshake import MAGIC
from quorate.servers.kafka.protocol import (
    Api,
    ErrorCode,
    Message,
    RequestHeader,
    decode_request,
    decode_response,
    read_header,
)
from quorate.servers.kafka.protocol.frames import FrameReader

_FRAME_MAX: Final = 1 << 30
_BATCH: Final = Struct(">qI11xi")
"""The base offset, the length and the last offset delta of a record batch."""


class _KafkaReader:
    """Describes one direction of one connection. On the controller port, that may be a connection of Paxos.

    Args:
        requests: the connection's outstanding requests, by correlation id.
        toward_server: whether this direction carries the requests.
    """

    def __init__(self, requests: dict[int, RequestHeader], toward_server: bool) -> None:
        self._requests = requests
        self._describe = self._request if toward_server else self._response
        self._frames = FrameReader(_FRAME_MAX)
        self._first = True
        self._paxos: PaxosReader | None = None

    def read(self, data: bytes) -> Iterator[str]:
        if self._first and data[0] == MAGIC[0]:
            self._paxos = PaxosReader()
        self._first = False
        if self._paxos is not None:
            yield from self._paxos.read(data)
            return
        self._frames.add(data)
        while self._frames.complete:
            yield self._describe(self._frames.complete.popleft())

    def _request(self, frame: bytes) -> str:
        header, at = read_header(frame)
        self._requests[header.correlation_id] = header
        details = []
        if header.api is Api.PRODUCE:
            acks = decode_request(header, frame, at)["acks"]
            details = [f"acks={'all' if acks == -1 else acks}"]
        elif header.api is Api.FETCH:
            rows = [row for topic in decode_request(header, frame, at)["topics"] for row in topic["partitions"]]
            details = [f"[partition {row['partition']}: offset {row['fetch_offset']}]" for row in rows]
        return " ".join([api_name(header.api), *details, f"#{header.correlation_id} of {header.client_id}"])

    def _response(self, frame: bytes) -> str:
        number = int.from_bytes(frame[:4])
        header = self._requests.pop(number, None)
        if header is None:
            return f"unsolicited response #{number}"
        details = []
        if header.api in (Api.PRODUCE, Api.FETCH):
            topics = decode_response(header.api, header.version, frame)[1]["responses"]
            key = "partitions" if header.api is Api.FETCH else "partition_responses"
            details = [_partition(row) for topic in topics for row in topic[key]]
        return " ".join([api_name(header.api), "response", *details, f"#{number}"])


def _partition(row: Message) -> str:
    """Describe one partition of a Produce or Fetch response."""
    if code := row["error_code"]:
        text = next((known.name for known in ErrorCode if known == code), f"error {code}")
    elif "base_offset" in row:
        text = f"offset {row['base_offset']}"
    else:
        text = f"{_records(row['records'] or b'')}, high watermark {row['high_watermark']}"
    return f"[partition {row.get('index', row.get('partition_index'))}: {text}]"


def _records(data: bytes) -> str:
    offsets: list[int] = []
    at = 0
    while at + _BATCH.size <= len(data):
        base, length, delta = _BATCH.unpack_from(data, at)
        offsets += (base, base + delta)
        at += 12 + length
    if not offsets:
        return "no records"
    return f"record {offsets[0]}" if offsets[0] == offsets[-1] else f"records {offsets[0]}..{offsets[-1]}"


def api_name(api: Api) -> str:
    """Return the API's name as in Kafka's documentation, such as ``EndTxn``."""
    return api.name.title().replace("_", "")


def kafka_formatters() -> Formatters:
    requests: dict[int, RequestHeader] = {}
    return StreamFormatter(_KafkaReader(requests, True).read), StreamFormatter(_KafkaReader(requests, False).read)
