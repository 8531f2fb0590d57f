"""The building blocks of ACL rules.

A rule can split a request: the authorized part goes to the handler, and the rest gets errors in the response.
"""

from collections.abc import Callable
from typing import Any, Final

from quorate.servers.kafka.metadata.acls import (
    CLUSTER,
    CLUSTER_NAME,
    DESCRIBE,
    GROUP,
    TOPIC,
    TRANSACTIONAL_ID,
)
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message
from quorate.servers.kafka.protocol.error_response import controller_error_response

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
"""The value of an authorized-operations field that the client did not request."""


# ---- requests that are authorized as a whole


def require(operation: int, type: int, name: str = "", denied: Callable[[Request], Message] | None = None) -> Rule:
    """Return a rule that requires one operation on one resource.

    Args:
        operation: The ACL operation.
        type: The resource type.
        name: The request's field with the resource name. It is empty for the cluster.
        denied: Builds the response to a denied request. By default, the response has only the error code.
    """

    def rule(request: Request, image: MetadataImage, handler: Handler) -> None:
        if request.authorize(operation, type, request.message[name] if name else CLUSTER_NAME):
            handler(request)
        elif denied is None:
            request.respond({"error_code": CODES[type]})
        else:
            request.respond(denied(request))

    return rule


def _cluster_denied(request: Request) -> Message:
    """Return the response to a denied request that the controller would have executed."""
    error = KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, MESSAGES[CLUSTER])
    return controller_error_response(request.header.api, request.message, error)


def require_cluster(operation: int) -> Rule:
    """Return a rule that requires an operation on the cluster, for a request that the controller executes."""
    return require(operation, CLUSTER, denied=_cluster_denied)


# ---- requests that are authorized item by item


def per_item(
    items: str,
    response_field: str,
    type: int,
    operation: int,
    denied: Callable[[Any], Message],
    name: Callable[[Any, MetadataImage], str | None],
) -> Rule:
    """Return a rule that authorizes each item of a request separately.

    Args:
        items: The request's field with the items.
        response_field: The response's field with their results.
        type: The resource type.
        operation: The ACL operation.
        denied: Builds the result of a denied item.
        name: Returns the resource name of an item, or None if the resource does not exist.
    """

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
    """Return whether the operation is allowed. An unknown resource (None) skips the ACL check."""
    return name is None or request.authorize(operation, type, name)


def split(
    request: Request,
    handler: Handler,
    items: str,
    response_field: str,
    denied: Callable[[Any], Message],
    allowed: Callable[[Any], bool],
) -> None:
    """Pass the allowed items to the handler, and add the results of the denied items to its response."""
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
    """Return the topic name of an item that has a name or an id, or None if the id is unknown."""
    name: str | None = item.get("name")
    if name:
        return name
    topic = image.topic_ids.get(item.get("topic_id", NO_TOPIC_ID))
    return None if topic is None else topic.name


def item_name(item: str, image: MetadataImage) -> str:
    """Return an item that is itself the resource name."""
    return item


def topic_key(topic: Message) -> Message:
    """Return the fields by which the request identifies a topic: its name, its id, or both."""
    return {name: topic[name] for name in ("name", "topic_id") if name in topic}


def partition_errors(code: ErrorCode, **fields: Any) -> Callable[[Message], Message]:
    """Return a function that builds a topic's result, with the same error for all its partitions."""

    def denied(topic: Message) -> Message:
        rows = [
            {"partition_index": row["partition_index"], "error_code": code, **fields} for row in topic["partitions"]
        ]
        return {**topic_key(topic), "partitions": rows}

    return denied


_TOPIC_DENIED: Final = partition_errors(ErrorCode.TOPIC_AUTHORIZATION_FAILED)


def per_topic(operation: int, denied: Callable[[Message], Message] = _TOPIC_DENIED) -> Rule:
    """Return a rule that requires an operation on each entry of the request's ``topics``."""
    return per_item("topics", "topics", TOPIC, operation, denied, topic_name)


def filter_response(response_field: str, name: str, type: int) -> Rule:
    """Return a rule that removes from the response the resources that the client may not describe."""

    def rule(request: Request, image: MetadataImage, handler: Handler) -> None:
        def amend(response: Message) -> None:
            response[response_field] = [
                row for row in response.get(response_field) or () if request.authorize(DESCRIBE, type, row[name])
            ]

        if not request.has_rights:
            request.respond({response_field: []})
            return
        if type != GROUP or not request.authorize(DESCRIBE, CLUSTER, CLUSTER_NAME):
            request.add_response_hook(amend)
        handler(request)

    return rule


# ---- authorized operations in responses


def limit_operations(request: Request, row: Message, field: str, type: int, name: str) -> None:
    """In an authorized-operations field, clear the bit of each operation that the client may not perform."""
    operations = row.get(field, _OPERATIONS_OMITTED)
    if operations != _OPERATIONS_OMITTED:
        row[field] = sum(1 << bit for bit in range(16) if operations >> bit & 1 and request.authorize(bit, type, name))
