"""The application's rows, under names that ignore case and underscores. This module does no I/O."""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import NamedTuple

from quorate.explore.common.data import DataEntry, EntryKind
from quorate.explore.common.footprints import Catalog
from quorate.explore.requests.changes import Identity, identity_of, table_name

Row = Mapping[str, str]
"""The values that are not NULL, by the plain name of their column."""


@lru_cache(maxsize=1 << 14)
def plain(name: str) -> str:
    """Return a name in a form in which ``orderNo`` and ``order_no`` are equal."""
    return re.sub(r"[\W_]", "", name.lower())


def row_of(entry: DataEntry) -> Row:
    return {plain(name): value for name, value in entry.fields.items() if value != "null"}


class TableLayout(NamedTuple):
    """The structure of a table, with the plain names of its columns."""

    columns: Mapping[str, str]
    """The SQL type of each column."""
    spellings: Mapping[str, str]
    """The real name of each column."""
    key: str
    unique: frozenset[str]
    parents: tuple[str, ...]
    """The tables to which it has foreign keys."""


class Tables:
    """The tables of all SQL databases. The *seed* is the data from before the first generated request."""

    def __init__(self, catalog: Catalog, seed: Iterable[DataEntry]) -> None:
        self._entries: dict[str, dict[Identity, DataEntry]] = {}
        self._created: dict[str, dict[Identity, DataEntry]] = defaultdict(dict)
        """The rows that requests have added, as they were then. The oldest is first."""
        self.update(seed, ())
        columns: dict[str, dict[str, str]] = defaultdict(dict)
        for table, name, kind in sorted(column.split(" ", 2) for column in catalog.columns):
            columns[table.lower()][name] = kind.lower()
        self.layouts = {table: self._layout(table, types, catalog) for table, types in columns.items()}

    def _layout(self, table: str, types: Mapping[str, str], catalog: Catalog) -> TableLayout:
        columns = {plain(name): kind for name, kind in types.items()}
        unique = frozenset(plain(name) for owner, name in catalog.unique if owner == table)
        keys = [entry.identity for entry in self._entries.get(table, {}).values()][:1]
        # The catalog has no primary keys, so that of an empty table is guessed from the names.
        ids = [name for name in columns if name.endswith("id")]
        own = [name for name in ids if plain(table).removesuffix("s").endswith(name[:-2])]
        guess = "id" if "id" in columns else max(own, key=len, default="")
        key = plain(keys[0][0]) if keys and len(keys[0]) == 1 else guess
        parents = tuple(sorted({each.parent for each in catalog.foreign_keys if each.child == table}))
        return TableLayout(columns, {plain(name): name for name in types}, key, unique, parents)

    def update(self, data: Iterable[DataEntry], added: Iterable[DataEntry]) -> None:
        """Note the present data, and the entries that the latest request has added."""
        self._entries = defaultdict(dict)
        for entry in data:
            if entry.kind is EntryKind.ROW:
                self._entries[table_name(entry.resource)][identity_of(entry)] = entry
        for entry in added:
            table = table_name(entry.resource)
            if entry.kind is EntryKind.ROW and table in self.layouts:
                self._created[table][identity_of(entry)] = entry
                if len(entry.identity) == 1:
                    self.layouts[table] = self.layouts[table]._replace(key=plain(entry.identity[0]))

    def is_seed(self, entry: DataEntry) -> bool:
        """Return whether an entry is a row that no generated request has created."""
        return entry.kind is EntryKind.ROW and identity_of(entry) not in self._created[table_name(entry.resource)]

    def seed_of(self, table: str) -> list[DataEntry]:
        return [entry for key, entry in self._entries[table].items() if key not in self._created[table]]

    def created_in(self, table: str) -> list[DataEntry]:
        """Return the present versions of the rows that requests have added. The oldest is first."""
        return [self._entries[table][key] for key in self._created[table] if key in self._entries[table]]

    def is_empty(self, table: str) -> bool:
        return not self._entries[table]

    def has_unused_row(self, table: str) -> bool:
        """Return whether the newest row is still as a request has created it."""
        return any(entry == self._created[table][identity_of(entry)] for entry in self.created_in(table)[-1:])

    def value_anywhere(self, column: str) -> str | None:
        """Return a value from any table that has a column with this name."""
        tables = [table for table, layout in self.layouts.items() if column in layout.columns]
        rows = (row_of(entry) for table in tables for entry in [*self._entries[table].values()][:1])
        return next((row[column] for row in rows if column in row), None)
