"""Kafka's protocol: bytes to typed values and back, without state.

``apis`` and ``errors`` are the two tables of numbers. ``messages`` turns whole requests, responses and records into dicts and back, following the tables in ``schemas``.
``produce`` and ``fetch`` do the same by hand for the two requests that carry records. ``batches`` reads and builds what these carry, ``compression`` opens it.
"""

from quorate.kafka.protocol.apis import Api
from quorate.kafka.protocol.errors import ErrorCode, KafkaError
from quorate.kafka.protocol.header import RequestHeader, UnsupportedVersionError, read_header
from quorate.kafka.protocol.messages import (
    Message,
    decode_request,
    decode_response,
    encode_request,
    encode_response,
    pack,
    unpack,
)

__all__ = [
    "Api",
    "ErrorCode",
    "KafkaError",
    "Message",
    "RequestHeader",
    "UnsupportedVersionError",
    "decode_request",
    "decode_response",
    "encode_request",
    "encode_response",
    "pack",
    "read_header",
    "unpack",
]
