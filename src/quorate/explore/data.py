"""The data that a run leaves behind, in one form for all services, and the ways in which it can differ."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from functools import cached_property
from typing import Final, NamedTuple

FIRST_NEW_ID: Final = 900_000_000
"""Sequences restart from here, each in its own range, so that a generated id can be recognised wherever it occurs."""
NEW_ID: Final = "<id>"
TIME: Final = "<time>"
RANDOM: Final = "<random>"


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
    """The text of each column. Payloads are taken apart, into names such as ``value.order.id``."""
    identity: tuple[str, ...] = ()
    """The fields that say which entry this is: a primary key, or an idempotency key."""
    ttl: float | None = field(default=None, compare=False)
    """The seconds until a Redis key expires, if it does."""
    prefix: str = field(default="", compare=False)
    """The start of ``resource`` that names its server or database, unless that is the first of its kind."""

    def __hash__(self) -> int:
        return self._hash

    @cached_property
    def _hash(self) -> int:
        return hash((self.kind, self.resource, frozenset(self.fields.items())))


class ActionResult(NamedTuple):
    """The result of one action of a run."""

    name: str
    succeeded: bool
    """Whether it has reported success. The runner takes that from the exit status, and the verdict corrects it."""
    response: DataEntry | None = None
    """The HTTP response that decides it, if it has sent a request to a server of the scenario."""
    has_written: bool = True
    """In a serial run: whether it has made an app write anything."""
    is_response_ordered: bool = True
    """False if no serial run need give its response: it was retried, or ran during unfinished background work."""

    @property
    def status(self) -> int:
        """The status of ``response``, or 0."""
        return int(self.response.fields["status"]) if self.response else 0


class Observation(NamedTuple):
    """The results of a run's actions, and the data after it."""

    actions: Sequence[ActionResult]
    data: Sequence[DataEntry]


class ChangeKind(Enum):
    """The way in which an entry differs from the allowed data."""

    MISSING = "missing"
    EXTRA = "extra"
    DOUBLED = "doubled"
    """The allowed data has the entry too, but less often."""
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
    """The allowed version of a stale or changed entry."""

    @property
    def columns(self) -> list[str]:
        """The fields in which a stale or changed entry differs."""
        return differing_fields(self.entry, self.expected) if self.expected else []

    @property
    def locations(self) -> list[str]:
        """The names of what differs, as ``ignore`` takes them."""
        return [f"{self.entry.resource}.{column}" for column in self.columns] or [self.entry.resource]


@dataclass(frozen=True)
class Difference:
    """The difference between the final data and the nearest allowed data."""

    changes: tuple[Change, ...]
    serial: tuple[str, ...]
    """The actions of the nearest serial run, in their order."""
    impossible: tuple[str, ...] = ()
    """The actions that reported success, if they do not all succeed in any serial run."""

    @property
    def has_wrong_data(self) -> bool:
        """Whether more is wrong than what the actions have reported."""
        return any(change.entry.kind is not EntryKind.RESPONSE for change in self.changes)

    @property
    def signature(self) -> str:
        """The difference without its values, as ``accept`` takes it."""
        parts = {f"{change.kind.value} {location}" for change in self.changes for location in change.locations}
        if self.impossible:
            parts.add(f"success of {' and '.join(sorted(self.impossible))}")
        return ", ".join(sorted(parts))


def differing_fields(one: DataEntry, other: DataEntry) -> list[str]:
    """Return the names of the fields whose values differ, or that only one entry has."""
    return [name for name in {**one.fields, **other.fields} if one.fields.get(name) != other.fields.get(name)]
