"""FindCoordinator: which broker coordinates a group or a transactional id.

The first one who asks has their topic made. Kafka answers COORDINATOR_NOT_AVAILABLE until it is there, and the client asks again; ours answers when it is there.
"""

from collections.abc import Callable

from quorate.kafka.apis.auto_topic_creation import Creator
from quorate.kafka.metadata.image import Image
from quorate.kafka.network.request import Handler, Request
from quorate.kafka.protocol import Api, ErrorCode, Message
from quorate.kafka.protocol.errors import MALFORMED

GROUP = 0
TRANSACTION = 1
"""Types of keys."""
_BATCHED = 4
"""From this version of FindCoordinator on, it asks for several keys."""

_TEXTS = {
    ErrorCode.COORDINATOR_NOT_AVAILABLE: "The coordinator is not available.",
    ErrorCode.INVALID_REQUEST: MALFORMED,
}
"""Kafka's."""


def java_hash(text: str) -> int:
    """``String.hashCode``: over UTF-16, as a signed 32-bit number."""
    value = 0
    if text.isascii():
        for unit in text.encode():
            value = (31 * value + unit) & 0xFFFFFFFF
    else:
        units = text.encode("utf-16-be", "surrogatepass")
        for at in range(0, len(units), 2):
            value = (31 * value + (units[at] << 8 | units[at + 1])) & 0xFFFFFFFF
    return value - (value >> 31 << 32)


def partition_of(key: str, partitions: int) -> int:
    """The partition of a coordinator's topic that ``key`` belongs to."""
    value = java_hash(key)
    # Java's least integer has no positive counterpart; Kafka takes 0 for it.
    return (0 if value == -(1 << 31) else abs(value)) % partitions


class InternalTopic:
    """A topic in which coordinators keep their state; it is made at its first use."""

    __slots__ = ("configs", "name", "partitions", "replication_factor")

    def __init__(self, name: str, partitions: int, replication_factor: int, segment_bytes: int, **configs: str) -> None:
        """``configs``: further ones, with ``_`` for ``.``."""
        self.name = name
        self.partitions = partitions
        self.replication_factor = replication_factor
        self.configs = {"cleanup.policy": "compact", "segment.bytes": str(segment_bytes)}
        self.configs.update((key.replace("_", "."), value) for key, value in configs.items())

    def creation(self) -> Message:
        """A row of CreateTopics."""
        return {
            "name": self.name,
            "num_partitions": self.partitions,
            "replication_factor": self.replication_factor,
            "assignments": [],
            "configs": [{"name": name, "value": value} for name, value in self.configs.items()],
        }


class Finder:
    """``topics``: by the type of the keys that they are for; each coordinator adds its own."""

    def __init__(self, image: Image, creator: Creator) -> None:
        self.topics: dict[int, InternalTopic] = {}
        self._image = image
        self._creator = creator

    def add(self, key_type: int, topic: InternalTopic) -> None:
        self.topics[key_type] = topic
        self._creator.special[topic.name] = topic.creation()

    def handlers(self) -> dict[Api, Handler]:
        return {Api.FIND_COORDINATOR: self.find}

    def find(self, request: Request) -> None:
        topic = self.topics.get(request.message["key_type"])
        if topic is None or topic.name in self._image.topics:
            self.answer(request, topic)
            return
        self.create(topic.name, lambda: self.answer(request, topic))

    def create(self, name: str, done: Callable[[], None]) -> None:
        """Create a coordinator's topic. ``done`` is called after the attempt, even if it fails."""
        self._creator.create([name], done)

    def answer(self, request: Request, topic: InternalTopic | None) -> None:
        message = request.message
        batched = request.header.version >= _BATCHED
        rows = [
            self._row(request, topic, key) for key in (message["coordinator_keys"] if batched else [message["key"]])
        ]
        request.answer({"coordinators": rows} if batched else rows[0])

    def _row(self, request: Request, topic: InternalTopic | None, key: str) -> Message:
        row: Message = {"node_id": -1, "host": "", "port": -1}
        if request.header.version >= _BATCHED:
            row["key"] = key
        if topic is None:
            return self._failed(request, row, ErrorCode.INVALID_REQUEST)
        found = self._image.topics.get(topic.name)
        if found is not None:
            leader = self._image.brokers.get(found.partitions[partition_of(key, len(found.partitions))].leader)
            if leader is not None and not leader.fenced and request.listener in leader.listeners:
                endpoint = leader.listeners[request.listener]
                row.update(node_id=leader.id, host=endpoint.host, port=endpoint.port)
                if request.header.version < _BATCHED:
                    row["error_message"] = "NONE"
                return row
        return self._failed(request, row, ErrorCode.COORDINATOR_NOT_AVAILABLE)

    def _failed(self, request: Request, row: Message, code: ErrorCode) -> Message:
        row["error_code"] = code
        if request.header.version < _BATCHED:
            row["error_message"] = _TEXTS[code]
        return row
