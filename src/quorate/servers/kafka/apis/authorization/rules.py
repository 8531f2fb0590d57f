"""The table of ACL rules: the permissions that each API needs, and the response when they are missing.

A rule runs before the handler of its API. It responds itself if the whole request is denied. If only some items are
denied, it removes them from the request, and adds their errors to the handler's response. The handlers of Produce and
Fetch call ``Request.authorize`` themselves, because they visit each partition anyway.
"""

from collections.abc import Callable
from typing import Final

from quorate.servers.kafka.apis.authorization.groups import (
    commit,
    consumer_heartbeat,
    delete_offsets,
    describe_consumers,
    describe_groups,
    fetch_offsets,
    find_coordinator,
    join_denied,
)
from quorate.servers.kafka.apis.authorization.partial import (
    MESSAGES,
    Rule,
    filter_response,
    item_name,
    partition_errors,
    per_item,
    per_topic,
    require,
    require_cluster,
    topic_name,
)
from quorate.servers.kafka.apis.authorization.topics import (
    config_resource,
    create_topics,
    delete_topics,
    describe_cluster,
    describe_topic_partitions,
    metadata,
)
from quorate.servers.kafka.apis.authorization.transactions import (
    active_producers_denied,
    add_offsets,
    add_partitions,
    describe_transactions,
    init_producer_id,
    markers_denied,
    offset_for_leader_epoch,
)
from quorate.servers.kafka.metadata.acls import (
    ALTER,
    ALTER_CONFIGS,
    CLUSTER,
    CLUSTER_ACTION,
    CLUSTER_NAME,
    DELETE,
    DESCRIBE,
    DESCRIBE_CONFIGS,
    GROUP,
    READ,
    TOPIC,
    TRANSACTIONAL_ID,
    WRITE,
)
from quorate.servers.kafka.metadata.image import BROKER, BROKER_LOGGER, MetadataImage
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, Message


def _scram_denied(request: Request) -> Message:
    code = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
    error = {"error_code": code, "error_message": None}
    return {**error, "results": [{"user": "", **error}]}


def _moves_denied(request: Request) -> Message:
    """Return the response to a denied AlterReplicaLogDirs."""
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


def _reassignments_denied(request: Request) -> Message:
    error = {"error_code": ErrorCode.CLUSTER_AUTHORIZATION_FAILED, "error_message": MESSAGES[CLUSTER]}
    rows = [
        {
            "name": topic["name"],
            "partitions": [{"partition_index": row["partition_index"], **error} for row in topic["partitions"]],
        }
        for topic in request.message["topics"]
    ]
    return {**error, "responses": rows}


def _unchecked(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Run the handler without a check: the API needs no permission, or the handler checks it."""
    handler(request)


RULES: Final[dict[Api, Rule]] = {
    Api.API_VERSIONS: _unchecked,
    Api.SASL_HANDSHAKE: _unchecked,
    Api.SASL_AUTHENTICATE: _unchecked,
    Api.PRODUCE: _unchecked,
    Api.FETCH: _unchecked,
    Api.METADATA: metadata,
    Api.DESCRIBE_CLUSTER: describe_cluster,
    Api.DESCRIBE_TOPIC_PARTITIONS: describe_topic_partitions,
    Api.LIST_OFFSETS: per_topic(DESCRIBE),
    Api.OFFSET_FOR_LEADER_EPOCH: offset_for_leader_epoch,
    Api.DELETE_RECORDS: per_topic(DELETE, partition_errors(ErrorCode.TOPIC_AUTHORIZATION_FAILED, low_watermark=-1)),
    Api.CREATE_TOPICS: create_topics,
    Api.DELETE_TOPICS: delete_topics,
    Api.CREATE_PARTITIONS: per_item(
        "topics",
        "results",
        TOPIC,
        ALTER,
        lambda row: {"name": row["name"], "error_code": ErrorCode.TOPIC_AUTHORIZATION_FAILED},
        topic_name,
    ),
    Api.FIND_COORDINATOR: find_coordinator,
    Api.JOIN_GROUP: require(READ, GROUP, "group_id", join_denied),
    Api.SYNC_GROUP: require(READ, GROUP, "group_id"),
    Api.HEARTBEAT: require(READ, GROUP, "group_id"),
    Api.LEAVE_GROUP: require(READ, GROUP, "group_id"),
    Api.CONSUMER_GROUP_HEARTBEAT: consumer_heartbeat,
    Api.CONSUMER_GROUP_DESCRIBE: describe_consumers,
    Api.SHARE_GROUP_HEARTBEAT: _unchecked,  # The handler always refuses this request.
    Api.OFFSET_COMMIT: commit(transactional=False),
    Api.OFFSET_FETCH: fetch_offsets,
    Api.OFFSET_DELETE: delete_offsets,
    Api.DESCRIBE_GROUPS: describe_groups,
    Api.LIST_GROUPS: filter_response("groups", "group_id", GROUP),
    Api.DELETE_GROUPS: per_item(
        "groups_names",
        "results",
        GROUP,
        DELETE,
        lambda name: {"group_id": name, "error_code": ErrorCode.GROUP_AUTHORIZATION_FAILED},
        item_name,
    ),
    Api.INIT_PRODUCER_ID: init_producer_id,
    Api.ADD_PARTITIONS_TO_TXN: add_partitions,
    Api.ADD_OFFSETS_TO_TXN: add_offsets,
    Api.END_TXN: require(WRITE, TRANSACTIONAL_ID, "transactional_id"),
    Api.TXN_OFFSET_COMMIT: commit(transactional=True),
    Api.WRITE_TXN_MARKERS: require(CLUSTER_ACTION, CLUSTER, denied=markers_denied),
    Api.DESCRIBE_TRANSACTIONS: describe_transactions,
    Api.LIST_TRANSACTIONS: filter_response("transaction_states", "transactional_id", TRANSACTIONAL_ID),
    Api.DESCRIBE_PRODUCERS: per_topic(READ, active_producers_denied),
    Api.DESCRIBE_CONFIGS: config_resource(DESCRIBE_CONFIGS, "results", frozenset()),
    Api.ALTER_CONFIGS: config_resource(ALTER_CONFIGS, "responses", frozenset((BROKER, BROKER_LOGGER))),
    Api.INCREMENTAL_ALTER_CONFIGS: config_resource(ALTER_CONFIGS, "responses", frozenset((BROKER, BROKER_LOGGER))),
    Api.LIST_CONFIG_RESOURCES: require(DESCRIBE_CONFIGS, CLUSTER),
    Api.DESCRIBE_LOG_DIRS: require(DESCRIBE, CLUSTER),
    Api.ALTER_REPLICA_LOG_DIRS: require(ALTER, CLUSTER, denied=_moves_denied),
    Api.ELECT_LEADERS: require_cluster(ALTER),
    Api.ALTER_PARTITION_REASSIGNMENTS: require(ALTER, CLUSTER, denied=_reassignments_denied),
    Api.LIST_PARTITION_REASSIGNMENTS: require_cluster(DESCRIBE),
    Api.DESCRIBE_CLIENT_QUOTAS: require(
        DESCRIBE_CONFIGS,
        CLUSTER,
        denied=lambda request: {
            "error_code": ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
            "error_message": None,
            "entries": None,
        },
    ),
    Api.ALTER_CLIENT_QUOTAS: require_cluster(ALTER_CONFIGS),
    Api.DESCRIBE_USER_SCRAM_CREDENTIALS: require(DESCRIBE, CLUSTER, denied=_scram_denied),
    Api.ALTER_USER_SCRAM_CREDENTIALS: require_cluster(ALTER),
    Api.DESCRIBE_QUORUM: require_cluster(DESCRIBE),
    Api.ADD_RAFT_VOTER: require_cluster(ALTER),
    Api.REMOVE_RAFT_VOTER: require_cluster(ALTER),
    Api.UPDATE_FEATURES: require_cluster(ALTER),
    Api.UNREGISTER_BROKER: require_cluster(ALTER),
    Api.DESCRIBE_ACLS: require_cluster(DESCRIBE),
    Api.CREATE_ACLS: require_cluster(ALTER),
    Api.DELETE_ACLS: require_cluster(ALTER),
}
"""The rule of every API that brokers serve. A request without a rule fails."""

_NODES_ONLY: Final = require(CLUSTER_ACTION, CLUSTER)


def _describe_controllers(request: Request, image: MetadataImage, handler: Handler) -> None:
    """Authorize DescribeCluster on a controller.

    The request is allowed for administrators (KIP-919), and for nodes that are looking for the voters.
    """
    if request.authorize(ALTER, CLUSTER, CLUSTER_NAME) or request.authorize(CLUSTER_ACTION, CLUSTER, CLUSTER_NAME):
        describe_cluster(request, image, handler)
    else:
        request.fail(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)


def _fetch_metadata(request: Request, image: MetadataImage, handler: Handler) -> None:
    if request.authorize(CLUSTER_ACTION, CLUSTER, CLUSTER_NAME):
        handler(request)
    else:
        request.fail(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)  # Old versions have an error only for each partition.


CONTROLLER_RULES: Final[dict[Api, Rule]] = {
    **RULES,
    Api.DESCRIBE_CLUSTER: _describe_controllers,
    Api.FETCH: _fetch_metadata,
    Api.FETCH_SNAPSHOT: _NODES_ONLY,
    Api.ENVELOPE: _NODES_ONLY,
    Api.BROKER_REGISTRATION: _NODES_ONLY,
    Api.BROKER_HEARTBEAT: _NODES_ONLY,
    Api.ALTER_PARTITION: _NODES_ONLY,
    Api.ASSIGN_REPLICAS_TO_DIRS: _NODES_ONLY,
    Api.ALLOCATE_PRODUCER_IDS: _NODES_ONLY,
}
"""The rules on the controller listener: the brokers' rules, and rules for the APIs that only a controller serves."""


def guard(image: MetadataImage, rules: dict[Api, Rule] = RULES) -> Callable[[Request, Handler], None]:
    """Return a function that runs a handler under the rule of its request's API."""

    def run(request: Request, handler: Handler) -> None:
        rules[request.header.api](request, image, handler)

    return run
