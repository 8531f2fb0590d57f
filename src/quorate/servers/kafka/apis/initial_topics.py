"""Creates the topics that are listed in ``KAFKA_CREATE_TOPICS``, a variable of some container images."""

from collections.abc import Callable, Iterable
from logging import getLogger

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.config.server import InitialTopic
from quorate.servers.kafka.metadata.interfaces import ControllerClient
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.timings import CONTROLLER_TIMEOUT

log = getLogger(__name__)

_RETRY_BACKOFF = 250 * MILLISECOND
_TEMPORARY = (ErrorCode.INVALID_REPLICATION_FACTOR, ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NOT_CONTROLLER)


class InitialTopicCreator:
    """Creates the topics that do not exist. A topic with more replicas than there are brokers waits for more brokers.

    ``done`` is called when the controller has created or refused the last topic. It is never called if ``topics`` is
    empty.
    """

    def __init__(
        self, env: Environment, controllers: ControllerClient, topics: Iterable[InitialTopic], done: Callable[[], None]
    ) -> None:
        self._done = done
        self._env = env
        self._controllers = controllers
        self._pending = {topic.name: topic for topic in topics}
        self._reported: set[str] = set()
        self._started = False
        self._timer: Timer | None = None

    def start(self) -> None:
        """Begin to create the topics. Call this once the broker serves requests. Later calls have no effect."""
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
        if not self._pending:
            return  # ``stop`` has been called.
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
        else:
            self._done()


def _entry(topic: InitialTopic) -> Message:
    return {
        "name": topic.name,
        "num_partitions": topic.partitions,
        "replication_factor": topic.replicas,
        "assignments": [],
        "configs": [{"name": "cleanup.policy", "value": topic.cleanup_policy}] if topic.cleanup_policy else [],
    }
