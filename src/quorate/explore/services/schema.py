"""Finds the tables, functions and other objects that a run has created, changed or dropped. This module does no I/O.

A new object is compared and dropped. The search cannot put back an object that was changed or dropped, so that is a
gap.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from quorate.explore.common.data import DataEntry, EntryKind

OWN_SCHEMA: Final = "quorate_search"
"""MySQL's schema for the logs of the large tables. The names of the search's other objects begin with it."""
_RESOURCE: Final = "(schema)"


class SchemaObject(NamedTuple):
    """One object of a database."""

    definition: str
    removal: str
    """The statement that drops it."""
    parent: str
    """The name of the object with which it is dropped, such as a column's table, or ""."""


Schema = Mapping[str, SchemaObject]
"""The objects by their kind and name, such as ``table public.orders``, in the order in which to drop them."""


def new_objects(kept: Schema, present: Schema) -> Schema:
    """Return the objects that were not kept, without the parts of such objects."""
    new = {name: each for name, each in present.items() if name not in kept}
    return {name: each for name, each in new.items() if each.parent not in new}


def new_entries(names: Iterable[str]) -> list[DataEntry]:
    return [DataEntry(EntryKind.ROW, _RESOURCE, {"object": name}, ("object",)) for name in names]


def schema_gaps(kept: Schema, present: Schema) -> dict[str, str]:
    lost = {name for name, old in kept.items() if name not in present or present[name].definition != old.definition}
    return {
        name: f"The runs after the application had changed or dropped the {name}, which the search cannot restore."
        for name in sorted(lost)
        if kept[name].parent not in lost
    }
