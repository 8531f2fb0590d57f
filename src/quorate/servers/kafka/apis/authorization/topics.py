"""The ACL rules for requests about topics, the cluster and configs."""

from quorate.servers.kafka.apis.authorization.partial import (
    CODES,
    MESSAGES,
    NO_TOPIC_ID,
    Rule,
    limit_operations,
    may,
    split,
    topic_name,
)
from quorate.servers.kafka.metadata.acls import (
    CLUSTER,
    CLUSTER_NAME,
    CREATE,
    DELETE,
    DESCRIBE,
    DESCRIBE_CONFIGS,
    GROUP,
    TOPIC,
)
from quorate.servers.kafka.metadata.image import BROKER, BROKER_LOGGER, CLIENT_METRICS, MetadataImage
from quorate.servers.kafka.metadata.image import GROUP as GROUP_CONFIG
from quorate.servers.kafka.metadata.image import TOPIC as TOPIC_CONFIG
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import ErrorCode, Message
from quorate.servers.kafka.protocol.error_response import upgrade_request


def metadata(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize Metadata: DESCRIBE on each topic, and CREATE for a topic that would be created automatically."""
    message = request.message
    topic_rows = message["topics"]
    everything = topic_rows is None or (not topic_rows and request.header.version == 0)
    denied: list[Message] = []
    if not everything:
        rest = []
        creates = message.get("allow_auto_topic_creation", True)
        for row in topic_rows:
            name = topic_name(row, image)
            if may(request, DESCRIBE, TOPIC, name) and (
                name is None or name in image.topics or not creates or _may_create(request, name)
            ):
                rest.append(row)
                continue
            by_id = not row.get("name")
            denied.append(
                {
                    "error_code": ErrorCode.TOPIC_AUTHORIZATION_FAILED,
                    "name": None if by_id else name,
                    "topic_id": row.get("topic_id", NO_TOPIC_ID) if by_id else NO_TOPIC_ID,
                    "partitions": [],
                }
            )
        message["topics"] = rest

    def amend(response: Message) -> None:
        rows = [row for row in response["topics"] if not row["name"] or request.authorize(DESCRIBE, TOPIC, row["name"])]
        if not (everything or message["topics"]):
            rows = []
        for row in rows:
            limit_operations(request, row, "topic_authorized_operations", TOPIC, row["name"] or "")
        limit_operations(request, response, "cluster_authorized_operations", CLUSTER, CLUSTER_NAME)
        response["topics"] = [*rows, *denied]

    request.add_response_hook(amend)
    handler(request)


def _may_create(request: Request, name: str) -> bool:
    return request.authorize(CREATE, CLUSTER, CLUSTER_NAME) or request.authorize(CREATE, TOPIC, name)


def describe_cluster(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Make a DescribeCluster response list only the operations that the client may perform."""
    request.add_response_hook(
        lambda response: limit_operations(request, response, "cluster_authorized_operations", CLUSTER, CLUSTER_NAME)
    )
    handler(request)


def describe_topic_partitions(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize DescribeTopicPartitions: DESCRIBE on each topic."""
    message = request.message
    if not message["topics"]:
        # Filter before the handler runs. Otherwise its cursor could name a topic that the client may not describe.
        first = message["cursor"]["topic_name"] if message["cursor"] else ""
        candidates = image.topics if request.has_rights else {}
        names = [name for name in candidates if name >= first and request.authorize(DESCRIBE, TOPIC, name)]
        message["topics"] = [{"name": name} for name in names]
        if first not in names:
            message["cursor"] = None
        if not message["topics"]:
            request.respond({"topics": [], "next_cursor": None})
            return

    def amend(response: Message) -> None:
        rows = response.get("topics") or []
        for row in rows:
            limit_operations(request, row, "topic_authorized_operations", TOPIC, row["name"])
        response["topics"] = rows

    request.add_response_hook(amend)
    code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
    split(
        request,
        handler,
        "topics",
        "topics",
        lambda row: {"error_code": code, "name": row["name"], "partitions": []},
        lambda row: request.authorize(DESCRIBE, TOPIC, row["name"]),
    )


# ---- topics


def create_topics(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize CreateTopics: CREATE on the cluster or on each topic."""
    code = ErrorCode.TOPIC_AUTHORIZATION_FAILED

    def amend(response: Message) -> None:
        """Hide the configs of topics on which the client lacks DESCRIBE_CONFIGS."""
        for row in response["topics"]:
            if not row.get("error_code") and not request.authorize(DESCRIBE_CONFIGS, TOPIC, row["name"]):
                row.update(topic_config_error_code=code, num_partitions=-1, replication_factor=-1, configs=[])

    request.add_response_hook(amend)
    split(
        request,
        handler,
        "topics",
        "topics",
        lambda row: {"name": row["name"], "error_code": code, "error_message": "Authorization failed."},
        lambda row: _may_create(request, row["name"]),
    )


def delete_topics(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize DeleteTopics: DELETE on each topic."""
    upgrade_request(request.header.api, request.message)

    def unknown(row: Message) -> bool:
        """Return whether the topic id is unknown to this broker.

        The controller may still know the topic, but this broker cannot check its ACLs without its name.
        """
        return row.get("name") is None and row["topic_id"] != NO_TOPIC_ID and row["topic_id"] not in image.topic_ids

    def allowed(row: Message) -> bool:
        if unknown(row):
            return request.authorize(DELETE, CLUSTER, CLUSTER_NAME)
        return may(request, DELETE, TOPIC, topic_name(row, image))

    def denied(row: Message) -> Message:
        if unknown(row):
            return {**row, "error_code": ErrorCode.UNKNOWN_TOPIC_ID}
        return {**row, "error_code": ErrorCode.TOPIC_AUTHORIZATION_FAILED, "error_message": MESSAGES[TOPIC]}

    split(request, handler, "topics", "responses", denied, allowed)


def config_resource(operation: int, response_field: str, silent: frozenset[int]) -> Rule:
    """Return the rule for a config API. A denied resource whose type is in ``silent`` gets no error message."""
    types = {
        TOPIC_CONFIG: TOPIC,
        BROKER: CLUSTER,
        BROKER_LOGGER: CLUSTER,
        CLIENT_METRICS: CLUSTER,
        GROUP_CONFIG: GROUP,
    }

    def denied(row: Message) -> Message:
        kind = row["resource_type"]
        return {
            "error_code": CODES[types[kind]],
            "error_message": None if kind in silent else MESSAGES[types[kind]],
            "resource_type": kind,
            "resource_name": row["resource_name"],
        }

    def rule(request: Request, image: MetadataImage, handler: Handler) -> None:
        def allowed(row: Message) -> bool:
            type_ = types.get(row["resource_type"])
            name = CLUSTER_NAME if type_ == CLUSTER else row["resource_name"]
            return type_ is None or request.authorize(operation, type_, name)

        split(request, handler, "resources", response_field, denied, allowed)

    return rule
