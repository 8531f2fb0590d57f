"""Kafka's requests, as rules see them."""

import re
from collections.abc import Iterator
from typing import Final

from quorate.kafka.metadata.image import MetadataImage
from quorate.kafka.network.error_response import error_response
from quorate.kafka.protocol import (
    Api,
    ErrorCode,
    Message,
    decode_request,
    decode_response,
    encode_response,
    read_header,
)
from quorate.kafka.protocol.messages import encode_request
from quorate.runtime.net.request_rules import FramedRequest

OPERATIONS: Final = {api: api.name.title().replace("_", "") for api in Api}
ERRORS: Final = [code.name for code in ErrorCode if code]
SELECTORS: Final = ("topic", "group")

_BROKER: Final = re.compile(r"broker-\d+-")
"""The start of the client ids with which brokers connect to each other."""
_WRITES: Final = re.compile(r"Produce|InitProducerId|EndTxn|.*Commit|.*Delete.*|(Add|Create|(Incremental)?Alter).*")
_SELECTOR_OF: Final = {
    **dict.fromkeys(("topic", "topics", "topic_name", "topic_names", "subscribed_topic_names"), "topic"),
    **dict.fromkeys(("group_id", "groups", "group_ids", "groups_names", "key", "coordinator_keys"), "group"),
}


def parse(image: MetadataImage, frame: bytes, opening: bytes) -> FramedRequest | None:
    """See ``request_rules.Parser``. ``image`` has the names of topic ids."""
    header, body = read_header(frame)
    if _BROKER.match(header.client_id or ""):
        return None
    message = decode_request(header, frame, body)
    names: dict[str, list[str]] = {}
    for selector, name in _names(image, message, ""):
        names.setdefault(selector, []).append(name)

    def error(name: str, _: bytes) -> bytes | None:
        if header.api is Api.FETCH and "FETCH_SESSION" not in name:
            response = _fetch_error(message, ErrorCode[name]) if message["topics"] else None
        else:
            response = error_response(header, frame, body, ErrorCode[name])
        return None if response is None else encode_response(header, response)

    operation, has_response = OPERATIONS[header.api], message.get("acks") != 0

    def rejected(response: bytes) -> bool:
        if not (has_response and _WRITES.fullmatch(operation)):
            return False
        return _has_error(decode_response(header.api, header.version, response[4:])[1])

    def can_fail(name: str) -> bool:
        # A broker reports an error for acks=0 by closing the connection.
        return not has_response or error(name, b"") is not None

    no_op = encode_request(Api.API_VERSIONS, 0, header.correlation_id, header.client_id, {})
    return FramedRequest(operation, names, frame[4:8], no_op, error, rejected, has_response, can_fail)


def _has_error(message: Message) -> bool:
    return any(
        _has_error(item) if isinstance(item, dict) else field.endswith("error_code") and item
        for field, value in message.items()
        for item in (value if isinstance(value, list) else [value])
    )


def _names(image: MetadataImage, message: Message, parent: str) -> Iterator[tuple[str, str]]:
    """Yield the selector and the name of each topic and group in the structure that is the field ``parent``."""
    for field, value in message.items():
        for item in value if isinstance(value, list) else [value]:
            if isinstance(item, dict) and field != "forgotten_topics_data":
                yield from _names(image, item, field)
            elif field == "topic_id" and item in image.topic_ids:
                yield "topic", image.topic_ids[item].name
            elif item and isinstance(item, str):
                yield "topic" if field == "name" and "topic" in parent else _SELECTOR_OF.get(field, ""), item


def _fetch_error(request: Message, code: ErrorCode) -> Message:
    """Return the error for each partition. Consumers take an error at the top level for one of the fetch session."""
    failed = {"error_code": code, "high_watermark": -1, "records": b""}
    responses = [
        {
            "topic": topic["topic"],
            "topic_id": topic["topic_id"],
            "partitions": [{"partition_index": row["partition"], **failed} for row in topic["partitions"]],
        }
        for topic in request["topics"]
    ]
    return {"session_id": request["session_id"], "responses": responses}
