"""The upper bound on offsets received from other brokers.

A log that accepted an offset near the maximum could not append any more records. The bound leaves half of all offsets
free. The bound grows with the wall clock, so a log can continue even after a faulty peer has pushed it to the bound.
The bound is this high because one producer batch may claim 2**31 records.
"""

from collections.abc import Callable
from typing import Final

from quorate.servers.kafka.protocol.errors import ErrorCode, KafkaError

BASE_BOUND: Final = 1 << 62
"""Offsets up to this one are within the bound at any time."""
_GROWTH_PER_MS: Final = 1 << 16


def check_offset(what: str, offset: int, lowest: int, wall_ms: Callable[[], int]) -> None:
    """Raise KafkaError (INVALID_RECORD) unless ``offset`` is between ``lowest`` and the bound.

    ``what`` names the offset in the error message.
    """
    if lowest <= offset <= BASE_BOUND:
        return
    highest = BASE_BOUND + max(wall_ms(), 0) * _GROWTH_PER_MS
    if not lowest <= offset <= highest:
        raise KafkaError(ErrorCode.INVALID_RECORD, f"invalid {what} {offset}, expected {lowest} to {highest}")
