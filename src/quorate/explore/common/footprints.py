"""Computes the footprint of a request: the tables, keys and topics that it reads and writes.

The plan uses footprints to find the requests that can conflict. A footprint that is too large only causes some needless
experiments, but one that is too small makes the search skip a real race. Therefore, if it is unknown which data a
request touches, as with a script, its footprint is the whole service. For the same reason, table names are converted to
lower case: MySQL may ignore their case, and does so on macOS.
"""

import hashlib
import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple

from quorate.faults.protocols.sql import Statement
from quorate.faults.protocols.sql_request import SqlRequest
from quorate.faults.request import Request

KEYS: Final = " (keys)"
"""A suffix for a table's name. ``orders (keys)`` stands for the existence of rows in ``orders``, not their content.

A foreign key check reads this name, and a deletion or a lock writes it. So the check does not conflict with an ordinary
update of the parent table.
"""
EVERYTHING: Final = "*"
"""The name that stands for all data of a service."""
_GENERATED: Final = re.compile(
    r"(?<![^\W_])[^\W_]*?[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
    r"|(?<=[_:])(?-i:(?=(?:[^A-Z]*[A-Z]){4}))[a-z0-9+/]{22,}=*$"
    r"|(?<![^\W_])(?!v\d\b)[^\W_\d]*\d[^\W_]*",
    re.IGNORECASE,
)
"""A word with a UUID, a final hash in Base64, or a word with a digit. An API version such as ``v2`` does not match."""


@lru_cache(maxsize=1 << 14)
def stable_name(name: str) -> str:
    """Return a name without the parts that may be generated anew in each run."""
    return _GENERATED.sub("*", name)


class ForeignKey(NamedTuple):
    """A reference from one table to another."""

    child: str
    parent: str
    cascades: bool
    """Whether deleting the parent's row changes the child's."""
    followed_columns: frozenset[str] = frozenset()
    """The parent's columns, in lower case, whose update changes the child's row."""


class Catalog(NamedTuple):
    """The database objects, such as views and triggers, that let a statement touch tables that it does not name."""

    indirect_readers: frozenset[str] = frozenset()
    """The views, partitions and functions."""
    indirect_writers: frozenset[str] = frozenset()
    """The views, the partitions, and the tables with triggers."""
    foreign_keys: tuple[ForeignKey, ...] = ()
    nontransactional: frozenset[str] = frozenset()
    """The tables whose changes need no commit and survive a rollback, such as those of MyISAM."""
    columns: frozenset[str] = frozenset()
    """The name and the type of each column, with its table."""
    unique: frozenset[tuple[str, str]] = frozenset()
    """The table and the name of each column that has a unique index of its own."""

    @property
    def digest(self) -> str:
        """A checksum of the columns. Saved data fits only a database with the same one."""
        return hashlib.sha256("\n".join(sorted(self.columns)).encode()).hexdigest()


def merged(catalogs: Collection[Catalog]) -> Catalog:
    """Combine the catalogs of several databases, with all names in lower case as in footprints."""
    keys = [key for each in catalogs for key in each.foreign_keys]
    return Catalog(
        indirect_readers=_lowercase(name for each in catalogs for name in each.indirect_readers),
        indirect_writers=_lowercase(name for each in catalogs for name in each.indirect_writers),
        foreign_keys=tuple(key._replace(child=key.child.lower(), parent=key.parent.lower()) for key in keys),
        nontransactional=_lowercase(name for each in catalogs for name in each.nontransactional),
        columns=frozenset(column for each in catalogs for column in each.columns),
        unique=frozenset((table.lower(), name.lower()) for each in catalogs for table, name in each.unique),
    )


def _lowercase(names: Iterable[str]) -> frozenset[str]:
    return frozenset(map(str.lower, names))


def has_written_without_commit(request: Request, catalog: Catalog) -> bool:
    """Return whether an executed request has changed a table that takes no part in transactions."""
    if not isinstance(request, SqlRequest):
        return False
    return not catalog.nontransactional.isdisjoint(_lowercase(request.changed_tables))


@dataclass(frozen=True)
class Footprint:
    """The data that is read and written, as pairs of a service and a table, key or topic. A lock counts as a write."""

    reads: frozenset[tuple[str, str]] = frozenset()
    writes: frozenset[tuple[str, str]] = frozenset()

    def __bool__(self) -> bool:
        return bool(self.reads or self.writes)

    @property
    def is_exact(self) -> bool:
        """Whether all touched data is known by name. This is False if a trigger, a function or a script is involved."""
        return all(name != EVERYTHING for _, name in self.reads | self.writes)

    def shares_data_with(self, other: Footprint) -> bool:
        return _intersect(self.reads | self.writes, other.reads | other.writes)

    def conflicts_with(self, other: Footprint) -> bool:
        """Return whether the order of the two can matter, because one writes what the other reads or writes."""
        writes_its_data = _intersect(self.writes, other.writes) or _intersect(self.writes, other.reads)
        return writes_its_data or _intersect(other.writes, self.reads)


def union(footprints: Iterable[Footprint]) -> Footprint:
    reads: set[tuple[str, str]] = set()
    writes: set[tuple[str, str]] = set()
    for footprint in set(footprints):  # A request may repeat a statement hundreds of times.
        reads |= footprint.reads
        writes |= footprint.writes
    return Footprint(frozenset(reads), frozenset(writes))


def _intersect(first: frozenset[tuple[str, str]], second: frozenset[tuple[str, str]]) -> bool:
    return (
        not first.isdisjoint(second)
        or any((service, EVERYTHING) in second for service in _services(first))
        or any((service, EVERYTHING) in first for service in _services(second))
    )


@lru_cache(maxsize=1 << 12)
def _services(names: frozenset[tuple[str, str]]) -> frozenset[str]:
    return frozenset(service for service, _ in names)


@lru_cache(maxsize=1 << 12)
def _interned(footprint: Footprint) -> Footprint:
    """Return one object for all equal footprints. They then need little memory, and compare quickly."""
    return footprint


def sql_footprint(service: str, request: SqlRequest, catalog: Catalog, ignored: re.Pattern[str] | None) -> Footprint:
    """Return the footprint of a SQL request, without the tables that match ``ignored``."""
    footprints = [_of_statement(service, statement, catalog, ignored) for statement in request.statements]
    if request.write:  # A commit publishes the writes of earlier requests.
        tables = _lowercase(request.names["table"])
        is_known = tables and not request.names["function"] and catalog.indirect_writers.isdisjoint(tables)
        footprints.append(named_footprint(service, (), tables if is_known else [EVERYTHING]))
    return _interned(union(footprints))


def named_footprint(service: str, reads: Iterable[str], writes: Iterable[str]) -> Footprint:
    return Footprint(frozenset((service, name) for name in reads), frozenset((service, name) for name in writes))


def _with_children(tables: set[str], catalog: Catalog) -> set[str]:
    """Return the tables that a deletion can change."""
    children = {key.child for key in catalog.foreign_keys if key.cascades and key.parent in tables}
    return tables if children <= tables else _with_children(tables | children, catalog)


def _with_followers(tables: set[str], columns: Collection[str] | None, catalog: Catalog) -> set[str]:
    """Return the tables that an update of these columns can change. None stands for any column."""
    keys = [key for key in catalog.foreign_keys if key.followed_columns and key.parent in tables]
    children = {key.child for key in keys if columns is None or not key.followed_columns.isdisjoint(columns)}
    return tables if children <= tables else _with_followers(tables | children, None, catalog)


def _of_statement(service: str, statement: Statement, catalog: Catalog, ignored: re.Pattern[str] | None) -> Footprint:
    tables = {table.lower() for table in statement.tables if not (ignored and ignored.fullmatch(table))}
    names = _lowercase(statement.names)
    reads = {*tables, *names} if tables else set()
    if not catalog.indirect_readers.isdisjoint(names):
        reads.add(EVERYTHING)
    deletes = "delete" in statement.names or statement.command in ("TRUNCATE", "REPLACE")
    writes: set[str] = set()
    if statement.locks:
        writes = tables or {"advisory lock"}
    if statement.writes:
        reached = _with_children(tables, catalog) if deletes else tables
        reached = _with_followers(reached, None if deletes else statement.assigned, catalog)
        is_indirect = statement.calls or not catalog.indirect_writers.isdisjoint(reached)
        writes = {EVERYTHING} if is_indirect or not tables else reached
        reads |= {key.parent + KEYS for key in catalog.foreign_keys if key.child in tables}
    if statement.locks or deletes:
        writes = writes | {key.parent + KEYS for key in catalog.foreign_keys if key.parent in writes}
    return named_footprint(service, reads, writes)
