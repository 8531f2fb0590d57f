"""A member of a consumer group, whose offsets move only past finished events."""

import json
import logging
from collections.abc import Mapping, Sequence
from typing import Any, Final

from quorate.common.extras import importing
from quorate.errors import UsageError

log = logging.getLogger(__name__)

Partition = tuple[str, int]

_DEFAULTS: Final = {
    "auto.commit.interval.ms": 1000,
    "client.id": "quorate-consumer",
    "logger": log,
    "statistics.interval.ms": 2000,
    # By default, librdkafka finds a new topic or partition only after five minutes.
    "topic.metadata.refresh.interval.ms": 5000,
    # Keep the usual maximum age. librdkafka would otherwise derive a shorter one from the refresh interval above.
    "metadata.max.age.ms": 900_000,
}
_FIXED: Final = {
    # Otherwise a restart before the first commit would skip events.
    "auto.offset.reset": "earliest",
    # librdkafka commits only the offsets that we store: regularly, before a rebalance, and when it closes.
    "enable.auto.commit": True,
    "enable.auto.offset.store": False,
    "enable.partition.eof": False,
    "isolation.level": "read_committed",
}
_RESERVED: Final = ("auto.commit.enable", "default.topic.config", "offset.store.method", "stats_cb")
_FATAL: Final = ("_BAD_COMPRESSION", "_BAD_MSG", "_FATAL", "_NOT_IMPLEMENTED")
"""The errors that stop the consumer. Otherwise librdkafka could skip a batch that it cannot read."""


def checked_settings(kafka: str | Mapping[str, Any], group: str) -> dict[str, Any]:
    """Return librdkafka's settings. Raises UsageError if one could lose events."""
    settings = {"bootstrap.servers": kafka} if isinstance(kafka, str) else kafka
    fixed = {**_FIXED, "group.id": group}
    for name, value in settings.items():
        plain = name.removeprefix("topic.")
        if plain in _RESERVED or (plain in fixed and value not in (fixed[plain], str(fixed[plain]).lower())):
            raise UsageError(f"the consumer manages the setting {name} itself, expected it to be absent")
    if not settings.get("bootstrap.servers"):
        raise UsageError("the consumer needs Kafka's address, in the setting bootstrap.servers")
    return {**_DEFAULTS, **settings, **fixed}


class Subscription:
    """A consumer of confluent-kafka, for one thread at a time. Raises UsageError if a setting is invalid.

    Attributes:
        paused: The partitions that wait for a retry. A rebalance removes those that it revokes.
        is_connected: False while the group's coordinator is unreachable.
    """

    def __init__(self, settings: Mapping[str, Any], topics: Sequence[str]) -> None:
        with importing("outbox", "the outbox's consumer"):
            from confluent_kafka import Consumer, KafkaException, TopicPartition
        self._exception, self._partition = KafkaException, TopicPartition
        self.paused: set[Partition] = set()
        self.is_connected = True
        try:
            self._consumer = Consumer({**settings, "stats_cb": self._on_statistics})
        except KafkaException as error:
            raise UsageError(f"the consumer's settings are invalid: {error.args[0].str()}") from None
        self._consumer.subscribe(list(topics), on_revoke=self._on_revoke)

    def close(self) -> None:
        self._consumer.close()

    def poll(self, seconds: float) -> Any:
        """Return the next message, or None. Raises KafkaException if the consumer cannot go on."""
        message = self._consumer.poll(seconds)
        if message is None or (error := message.error()) is None:
            return message
        if error.fatal() or error.name() in _FATAL:
            raise self._exception(error)
        log.warning("%s", error.str())
        return None

    def pause(self, message: Any) -> None:
        """Pause the partition of ``message``, so that its later messages are held back."""
        if (partition := partition_of(message)) not in self.paused:
            self._consumer.pause([self._partition(*partition)])
            self.paused.add(partition)

    def finish(self, message: Any) -> None:
        """Move the offset past a message. The call does not block."""
        self._consumer.store_offsets(message)

    def resume(self, partition: Partition) -> None:
        if partition in self.paused:
            self._consumer.resume([self._partition(*partition)])
            self.paused.remove(partition)

    def _on_revoke(self, _: object, partitions: Sequence[Any]) -> None:
        # Resume the revoked partitions, because librdkafka would keep them paused when they are assigned again.
        for one in partitions:
            self.resume((one.topic, one.partition))

    def _on_statistics(self, text: str) -> None:
        self.is_connected = json.loads(text)["cgrp"]["state"] == "up"


def partition_of(message: Any) -> Partition:
    return message.topic(), message.partition()
