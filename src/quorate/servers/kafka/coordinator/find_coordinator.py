"""FindCoordinator (versions 0 to 6, KIP-699): the broker that coordinates a group or a transactional id.

The first request begins to create the internal topic. As in Kafka, the response is COORDINATOR_NOT_AVAILABLE until the
topic exists, and the client retries.
"""

from collections.abc import Iterable
from typing import Protocol

from quorate.servers.kafka.coordinator.internal_topics import InternalTopic, partition_of
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.protocol.errors import INVALID_REQUEST_MESSAGE

GROUP = 0
TRANSACTION = 1
"""The values of ``key_type``."""
_BATCHED_FROM = 4
"""From this version on, a request has several keys."""

_MESSAGES = {
    ErrorCode.COORDINATOR_NOT_AVAILABLE: "The coordinator is not available.",
    ErrorCode.INVALID_REQUEST: INVALID_REQUEST_MESSAGE,
}
"""Kafka's error messages."""


class TopicCreator(Protocol):
    """The part of ``apis.auto_topic_creation`` that the coordinators use."""

    custom_topics: dict[str, Message]
    """CreateTopics entries, by name, for topics that do not get the default settings."""

    def create(self, names: Iterable[str]) -> None:
        """Begin to create the topics."""


class FindCoordinatorApi:
    """The FindCoordinator handler. Each coordinator adds its internal topic to ``topics``, by key type."""

    def __init__(self, image: MetadataImage, creator: TopicCreator) -> None:
        self.topics: dict[int, InternalTopic] = {}
        self._image = image
        self._creator = creator

    def add(self, key_type: int, topic: InternalTopic) -> None:
        """Register the internal topic for a key type, and the settings to create it with."""
        self.topics[key_type] = topic
        self._creator.custom_topics[topic.name] = topic.create_topics_entry()

    def handlers(self) -> dict[Api, Handler]:
        return {Api.FIND_COORDINATOR: self.find}

    def find(self, request: Request) -> None:
        message = request.message
        topic = self.topics.get(message["key_type"])
        batched = request.header.version >= _BATCHED_FROM
        rows = [
            self._row(request, topic, key) for key in (message["coordinator_keys"] if batched else [message["key"]])
        ]
        request.respond({"coordinators": rows} if batched else rows[0])
        # A request without keys has not been checked against any ACL, so it must not create the topic.
        if rows and topic is not None and topic.name not in self._image.topics:
            self.create(topic.name)

    def create(self, name: str) -> None:
        """Begin to create a coordinator's topic."""
        self._creator.create([name])

    def _row(self, request: Request, topic: InternalTopic | None, key: str) -> Message:
        row: Message = {"node_id": -1, "host": "", "port": -1}
        if request.header.version >= _BATCHED_FROM:
            row["key"] = key
        if topic is None:
            return self._failed(request, row, ErrorCode.INVALID_REQUEST)
        found = self._image.topics.get(topic.name)
        if found is not None:
            leader = self._image.brokers.get(found.partitions[partition_of(key, len(found.partitions))].leader)
            if leader is not None and not leader.fenced and request.listener in leader.listeners:
                endpoint = leader.listeners[request.listener]
                row.update(node_id=leader.id, host=endpoint.host, port=endpoint.port)
                if request.header.version < _BATCHED_FROM:
                    row["error_message"] = "NONE"
                return row
        return self._failed(request, row, ErrorCode.COORDINATOR_NOT_AVAILABLE)

    def _failed(self, request: Request, row: Message, code: ErrorCode) -> Message:
        row["error_code"] = code
        if request.header.version < _BATCHED_FROM or code == ErrorCode.INVALID_REQUEST:
            row["error_message"] = _MESSAGES[code]
        return row
