"""The error response to a request as a whole, for any API: Kafka's AbstractRequest.getErrorResponse.

Many responses have no top-level error code, and repeat the request's topics, partitions or groups with a code for each.
Both messages have the same nesting, so the response is derived from their schemas.
"""

from typing import Any, Final

from quorate.kafka.apis import forwarding
from quorate.kafka.protocol import Api, ErrorCode, KafkaError, Message, RequestHeader, decode_request
from quorate.kafka.protocol.messages import schemas_of
from quorate.kafka.protocol.schema import Field

_ALIASES: Final = {"partition_index": "partition", "topic_name": "name"}
"""Fields of responses that have another name in some requests."""


def error_response(header: RequestHeader, frame: bytes, body: int, code: ErrorCode) -> Message | None:
    """The response with ``code`` for everything that the request in ``frame`` asks for.

    Returns None if the response has no place for an error, or the client expects no response.
    """
    api = header.api
    request = decode_request(header, frame, body)
    if api is Api.PRODUCE and request["acks"] == 0:
        return None
    if api in forwarding.FAILURES:
        forwarding.modernize(api, request)
        return forwarding.failure(api, request, KafkaError(code))
    asked, answered = (schema.fields for schema in schemas_of(api))
    if api is Api.ALTER_REPLICA_LOG_DIRS:
        # the request groups its topics by directory, and the response does not
        request = {"topics": [topic for folder in request["dirs"] for topic in folder["topics"]]}
        asked = asked[0].fields
    return _mirrored(request, asked, answered, header.version, code, top=True)


def _mirrored(
    item: Any, asked: list[Field], answered: list[Field], version: int, code: ErrorCode, top: bool = False
) -> Message | None:
    """The row of the response for ``item``, which is a structure with the fields ``asked``, or a name or a number."""
    answered = [field for field in answered if field.within(version) and field.tag < 0]
    error = next((field.name for field in answered if field.name.endswith("error_code")), None)
    names = [] if top else [field.name for field in answered if not field.array and field.name != error]
    row: Message = {}
    if not isinstance(item, dict):
        row[names[0]] = item
    else:
        for name in names:
            if (value := item.get(name, item.get(_ALIASES.get(name)))) is not None:
                row[name] = value
    if error is not None:
        return {**row, error: code}
    source = next((field for field in asked if field.array and field.within(version)), None)
    targets = [field for field in answered if field.array and field.fields]
    if source is None or not targets:
        return None
    target = next((field for field in targets if field.name == source.name), targets[0])
    rows = [_mirrored(each, source.fields, target.fields, version, code) for each in item[source.name] or ()]
    found = [each for each in rows if each is not None]
    return {**row, target.name: found} if found else None
