"""Creates topics on first use: those named in a Metadata request, and the internal topics.

Mirrors Kafka's ``AutoTopicCreationManager``. The request that causes a creation gets an error, and the client retries.
"""

from collections.abc import Iterable
from logging import getLogger
from typing import Final

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.metadata.interfaces import ControllerClient
from quorate.servers.kafka.network.request import Request
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message

log = getLogger(__name__)

TIMEOUT: Final = 3 * SECOND
"""How long to wait for the controller's response. After that, a client's retry starts another attempt."""
_REPLICAS_MAX: Final = 0x7FFF
_CREATED: Final = (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS)
"""The results that count as success. Another client may have created the topic in the meantime."""


class AutoTopicCreationManager:
    """Sends CreateTopics to the controller, with at most one request in flight for each topic."""

    def __init__(self, config: ServerConfig, controllers: ControllerClient) -> None:
        self._default: Message = {
            "num_partitions": config.values.get("num.partitions", -1),
            "replication_factor": min(config.values.get("default.replication.factor", -1), _REPLICAS_MAX),
            "assignments": [],
            "configs": [],
        }
        """The CreateTopics entry for topics that are not in ``custom_topics``.

        As in Kafka, the controller's defaults apply unless this broker sets its own.
        """
        self.custom_topics: dict[str, Message] = {}
        """CreateTopics entries, by name, for topics that do not get the default settings."""
        self._controllers = controllers
        self._in_flight: set[str] = set()

    def create(self, names: Iterable[str], client: Request | None = None) -> None:
        """Begin to create topics. A failure is only logged.

        The request uses the permissions of ``client``, or those of the broker if there is no client.
        """
        new_topics = sorted(set(names) - self._in_flight)
        if not new_topics:
            return
        self._in_flight.update(new_topics)

        def created(response: Message | KafkaError) -> None:
            self._in_flight.difference_update(new_topics)
            if isinstance(response, KafkaError):
                log.warning("cannot create topic %s: %s", ", ".join(new_topics), response)
                return
            for row in response["topics"]:
                if row["error_code"] == ErrorCode.TOPIC_AUTHORIZATION_FAILED and client is None:
                    log.warning("cannot create topic %s: add this broker's principal to super.users", row["name"])
                elif row["error_code"] not in _CREATED:
                    log.info("cannot create topic %s: %s", row["name"], row["error_message"])

        topics = [self.custom_topics.get(name) or {"name": name, **self._default} for name in new_topics]
        message = {"topics": topics, "timeout_ms": TIMEOUT // MILLISECOND, "validate_only": False}
        self._controllers.request(Api.CREATE_TOPICS, message, created, TIMEOUT, client.identity if client else None)
