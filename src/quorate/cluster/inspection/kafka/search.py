"""Searches a topic's records. Kafka has no index of keys or values, so this is a scan in bounded steps."""

import asyncio
import math
from collections.abc import Callable
from contextlib import aclosing
from typing import Final

from quorate.cluster.inspection.kafka.consumer import Consumer
from quorate.cluster.inspection.kafka.model import Record, SearchResult
from quorate.common.time_units import SECOND

_RECORDS_MAX: Final = 100_000
_TIME_MAX: Final = 3 * SECOND
"""The limits of one step."""


async def scan(consumer: Consumer, matches: Callable[[Record], bool], limit: int, max_bytes: int) -> SearchResult:
    """Read from the consumer's position until its end or a limit. See ``KafkaClient.search``."""
    loop = asyncio.get_running_loop()
    deadline = math.inf
    found: list[Record] = []
    positions: dict[int, int] = {}
    scanned = size = 0
    async with aclosing(consumer.existing()) as chunks:
        async for chunk in chunks:
            late = loop.time() > deadline
            if late and not chunk:
                return SearchResult(found, scanned, positions, consumer.remaining(positions), None)
            for record in chunk:
                if late or scanned == _RECORDS_MAX or len(found) == limit or size >= max_bytes:
                    return SearchResult(found, scanned, positions, consumer.remaining(positions), record.timestamp)
                scanned += 1
                positions[record.partition] = record.offset + 1
                if matches(record):
                    found.append(record)
                    size += record.size
            positions |= consumer.passed
            # Start the time limit only after the first progress. Each step begins by fetching from all partitions,
            # which could use up the whole time if the topic has many.
            if positions:
                deadline = min(deadline, loop.time() + _TIME_MAX / SECOND)
            # Yield to the event loop, so that other tasks need not wait for all the chunks of one Fetch.
            await asyncio.sleep(0)
    return SearchResult(found, scanned, positions, 0, None)
