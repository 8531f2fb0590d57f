"""The data that a run leaves behind, in one form for all services, and the ways in which it can differ."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from functools import cached_property
from itertools import chain
from typing import Any, Final, NamedTuple

FIRST_NEW_ID: Final = 900_000_000
"""The lowest value to which the search advances SQL sequences.

Each sequence gets its own range above this value, so a generated id can be recognised wherever it occurs.
"""
NEW_ID: Final = "<id>"
TIME: Final = "<time>"
RANDOM: Final = "<random>"
EXPIRES: Final = "(expires)"
"""The field that a Redis key has if it has a TTL."""
SIGNAL: Final = "(signal)"
"""The field that a publication has if it may only wake a worker, which would also find its work without it."""


class EntryKind(Enum):
    """The kinds of entries. The value is the noun in reports."""

    ROW = "row"
    KEY = "Redis key"
    ZNODE = "znode"
    CONSUL_KEY = "Consul key"
    RECORD = "record"
    PUBLICATION = "publication"
    CALL = "HTTP call"
    MAIL = "outgoing"
    RESPONSE = "HTTP"

    @property
    def is_message(self) -> bool:
        """Whether the entry is sent, not stored. A receiver must expect to get a message more than once."""
        return self in (EntryKind.RECORD, EntryKind.PUBLICATION, EntryKind.CALL, EntryKind.MAIL)


@dataclass(frozen=True)
class DataEntry:
    """A row, a key, a member of a collection, a znode, a message or a response."""

    kind: EntryKind
    resource: str
    """The table, key, path, topic or channel, or the method and path of a call."""
    fields: Mapping[str, str]
    """The value of each column, as text. Payloads are split into fields with names such as ``value.order.id``."""
    identity: tuple[str, ...] = ()
    """The fields that say which entry this is: a primary key, or an idempotency key."""
    ttl: float | None = field(default=None, compare=False)
    """The seconds until a Redis key expires, if it does."""
    prefix: str = field(default="", compare=False)
    """The part of ``resource`` that names the server or database. It is empty for the first one of each kind."""
    is_context: bool = field(default=False, compare=False)
    """Whether this unchanged row of a large table is included only because another run has changed it."""
    is_ordered: bool = field(default=False, compare=False)
    """Whether this is a member of a list. The data has the members in their order."""

    def __hash__(self) -> int:
        return self._hash

    @cached_property
    def _hash(self) -> int:
        return hash((self.kind, self.resource, frozenset(self.fields.items())))


class LiveData(Sequence[DataEntry]):
    """The data at one moment, if it has a large table, of which only some rows are shown.

    When a later run changes a further row of that table, this data shows the row too, as it was at this moment. So any
    two readings can be compared, but a copy of one can be compared only until the next run.
    """

    def __init__(self, parts: Sequence[Iterable[DataEntry]]) -> None:
        self._parts = parts

    def __iter__(self) -> Iterator[DataEntry]:
        return chain.from_iterable(self._parts)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __getitem__(self, index: Any) -> Any:
        return [*self][index]

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Sequence) and [*self] == [*other]


def joined(parts: Sequence[Iterable[DataEntry]]) -> Sequence[DataEntry]:
    """Return the entries of all parts. The result is a plain list if all parts are."""
    return [*chain.from_iterable(parts)] if all(isinstance(part, list) for part in parts) else LiveData(parts)


class ActionResult(NamedTuple):
    """The result of one action of a run."""

    name: str
    succeeded: bool
    """Whether the action reported success. The runner uses the exit status, and ``Checker`` also uses the response."""
    response: DataEntry | None = None
    """The HTTP response by which the action is judged, or None if the action sent no HTTP request to an app."""
    has_written: bool = True
    """Whether the action made an app write anything. In an experiment, it must have had all its usual effects."""
    is_response_ordered: bool = True
    """Whether the response must match that of a serial run.

    This is False if the action was retried, or if it ran while background work was unfinished.
    """
    is_safe: bool = False
    """Whether all of its HTTP requests have a method that only asks for data, such as GET."""
    retried_error: DataEntry | None = None
    """The response to an earlier attempt, if that was a server error."""
    deletion: bytes = b""
    """The target of its only unsafe HTTP request, if that is a DELETE."""

    @property
    def status(self) -> int:
        """The status of ``response``, or 0."""
        return int(self.response.fields["status"]) if self.response else 0


class Observation(NamedTuple):
    """The results of a run's actions, and the data after it."""

    actions: Sequence[ActionResult]
    data: Sequence[DataEntry]
    later_reads: Sequence[ActionResult] = ()
    """The results of the actions that read through a cache, which were repeated after the data had been read."""
    period: tuple[float, float] = (0.0, 0.0)
    """The Unix times at which the run began and ended, on the apps' clocks but without a jump to a later time."""
    is_backlog: bool = False
    """Whether the workers began only after all actions had ended."""


class ChangeKind(Enum):
    """The way in which an entry differs from the allowed data."""

    MISSING = "missing"
    EXTRA = "extra"
    DOUBLED = "doubled"
    """The entry occurs more often than in the fault-free run."""
    STALE = "stale"
    """The fields that differ still have the values of the seed."""
    CHANGED = "changed"


@dataclass(frozen=True)
class Change:
    """One entry that differs."""

    kind: ChangeKind
    entry: DataEntry
    """The entry that was found, or the one that is missing."""
    expected: DataEntry | None = None
    """For a stale or changed entry, its version in the fault-free run."""
    was_in_seed: bool = field(default=False, compare=False)
    """Whether the seed has an entry with the same identity."""

    @property
    def columns(self) -> list[str]:
        """The fields in which a stale or changed entry differs."""
        return differing_fields(self.entry, self.expected) if self.expected else []

    @property
    def locations(self) -> list[str]:
        """The names of the differing resource or columns, in the form that the scenario's ``ignore`` setting uses."""
        return [f"{self.entry.resource}.{column}" for column in self.columns] or [self.entry.resource]


@dataclass(frozen=True)
class Difference:
    """The difference between a run's final data and that of the most similar fault-free run."""

    changes: tuple[Change, ...]
    serial: tuple[str, ...]
    """The actions of the nearest serial run, in their order."""
    impossible: tuple[str, ...] = ()
    """The actions that reported success, if no serial run lets all of them succeed. Otherwise this is empty."""
    has_stale_cache: bool = False
    """Whether the changes are wrong responses to later reads."""
    responses: tuple[Change, ...] = ()
    """All wrong responses, also to later reads. ``changes`` omits those that may follow from other damage."""

    @property
    def has_wrong_data(self) -> bool:
        """Whether stored data or messages differ, as opposed to only the HTTP responses."""
        return any(change.entry.kind is not EntryKind.RESPONSE for change in self.changes)

    @property
    def signature(self) -> str:
        """A summary of the difference without values."""
        parts = {f"{change.kind.value} {location}" for change in self.changes for location in change.locations}
        if self.impossible:
            parts.add(f"success of {' and '.join(sorted(self.impossible))}")
        return ", ".join(sorted(parts))


def differing_fields(one: DataEntry, other: DataEntry) -> list[str]:
    """Return the names of the fields whose values differ, or that only one entry has."""
    return [name for name in {**one.fields, **other.fields} if one.fields.get(name) != other.fields.get(name)]
