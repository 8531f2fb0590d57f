"""The intervals and limits of a log directory's background jobs."""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

_DEDUPE_BUFFER_MAX: Final = 1 << 31
"""Kafka's limit for one offset map, in bytes."""
_LOAD_FACTOR_MAX: Final = 0.99
"""The maximum load factor of an offset map. A search in a fuller hash table takes too many probes."""


class Schedule(NamedTuple):
    """Intervals in milliseconds, with Kafka's defaults. ``schedule_of`` shows the broker setting for each field."""

    initial_delay: int = 30_000
    """The delay before the first run of retention and of the cleaner."""
    retention: int = 300_000
    cleaner_backoff: int = 15_000
    dedupe_buffer: int = 128 << 20
    """The directory's share of the memory for the cleaner's offset maps, in bytes."""
    dedupe_load_factor: float = 0.9
    high_watermarks: int = 5_000
    recovery_points: int = 60_000
    start_offsets: int = 60_000
    producer_check: int = 600_000
    producer_expiration: int = 86_400_000
    scrub_interval: int = 3_600_000
    """The pause between two passes of the scrubber."""
    scrub_rate: int = 4 << 20
    """The scrubber's read rate in bytes per second. 0 disables the scrubber."""
    recovery_bytes: int = 2 << 30
    """The directory's share of the limit on the recovery work after a crash, in the unit of ``recovery_cost``."""
    safeguards: bool = True
    """False if the state of producers is retained and checked exactly as in Kafka."""


def schedule_of(get: Callable[[str], Any], directories: int) -> Schedule:
    """Return the schedule for each of a broker's log directories. ``get`` is ``ServerConfig.get``."""
    return Schedule(
        initial_delay=get("log.initial.task.delay.ms"),
        retention=get("log.retention.check.interval.ms"),
        dedupe_buffer=min(get("log.cleaner.dedupe.buffer.size") // directories, _DEDUPE_BUFFER_MAX),
        dedupe_load_factor=min(max(0.0, get("log.cleaner.io.buffer.load.factor")), _LOAD_FACTOR_MAX),
        # Kafka allows 0 for these four intervals, but 0 would cause a busy loop here.
        cleaner_backoff=max(1, get("log.cleaner.backoff.ms")),
        high_watermarks=max(1, get("replica.high.watermark.checkpoint.interval.ms")),
        recovery_points=max(1, get("log.flush.offset.checkpoint.interval.ms")),
        start_offsets=max(1, get("log.flush.start.offset.checkpoint.interval.ms")),
        producer_check=get("producer.id.expiration.check.interval.ms"),
        producer_expiration=get("producer.id.expiration.ms"),
        scrub_interval=get("quorate.log.scrub.interval.ms"),
        scrub_rate=get("quorate.log.scrub.bytes.per.second"),
        recovery_bytes=get("quorate.log.recovery.max.bytes") // directories,
        safeguards=get("quorate.safeguards"),
    )


DEFAULT_SCHEDULE = Schedule()
