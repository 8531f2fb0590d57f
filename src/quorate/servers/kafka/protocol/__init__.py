"""Kafka's wire protocol: stateless encoding and decoding.

``apis`` and ``errors`` hold the API keys and error codes. ``messages`` converts requests, responses and records to and
from dicts, using the tables in ``schemas``. ``produce`` and ``fetch`` are hand-written codecs for the two APIs that
carry records. ``batches`` reads and builds record batches, and ``compression`` has their codecs.
"""

from quorate.servers.kafka.protocol.apis import Api
from quorate.servers.kafka.protocol.errors import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.header import RequestHeader, UnsupportedVersionError, read_header
from quorate.servers.kafka.protocol.messages import (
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
