"""The ACL rules for requests about groups and their offsets."""

from collections.abc import Callable

from quorate.servers.kafka.apis.authorization.partial import (
    CODES,
    MESSAGES,
    NO_NODE,
    Rule,
    limit_operations,
    may,
    partition_errors,
    per_topic,
    split,
    topic_key,
    topic_name,
)
from quorate.servers.kafka.metadata.acls import (
    DELETE,
    DESCRIBE,
    GROUP,
    READ,
    TOPIC,
    TRANSACTIONAL_ID,
    WRITE,
)
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import ErrorCode, Message


def commit(transactional: bool) -> Rule:
    """Return the rule for an offset commit: READ on the group and each topic, and WRITE on a transactional id."""

    def rule(request: Request, image: MetadataImage, handler: Handler) -> None:
        message = request.message
        code = ErrorCode.NONE
        if transactional and not request.authorize(WRITE, TRANSACTIONAL_ID, message["transactional_id"]):
            code = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        elif not request.authorize(READ, GROUP, message["group_id"]):
            code = ErrorCode.GROUP_AUTHORIZATION_FAILED
        if code:
            request.respond({"topics": [partition_errors(code)(topic) for topic in message["topics"]]})
        else:
            per_topic(READ)(request, image, handler)

    return rule


def fetch_offsets(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize OffsetFetch: DESCRIBE on each group and each topic."""
    message = request.message
    several = request.header.version >= 8
    groups = message["groups"] if several else [message]
    builders: list[Callable[[Message | None], Message]] = []
    """For each group, a function that builds its response entry from the handler's entry (None for a denied group)."""
    rest = []
    for group in groups:
        if not request.authorize(DESCRIBE, GROUP, group["group_id"]):
            builders.append(_no_offsets(group))
            continue
        rest.append(group)
        builders.append(_known_offsets(request, image, group))
    if not several:
        if rest:
            request.add_response_hook(lambda response: response.update(builders[0](response)))
            handler(request)
        elif request.header.version < 2:
            denied = _offset_rows(ErrorCode.GROUP_AUTHORIZATION_FAILED)
            request.respond({"topics": [denied(topic) for topic in message["topics"]]})
        else:
            request.respond({"error_code": ErrorCode.GROUP_AUTHORIZATION_FAILED})
        return
    message["groups"] = rest
    group_ids = [group["group_id"] for group in groups]
    served = [group["group_id"] for group in rest]

    def amend(response: Message) -> None:
        found = iter(response["groups"])
        served_ids = iter(served)
        following = next(served_ids, None)
        rows = []
        for name, make in zip(group_ids, builders, strict=True):
            if name == following:
                rows.append(make(next(found)))
                following = next(served_ids, None)
            else:
                rows.append(make(None))
        response["groups"] = rows

    request.add_response_hook(amend)
    if rest:
        handler(request)
    else:
        request.respond({"groups": []})


def _no_offsets(group: Message) -> Callable[[Message | None], Message]:
    code = ErrorCode.GROUP_AUTHORIZATION_FAILED
    return lambda response: {"group_id": group["group_id"], "topics": [], "error_code": code}


def _known_offsets(request: Request, image: MetadataImage, group: Message) -> Callable[[Message | None], Message]:
    """Remove the group's denied topics from the request, and return a function that completes its response entry."""
    denied: list[Message] = []
    everything = group["topics"] is None
    if not everything:
        rest = []
        for topic in group["topics"]:
            if may(request, DESCRIBE, TOPIC, topic_name(topic, image)):
                rest.append(topic)
            else:
                denied.append(_offset_rows(ErrorCode.TOPIC_AUTHORIZATION_FAILED)(topic))
        group["topics"] = rest

    def make(response: Message | None) -> Message:
        assert response is not None
        if not response.get("error_code"):
            rows = response["topics"]
            if everything:
                rows = [row for row in rows if may(request, DESCRIBE, TOPIC, topic_name(row, image))]
            response["topics"] = [*rows, *denied]
        return response

    return make


def _offset_rows(code: ErrorCode) -> Callable[[Message], Message]:
    def denied(topic: Message) -> Message:
        rows = [
            {"partition_index": number, "committed_offset": -1, "metadata": "", "error_code": code}
            for number in topic["partition_indexes"]
        ]
        return {**topic_key(topic), "partitions": rows}

    return denied


def find_coordinator(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize FindCoordinator: DESCRIBE on each group or transactional id."""
    message = request.message
    type_ = TRANSACTIONAL_ID if message.get("key_type") == 1 else GROUP
    code = CODES[type_]
    if request.header.version < 4:
        if request.authorize(DESCRIBE, type_, message["key"]):
            handler(request)
        else:
            request.respond({"error_code": code, "error_message": MESSAGES[type_], **NO_NODE})
        return
    split(
        request,
        handler,
        "coordinator_keys",
        "coordinators",
        lambda key: {"key": key, "error_code": code, **NO_NODE},
        lambda key: request.authorize(DESCRIBE, type_, key),
    )


def describe_groups(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize DescribeGroups: DESCRIBE on each group."""

    def amend(response: Message) -> None:
        for row in response["groups"]:
            limit_operations(request, row, "authorized_operations", GROUP, row["group_id"])

    request.add_response_hook(amend)
    code = ErrorCode.GROUP_AUTHORIZATION_FAILED
    split(
        request,
        handler,
        "groups",
        "groups",
        lambda group: {"group_id": group, "error_code": code},
        lambda group: request.authorize(DESCRIBE, GROUP, group),
    )


def join_denied(request: Request) -> Message:
    """Return the response to a denied JoinGroup. Before version 7, the protocol name is not nullable."""
    return {
        "error_code": ErrorCode.GROUP_AUTHORIZATION_FAILED,
        "protocol_name": None if request.header.version >= 7 else "",
    }


def consumer_heartbeat(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize ConsumerGroupHeartbeat: READ on the group, and DESCRIBE on each subscribed topic."""
    message = request.message
    code = ErrorCode.NONE
    if not request.authorize(READ, GROUP, message["group_id"]):
        code = ErrorCode.GROUP_AUTHORIZATION_FAILED
    elif not all(request.authorize(DESCRIBE, TOPIC, name) for name in message["subscribed_topic_names"] or ()):
        code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
    if code:
        request.respond({"error_code": code})
    else:
        handler(request)


def describe_consumers(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize ConsumerGroupDescribe. A client that may not describe all assigned topics sees none of the members."""

    def amend(response: Message) -> None:
        for row in response["groups"]:
            names = {
                topic["topic_name"]
                for member in row.get("members") or ()
                for assigned in ("assignment", "target_assignment")
                for topic in member.get(assigned, {}).get("topic_partitions", ())
            }
            if all(request.authorize(DESCRIBE, TOPIC, name) for name in names):
                limit_operations(request, row, "authorized_operations", GROUP, row["group_id"])
                continue
            kept = row["group_id"]
            row.clear()
            row.update(
                group_id=kept,
                error_code=ErrorCode.TOPIC_AUTHORIZATION_FAILED,
                error_message="The group has described topic(s) that the client is not authorized to describe.",
            )

    request.add_response_hook(amend)
    split(
        request,
        handler,
        "group_ids",
        "groups",
        lambda group: {"group_id": group, "error_code": ErrorCode.GROUP_AUTHORIZATION_FAILED},
        lambda group: request.authorize(DESCRIBE, GROUP, group),
    )


def delete_offsets(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize OffsetDelete: DELETE on the group, and READ on each topic."""
    if request.authorize(DELETE, GROUP, request.message["group_id"]):
        per_topic(READ)(request, image, handler)
    else:
        request.respond({"error_code": ErrorCode.GROUP_AUTHORIZATION_FAILED})
