"""The ACL rules for transactions, producers and OffsetForLeaderEpoch."""

from quorate.servers.kafka.apis.authorization.partial import CODES, MESSAGES, require, split
from quorate.servers.kafka.metadata.acls import (
    CLUSTER,
    CLUSTER_ACTION,
    CLUSTER_NAME,
    DESCRIBE,
    GROUP,
    IDEMPOTENT_WRITE,
    READ,
    TOPIC,
    TRANSACTIONAL_ID,
    WRITE,
)
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import ErrorCode, Message


def init_producer_id(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize InitProducerId: WRITE on the transactional id.

    A producer without a transactional id needs IDEMPOTENT_WRITE on the cluster, or WRITE on at least one topic.
    """
    name = request.message["transactional_id"]
    if name is not None:
        type_, allowed = TRANSACTIONAL_ID, request.authorize(WRITE, TRANSACTIONAL_ID, name)
    else:
        type_ = CLUSTER
        allowed = request.authorize(IDEMPOTENT_WRITE, CLUSTER, CLUSTER_NAME) or request.authorize_by_resource_type(
            WRITE, TOPIC
        )
    if allowed:
        handler(request)
    else:
        request.respond({"error_code": CODES[type_], "producer_epoch": -1})


def add_partitions(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize AddPartitionsToTxn: WRITE on the transactional id and on all topics.

    If any permission is missing, the whole request fails.
    """
    message = request.message
    if request.header.version >= 4:
        # Only brokers send these versions.
        require(CLUSTER_ACTION, CLUSTER)(request, image, handler)
        return
    topics = message["v3_and_below_topics"]
    id_allowed = request.authorize(WRITE, TRANSACTIONAL_ID, message["v3_and_below_transactional_id"])
    codes = []
    for topic in topics:
        if not id_allowed:
            codes.append(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
        elif request.authorize(WRITE, TOPIC, topic["name"]):
            codes.append(ErrorCode.NONE)
        else:
            codes.append(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    if id_allowed and not any(codes):
        handler(request)
        return
    rows = [
        {
            "name": topic["name"],
            "results_by_partition": [
                {"partition_index": number, "partition_error_code": code or ErrorCode.OPERATION_NOT_ATTEMPTED}
                for number in topic["partitions"]
            ],
        }
        for topic, code in zip(topics, codes, strict=True)
    ]
    request.respond({"results_by_topic_v3_and_below": rows})


def add_offsets(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize AddOffsetsToTxn: WRITE on the transactional id, and READ on the group."""
    if request.authorize(WRITE, TRANSACTIONAL_ID, request.message["transactional_id"]):
        require(READ, GROUP, "group_id")(request, image, handler)
    else:
        request.respond({"error_code": ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED})


def markers_denied(request: Request) -> Message:
    code = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
    return {
        "markers": [
            {
                "producer_id": marker["producer_id"],
                "topics": [
                    {
                        "name": topic["name"],
                        "partitions": [
                            {"partition_index": number, "error_code": code} for number in topic["partition_indexes"]
                        ],
                    }
                    for topic in marker["topics"]
                ],
            }
            for marker in request.message["markers"]
        ]
    }


def describe_transactions(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize DescribeTransactions: DESCRIBE on each transactional id.

    The response omits the topics that the client may not describe.
    """

    def amend(response: Message) -> None:
        for row in response["transaction_states"]:
            row["topics"] = [
                topic for topic in row.get("topics") or () if request.authorize(DESCRIBE, TOPIC, topic["topic"])
            ]

    request.add_response_hook(amend)
    code = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    split(
        request,
        handler,
        "transactional_ids",
        "transaction_states",
        lambda name: {"transactional_id": name, "error_code": code},
        lambda name: request.authorize(DESCRIBE, TRANSACTIONAL_ID, name),
    )


def active_producers_denied(topic: Message) -> Message:
    error = {"error_code": ErrorCode.TOPIC_AUTHORIZATION_FAILED, "error_message": MESSAGES[TOPIC]}
    rows = [{"partition_index": number, **error} for number in topic["partition_indexes"]]
    return {"name": topic["name"], "partitions": rows}


def offset_for_leader_epoch(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize OffsetForLeaderEpoch: CLUSTER_ACTION for followers, or DESCRIBE on each topic."""
    if request.authorize(CLUSTER_ACTION, CLUSTER, CLUSTER_NAME):
        handler(request)
        return

    def denied(topic: Message) -> Message:
        code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
        rows = [{"partition": row["partition"], "error_code": code} for row in topic["partitions"]]
        return {"topic": topic["topic"], "partitions": rows}

    split(
        request, handler, "topics", "topics", denied, lambda topic: request.authorize(DESCRIBE, TOPIC, topic["topic"])
    )
