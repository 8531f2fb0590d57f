"""Finds what one request has changed in the data. This module does no I/O."""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from quorate.explore.common.data import DataEntry, EntryKind, differing_fields
from quorate.explore.common.footprints import stable_name
from quorate.explore.judge.noise import without_times
from quorate.explore.requests.references import Column

ADDED: Final = "+"
REMOVED: Final = "-"

Identity = tuple[str | None, ...]


class EntryChange(NamedTuple):
    """Two versions of an entry. One is None if the entry was added or removed."""

    old: DataEntry | None
    new: DataEntry | None

    def columns(self) -> Iterator[tuple[Column, bool]]:
        """Yield each changed column, and whether anything but a timestamp has changed in it.

        An added or removed entry appears as a column named ``+`` or ``-``.
        """
        old, new = self
        if old and new:
            for name in differing_fields(new, old):
                versions = {without_times(version.fields.get(name, "")) for version in (new, old)}
                yield Column(resource_of(new), stable_name(name) if "." in name else name), len(versions) > 1
        elif entry := old or new:
            yield Column(resource_of(entry), ADDED if new else REMOVED), True


def matched(old: Iterable[DataEntry], new: Iterable[DataEntry]) -> list[EntryChange]:
    """Pair the entries that only the earlier data has with those that only the later data has."""
    originals = {identity_of(entry): entry for entry in old}
    changes = [EntryChange(originals.pop(identity_of(entry), None), entry) for entry in new]
    return changes + [EntryChange(entry, None) for entry in originals.values()]


def identity_of(entry: DataEntry) -> Identity:
    has_no_key = entry.kind is EntryKind.ROW and not entry.identity
    return (entry.resource, *map(entry.fields.get, entry.fields if has_no_key else entry.identity))


def resource_of(entry: DataEntry) -> str:
    return entry.resource if entry.kind is EntryKind.ROW else stable_name(entry.resource)


def table_name(resource: str) -> str:
    """Return a table's name as footprints and the catalog have it."""
    return resource.rpartition(".")[2].lower()
