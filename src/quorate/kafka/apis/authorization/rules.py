"""What each request needs, and what is told to those who may not have it.

A rule stands before the handler of its API. It answers a client that may do nothing of what it asks for. From the request of one that may do a part, it takes the rest out, and puts the refusals
into the handler's answer. Handlers of Produce and Fetch ask for themselves (``Request.may``): they look at each partition anyway.
"""

from collections.abc import Callable
from typing import Final

from quorate.kafka.apis.authorization.groups import (
    commit,
    consumer_heartbeat,
    delete_offsets,
    describe_consumers,
    describe_groups,
    fetch_offsets,
    find_coordinator,
    join_refused,
)
from quorate.kafka.apis.authorization.partial import (
    TEXTS,
    Rule,
    administer,
    filtered,
    itself,
    named,
    partitions,
    parts,
    topics,
    whole,
)
from quorate.kafka.apis.authorization.topics import (
    config_resource,
    create_topics,
    delete_topics,
    describe_cluster,
    describe_topic_partitions,
    metadata,
)
from quorate.kafka.apis.authorization.transactions import (
    active_producers_refused,
    add_offsets,
    add_partitions,
    describe_transactions,
    epochs,
    init_producer_id,
    markers_refused,
)
from quorate.kafka.metadata.acls import (
    ALTER,
    ALTER_CONFIGS,
    CLUSTER,
    CLUSTER_ACTION,
    DELETE,
    DESCRIBE,
    DESCRIBE_CONFIGS,
    GROUP,
    READ,
    TOPIC,
    TRANSACTIONAL_ID,
    WRITE,
)
from quorate.kafka.metadata.image import BROKER, BROKER_LOGGER, MetadataImage
from quorate.kafka.network.request import Handler, Request
from quorate.kafka.protocol import Api, ErrorCode, Message


def _scram_refused(request: Request) -> Message:
    code = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
    error = {"error_code": code, "error_message": None}
    return {**error, "results": [{"user": "", **error}]}


def _moves_refused(request: Request) -> Message:
    """AlterReplicaLogDirs."""
    code = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
    return {
        "results": [
            {
                "topic_name": topic["name"],
                "partitions": [{"partition_index": number, "error_code": code} for number in topic["partitions"]],
            }
            for folder in request.message["dirs"]
            for topic in folder["topics"]
        ]
    }


def _reassignments_refused(request: Request) -> Message:
    error = {"error_code": ErrorCode.CLUSTER_AUTHORIZATION_FAILED, "error_message": TEXTS[CLUSTER]}
    rows = [
        {
            "name": topic["name"],
            "partitions": [{"partition_index": row["partition_index"], **error} for row in topic["partitions"]],
        }
        for topic in request.message["topics"]
    ]
    return {**error, "responses": rows}


def _free(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Anybody may ask, or the handler decides."""
    handler(request)


RULES: Final[dict[Api, Rule]] = {
    Api.API_VERSIONS: _free,
    Api.SASL_HANDSHAKE: _free,
    Api.SASL_AUTHENTICATE: _free,
    Api.PRODUCE: _free,
    Api.FETCH: _free,
    Api.METADATA: metadata,
    Api.DESCRIBE_CLUSTER: describe_cluster,
    Api.DESCRIBE_TOPIC_PARTITIONS: describe_topic_partitions,
    Api.LIST_OFFSETS: topics(DESCRIBE),
    Api.OFFSET_FOR_LEADER_EPOCH: epochs,
    Api.DELETE_RECORDS: topics(DELETE, partitions(ErrorCode.TOPIC_AUTHORIZATION_FAILED, low_watermark=-1)),
    Api.CREATE_TOPICS: create_topics,
    Api.DELETE_TOPICS: delete_topics,
    Api.CREATE_PARTITIONS: parts(
        "topics",
        "results",
        TOPIC,
        ALTER,
        lambda row: {"name": row["name"], "error_code": ErrorCode.TOPIC_AUTHORIZATION_FAILED},
        named,
    ),
    Api.FIND_COORDINATOR: find_coordinator,
    Api.JOIN_GROUP: whole(READ, GROUP, "group_id", join_refused),
    Api.SYNC_GROUP: whole(READ, GROUP, "group_id"),
    Api.HEARTBEAT: whole(READ, GROUP, "group_id"),
    Api.LEAVE_GROUP: whole(READ, GROUP, "group_id"),
    Api.CONSUMER_GROUP_HEARTBEAT: consumer_heartbeat,
    Api.CONSUMER_GROUP_DESCRIBE: describe_consumers,
    Api.OFFSET_COMMIT: commit(transactional=False),
    Api.OFFSET_FETCH: fetch_offsets,
    Api.OFFSET_DELETE: delete_offsets,
    Api.DESCRIBE_GROUPS: describe_groups,
    Api.LIST_GROUPS: filtered("groups", "group_id", GROUP),
    Api.DELETE_GROUPS: parts(
        "groups_names",
        "results",
        GROUP,
        DELETE,
        lambda name: {"group_id": name, "error_code": ErrorCode.GROUP_AUTHORIZATION_FAILED},
        itself,
    ),
    Api.INIT_PRODUCER_ID: init_producer_id,
    Api.ADD_PARTITIONS_TO_TXN: add_partitions,
    Api.ADD_OFFSETS_TO_TXN: add_offsets,
    Api.END_TXN: whole(WRITE, TRANSACTIONAL_ID, "transactional_id"),
    Api.TXN_OFFSET_COMMIT: commit(transactional=True),
    Api.WRITE_TXN_MARKERS: whole(CLUSTER_ACTION, CLUSTER, refused=markers_refused),
    Api.DESCRIBE_TRANSACTIONS: describe_transactions,
    Api.LIST_TRANSACTIONS: filtered("transaction_states", "transactional_id", TRANSACTIONAL_ID),
    Api.DESCRIBE_PRODUCERS: topics(READ, active_producers_refused),
    Api.DESCRIBE_CONFIGS: config_resource(DESCRIBE_CONFIGS, "results", frozenset()),
    Api.ALTER_CONFIGS: config_resource(ALTER_CONFIGS, "responses", frozenset((BROKER, BROKER_LOGGER))),
    Api.INCREMENTAL_ALTER_CONFIGS: config_resource(ALTER_CONFIGS, "responses", frozenset((BROKER, BROKER_LOGGER))),
    Api.LIST_CONFIG_RESOURCES: whole(DESCRIBE_CONFIGS, CLUSTER),
    Api.DESCRIBE_LOG_DIRS: whole(DESCRIBE, CLUSTER),
    Api.ALTER_REPLICA_LOG_DIRS: whole(ALTER, CLUSTER, refused=_moves_refused),
    Api.ELECT_LEADERS: administer(ALTER),
    Api.ALTER_PARTITION_REASSIGNMENTS: whole(ALTER, CLUSTER, refused=_reassignments_refused),
    Api.LIST_PARTITION_REASSIGNMENTS: administer(DESCRIBE),
    Api.DESCRIBE_CLIENT_QUOTAS: whole(
        DESCRIBE_CONFIGS,
        CLUSTER,
        refused=lambda request: {
            "error_code": ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
            "error_message": None,
            "entries": None,
        },
    ),
    Api.ALTER_CLIENT_QUOTAS: administer(ALTER_CONFIGS),
    Api.DESCRIBE_USER_SCRAM_CREDENTIALS: whole(DESCRIBE, CLUSTER, refused=_scram_refused),
    Api.ALTER_USER_SCRAM_CREDENTIALS: administer(ALTER),
    Api.DESCRIBE_QUORUM: administer(DESCRIBE),
    Api.ADD_RAFT_VOTER: administer(ALTER),
    Api.REMOVE_RAFT_VOTER: administer(ALTER),
    Api.UPDATE_FEATURES: administer(ALTER),
    Api.UNREGISTER_BROKER: administer(ALTER),
    Api.DESCRIBE_ACLS: administer(DESCRIBE),
    Api.CREATE_ACLS: administer(ALTER),
    Api.DELETE_ACLS: administer(ALTER),
}
"""Of all APIs that brokers serve: a request without a rule fails."""


def guard(image: MetadataImage) -> Callable[[Request, Handler], None]:
    """Runs a handler if its request may be carried out."""

    def run(request: Request, handler: Handler) -> None:
        RULES[request.header.api](request, image, handler)

    return run
