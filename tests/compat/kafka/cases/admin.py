"""Topics, configs, the cluster: requests that are refused, and some that are not."""

from typing import Any

from tests.compat.kafka.cases.harness import NO_ID, PATIENCE, UNKNOWN_ID, Case, Place, topic
from tests.support.processes import wait_until

TOPIC, BROKER = 2, 4
SET, DELETE, APPEND, SUBTRACT = range(4)
LONG = "x" * 250


def created(*topics: Any, version: int = 7, validate_only: bool = True) -> Any:
    """A request that changes nothing unless it says so."""
    return lambda place: place.create(*topics, version=version, validate_only=validate_only)


def asked(api: str, version: int, node: int = 1, **fields: Any) -> Any:
    return lambda place: place.request(api, version, node, **fields)


def more(name: str, count: int, *assignments: list[int], twice: bool = False) -> Any:
    one = {"name": name, "count": count, "assignments": [{"broker_ids": ids} for ids in assignments] or None}
    return asked("CreatePartitions", 3, topics=[one] * (2 if twice else 1), timeout_ms=30_000, validate_only=True)


def deleted(*topics: dict[str, Any]) -> Any:
    filled = [{"name": None, "topic_id": NO_ID, **one} for one in topics]
    return asked("DeleteTopics", 6, topics=filled, timeout_ms=30_000)


def described(kind: int, name: str, *keys: str, synonyms: bool = False) -> Any:
    resource = {"resource_type": kind, "resource_name": name, "configuration_keys": list(keys) or None}
    return asked("DescribeConfigs", 4, resources=[resource], include_synonyms=synonyms)


def altered(kind: int, name: str, *configs: tuple[str, int, str | None], validate_only: bool = True) -> Any:
    changes = [{"name": key, "config_operation": operation, "value": value} for key, operation, value in configs]
    resource = {"resource_type": kind, "resource_name": name, "configs": changes}
    return asked("IncrementalAlterConfigs", 1, resources=[resource], validate_only=validate_only)


def reassigned(name: str, partition: int, replicas: list[int] | None, **fields: Any) -> Any:
    partitions = [{"partition_index": partition, "replicas": replicas}]
    topics = [{"name": name, "partitions": partitions}]
    version = 1 if fields else 0
    return asked("AlterPartitionReassignments", version, timeout_ms=30_000, topics=topics, **fields)


def elected(kind: int, *partitions: tuple[str, int]) -> Any:
    chosen = [{"topic": name, "partitions": [partition]} for name, partition in partitions]
    return asked("ElectLeaders", 2, election_type=kind, topic_partitions=chosen, timeout_ms=30_000)


def metadata(version: int, *names: str, create: bool = False) -> Any:
    topics = [{"name": name, "topic_id": NO_ID} for name in names]
    return asked("Metadata", version, topics=topics, allow_auto_topic_creation=create)


def _set_and_described(place: Place) -> Any:
    """A dynamic value has its place among the synonyms, and goes."""
    describe = described(TOPIC, "stamped", "retention.ms", synonyms=True)

    def until(value: str) -> Any:
        """A broker of the original answers before it has heard of the change."""
        wait_until(lambda: describe(place)["results"][0]["configs"][0]["value"] == value, PATIENCE, f"it is {value}")
        return describe(place)

    default = describe(place)["results"][0]["configs"][0]["value"]
    answers = [altered(TOPIC, "stamped", ("retention.ms", SET, "3600000"), validate_only=False)(place)]
    answers.append(until("3600000"))
    answers.append(altered(TOPIC, "stamped", ("retention.ms", DELETE, None), validate_only=False)(place))
    answers.append(until(default))
    return tuple(answers)


def _life_of_a_topic(place: Place) -> Any:
    answers = [place.create(topic("brief", assignments=[[1], [2]]))]
    answers.append(place.create(topic("brief", 1, 1)))
    place.until_led("brief", 1, 2)
    answers.append(metadata(12, "brief")(place))
    answers.append(deleted({"name": "brief"})(place))
    answers.append(deleted({"name": "brief"})(place))
    return tuple(answers)


CASES = [
    Case("metadata of topics", (), metadata(12, "events", "compacted")),
    Case("metadata of an unknown topic", (3,), metadata(12, "nope")),
    Case("metadata of an unknown topic by id", (100,), asked("Metadata", 12, topics=[{"name": None, "topic_id": UNKNOWN_ID}])),
    Case("metadata of an invalid name", (17,), metadata(9, "no/pe")),
    Case("metadata that would make a topic whose name collides", (3,), metadata(9, "a_b", create=True)),
    Case("metadata in an old version", (), metadata(1, "events")),
    Case("the cluster", (), asked("DescribeCluster", 1, endpoint_type=1)),
    Case("create: exists", (36,), created(topic("events", 1, 1))),
    Case("create: more replicas than brokers", (38,), created(topic("new", 1, 4))),
    Case("create: no replicas", (38,), created(topic("new", 1, 0))),
    Case("create: no partitions", (37,), created(topic("new", 0, 1))),
    Case("create: an assignment and a count", (42,), created(topic("new", 2, -1, [[1], [2]]))),
    Case("create: an assignment that begins at 1", (39,), created(topic("new", assignments=[[1]], first=1))),
    Case("create: an unknown broker", (39,), created(topic("new", assignments=[[1, 9]]))),
    Case("create: a broker twice", (39,), created(topic("new", assignments=[[1, 1]]))),
    Case("create: replicas of different number", (39,), created(topic("new", assignments=[[1, 2], [1]]))),
    Case("create: an unknown config", (40,), created(topic("new", 1, 1, configs={"nope": "1"}))),
    Case("create: an invalid config", (40,), created(topic("new", 1, 1, configs={"retention.ms": "soon"}))),
    Case("create: a config out of range", (40,), created(topic("new", 1, 1, configs={"segment.bytes": "1"}))),
    Case("create: a config of null", (40,), created(topic("new", 1, 1, configs={"retention.ms": None}))),
    Case("create: a policy that does not exist", (40,), created(topic("new", 1, 1, configs={"cleanup.policy": "burn"}))),
    Case("create: an invalid name", (17,), created(topic("no/pe", 1, 1))),
    Case("create: a name too long", (17,), created(topic(LONG, 1, 1))),
    Case("create: a name of dots", (17,), created(topic("..", 1, 1))),
    Case("create: an empty name", (17,), created(topic("", 1, 1))),
    Case("create: a name that collides", (17,), created(topic("a_b", 1, 1))),
    Case("create: twice in a request", (42,), created(topic("new", 1, 1), topic("new", 1, 1))),
    Case("create: valid, with defaults", (), created(topic("new", configs={"retention.ms": "5000"}))),
    Case("create: valid, in an old version", (), created(topic("new", 1, 1), version=4)),
    Case("a topic's life", (36, 3), _life_of_a_topic),
    Case("partitions: unknown topic", (3,), more("nope", 3)),
    Case("partitions: fewer", (37,), more("events", 1)),
    Case("partitions: as many", (37,), more("events", 2)),
    Case("partitions: assignments too few", (39,), more("events", 4, [1, 2])),
    Case("partitions: an unknown broker", (39,), more("events", 3, [1, 7])),
    Case("partitions: twice in a request", (42,), more("events", 3, twice=True)),
    Case("partitions: valid", (), more("events", 3, [1, 2])),
    Case("delete: unknown", (3,), deleted({"name": "nope"})),
    Case("delete: unknown id", (100,), deleted({"topic_id": UNKNOWN_ID})),
    Case("delete: name and id", (42,), deleted({"name": "events", "topic_id": UNKNOWN_ID})),
    Case("delete: neither", (42,), deleted({})),
    Case("delete: twice in a request", (42,), deleted({"name": "nope"}, {"name": "nope"})),
    Case("all configs of a topic", (), described(TOPIC, "compacted")),
    Case("configs of a topic, with synonyms", (), described(TOPIC, "events", "segment.bytes", "retention.ms", "cleanup.policy", synonyms=True)),
    Case("a topic's configs that do not exist", (), described(TOPIC, "events", "nope")),
    Case("configs of an unknown topic", (3,), described(TOPIC, "nope")),
    Case("configs of an invalid topic", (17,), described(TOPIC, "no/pe")),
    Case("configs of a broker", (), described(BROKER, "1", "num.partitions", "log.retention.hours", "message.max.bytes", synonyms=True)),
    Case("configs of another broker", (42,), described(BROKER, "2")),
    Case("configs of a broker that is no number", (42,), described(BROKER, "one")),
    Case("configs of an unknown type", (42,), described(77, "x")),
    Case("alter: unknown topic", (3,), altered(TOPIC, "nope", ("retention.ms", SET, "5"))),
    Case("alter: unknown config", (40,), altered(TOPIC, "events", ("nope", SET, "5"))),
    Case("alter: invalid value", (40,), altered(TOPIC, "events", ("retention.ms", SET, "soon"))),
    Case("alter: null", (42,), altered(TOPIC, "events", ("retention.ms", SET, None))),
    Case("alter: append to what is no list", (40,), altered(TOPIC, "events", ("retention.ms", APPEND, "5"))),
    Case("alter: append", (), altered(TOPIC, "events", ("cleanup.policy", APPEND, "compact"))),
    Case("alter: subtract", (), altered(TOPIC, "compacted", ("cleanup.policy", SUBTRACT, "compact"))),
    Case("alter: one config twice", (42,), altered(TOPIC, "events", ("retention.ms", SET, "5"), ("retention.ms", SET, "6"))),
    Case("alter: unknown operation", (-1,), altered(TOPIC, "events", ("retention.ms", 9, "5")), (42,)),
    Case("alter and describe", (), _set_and_described),
    Case("alter in the old way: unknown config", (40,), asked("AlterConfigs", 2, resources=[{"resource_type": TOPIC, "resource_name": "events", "configs": [{"name": "nope", "value": "1"}]}], validate_only=True)),
    Case("reassign: unknown topic", (3,), reassigned("nope", 0, [1])),
    Case("reassign: unknown partition", (3,), reassigned("events", 9, [1])),
    Case("reassign: unknown broker", (39,), reassigned("events", 0, [1, 9])),
    Case("reassign: no replicas", (39,), reassigned("events", 0, [])),
    Case("reassign: nothing to cancel", (85,), reassigned("events", 0, None)),
    Case("reassign: other number of replicas", (38,), reassigned("events", 0, [1], allow_replication_factor_change=False)),
    Case("no reassignments", (), asked("ListPartitionReassignments", 0, timeout_ms=5000, topics=None)),
    Case("elect: needless", (84,), elected(0, ("events", 0))),
    Case("elect: needless, unclean", (84,), elected(1, ("events", 0))),
    Case("elect: unknown topic", (3,), elected(0, ("nope", 0))),
    Case("elect: all", (), asked("ElectLeaders", 2, election_type=0, topic_partitions=None, timeout_ms=30_000)),
    Case("log directories", (), asked("DescribeLogDirs", 4, topics=[{"topic": "events", "partitions": [0, 1]}])),
    Case("move to an unknown directory", (57,), asked("AlterReplicaLogDirs", 2, dirs=[{"path": "/nope", "topics": [{"name": "events", "partitions": [0]}]}])),
    Case("access rules without an authorizer", (54,), asked("DescribeAcls", 3, resource_type_filter=1, resource_name_filter=None, pattern_type_filter=1, principal_filter=None, host_filter=None, operation=1, permission_type=1)),
    Case("no quotas", (), asked("DescribeClientQuotas", 1, components=[], strict=False)),
    Case("no passwords", (), asked("DescribeUserScramCredentials", 0, users=None)),
    Case("login on a listener without", (34,), asked("SaslHandshake", 1, mechanism="PLAIN")),
]  # fmt: skip
