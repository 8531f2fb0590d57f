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

PATIENCE: Final = 3_000 * MILLISECOND
"""For so long a client waits for its topics."""
_MADE: Final = (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS)
"""Made by another client in the meantime is as good as made by us."""


class _Waiting:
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


class Creator:
    """A controller.MetadataListener, to be told after those that do something with a new topic."""

    def __init__(self, metadata: MetadataSource, deadlines: Purgatory) -> None:
        self.special: dict[str, Message] = {}
        """Rows of CreateTopics, by name, for topics that are not made with the default settings."""
        self._image = metadata.image
        self._controllers = metadata.controllers
        self._deadlines = deadlines
        self._waiting: list[_Waiting] = []
        self._under_way: set[str] = set()

    def create(self, names: Iterable[str], then: Callable[[], None]) -> None:
        """Make topics. ``then`` is called when those are there that can be made, or when that takes too long."""
        waiting = _Waiting(set(names), then)
        self._waiting.append(waiting)
        self._deadlines.add(PATIENCE, waiting)
        wanted = sorted(waiting.names - self._under_way)
        if not wanted:
            return
        self._under_way.update(wanted)

        def created(answer: Message | KafkaError) -> None:
            self._under_way.difference_update(wanted)
            if isinstance(answer, KafkaError):
                log.warning("%s cannot be made: %s", ", ".join(wanted), answer)
                failed = set(wanted)
            else:
                failed = {row["name"] for row in answer["topics"] if row["error_code"] not in _MADE}
                for row in answer["topics"]:
                    if row["name"] in failed:
                        log.info("%s cannot be made: %s", row["name"], row["error_message"])
            for each in self._waiting:
                each.names -= failed
            self._look()

        default: Message = {"num_partitions": -1, "replication_factor": -1, "assignments": [], "configs": []}
        topics = [self.special.get(name) or {"name": name, **default} for name in wanted]
        message = {"topics": topics, "timeout_ms": PATIENCE // MILLISECOND, "validate_only": False}
        self._controllers.request(Api.CREATE_TOPICS, message, created, PATIENCE)

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if self._waiting and (delta.topics or delta.is_snapshot):
            self._look()

    def _look(self) -> None:
        """Tell those who need not wait any more."""
        waiting, self._waiting = self._waiting, []
        for each in waiting:
            if each.completed:
                continue
            if each.names <= self._image.topics.keys():
                each.on_expiration()
            else:
                self._waiting.append(each)
