"""The commands that the relay's core gives to its driver, and their results. Times are nanoseconds."""

from collections.abc import Sequence
from enum import Enum, auto
from typing import NamedTuple

Key = tuple[str, str]
"""An aggregate type and an aggregate id. The core calls the type "topic"."""


class Row(NamedTuple):
    """A row of the outbox. ``size`` counts the bytes of the payload and the headers."""

    number: int
    id: str
    key: Key
    size: int
    type: str = ""
    payload: bytes | None = None
    traceparent: str | None = None
    tracestate: str | None = None
    headers: str | None = None
    error: str | None = None


# ---- The database


class Read(NamedTuple):
    """Read the committed events of a lane, with the lowest numbers first, from one snapshot."""

    path: tuple[str, ...]
    """The prefix that the events' keys must have: ``()``, ``(topic,)`` or ``(topic, aggregate_id)``."""
    excluded: Sequence[str]
    """The values that the key's next part must not have."""
    after: int
    until: int | None
    limit: int
    horizon: int
    """No new event can appear up to this number, so this range may be scanned with several separate queries."""


class Page(NamedTuple):
    """The result of ``Read``."""

    events: Sequence[Row]
    more: bool
    """True if a limit may have cut the page short."""
    source: str | None
    """Identifies the server and the table that have assigned the numbers. None if there are no events."""
    can_long_poll: bool = False
    """True if the page is empty, and the database supports ``LongPoll``."""


class LongPoll(NamedTuple):
    """Wait in the database until it has a committed event with a number above ``after``, or until the timeout.

    It only replaces the pause before a ``Read``, so it has no result, and no guarantee depends on it.
    """

    after: int
    timeout: int


class Survey(NamedTuple):
    """List the transactions that may still commit a number in ``after`` < n <= ``until``, and find the last number."""

    after: int
    until: int
    last: int
    """The highest number that is known."""


class SurveyResult(NamedTuple):
    """The result of ``Survey``."""

    writers: frozenset[str]
    last: int
    source: str


class TakeLease(NamedTuple):
    """Take or renew the lease, unless another relay holds it."""

    duration: int


class Delete(NamedTuple):
    """Delete events that Kafka has acknowledged."""

    events: Sequence[Row]


class RecordError(NamedTuple):
    """Store the error of events, for the operator."""

    events: Sequence[Row]
    error: str


# ---- Kafka


class Route(Enum):
    """Selects the Kafka connections that carry a series.

    A broker handles the requests of one connection in order, so a slow request delays all later ones.
    """

    SHARED = auto()
    QUARANTINE = auto()
    """Separate connections for a topic that has recently been slow or has failed."""
    UNBATCHED = auto()
    """Sends each event in its own batch. It is used after Kafka has refused a whole batch because of one record."""


class Series(NamedTuple):
    """Consecutive events of one key. Kafka must not store one of them unless it has stored all earlier ones."""

    events: Sequence[Row]
    route: Route


class Failure(NamedTuple):
    """The reason why an event has no acknowledgment. Kafka may have stored it, or may still do so."""

    text: str
    batch_refused: bool = False
    """True if the cause is the size of the event's batch, or one of its records."""


class SeriesOutcome(NamedTuple):
    """The result of sending a series. ``failure`` describes the first event that was not acknowledged."""

    events: Sequence[Row]
    acknowledged: int
    failure: Failure | None


class Wait(NamedTuple):
    """Wait until a series ends, or until this time."""

    until: int


Command = Read | LongPoll | Survey | TakeLease | Delete | RecordError | Wait
