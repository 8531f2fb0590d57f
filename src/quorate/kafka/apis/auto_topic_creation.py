"""Creates topics on first use: those named in a Metadata request, and the internal topics.

Mirrors Kafka's ``AutoTopicCreationManager``. Kafka first responds with an error, and the client retries. Quorate delays
the response until the topic exists.
"""

from collections.abc import Callable, Iterable
from logging import getLogger
from typing import Final

from quorate.common.environment import MILLISECOND
from quorate.kafka.config.server import ServerConfig
from quorate.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.kafka.metadata.interfaces import MetadataSource
from quorate.kafka.network.purgatory import Purgatory
from quorate.kafka.protocol import Api, ErrorCode, KafkaError, Message

log = getLogger(__name__)

TIMEOUT: Final = 3_000 * MILLISECOND
"""The longest time that a client waits for its topics."""
_REPLICAS_MAX: Final = 0x7FFF
_CREATED: Final = (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS)
"""The results that count as success. Another client may have created the topic in the meantime."""


class _DelayedCreation:
    """An operation in the purgatory: a client that waits for topics."""

    __slots__ = ("_callback", "completed", "names")

    def __init__(self, names: set[str], callback: Callable[[], None]) -> None:
        self.names = names
        """The topics to wait for, without those whose creation has failed."""
        self.completed = False
        self._callback = callback

    def on_expiration(self) -> None:
        self.completed = True
        self._callback()


class AutoTopicCreationManager:
    """Sends CreateTopics, and waits for the topics. It must get metadata changes after the users of a new topic."""

    def __init__(self, config: ServerConfig, metadata: MetadataSource, deadlines: Purgatory) -> None:
        self._default: Message = {
            "num_partitions": config.values.get("num.partitions", -1),
            "replication_factor": min(config.values.get("default.replication.factor", -1), _REPLICAS_MAX),
            "assignments": [],
            "configs": [],
        }
        """The entry of other topics. As in Kafka, the controller's defaults apply unless this broker sets its own."""
        self.custom_topics: dict[str, Message] = {}
        """CreateTopics entries, by name, for topics that do not get the default settings."""
        self._image = metadata.image
        self._controllers = metadata.controllers
        self._deadlines = deadlines
        self._waiting: list[_DelayedCreation] = []
        self._in_flight: set[str] = set()

    def create(self, names: Iterable[str], callback: Callable[[], None]) -> None:
        """Create topics. ``callback`` is called when all that can be created exist, or after the timeout."""
        waiting = _DelayedCreation(set(names), callback)
        self._waiting.append(waiting)
        self._deadlines.add(TIMEOUT, waiting)
        new_topics = sorted(waiting.names - self._in_flight)
        if not new_topics:
            return
        self._in_flight.update(new_topics)

        def created(response: Message | KafkaError) -> None:
            self._in_flight.difference_update(new_topics)
            if isinstance(response, KafkaError):
                log.warning("cannot create topic %s: %s", ", ".join(new_topics), response)
                failed = set(new_topics)
            else:
                failed = {row["name"] for row in response["topics"] if row["error_code"] not in _CREATED}
                for row in response["topics"]:
                    if row["name"] in failed:
                        log.info("cannot create topic %s: %s", row["name"], row["error_message"])
            for each in self._waiting:
                each.names -= failed
            self._complete_ready()

        topics = [self.custom_topics.get(name) or {"name": name, **self._default} for name in new_topics]
        message = {"topics": topics, "timeout_ms": TIMEOUT // MILLISECOND, "validate_only": False}
        self._controllers.request(Api.CREATE_TOPICS, message, created, TIMEOUT)

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if self._waiting and (delta.topics or delta.is_snapshot):
            self._complete_ready()

    def _complete_ready(self) -> None:
        """Complete the operations whose topics exist."""
        waiting, self._waiting = self._waiting, []
        for each in waiting:
            if each.completed:
                continue
            if each.names <= self._image.topics.keys():
                each.on_expiration()
            else:
                self._waiting.append(each)
