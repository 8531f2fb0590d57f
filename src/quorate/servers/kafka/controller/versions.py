"""The API versions that nodes send to the controller. Every node supports them, also during a rolling upgrade."""

from quorate.servers.kafka.protocol import Api

VERSIONS = {
    Api.ENVELOPE: 0,
    Api.FETCH: 17,
    Api.FETCH_SNAPSHOT: 1,
    Api.BROKER_REGISTRATION: 4,
    Api.BROKER_HEARTBEAT: 1,
    Api.UNREGISTER_BROKER: 0,
    Api.ASSIGN_REPLICAS_TO_DIRS: 0,
    Api.CREATE_TOPICS: 7,
    Api.DELETE_TOPICS: 6,
    Api.CREATE_PARTITIONS: 3,
    Api.ALTER_PARTITION: 3,
    Api.ELECT_LEADERS: 2,
    Api.ALTER_PARTITION_REASSIGNMENTS: 1,
    Api.LIST_PARTITION_REASSIGNMENTS: 0,
    Api.ALTER_CONFIGS: 2,
    Api.INCREMENTAL_ALTER_CONFIGS: 1,
    Api.UPDATE_FEATURES: 1,
    Api.DESCRIBE_CLUSTER: 1,
    Api.DESCRIBE_QUORUM: 2,
    Api.ADD_RAFT_VOTER: 1,
    Api.REMOVE_RAFT_VOTER: 0,
    Api.ALLOCATE_PRODUCER_IDS: 0,
    Api.ALTER_CLIENT_QUOTAS: 1,
    Api.ALTER_USER_SCRAM_CREDENTIALS: 0,
    Api.CREATE_ACLS: 3,
    Api.DELETE_ACLS: 3,
}
