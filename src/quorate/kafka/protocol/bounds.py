"""The bound on offsets that other brokers send (docs/decisions/0025).

A log that took an offset near the greatest possible one could take no more records. The bound leaves half of all offsets free.
It follows the clock, so that a log that was lied to up to the bound goes on from there. It is so high because a producer's batch may count 2**31 records.
"""

from collections.abc import Callable
from typing import Final

from quorate.kafka.protocol.errors import ErrorCode, KafkaError

_LEAST: Final = 1 << 62
_PER_MILLISECOND: Final = 1 << 16


def check_offset(what: str, offset: int, lowest: int, wall_ms: Callable[[], int]) -> None:
    """Raises KafkaError INVALID_RECORD unless ``offset`` is from ``lowest`` to the bound. ``what`` names it in the text."""
    if lowest <= offset <= _LEAST:
        return
    highest = _LEAST + max(wall_ms(), 0) * _PER_MILLISECOND
    if not lowest <= offset <= highest:
        raise KafkaError(ErrorCode.INVALID_RECORD, f"invalid {what} {offset}, expected {lowest} to {highest}")
