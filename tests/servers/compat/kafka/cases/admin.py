"""Valid and invalid requests for topics, configs and cluster administration."""

from typing import Any

from tests.servers.compat.kafka.cases.harness import NO_ID, UNKNOWN_ID, Case, Harness, topic
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

TOPIC, BROKER = 2, 4
SET, DELETE, APPEND, SUBTRACT = range(4)
LONG = "x" * 250
ACL = {
    "resource_type": TOPIC,
    "resource_name": "events",
    "resource_pattern_type": 3,
    "principal": "User:bob",
    "host": "*",
    "operation": 3,
    "permission_type": 3,
}
ACL_FILTER: dict[str, Any] = {
    **dict.fromkeys(("resource_type_filter", "pattern_type_filter", "operation", "permission_type"), 1),
    **dict.fromkeys(("resource_name_filter", "principal_filter", "host_filter")),
}
"""A filter that matches every ACL."""


def create_topics(*topics: Any, version: int = 7, validate_only: bool = True) -> Any:
    """Return a CreateTopics request, which by default only validates."""
    return lambda harness: harness.create(*topics, version=version, validate_only=validate_only)


def request(api: str, version: int, node: int = 1, **fields: Any) -> Any:
    return lambda harness: harness.request(api, version, node, **fields)


def create_partitions(name: str, count: int, *assignments: list[int], twice: bool = False) -> Any:
    one = {"name": name, "count": count, "assignments": [{"broker_ids": ids} for ids in assignments] or None}
    return request("CreatePartitions", 3, topics=[one] * (2 if twice else 1), timeout_ms=30_000, validate_only=True)


def delete_topics(*topics: dict[str, Any]) -> Any:
    filled = [{"name": None, "topic_id": NO_ID, **one} for one in topics]
    return request("DeleteTopics", 6, topics=filled, timeout_ms=30_000)


def describe_configs(kind: int, name: str, *keys: str, synonyms: bool = False) -> Any:
    resource = {"resource_type": kind, "resource_name": name, "configuration_keys": list(keys) or None}
    return request("DescribeConfigs", 4, resources=[resource], include_synonyms=synonyms)


def alter_configs(kind: int, name: str, *configs: tuple[str, int, str | None], validate_only: bool = True) -> Any:
    changes = [{"name": key, "config_operation": operation, "value": value} for key, operation, value in configs]
    resource = {"resource_type": kind, "resource_name": name, "configs": changes}
    return request("IncrementalAlterConfigs", 1, resources=[resource], validate_only=validate_only)


def reassign(name: str, partition: int, replicas: list[int] | None, **fields: Any) -> Any:
    partitions = [{"partition_index": partition, "replicas": replicas}]
    topics = [{"name": name, "partitions": partitions}]
    version = 1 if fields else 0
    return request("AlterPartitionReassignments", version, timeout_ms=30_000, topics=topics, **fields)


def elect_leaders(kind: int, *partitions: tuple[str, int]) -> Any:
    chosen = [{"topic": name, "partitions": [partition]} for name, partition in partitions]
    return request("ElectLeaders", 2, election_type=kind, topic_partitions=chosen, timeout_ms=30_000)


def metadata(version: int, *names: str, create: bool = False) -> Any:
    topics = [{"name": name, "topic_id": NO_ID} for name in names]
    return request("Metadata", version, topics=topics, allow_auto_topic_creation=create)


def _set_and_describe(harness: Harness) -> Any:
    """Set a dynamic value, which must appear among the synonyms, and delete it again."""
    describe = describe_configs(TOPIC, "stamped", "retention.ms", synonyms=True)

    def until(value: str) -> Any:
        """Wait for the value, because an Apache Kafka broker responds before it has applied the change."""
        wait_until(
            lambda: describe(harness)["results"][0]["configs"][0]["value"] == value,
            TIMEOUT_S,
            f"retention.ms is {value}",
        )
        return describe(harness)

    default = describe(harness)["results"][0]["configs"][0]["value"]
    responses = [alter_configs(TOPIC, "stamped", ("retention.ms", SET, "3600000"), validate_only=False)(harness)]
    responses.append(until("3600000"))
    responses.append(alter_configs(TOPIC, "stamped", ("retention.ms", DELETE, None), validate_only=False)(harness))
    responses.append(until(default))
    return tuple(responses)


def _topic_lifecycle(harness: Harness) -> Any:
    responses = [harness.create(topic("brief", assignments=[[1], [2]]))]
    responses.append(harness.create(topic("brief", 1, 1)))
    harness.wait_for_leader("brief", 1, 2)
    responses.append(metadata(12, "brief")(harness))
    responses.append(delete_topics({"name": "brief"})(harness))
    responses.append(delete_topics({"name": "brief"})(harness))
    return tuple(responses)


CASES = [
    Case("metadata of topics", (), metadata(12, "events", "compacted")),
    Case("metadata of an unknown topic", (3,), metadata(12, "nope")),
    Case(
        "metadata of an unknown topic by id",
        (100,),
        request("Metadata", 12, topics=[{"name": None, "topic_id": UNKNOWN_ID}]),
    ),
    Case("metadata of an invalid name", (17,), metadata(9, "no/pe")),
    Case("metadata: auto-creation with a colliding name", (3,), metadata(9, "a_b", create=True)),
    Case("metadata in an old version", (), metadata(1, "events")),
    Case("describe cluster", (), request("DescribeCluster", 1, endpoint_type=1)),
    Case("create: exists", (36,), create_topics(topic("events", 1, 1))),
    Case("create: more replicas than brokers", (38,), create_topics(topic("new", 1, 4))),
    Case("create: no replicas", (38,), create_topics(topic("new", 1, 0))),
    Case("create: no partitions", (37,), create_topics(topic("new", 0, 1))),
    Case("create: an assignment and a count", (42,), create_topics(topic("new", 2, -1, [[1], [2]]))),
    Case("create: an assignment that begins at 1", (39,), create_topics(topic("new", assignments=[[1]], first=1))),
    Case("create: an unknown broker", (39,), create_topics(topic("new", assignments=[[1, 9]]))),
    Case("create: a broker twice", (39,), create_topics(topic("new", assignments=[[1, 1]]))),
    Case("create: unequal replica counts", (39,), create_topics(topic("new", assignments=[[1, 2], [1]]))),
    Case("create: an unknown config", (40,), create_topics(topic("new", 1, 1, configs={"nope": "1"}))),
    Case("create: an invalid config", (40,), create_topics(topic("new", 1, 1, configs={"retention.ms": "soon"}))),
    Case("create: a config out of range", (40,), create_topics(topic("new", 1, 1, configs={"segment.bytes": "1"}))),
    Case("create: a config of null", (40,), create_topics(topic("new", 1, 1, configs={"retention.ms": None}))),
    Case(
        "create: a policy that does not exist",
        (40,),
        create_topics(topic("new", 1, 1, configs={"cleanup.policy": "burn"})),
    ),
    Case("create: an invalid name", (17,), create_topics(topic("no/pe", 1, 1))),
    Case("create: a name too long", (17,), create_topics(topic(LONG, 1, 1))),
    Case("create: a name of dots", (17,), create_topics(topic("..", 1, 1))),
    Case("create: an empty name", (17,), create_topics(topic("", 1, 1))),
    Case("create: a name that collides", (17,), create_topics(topic("a_b", 1, 1))),
    Case("create: twice in a request", (42,), create_topics(topic("new", 1, 1), topic("new", 1, 1))),
    Case("create: valid, with defaults", (), create_topics(topic("new", configs={"retention.ms": "5000"}))),
    Case("create: valid, in an old version", (), create_topics(topic("new", 1, 1), version=4)),
    Case("topic lifecycle", (36, 3), _topic_lifecycle),
    Case("partitions: unknown topic", (3,), create_partitions("nope", 3)),
    Case("partitions: fewer", (37,), create_partitions("events", 1)),
    Case("partitions: same count", (37,), create_partitions("events", 2)),
    Case("partitions: too few assignments", (39,), create_partitions("events", 4, [1, 2])),
    Case("partitions: an unknown broker", (39,), create_partitions("events", 3, [1, 7])),
    Case("partitions: twice in a request", (42,), create_partitions("events", 3, twice=True)),
    Case("partitions: valid", (), create_partitions("events", 3, [1, 2])),
    Case("delete: unknown", (3,), delete_topics({"name": "nope"})),
    Case("delete: unknown id", (100,), delete_topics({"topic_id": UNKNOWN_ID})),
    Case("delete: name and id", (42,), delete_topics({"name": "events", "topic_id": UNKNOWN_ID})),
    Case("delete: neither", (42,), delete_topics({})),
    Case("delete: twice in a request", (42,), delete_topics({"name": "nope"}, {"name": "nope"})),
    Case("all configs of a topic", (), describe_configs(TOPIC, "compacted")),
    Case(
        "configs of a topic, with synonyms",
        (),
        describe_configs(TOPIC, "events", "segment.bytes", "retention.ms", "cleanup.policy", synonyms=True),
    ),
    Case("a topic's configs that do not exist", (), describe_configs(TOPIC, "events", "nope")),
    Case("configs of an unknown topic", (3,), describe_configs(TOPIC, "nope")),
    Case("configs of an invalid topic", (17,), describe_configs(TOPIC, "no/pe")),
    Case(
        "configs of a broker",
        (),
        describe_configs(BROKER, "1", "num.partitions", "log.retention.hours", "message.max.bytes", synonyms=True),
    ),
    Case("configs of another broker", (42,), describe_configs(BROKER, "2")),
    Case("configs of a non-numeric broker id", (42,), describe_configs(BROKER, "one")),
    Case("configs of an unknown type", (42,), describe_configs(77, "x")),
    Case("alter: unknown topic", (3,), alter_configs(TOPIC, "nope", ("retention.ms", SET, "5"))),
    Case("alter: unknown config", (40,), alter_configs(TOPIC, "events", ("nope", SET, "5"))),
    Case("alter: invalid value", (40,), alter_configs(TOPIC, "events", ("retention.ms", SET, "soon"))),
    Case("alter: null", (42,), alter_configs(TOPIC, "events", ("retention.ms", SET, None))),
    Case("alter: append to a non-list config", (40,), alter_configs(TOPIC, "events", ("retention.ms", APPEND, "5"))),
    Case("alter: append", (), alter_configs(TOPIC, "events", ("cleanup.policy", APPEND, "compact"))),
    Case("alter: subtract", (), alter_configs(TOPIC, "compacted", ("cleanup.policy", SUBTRACT, "compact"))),
    Case(
        "alter: one config twice",
        (42,),
        alter_configs(TOPIC, "events", ("retention.ms", SET, "5"), ("retention.ms", SET, "6")),
    ),
    Case("alter: unknown operation", (-1,), alter_configs(TOPIC, "events", ("retention.ms", 9, "5")), (42,)),
    Case("alter and describe", (), _set_and_describe),
    Case(
        "legacy alter: unknown config",
        (40,),
        request(
            "AlterConfigs",
            2,
            resources=[
                {"resource_type": TOPIC, "resource_name": "events", "configs": [{"name": "nope", "value": "1"}]}
            ],
            validate_only=True,
        ),
    ),
    Case("reassign: unknown topic", (3,), reassign("nope", 0, [1])),
    Case("reassign: unknown partition", (3,), reassign("events", 9, [1])),
    Case("reassign: unknown broker", (39,), reassign("events", 0, [1, 9])),
    Case("reassign: no replicas", (39,), reassign("events", 0, [])),
    Case("reassign: nothing to cancel", (85,), reassign("events", 0, None)),
    Case(
        "reassign: different replication factor",
        (38,),
        reassign("events", 0, [1], allow_replication_factor_change=False),
    ),
    Case("no reassignments", (), request("ListPartitionReassignments", 0, timeout_ms=5000, topics=None)),
    Case("elect: not needed", (84,), elect_leaders(0, ("events", 0))),
    Case("elect: not needed, unclean", (84,), elect_leaders(1, ("events", 0))),
    Case("elect: unknown topic", (3,), elect_leaders(0, ("nope", 0))),
    Case("elect: all", (), request("ElectLeaders", 2, election_type=0, topic_partitions=None, timeout_ms=30_000)),
    Case("log directories", (), request("DescribeLogDirs", 4, topics=[{"topic": "events", "partitions": [0, 1]}])),
    Case(
        "move to an unknown directory",
        (57,),
        request("AlterReplicaLogDirs", 2, dirs=[{"path": "/nope", "topics": [{"name": "events", "partitions": [0]}]}]),
    ),
    Case("ACLs without an authorizer", (54,), request("DescribeAcls", 3, **ACL_FILTER)),
    Case("create ACLs without an authorizer", (54,), request("CreateAcls", 3, creations=[ACL])),
    Case("delete ACLs without an authorizer", (54,), request("DeleteAcls", 3, filters=[ACL_FILTER])),
    Case("no quotas", (), request("DescribeClientQuotas", 1, components=[], strict=False)),
    Case("no SCRAM credentials", (), request("DescribeUserScramCredentials", 0, users=None)),
    Case("SASL handshake on a plaintext listener", (34,), request("SaslHandshake", 1, mechanism="PLAIN")),
]
