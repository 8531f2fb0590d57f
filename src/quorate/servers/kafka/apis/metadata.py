"""Metadata (versions 0 to 13), DescribeCluster (0 to 2, KIP-700) and DescribeTopicPartitions (0, KIP-966).

All three are served from this broker's metadata image.

With ``auto.create.topics.enable``, a request for a missing topic begins its creation. As in Kafka, the response has
UNKNOWN_TOPIC_OR_PARTITION, and the client retries. In ZooKeeper mode it has LEADER_NOT_AVAILABLE, which is the only one
of the two errors that KafkaJS retries.

All clients ask for the same partitions, often at the same moment, so their encoded form is cached. The cache does not
depend on the principal, because the ACL rules filter only the enclosing topic entries, which are built for each
response.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from quorate.servers.kafka.apis.auto_topic_creation import AutoTopicCreationManager
from quorate.servers.kafka.controller.topics import check_name
from quorate.servers.kafka.metadata import acls
from quorate.servers.kafka.metadata.image import BrokerRegistration, MetadataImage, TopicImage
from quorate.servers.kafka.metadata.interfaces import MetadataSource
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.protocol.compiler import EncodedArray
from quorate.servers.kafka.protocol.current_leader import NodeEndpoint
from quorate.servers.kafka.protocol.fetch.response import FetchedPartition
from quorate.servers.kafka.protocol.messages import encode_response_array
from quorate.servers.kafka.protocol.produce import ProducePartition

if TYPE_CHECKING:
    from quorate.servers.kafka.config.server import ServerConfig

INTERNAL = frozenset(("__consumer_offsets", "__transaction_state", "__share_group_state"))
"""The names of the internal topics."""
OPERATIONS_OMITTED = -(1 << 31)
"""The value of an authorized-operations field that the client did not request."""
CLUSTER_OPERATIONS = 8096
TOPIC_OPERATIONS = 3576
"""The bits of all operations on a cluster and on a topic. Without an authorizer, every operation is allowed."""
BROKER_ENDPOINT, CONTROLLER_ENDPOINT = 1, 2
"""The endpoint types of DescribeCluster."""
_ENDPOINT_NAMES = {BROKER_ENDPOINT: "BROKER", CONTROLLER_ENDPOINT: "CONTROLLER"}
_BY_ID = 12
"""From this version on, a request can identify a topic by its id."""
_NO_TOPIC_ID = bytes(16)


class _CachedPartitions:
    """One topic's encoded partitions, by listener and API version, and the states from which they were encoded."""

    def __init__(self, states: list[PartitionState]) -> None:
        self.states = states
        self.encoded: dict[tuple[str, int], EncodedArray] = {}


class MetadataApis:
    """The handlers that describe the cluster's brokers and topics."""

    def __init__(self, config: ServerConfig, metadata: MetadataSource, creator: AutoTopicCreationManager) -> None:
        self._metadata = metadata
        self._image = metadata.image
        self._creator = creator
        self._auto_create: bool = config.get("auto.create.topics.enable")
        self._zookeeper_errors: bool = config.get("quorate.zookeeper.errors")
        self._page_size: int = config.get("max.request.partition.size.limit")
        self._cache: dict[bytes, _CachedPartitions] = {}
        """The partitions by topic id.

        An entry is compared with the image before each use, so responses are current even while metadata listeners are
        being notified. The comparison is fast, because unchanged states and registrations are the same objects.
        """
        self._cached_brokers: list[tuple[BrokerRegistration, bool]] = []
        """The brokers from which ``_cache`` was built, and whether each was suspected to be down."""

    def handlers(self) -> dict[Api, Handler]:
        return {
            Api.METADATA: self.metadata,
            Api.DESCRIBE_CLUSTER: self.describe_cluster,
            Api.DESCRIBE_TOPIC_PARTITIONS: self.describe_topic_partitions,
        }

    # ---- Metadata

    def metadata(self, request: Request) -> None:
        message, version = request.message, request.header.version
        topic_rows = message["topics"]
        if topic_rows is None or (not topic_rows and version == 0):
            self._respond(request, None)
            return
        if version < _BY_ID and any(row["name"] is None or row["topic_id"] != _NO_TOPIC_ID for row in topic_rows):
            # Versions 10 and 11 have the id field, but no broker supports it there.
            rows = [{**row, "name": row["name"] or "", "error_code": ErrorCode.INVALID_REQUEST} for row in topic_rows]
            request.respond({"topics": rows})
            return
        missing = [row["name"] for row in topic_rows if row["name"] and row["name"] not in self._image.topics]
        creates = bool(missing and self._auto_create and message.get("allow_auto_topic_creation", True))
        self._respond(request, topic_rows, creates)
        if creates:
            self._creator.create(missing, request)

    def _respond(self, request: Request, topic_rows: list[Message] | None, creates: bool = False) -> None:
        """Respond with the requested topics, or with all topics if ``topic_rows`` is None.

        ``creates`` is true if the missing topics are being created.
        """
        image = self._image
        self._trim_cache()
        if topic_rows is None:
            candidates = list(image.topics.values()) if request.has_rights else []
            visible = [topic for topic in candidates if request.authorize(acls.DESCRIBE, acls.TOPIC, topic.name)]
            topics = [_topic(request, topic, self._cached_partitions(request, topic)) for topic in visible]
        else:
            topics = [self._describe_topic_row(request, row) for row in topic_rows]
        if creates and self._zookeeper_errors:
            for entry in topics:
                if entry.get("error_code") == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                    entry["error_code"] = ErrorCode.LEADER_NOT_AVAILABLE
        operations = request.message.get("include_cluster_authorized_operations", False)
        request.respond(
            {
                "brokers": brokers(image, request.listener),
                "cluster_id": image.cluster_id,
                "controller_id": self._controller(),
                "topics": topics,
                "cluster_authorized_operations": CLUSTER_OPERATIONS if operations else OPERATIONS_OMITTED,
            }
        )

    def _controller(self) -> int:
        """Return the broker that clients should send changes to.

        Any broker forwards them, but the one on the active controller's node is best.
        """
        leader = self._metadata.leader
        if leader in self._image.brokers and not self._image.brokers[leader].fenced:
            return leader
        return next((broker.id for broker in self._image.brokers.values() if not broker.fenced), -1)

    def _describe_topic_row(self, request: Request, row: Message) -> Message:
        """Return the entry of one topic that the request identifies by name or id."""
        name, topic_id = row["name"], row.get("topic_id", _NO_TOPIC_ID)
        if not name and topic_id != _NO_TOPIC_ID:
            name = None  # The Java client sends an empty name with an id.
        topic = self._image.topic_ids.get(topic_id) if name is None else self._image.topics.get(name)
        if topic is not None:
            return _topic(request, topic, self._cached_partitions(request, topic))
        if name is None:
            return {"error_code": ErrorCode.UNKNOWN_TOPIC_ID, "name": None, "topic_id": topic_id, "partitions": []}
        return _missing_topic(name, request.message["include_topic_authorized_operations"])

    def _trim_cache(self) -> None:
        """Empty the cache if a broker has changed. Drop the deleted topics once they make up half of the cache."""
        image = self._image
        current = [(broker, self._metadata.suspects(broker.id)) for broker in image.brokers.values()]
        if current != self._cached_brokers:
            self._cached_brokers = current
            self._cache.clear()
        elif len(self._cache) > 2 * len(image.topic_ids):
            self._cache = {key: cached for key, cached in self._cache.items() if key in image.topic_ids}

    def _cached_partitions(self, request: Request, topic: TopicImage) -> EncodedArray:
        cached = self._cache.get(topic.id)
        if cached is None or cached.states != topic.partitions:
            cached = self._cache[topic.id] = _CachedPartitions(list(topic.partitions))
        key = request.listener, request.header.version
        encoded = cached.encoded.get(key)
        if encoded is None:
            rows = self._partitions(request.listener, topic)
            encoded = cached.encoded[key] = encode_response_array(request.header, ("topics", "partitions"), rows)
        return encoded

    def _partitions(self, listener: str, topic: TopicImage, first: int = 0, end: int | None = None) -> list[Message]:
        """Return the entries of a topic's partitions from ``first`` up to, but not including, ``end``."""
        partitions = []
        # Many partitions have the same placement (leader, replicas and directories), so check the brokers only once for
        # each placement.
        by_placement: dict[object, Message] = {}
        for number, state in enumerate(topic.partitions[first:end], first):
            placement = state.leader, state.replicas, state.directories
            shared = by_placement.get(placement)
            if shared is None:
                shared = by_placement[placement] = self._placement(listener, state)
            partitions.append(
                {**shared, "partition_index": number, "leader_epoch": state.leader_epoch, "isr_nodes": state.isr}
            )
        return partitions

    def _placement(self, listener: str, state: PartitionState) -> Message:
        """Return the fields of a partition that depend only on its leader, replicas and directories."""
        image = self._image
        leader = image.brokers.get(state.leader)
        if leader is None or leader.fenced or self._metadata.suspects(state.leader):
            code, known = ErrorCode.LEADER_NOT_AVAILABLE, -1
        elif listener not in leader.listeners:
            code, known = ErrorCode.LISTENER_NOT_FOUND, -1
        else:
            code, known = ErrorCode.NONE, state.leader
        return {
            "error_code": code,
            "leader_id": known,
            "replica_nodes": state.replicas,
            "offline_replicas": _offline(image, state),
        }

    # ---- DescribeCluster

    def describe_cluster(self, request: Request) -> None:
        message = request.message
        if reject_endpoint_type(request, BROKER_ENDPOINT):
            return
        image = self._image
        operations = message.get("include_cluster_authorized_operations", False)
        fenced = message.get("include_fenced_brokers", False)
        rows = brokers(image, request.listener, fenced)
        for row in rows:
            row["broker_id"] = row.pop("node_id")
            row["is_fenced"] = image.brokers[row["broker_id"]].fenced
        request.respond(
            {
                "cluster_id": image.cluster_id,
                "controller_id": self._controller(),
                "endpoint_type": BROKER_ENDPOINT,
                "brokers": rows,
                "cluster_authorized_operations": CLUSTER_OPERATIONS if operations else OPERATIONS_OMITTED,
            }
        )

    # ---- DescribeTopicPartitions

    def describe_topic_partitions(self, request: Request) -> None:
        """Handle DescribeTopicPartitions: one page, sorted by topic name.

        ``next_cursor`` is the first omitted partition.
        """
        message, image = request.message, self._image
        cursor = message.get("cursor")
        named = sorted({row["name"] for row in message["topics"]}) or sorted(image.topics)
        if cursor is not None and (
            cursor["partition_index"] < 0 or (message["topics"] and cursor["topic_name"] not in named)
        ):
            request.respond({"topics": [{"name": name, "error_code": ErrorCode.INVALID_REQUEST} for name in named]})
            return
        left = min(max(message.get("response_partition_limit", 2000), 1), self._page_size)
        rows: list[Message] = []
        next_cursor: Message | None = None
        for name in named:
            if cursor is not None and name < cursor["topic_name"]:
                continue
            topic = image.topics.get(name)
            if topic is None:
                rows.append(_missing_topic(name, operations=True))
                continue
            first = cursor["partition_index"] if cursor is not None and name == cursor["topic_name"] else 0
            if not left:
                next_cursor = {"topic_name": name, "partition_index": first}
                break
            row = _topic(request, topic, self._partitions(request.listener, topic, first, first + left))
            row["topic_authorized_operations"] = TOPIC_OPERATIONS
            for partition in row["partitions"]:
                state = topic.partitions[partition["partition_index"]]
                partition["eligible_leader_replicas"] = state.elr
                partition["last_known_elr"] = state.last_known_elr
            rows.append(row)
            left -= len(row["partitions"])
            if first + len(row["partitions"]) < len(topic.partitions):
                next_cursor = {"topic_name": name, "partition_index": first + len(row["partitions"])}
                break
        request.respond({"topics": rows, "next_cursor": next_cursor})


def reject_endpoint_type(request: Request, own: int) -> bool:
    """Respond with an error, and return True, if a DescribeCluster request is meant for another kind of listener."""
    endpoint_type = request.message["endpoint_type"]
    if endpoint_type == own:
        return False
    code, text = ErrorCode.UNSUPPORTED_ENDPOINT_TYPE, f"Unsupported endpoint type {endpoint_type}"
    if endpoint_type in _ENDPOINT_NAMES:
        code = ErrorCode.MISMATCHED_ENDPOINT_TYPE
        text = (
            f"The request was sent to an endpoint of type {_ENDPOINT_NAMES[own]}, "
            f"but we wanted an endpoint of type {_ENDPOINT_NAMES[endpoint_type]}"
        )
    # Version 0 predates both error codes.
    request.respond(
        {"error_code": code if request.header.version else ErrorCode.INVALID_REQUEST, "error_message": text}
    )
    return True


def _topic(request: Request, topic: TopicImage, partitions: list[Message] | EncodedArray) -> Message:
    """Return the entry of a topic."""
    operations = request.message.get("include_topic_authorized_operations", False)
    return {
        "error_code": 0,
        "name": topic.name,
        "topic_id": topic.id,
        "is_internal": topic.name in INTERNAL,
        "partitions": partitions,
        "topic_authorized_operations": TOPIC_OPERATIONS if operations else OPERATIONS_OMITTED,
    }


def _missing_topic(name: str, operations: bool) -> Message:
    """Return the entry of a topic that does not exist. ``operations`` adds the authorized operations."""
    try:
        check_name(name)
        code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    except KafkaError as error:
        code = error.code
    return {
        "error_code": code,
        "name": name,
        "is_internal": name in INTERNAL,
        "partitions": [],
        "topic_authorized_operations": TOPIC_OPERATIONS if operations else OPERATIONS_OMITTED,
    }


def brokers(image: MetadataImage, listener: str, fenced: bool = False) -> list[Message]:
    """Return the Metadata entries of the brokers that have ``listener``."""

    def row(broker: BrokerRegistration) -> Message:
        endpoint = broker.listeners[listener]
        return {"node_id": broker.id, "host": endpoint.host, "port": endpoint.port, "rack": broker.rack}

    return [
        row(broker)
        for broker in image.brokers.values()
        if listener in broker.listeners and (fenced or not broker.fenced)
    ]


def add_current_leaders(
    image: MetadataImage, listener: str, results: Iterable[ProducePartition | FetchedPartition]
) -> list[NodeEndpoint]:
    """Name the leader in each result that the client must retry elsewhere (KIP-951). Return the leaders' endpoints."""
    nodes: dict[int, NodeEndpoint] = {}
    for result in results:
        if result.error_code not in (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.FENCED_LEADER_EPOCH):
            continue
        key = result.topic
        topic = image.topic_ids.get(key) if isinstance(key, bytes) else image.topics.get(key)
        state = None if topic is None else image.partition(topic.name, result.partition)
        broker = None if state is None else image.brokers.get(state.leader)
        if state is not None and broker is not None and listener in broker.listeners:
            result.leader = (state.leader, state.leader_epoch)
            address = broker.listeners[listener]
            nodes[broker.id] = (broker.id, address.host, address.port, broker.rack)
    return list(nodes.values())


def _offline(image: MetadataImage, state: PartitionState) -> list[int]:
    """Return the replicas whose broker is fenced or unknown, or whose log directory has failed."""
    return [
        replica
        for replica in state.replicas
        if (broker := image.brokers.get(replica)) is None or broker.fenced or not broker.is_online(state)
    ]
