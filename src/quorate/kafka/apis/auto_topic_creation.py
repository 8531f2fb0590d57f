"""Topics that are made because a client asks for them: those of a Metadata request, and the brokers' own, at their first use.

Kafka answers such a request with an error at first, and the client asks again. Ours answers when the topic is there.
"""

from collections.abc import Callable, Iterable
from logging import getLogger
from typing import Final

from quorate.common.environment import MILLISECOND
from quorate.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.kafka.metadata.interfaces import MetadataSource
from quorate.kafka.network.purgatory import Purgatory
from quorate.kafka.protocol import Api, ErrorCode, KafkaError, Message

log = getLogger(__name__)

TIMEOUT: Final = 3_000 * MILLISECOND
"""For so long a client waits for its topics."""
_CREATED: Final = (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS)
"""Made by another client in the meantime is as good as made by us."""


class _DelayedCreation:
    """A client that waits for topics. A deadlines.Waiting."""

    __slots__ = ("_then", "completed", "names")

    def __init__(self, names: set[str], then: Callable[[], None]) -> None:
        self.names = names
        """Those that are not in the image yet, and may come."""
        self.completed = False
        self._then = then

    def on_expiration(self) -> None:
        self.completed = True
        self._then()


class AutoTopicCreationManager:
    """A controller.MetadataListener, to be told after those that do something with a new topic."""

    def __init__(self, metadata: MetadataSource, deadlines: Purgatory) -> None:
        self.custom_topics: dict[str, Message] = {}
        """Rows of CreateTopics, by name, for topics that are not made with the default settings."""
        self._image = metadata.image
        self._controllers = metadata.controllers
        self._deadlines = deadlines
        self._waiting: list[_DelayedCreation] = []
        self._in_flight: set[str] = set()

    def create(self, names: Iterable[str], then: Callable[[], None]) -> None:
        """Make topics. ``then`` is called when those are there that can be made, or when that takes too long."""
        waiting = _DelayedCreation(set(names), then)
        self._waiting.append(waiting)
        self._deadlines.add(TIMEOUT, waiting)
        wanted = sorted(waiting.names - self._in_flight)
        if not wanted:
            return
        self._in_flight.update(wanted)

        def created(response: Message | KafkaError) -> None:
            self._in_flight.difference_update(wanted)
            if isinstance(response, KafkaError):
                log.warning("%s cannot be made: %s", ", ".join(wanted), response)
                failed = set(wanted)
            else:
                failed = {row["name"] for row in response["topics"] if row["error_code"] not in _CREATED}
                for row in response["topics"]:
                    if row["name"] in failed:
                        log.info("%s cannot be made: %s", row["name"], row["error_message"])
            for each in self._waiting:
                each.names -= failed
            self._complete_ready()

        default: Message = {"num_partitions": -1, "replication_factor": -1, "assignments": [], "configs": []}
        topics = [self.custom_topics.get(name) or {"name": name, **default} for name in wanted]
        message = {"topics": topics, "timeout_ms": TIMEOUT // MILLISECOND, "validate_only": False}
        self._controllers.request(Api.CREATE_TOPICS, message, created, TIMEOUT)

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if self._waiting and (delta.topics or delta.is_snapshot):
            self._complete_ready()

    def _complete_ready(self) -> None:
        """Tell those who need not wait any more."""
        waiting, self._waiting = self._waiting, []
        for each in waiting:
            if each.completed:
                continue
            if each.names <= self._image.topics.keys():
                each.on_expiration()
            else:
                self._waiting.append(each)
