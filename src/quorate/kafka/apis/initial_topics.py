"""The topics that the container images provide: those of ``KAFKA_CREATE_TOPICS``, and internal ones for any size."""

from collections.abc import Iterable
from logging import getLogger

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND
from quorate.kafka.config.server import InitialTopic
from quorate.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.kafka.metadata.interfaces import ControllerClient, MetadataSource
from quorate.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.kafka.timings import CONTROLLER_TIMEOUT

log = getLogger(__name__)

_RETRY_BACKOFF = 250 * MILLISECOND
_TEMPORARY = (ErrorCode.INVALID_REPLICATION_FACTOR, ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NOT_CONTROLLER)
_INTERNAL_REPLICAS = 3
"""Kafka's default replication factor for internal topics."""


class InitialTopicCreator:
    """Creates the topics that do not exist. A topic with more replicas than there are brokers waits for them."""

    def __init__(self, env: Environment, controllers: ControllerClient, topics: Iterable[InitialTopic]) -> None:
        self._env = env
        self._controllers = controllers
        self._pending = {topic.name: topic for topic in topics}
        self._reported: set[str] = set()
        self._started = False
        self._timer: Timer | None = None

    def start(self) -> None:
        """Begin once the broker serves. Later calls have no effect."""
        if not self._started:
            self._started = True
            self._send()

    def stop(self) -> None:
        self._pending.clear()
        if self._timer is not None:
            self._timer.cancel()

    def _send(self) -> None:
        if self._pending:
            topics = [_entry(topic) for topic in self._pending.values()]
            message = {"topics": topics, "timeout_ms": CONTROLLER_TIMEOUT // MILLISECOND, "validate_only": False}
            self._controllers.request(Api.CREATE_TOPICS, message, self._on_response, CONTROLLER_TIMEOUT)

    def _on_response(self, response: Message | KafkaError) -> None:
        for row in () if isinstance(response, KafkaError) else response["topics"]:
            name, code = row["name"], row["error_code"]
            if code in _TEMPORARY:
                if name not in self._reported:
                    self._reported.add(name)
                    log.warning("topic %s is not created yet: %s", name, row["error_message"])
                continue
            self._pending.pop(name, None)
            if code == ErrorCode.NONE:
                log.info("created topic %s", name)
            elif code != ErrorCode.TOPIC_ALREADY_EXISTS:
                log.error("cannot create topic %s: %s", name, row["error_message"])
        if self._pending:
            self._timer = self._env.call_at(self._env.now() + _RETRY_BACKOFF, self._send)


def _entry(topic: InitialTopic) -> Message:
    return {
        "name": topic.name,
        "num_partitions": topic.partitions,
        "replication_factor": topic.replicas,
        "assignments": [],
        "configs": [{"name": "cleanup.policy", "value": topic.cleanup_policy}] if topic.cleanup_policy else [],
    }


class ReplicationFitter:
    """A ``MetadataListener`` that gives internal topics a replica per broker, up to three.

    It sets the replication factors of their CreateTopics ``entries``. A client may cause a topic to be created before
    the other brokers have joined, so it also adds replicas to the partitions that this broker leads. It leaves a
    partition to the operator once it has seen a reassignment remove one of its replicas.
    """

    def __init__(self, env: Environment, node_id: int, metadata: MetadataSource, entries: Iterable[Message]) -> None:
        self._env = env
        self._node_id = node_id
        self._image = metadata.image
        self._controllers = metadata.controllers
        self._entries = {entry["name"]: entry for entry in entries}
        self._seen: dict[tuple[bytes, int], set[int]] = {}
        """All replicas that each partition has had, by topic id and number."""
        self._serves = False
        self._in_flight = False

    def start(self) -> None:
        """Begin to add replicas once the broker serves. Until then, its metadata may be old."""
        self._serves = True
        self._add_replicas()

    def stop(self) -> None:
        self._serves = False

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if delta.is_snapshot or delta.brokers or not self._entries.keys().isdisjoint(delta.topics):
            for name, entry in self._entries.items():
                entry["replication_factor"] = min(max(len(image.brokers), 1), _INTERNAL_REPLICAS)
                if (topic := image.topics.get(name)) is not None:
                    for number, state in enumerate(topic.partitions):
                        self._seen.setdefault((topic.id, number), set()).update(state.replicas)
            self._add_replicas()

    def _add_replicas(self) -> None:
        if not self._serves or self._in_flight:
            return
        topics = [{"name": name, "partitions": rows} for name in self._entries if (rows := self._assignments(name))]
        if topics:
            log.info("adding replicas to %s, for brokers that have joined", ", ".join(each["name"] for each in topics))
            self._in_flight = True
            message = {
                "topics": topics,
                "timeout_ms": CONTROLLER_TIMEOUT // MILLISECOND,
                "allow_replication_factor_change": True,
            }
            self._controllers.request(Api.ALTER_PARTITION_REASSIGNMENTS, message, self._on_response, CONTROLLER_TIMEOUT)

    def _assignments(self, name: str) -> list[Message]:
        """Return the new replicas of the partitions that this broker leads, if they have too few."""
        topic, brokers = self._image.topics.get(name), self._image.brokers
        if topic is None:
            return []
        active = sorted(each.id for each in brokers.values() if not each.fenced and not each.shutting_down)
        rows = []
        for number, state in enumerate(topic.partitions):
            # An operator has removed a replica, or has unregistered its broker, which no assignment may name.
            if not self._seen.get((topic.id, number), set()) <= brokers.keys() & state.replicas:
                continue
            spare = [broker for broker in active if broker not in state.replicas]
            is_short = len(state.replicas) < _INTERNAL_REPLICAS
            if state.leader == self._node_id and is_short and spare and not state.adding and not state.removing:
                first = number % len(spare)
                replicas = [*state.replicas, *spare[first:], *spare[:first]][:_INTERNAL_REPLICAS]
                rows.append({"partition_index": number, "replicas": replicas})
        return rows

    def _on_response(self, _: Message | KafkaError) -> None:
        def check_again() -> None:
            self._in_flight = False
            self._add_replicas()

        self._env.call_at(self._env.now() + _RETRY_BACKOFF, check_again)
