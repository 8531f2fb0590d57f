"""The active controller's table of handlers. Each turns a request and an image into records and a response."""

from collections.abc import Callable

from quorate.servers.kafka.controller import (
    acls,
    alter_partition,
    brokers,
    configs,
    features,
    leader_election,
    producer_ids,
    quotas_and_credentials,
    reassignment,
    topics,
)
from quorate.servers.kafka.controller.result_builder import ResultBuilder
from quorate.servers.kafka.protocol import Api, Message

HANDLERS: dict[Api, Callable[[ResultBuilder, Message], Message]] = {
    Api.UNREGISTER_BROKER: brokers.unregister,
    Api.ASSIGN_REPLICAS_TO_DIRS: brokers.assign_directories,
    Api.CREATE_TOPICS: topics.create,
    Api.DELETE_TOPICS: topics.delete,
    Api.CREATE_PARTITIONS: topics.create_partitions,
    Api.ALTER_PARTITION: alter_partition.alter,
    Api.ELECT_LEADERS: leader_election.elect,
    Api.ALTER_PARTITION_REASSIGNMENTS: reassignment.alter,
    Api.LIST_PARTITION_REASSIGNMENTS: reassignment.list_,
    Api.ALTER_CONFIGS: configs.alter,
    Api.INCREMENTAL_ALTER_CONFIGS: configs.alter_incrementally,
    Api.UPDATE_FEATURES: features.update_features,
    Api.ALLOCATE_PRODUCER_IDS: producer_ids.allocate_producer_ids,
    Api.ALTER_CLIENT_QUOTAS: quotas_and_credentials.alter_quotas,
    Api.ALTER_USER_SCRAM_CREDENTIALS: quotas_and_credentials.alter_scram,
    Api.CREATE_ACLS: acls.create,
    Api.DELETE_ACLS: acls.delete,
}
"""The handlers by API. They raise KafkaError if the whole request fails, as opposed to one of its items."""


def handle(builder: ResultBuilder, api: Api, request: Message) -> Message:
    """Run the handler, and return the response. The records are in ``builder``.

    Raises:
        KafkaError: The request has failed, and the caller must discard the records.
    """
    response = HANDLERS[api](builder, request)
    if request.get("validate_only"):
        builder.records.clear()
    return response
