"""The rules that relate one broker setting to another. Mirrors ``KafkaConfig.validateValues``."""

from collections.abc import Callable, Iterator
from typing import Any

from quorate.servers.kafka.config.definitions import OVERRIDES, alternatives

_GROUP_TYPES = ("consumer", "share", "streams")
_RANGES = (
    *[
        (f"group.{kind}", name)
        for kind in _GROUP_TYPES
        for name in ("heartbeat.interval.ms", "session.timeout.ms", "assignment.interval.ms")
    ],
    ("group.share", "delivery.count.limit"),
    ("group.share", "partition.max.record.locks"),
    ("group.share", "record.lock.duration.ms"),
)
"""The settings PREFIX.NAME that must lie between PREFIX.min.NAME and PREFIX.max.NAME."""
_ORDERED = (
    ("replica.fetch.wait.max.ms", "replica.socket.timeout.ms", 0),
    ("replica.fetch.wait.max.ms", "replica.lag.time.max.ms", 0),
    ("log.cleaner.min.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms", 0),
    *[(f"group.{kind}.heartbeat.interval.ms", f"group.{kind}.session.timeout.ms", 1) for kind in _GROUP_TYPES],
    *[(f"{prefix}.min.{name}", f"{prefix}.max.{name}", 0) for prefix, name in _RANGES],
    *[(f"{prefix}.min.{name}", f"{prefix}.{name}", 0) for prefix, name in _RANGES],
    *[(f"{prefix}.{name}", f"{prefix}.max.{name}", 0) for prefix, name in _RANGES],
    ("group.share.max.size", "group.share.max.share.sessions", 0),
    ("group.streams.num.standby.replicas", "group.streams.max.standby.replicas", 0),
    ("group.streams.num.warmup.replicas", "group.streams.max.warmup.replicas", 0),
    ("group.streams.min.task.offset.interval.ms", "group.streams.task.offset.interval.ms", 0),
)
"""A setting, the setting that bounds it from above, and the least difference between them."""
_ORDERED_IF_LIMITED = (
    ("connection.failed.authentication.delay.ms", "connections.max.idle.ms", 1, 0),
    ("socket.request.max.bytes", "queued.max.request.bytes", 0, 1),
)
"""Like ``_ORDERED``, for upper bounds that can be turned off.

The last number is a threshold. If the second setting is below it, that setting means "unlimited" and is not checked.
"""


def violations(get: Callable[[str], Any]) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield the names of settings that contradict each other, and a message. ``get`` is ``ServerConfig.get``."""
    limited = [(lower, upper, gap) for lower, upper, gap, lowest in _ORDERED_IF_LIMITED if get(upper) >= lowest]
    for lower, upper, gap in (*_ORDERED, *limited):
        if get(lower) + gap > get(upper):
            relation = "less than" if gap else "at most"
            yield (lower, upper), f"{lower} is {get(lower)}, expected {relation} {upper} ({get(upper)})"
    if get("max.connections.per.ip") == 0 and not get(OVERRIDES):
        yield ("max.connections.per.ip", OVERRIDES), f"max.connections.per.ip can be 0 only if {OVERRIDES} is set"
    retention = next(name for name in alternatives("log.retention.ms") if get(name) is not None)
    if get(retention) == 0:
        yield (retention,), f"{retention} is 0, expected at least 1, or -1 for no limit"
    buffer, threads = "log.cleaner.dedupe.buffer.size", "log.cleaner.threads"
    if not get(threads) or get(buffer) // get(threads) <= 1 << 20:
        yield (buffer, threads), f"expected at least one cleaner thread, and more than 1 MiB of {buffer} for each"
    if "classic" not in get(name := "group.coordinator.rebalance.protocols"):
        yield (name,), f"{name} lacks classic, which cannot be disabled"
    if len(get(name := "group.share.assignors")) != 1:
        yield (name,), f"{name} has several entries, expected one"
