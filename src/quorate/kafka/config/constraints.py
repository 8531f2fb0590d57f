"""The rules that relate one broker setting to another. Mirrors ``KafkaConfig.validateValues``."""

from collections.abc import Callable, Iterator
from typing import Any

from quorate.kafka.config.definitions import OVERRIDES

_ORDERED = (
    ("replica.fetch.wait.max.ms", "replica.socket.timeout.ms", 0),
    ("replica.fetch.wait.max.ms", "replica.lag.time.max.ms", 0),
    ("group.consumer.heartbeat.interval.ms", "group.consumer.session.timeout.ms", 1),
    ("group.consumer.min.heartbeat.interval.ms", "group.consumer.max.heartbeat.interval.ms", 0),
    ("group.consumer.min.session.timeout.ms", "group.consumer.max.session.timeout.ms", 0),
)
"""A setting, the setting that bounds it from above, and the least difference between them."""


def violations(get: Callable[[str], Any]) -> Iterator[tuple[tuple[str, str], str]]:
    """Yield the names of two settings that contradict each other, and a message. ``get`` is ``ServerConfig.get``."""
    for lower, upper, gap in _ORDERED:
        if get(lower) + gap > get(upper):
            relation = "less than" if gap else "at most"
            yield (lower, upper), f"{lower} is {get(lower)}, expected {relation} {upper} ({get(upper)})"
    if get("max.connections.per.ip") == 0 and not get(OVERRIDES):
        yield ("max.connections.per.ip", OVERRIDES), f"max.connections.per.ip can be 0 only if {OVERRIDES} is set"
