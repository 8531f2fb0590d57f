"""Requests that are encoded in advance, so that the client is much cheaper than the broker."""

import time
from collections.abc import Iterable
from typing import Any

from tests.support.kafka_wire import Wire

from quorate.servers.kafka.protocol import Api, decode_response, encode_request

_IN_FLIGHT = 5
_FETCH_BYTES = 1 << 20
"""The default of ``max.partition.fetch.bytes``."""


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def frame(api: Api, version: int, **fields: Any) -> bytes:
    """Return a request without its length prefix."""
    return encode_request(api, version, 1, "benchmark", fields)[4:]


def call(wire: Wire, api: Api, version: int, **fields: Any) -> dict[str, Any]:
    wire.send_frame(frame(api, version, **fields))
    return decode_response(api, version, wire.frame())[1]


def produce_frame(topic: str, batch: bytes) -> bytes:
    topics = [{"name": topic, "partition_data": [{"index": 0, "records": batch}]}]
    return frame(Api.PRODUCE, 9, acks=1, timeout_ms=60_000, topic_data=topics)


def produce(wire: Wire, frames: Iterable[bytes]) -> int:
    """Send the Produce requests with five in flight, as the Java client does. Return their number."""

    def receive() -> None:
        (topic,) = decode_response(Api.PRODUCE, 9, wire.frame())[1]["responses"]
        if topic["partition_responses"][0]["error_code"]:
            raise RuntimeError(f"Produce failed: {topic}")

    sent = 0
    for sent, request in enumerate(frames, 1):
        if sent > _IN_FLIGHT:
            receive()
        wire.send_frame(request)
    for _ in range(min(sent, _IN_FLIGHT)):
        receive()
    return sent


def fetch(wire: Wire, topic: str, offset: int, max_bytes: int = _FETCH_BYTES) -> bytes:
    """Return the batches of partition 0 from ``offset`` on. The last one may be incomplete."""
    topics = [
        {"topic": topic, "partitions": [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": max_bytes}]}
    ]
    response = call(
        wire, Api.FETCH, 11, replica_id=-1, max_wait_ms=500, min_bytes=1, max_bytes=max_bytes, topics=topics
    )
    (partition,) = response["responses"][0]["partitions"]
    if partition["error_code"] or not partition["records"]:
        raise RuntimeError(f"Fetch of {topic} at offset {offset} returned no records: {partition}")
    return bytes(partition["records"])
