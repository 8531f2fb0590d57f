"""Cases for the APIs that administer topics, configs and log directories."""

from typing import Any

from tests.servers.compat.kafka.api_versions.session import BOTH, TIMEOUT_MS, UNKNOWN_ID, Session, case
from tests.servers.compat.kafka.cases.admin import APPEND, BROKER, DELETE, SET, TOPIC
from tests.servers.compat.kafka.cases.harness import batch, topic

from quorate.servers.kafka.protocol import Api, Message

LOGGER, CLIENT_METRICS, GROUP = 8, 16, 32


@case(Api.CREATE_TOPICS, 2, 7, BOTH)
def create_topics(session: Session) -> None:
    new = topic(session.name, assignments=[[1], [2]], configs={"retention.ms": "3600000"})
    session.success(topics=[new], validate_only=True)
    session.success(topics=[new])
    session.record(session.metadata(session.name))
    session.failure(topics=[new])
    session.success(topics=[topic("defaults")], validate_only=True)
    session.failure(topics=[topic("new", 1, 9), topic("in/valid", 1, 1), topic("newer", 1, 1, configs={"no": "1"})])


@case(Api.DELETE_TOPICS, 1, 6, BOTH)
def delete_topics(session: Session) -> None:
    name = session.create_topic()
    request = {"topic_names": [name], "topics": [{"name": name}], "timeout_ms": TIMEOUT_MS}
    session.success(**request)
    session.metadata(name, lambda found: found["error_code"])
    session.failure(**request)
    if session.version >= 6:
        session.success(topics=[{"topic_id": session.id(session.create_topic(f"{name}-id"))}], timeout_ms=TIMEOUT_MS)
        session.failure(topics=[{"topic_id": UNKNOWN_ID}], timeout_ms=TIMEOUT_MS)


@case(Api.CREATE_PARTITIONS, 0, 3, BOTH)
def create_partitions(session: Session) -> None:
    name = session.create_topic()
    request = {"topics": [{"name": name, "count": 2, "assignments": [{"broker_ids": [2]}]}], "timeout_ms": TIMEOUT_MS}
    session.success(**request, validate_only=True)
    session.success(**request)
    session.record(session.metadata(name, lambda found: len(found["partitions"]) == 2))
    session.failure(**request)
    session.failure(topics=[{"name": "unknown", "count": 2, "assignments": None}], timeout_ms=TIMEOUT_MS)


def _reassignment(name: str, replicas: list[int] | None) -> Message:
    return {"topics": [{"name": name, "partitions": [{"partition_index": 0, "replicas": replicas}]}]}


@case(Api.ALTER_PARTITION_REASSIGNMENTS, 0, 1, BOTH)
def alter_partition_reassignments(session: Session) -> None:
    name = session.create_topic(replicas=[[1, 2]])
    session.success(**_reassignment(name, [2, 1]), allow_replication_factor_change=False)
    session.record(session.metadata(name, lambda found: found["partitions"][0]["replica_nodes"] == [2, 1]))
    session.failure(**_reassignment(name, None))
    session.failure(**_reassignment(name, [1, 9]))
    session.failure(**_reassignment("unknown", [1]))
    session.outcome(**_reassignment(name, [1]), allow_replication_factor_change=False)


@case(Api.ELECT_LEADERS, 0, 2, BOTH)
def elect_leaders(session: Session) -> None:
    name = session.create_topic(replicas=[[1, 2]])
    session.call(Api.ALTER_PARTITION_REASSIGNMENTS, 0, **_reassignment(name, [2, 1]))
    chosen = [{"topic": name, "partitions": [0]}]
    session.success(topic_partitions=chosen)
    session.record(session.metadata(name, lambda found: found["partitions"][0]["leader_id"] == 2))
    session.failure(topic_partitions=chosen)
    session.failure(topic_partitions=chosen, election_type=1)
    session.failure(topic_partitions=[{"topic": name, "partitions": [9]}, {"topic": "unknown", "partitions": [0]}])


def _resource(kind: int, name: str, **fields: Any) -> Message:
    return {"resources": [{"resource_type": kind, "resource_name": name, **fields}]}


def _wait_for_config(session: Session, kind: int, name: str, key: str, value: str) -> None:
    """Record a config, once broker 1 has its new value."""

    def applied(response: Message) -> bool:
        return [row["value"] for row in response["results"][0]["configs"]] == [value]

    session.record(session.poll(Api.DESCRIBE_CONFIGS, 4, applied, **_resource(kind, name, configuration_keys=[key])))


@case(Api.DESCRIBE_CONFIGS, 1, 4, BOTH)
def describe_configs(session: Session) -> None:
    keys = ["retention.ms", "segment.bytes", "cleanup.policy", "min.insync.replicas"]
    session.success(**_resource(TOPIC, "__consumer_offsets", configuration_keys=keys), include_synonyms=True)
    session.success(**_resource(TOPIC, "events", configuration_keys=None))
    session.success(**_resource(BROKER, "", configuration_keys=None), include_synonyms=True)
    node = str(session.node)
    keys = ["num.partitions", "offsets.topic.num.partitions", "ssl.key.password"]
    response = session.success(**_resource(BROKER, node, configuration_keys=keys), include_synonyms=True)
    assert response["results"][0].pop("resource_name") == node
    session.success(**_resource(GROUP, "group", configuration_keys=["consumer.session.timeout.ms"]))
    session.failure(**_resource(TOPIC, "unknown", configuration_keys=None))
    session.failure(**_resource(BROKER, "one", configuration_keys=None))


@case(Api.DESCRIBE_CONFIGS, 3, 4)
def config_documentation(session: Session) -> None:
    """Record which entries have no description. The texts themselves differ."""
    for kind, name in ((TOPIC, "events"), (BROKER, "1"), (GROUP, "group"), (CLIENT_METRICS, "metrics")):
        request = _resource(kind, name, configuration_keys=None)
        (result,) = session.call(session.api, session.version, **request, include_documentation=True)["results"]
        session.record(sorted(row["name"] for row in result["configs"] if not row["documentation"]))


@case(Api.ALTER_CONFIGS, 0, 2, BOTH)
def alter_configs(session: Session) -> None:
    def request(name: str, key: str, value: str | None) -> Message:
        return _resource(TOPIC, name, configs=[{"name": key, "value": value}])

    name = session.create_topic(configs={"cleanup.policy": "compact"})
    session.success(**request(name, "retention.ms", "3600000"))
    _wait_for_config(session, TOPIC, name, "retention.ms", "3600000")
    _wait_for_config(session, TOPIC, name, "cleanup.policy", "delete")
    session.success(**request(name, "retention.ms", "1"), validate_only=True)
    session.failure(**request(name, "retention.ms", "soon"))
    session.failure(**request("unknown", "retention.ms", "1"))


@case(Api.INCREMENTAL_ALTER_CONFIGS, 0, 1, BOTH)
def incremental_alter_configs(session: Session) -> None:
    def request(kind: int, name: str, key: str, operation: int, value: str | None) -> Message:
        return _resource(kind, name, configs=[{"name": key, "config_operation": operation, "value": value}])

    name = session.create_topic()
    session.success(**request(TOPIC, name, "cleanup.policy", APPEND, "compact"))
    _wait_for_config(session, TOPIC, name, "cleanup.policy", "delete,compact")
    session.success(**request(TOPIC, name, "cleanup.policy", DELETE, None))
    _wait_for_config(session, TOPIC, name, "cleanup.policy", "delete")
    session.success(**request(GROUP, name, "consumer.session.timeout.ms", SET, "50000"))
    _wait_for_config(session, GROUP, name, "consumer.session.timeout.ms", "50000")
    session.failure(**request(TOPIC, name, "retention.ms", SET, "soon"))
    session.failure(**request(TOPIC, "unknown", "retention.ms", SET, "1"))
    session.failure(resources=request(TOPIC, name, "retention.ms", SET, "1")["resources"] * 2)
    node = str(session.node)
    response = session.success(**request(LOGGER, node, "root", SET, "INFO"), validate_only=True)
    assert response["responses"][0].pop("resource_name") == node


@case(Api.INCREMENTAL_ALTER_CONFIGS, 1, 1, BOTH)
def validate_unusual_configs(session: Session) -> None:
    for kind, name, key, value in (
        (BROKER, "", "min.insync.replicas", None),
        (BROKER, "1", "min.insync.replicas", "2"),
        (BROKER, "1", "unheard.setting", "1"),
        (TOPIC, "events", "cleanup.policy", ""),
        (TOPIC, "events", "min.insync.replicas", "5"),
        (TOPIC, "events", "internal.segment.bytes", "1000"),
        (GROUP, "group", "consumer.session.timeout.ms", "1000"),
        (GROUP, "", "consumer.session.timeout.ms", "50000"),
    ):
        configs = [{"name": key, "config_operation": DELETE if value is None else SET, "value": value}]
        session.outcome(**_resource(kind, name, configs=configs), validate_only=True)


@case(Api.LIST_CONFIG_RESOURCES, 0, 1)
def list_config_resources(session: Session) -> None:
    configs = [{"name": "interval.ms", "value": "60000"}]
    session.call(Api.INCREMENTAL_ALTER_CONFIGS, 1, **_resource(CLIENT_METRICS, session.name, configs=configs))
    _wait_for_config(session, CLIENT_METRICS, session.name, "interval.ms", "60000")

    def is_listed(response: Message) -> bool:
        return any(row["resource_name"] == session.name for row in response["config_resources"])

    # Apache may describe a subscription before it lists it.
    session.poll(session.api, session.version, is_listed, session.port, resource_types=[])
    for types in ([], [TOPIC, BROKER]):
        response = session.success(resource_types=types)
        own = (session.name, "events", "1", "2")
        response["config_resources"] = [row for row in response["config_resources"] if row["resource_name"] in own]
    if session.version >= 1:
        session.failure(resource_types=[77])


@case(Api.DESCRIBE_LOG_DIRS, 1, 5)
def describe_log_dirs(session: Session) -> None:
    name = session.create_topic()
    session.produce(name, batch(b"a"))
    session.success(topics=[{"topic": name, "partitions": [0, 9]}, {"topic": "unknown", "partitions": [0]}])
    session.success(topics=[])
    (directory,) = session.success(topics=None)["results"]
    directory["topics"] = [row for row in directory["topics"] if row["name"] in (name, "events")]


@case(Api.ALTER_REPLICA_LOG_DIRS, 1, 2)
def alter_replica_log_dirs(session: Session) -> None:
    def request(path: str, name: str, partition: int = 0) -> Message:
        return {"dirs": [{"path": path, "topics": [{"name": name, "partitions": [partition]}]}]}

    name = session.create_topic(replicas=[[1], [2]])
    path = session.call(Api.DESCRIBE_LOG_DIRS, 4, topics=[])["results"][0]["log_dir"]
    session.success(**request(path, name))
    session.failure(**request(path, name, partition=1))
    session.failure(**request(path, "unknown"))
    session.failure(**request("/unknown", name))
