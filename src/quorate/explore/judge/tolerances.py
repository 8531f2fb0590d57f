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
    """A reason to excuse a difference. Users store the names of the guesses in ``accept`` and in their baselines.

    Each docstring tells users when its tolerance applies. They become docs/reference/tolerances.md.
    """

    REPEATED_MESSAGE = _PROVEN, "Copies of a Kafka record or of an idempotent call"
    """A Kafka record is repeated, or a call that has an idempotency key or the method ``PUT`` or ``DELETE``."""
    REPEATED_DELETION = _PROVEN, "Success of both copies of a DELETE request"
    """Two equal ``DELETE`` requests both succeed, and their path ends with the id of a row."""
    CACHE = _PROVEN, "Cache entries that were dropped, that fit the data, or that a later read has judged"
    """An entry of a cache that a GET fills fits the data, gives the next reader the right response, or is missing after
    mere reads. Redis keys count as a cache if the repetition of an action gets the same response with fewer queries,
    and omits only the writes to those keys."""
    LATER_DATE = _PROVEN, "The date of work that was done after the clock had advanced"
    """A date is later because the search has advanced the clock."""

    UNUSUAL_RESPONSE = _GUESSED, "A response with a status below 400 may report an error"
    """A status below 400 seems to report an error, for example because a field such as ``code`` differs."""
    FAILED_COMMAND = _GUESSED, "An action that fails without an HTTP response may report a conflict"
    """In a race, an action fails without an HTTP response, and changes nothing."""
    MIXED_RESPONSE = _GUESSED, "The response to a write may show some values of a concurrent write"
    """The response to a write has values from both serial orders."""
    LATE_DELETION = _GUESSED, "A DELETE request may report success although another request has removed its row"
    """A ``DELETE`` whose path ends with the id of a row succeeds, although a different request has removed that row."""
    REPEATED_CALL = _GUESSED, "The receiver may ignore the copy of a message that has no idempotency key"
    """A Redis publication is repeated, or after a fault a mail or a call without an idempotency key."""
    SIGNAL = _GUESSED, "A message of a script or a trigger, or a NOTIFY that an app gets, may only wake a worker"
    """A message differs that a Redis script or a PostgreSQL trigger sends, or a notification whose channel is computed
    or has an app as its listener."""
    CORRELATION_ID = _GUESSED, "Two records that differ only in a correlation id may be copies"
    """Two Kafka records differ only in a correlation id header."""
    UNREAD_CACHE = _GUESSED, "A cache entry that no later read has judged may be right"
    """A cache has another entry or TTL, which no later read shows."""
    POSSIBLE_CACHE = _GUESSED, "A key that saves a repeated request its queries may be a cache, and not its result"
    """A key that passes for a cache may be the result of a request such as a POST. That request fills it, or the key is
    missing after it and no later read judges that."""
    STALE_CACHE = _GUESSED, "After a failure, a reader may get a wrong response until the cache expires"
    """After a fault, a cache that expires within five hours is stale, or its reader gets status 5xx."""
    EXPIRING_KEY = _GUESSED, "A key that expires may be a lock, a cache or a worker's note"
    """A key with a TTL differs after a fault, may have expired during the run, or may be a worker's note."""
    SESSION = _GUESSED, "A failed action may leave a session whose key the caller has not learned"
    """A failed action leaves only a new row with a random key and an expiry."""
    BOOKKEEPING = _GUESSED, "A log, or data that even reading requests change, may not matter"
    """With recorded traffic, a log of requests differs, or a time or an expiring key that even reading requests
    change."""
    NEARBY_TIME = _GUESSED, "A generated time may differ by up to half an hour, as after a delayed retry"
    """A generated time is up to 30 minutes further from the time of its run than in the serial run."""
    PUSH_ORDER = _GUESSED, "The order of a Redis list that no action rearranges may not matter"
    """A Redis list has the right members in another order, and no fault-free action moves its members."""
    ACCESS_TIME = _GUESSED, "A failed action may change the time of the last access"
    """A failed action leaves only a new timestamp."""
    ATTEMPTS = _GUESSED, "A job may keep a record of its attempts"
    """After a fault, a new job differs in a column with a name such as ``attempts``."""
    MERGED_JOBS = _GUESSED, "Jobs that wait for a worker at the same time may be merged or skipped"
    """A race leaves the data that also results if the workers begin only after both actions, as when one job replaces
    the other."""
    QUEUE = _GUESSED, "Data that idle workers poll may belong to their queue, and all other data is right"
    """New entries differ in data that idle workers poll, or in a table with a foreign key to it, while the job's other
    writes are right. In a race of two actions, a library must write that data too."""
    LIBRARY = (
        _GUESSED,
        "Data that only a library or a timer writes may be a session or a log, and other data is right",
    )
    """One of the following holds, and all other data is right:

    - Data differs whose writes never have a frame of your project, such as a session or a log.
    - A value or a stream differs that only a library's Redis scripts write.
    - After a run that differs only in a queue's or a library's data, a later timer writes data that no fault-free run
      changes.
    - A job's row differs only in the columns that its paused worker's heartbeat has set.
    - After a long pause or a late request, data differs that a fault-free run changes too if it lasts as long, unless
      it is doubled.
    """

    def __init__(self, is_proven: bool, reason: str) -> None:
        self.is_proven = is_proven
        self.reason = reason


class Excuse(NamedTuple):
    """A difference, and the tolerance that allows it."""

    tolerance: Tolerance
    change: Change
