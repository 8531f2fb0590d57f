"""The table of all reasons for which a run may differ from a fault-free run without being a finding.

A tolerance is *proven* if the application's own fault-free runs or the contract of a protocol show that the difference
is harmless. Any other is a *guess*, and a run that needs one is a doubt. ``comparison`` decides where each applies.

Prior art: Elle, whose verdict is valid, invalid or unknown (Kingsbury and Alvaro, 2020).
"""

from enum import Enum
from typing import Final, NamedTuple

from quorate.explore.common.data import Change

_PROVEN: Final = True
_GUESSED: Final = False


class Tolerance(Enum):
    """A reason to excuse a difference. Users store the names of the guesses in ``accept`` and in their baselines."""

    REPEATED_MESSAGE = _PROVEN, "Copies of a Kafka record or of an idempotent call"
    REPEATED_DELETION = _PROVEN, "Success of both copies of a DELETE request"
    CACHE = _PROVEN, "Cache entries that were dropped, that fit the data, or that a later read has judged"
    LATER_DATE = _PROVEN, "The date of work that was done after the clock had advanced"

    UNUSUAL_RESPONSE = _GUESSED, "A response with a status below 400 may report an error"
    FAILED_COMMAND = _GUESSED, "An action that fails without an HTTP response may report a conflict"
    MIXED_RESPONSE = _GUESSED, "The response to a write may show some values of a concurrent write"
    LATE_DELETION = _GUESSED, "A DELETE request may report success although another request has removed its row"
    REPEATED_CALL = _GUESSED, "The receiver may ignore the copy of a message that has no idempotency key"
    SIGNAL = _GUESSED, "A message of a script or a trigger, or a NOTIFY that an app gets, may only wake a worker"
    CORRELATION_ID = _GUESSED, "Two records that differ only in a correlation id may be copies"
    UNREAD_CACHE = _GUESSED, "A cache entry that no later read has judged may be right"
    POSSIBLE_CACHE = _GUESSED, "A key that saves a repeated request its queries may be a cache, and not its result"
    STALE_CACHE = _GUESSED, "After a failure, a reader may get a wrong response until the cache expires"
    EXPIRING_KEY = _GUESSED, "A key that expires may be a lock, a cache or a worker's note"
    SESSION = _GUESSED, "A failed action may leave a session whose key the caller has not learned"
    BOOKKEEPING = _GUESSED, "A log, or data that even reading requests change, may not matter"
    NEARBY_TIME = _GUESSED, "A generated time may differ by up to half an hour, as after a delayed retry"
    PUSH_ORDER = _GUESSED, "The order of a Redis list that no action rearranges may not matter"
    ACCESS_TIME = _GUESSED, "A failed action may change the time of the last access"
    ATTEMPTS = _GUESSED, "A job may keep a record of its attempts"
    MERGED_JOBS = _GUESSED, "Jobs that wait for a worker at the same time may be merged or skipped"
    QUEUE = _GUESSED, "Data that idle workers poll may belong to their queue, and all other data is right"
    LIBRARY = (
        _GUESSED,
        "Data that only a library or a timer writes may be a session or a log, and other data is right",
    )

    def __init__(self, is_proven: bool, reason: str) -> None:
        self.is_proven = is_proven
        self.reason = reason


class Excuse(NamedTuple):
    """A difference, and the tolerance that allows it."""

    tolerance: Tolerance
    change: Change
