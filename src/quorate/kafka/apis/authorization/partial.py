"""How a rule divides a request: what its client may have goes to the handler, and the rest is refused in the answer."""

from collections.abc import Callable
from typing import Any, Final

from quorate.kafka.metadata.acls import (
    CLUSTER,
    CLUSTER_NAME,
    DESCRIBE,
    GROUP,
    TOPIC,
    TRANSACTIONAL_ID,
)
from quorate.kafka.metadata.image import MetadataImage
from quorate.kafka.network.error_response import controller_error_response
from quorate.kafka.network.request import Handler, Request
from quorate.kafka.protocol import ErrorCode, KafkaError, Message

Rule = Callable[[Request, MetadataImage, Handler], None]

CODES: Final = {
    TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    CLUSTER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}
MESSAGES: Final = {
    TOPIC: "Topic authorization failed.",
    GROUP: "Group authorization failed.",
    CLUSTER: "Cluster authorization failed.",
    TRANSACTIONAL_ID: "Transactional Id authorization failed.",
}
NO_NODE: Final = {"node_id": -1, "host": "", "port": -1}
NO_TOPIC_ID: Final = bytes(16)
_OPERATIONS_OMITTED: Final = -(1 << 31)
"""Of authorized operations: nobody asked."""


# ---- requests that may be carried out or not


def require(operation: int, type: int, name: str = "", denied: Callable[[Request], Message] | None = None) -> Rule:
    """``name``: the request's field that has the name; the cluster's is known. ``denied``: the answer to who may not; by default its error code."""

    def rule(request: Request, image: MetadataImage, handler: Handler) -> None:
        if request.authorize(operation, type, request.message[name] if name else CLUSTER_NAME):
            handler(request)
        elif denied is None:
            request.respond({"error_code": CODES[type]})
        else:
            request.respond(denied(request))

    return rule


def _cluster_denied(request: Request) -> Message:
    """The answer of requests that the controllers carry out."""
    error = KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, MESSAGES[CLUSTER])
    return controller_error_response(request.header.api, request.message, error)


def require_cluster(operation: int) -> Rule:
    return require(operation, CLUSTER, denied=_cluster_denied)


# ---- requests of several parts


def per_item(
    items: str,
    response_field: str,
    type: int,
    operation: int,
    denied: Callable[[Any], Message],
    name: Callable[[Any, MetadataImage], str | None],
) -> Rule:
    """``items``: the parts of the request; ``response_field``: where the answer tells of them. ``name``: of the resource that a part is about; None if there is none such."""

    def rule(request: Request, image: MetadataImage, handler: Handler) -> None:
        split(
            request,
            handler,
            items,
            response_field,
            denied,
            lambda item: may(request, operation, type, name(item, image)),
        )

    return rule


def may(request: Request, operation: int, type: int, name: str | None) -> bool:
    """Who asks for what there is not may hear so."""
    return name is None or request.authorize(operation, type, name)


def split(
    request: Request,
    handler: Handler,
    items: str,
    response_field: str,
    denied: Callable[[Any], Message],
    allowed: Callable[[Any], bool],
) -> None:
    message = request.message
    rest, rows = [], []
    for item in message[items]:
        if allowed(item):
            rest.append(item)
        else:
            rows.append(denied(item))
    if rows and not rest:
        request.respond({response_field: rows})
        return
    if rows:
        message[items] = rest
        request.add_response_hook(
            lambda response: response.update({response_field: [*(response.get(response_field) or ()), *rows]})
        )
    handler(request)


def topic_name(item: Message, image: MetadataImage) -> str | None:
    """The topic of a row that has its name or its id."""
    name: str | None = item.get("name")
    if name:
        return name
    topic = image.topic_ids.get(item.get("topic_id", NO_TOPIC_ID))
    return None if topic is None else topic.name


def item_name(item: str, image: MetadataImage) -> str:
    return item


def topic_key(topic: Message) -> Message:
    """How the request calls a topic: by its name, its id, or both."""
    return {name: topic[name] for name in ("name", "topic_id") if name in topic}


def partition_errors(code: ErrorCode, **fields: Any) -> Callable[[Message], Message]:
    """A topic's row that says the same of all its partitions."""

    def denied(topic: Message) -> Message:
        rows = [
            {"partition_index": row["partition_index"], "error_code": code, **fields} for row in topic["partitions"]
        ]
        return {**topic_key(topic), "partitions": rows}

    return denied


_TOPIC_DENIED: Final = partition_errors(ErrorCode.TOPIC_AUTHORIZATION_FAILED)


def per_topic(operation: int, denied: Callable[[Message], Message] = _TOPIC_DENIED) -> Rule:
    return per_item("topics", "topics", TOPIC, operation, denied, topic_name)


def filter_response(response_field: str, name: str, type: int) -> Rule:
    """The answer tells only of what the client may know."""

    def rule(request: Request, image: MetadataImage, handler: Handler) -> None:
        def amend(response: Message) -> None:
            response[response_field] = [
                row for row in response.get(response_field) or () if request.authorize(DESCRIBE, type, row[name])
            ]

        if type != GROUP or not request.authorize(DESCRIBE, CLUSTER, CLUSTER_NAME):
            request.add_response_hook(amend)
        handler(request)

    return rule


# ---- operations that a client is told it may do


def limit_operations(request: Request, row: Message, field: str, type: int, name: str) -> None:
    """Take out of a row's authorized operations those that the client may not do."""
    operations = row.get(field, _OPERATIONS_OMITTED)
    if operations != _OPERATIONS_OMITTED:
        row[field] = sum(1 << bit for bit in range(16) if operations >> bit & 1 and request.authorize(bit, type, name))
