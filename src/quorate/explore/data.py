"""The data that a run leaves behind, in one form for all services, and the ways in which it can differ."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Final

FIRST_NEW_ID: Final = 900_000_000
"""Sequences restart here, so that a generated id can be recognised in any column, key or payload."""


class EntryKind(Enum):
    """The kinds of entries. The value is the noun in reports."""

    ROW = "row"
    KEY = "Redis key"
    ZNODE = "znode"
    CONSUL_KEY = "Consul key"
    RECORD = "record"
    PUBLICATION = "publication"
    CALL = "HTTP call"

    @property
    def is_message(self) -> bool:
        """Whether the entry is sent, not stored. A receiver must expect to get a message more than once."""
        return self in (EntryKind.RECORD, EntryKind.PUBLICATION, EntryKind.CALL)


@dataclass(frozen=True)
class DataEntry:
    """A row, a key, a member of a collection, a znode or a message."""

    kind: EntryKind
    resource: str
    """The table, key, path, topic or channel, or the method and path of a call."""
    fields: Mapping[str, str]
    """The text of each column. Payloads are taken apart, into names such as ``value.order.id``."""
    identity: tuple[str, ...] = ()
    """The fields that say which entry this is: a primary key, or an idempotency key."""
    references: tuple[tuple[str, str], ...] = ()
    """Each column that is a foreign key, with the table to which it refers."""

    def __hash__(self) -> int:
        return hash((self.kind, self.resource, frozenset(self.fields.items())))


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
    def signature(self) -> str:
        """The difference without its values, as ``accept`` takes it."""
        parts = {f"{change.kind.value} {location}" for change in self.changes for location in change.locations}
        if self.impossible:
            parts.add(f"success of {' and '.join(sorted(self.impossible))}")
        return ", ".join(sorted(parts))


def differing_fields(one: DataEntry, other: DataEntry) -> list[str]:
    """Return the names of the fields whose values differ, or that only one entry has."""
    return [name for name in {**one.fields, **other.fields} if one.fields.get(name) != other.fields.get(name)]
