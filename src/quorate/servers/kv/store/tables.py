"""The rows of the store (``kv.protocol.rows``), and the revision at which each table last changed."""

from collections.abc import Iterable
from typing import NamedTuple
from urllib.parse import unquote

from quorate.servers.kv.protocol.rows import DELETE, EXPECT, EXPECT_RENEWALS, PUT, RENEW, TOUCH, Row, RowOperation


class RowChange(NamedTuple):
    """A row that was put, deleted (``row`` is None) or renewed."""

    name: bytes
    row: Row | None
    revision: int
    renewed: bytes | None = None
    """If the change is only a renewal, the label that was renewed, such as the id of a check."""


class Tables:
    """The rows by name.

    Attributes:
        modified: The revision of each table's last change. When the last row of ``a/b`` is deleted, its entry is
            removed, and the revision is recorded under ``a``. The parts that differ from ``b`` only in case get that
            revision too, because Consul's lookups merge them. The empty name has the revision of the last restore.
        changes: The changes since the owner last emptied this list.
    """

    def __init__(self) -> None:
        self.rows: dict[bytes, Row] = {}
        self.modified: dict[bytes, int] = {}
        self.changes: list[RowChange] = []
        self._sizes: dict[bytes, int] = {}
        self._spellings: dict[str, set[bytes]] = {}
        """The keys of ``_sizes``, by their ``_folded`` form."""
        self._children: dict[bytes, dict[bytes, None]] = {}

    def index(self, table: bytes) -> int:
        """Return a revision that is not below the table's last change, or 0. It is the same on all members."""
        modified = self.modified
        return modified.get(table) or modified.get(table.partition(b"/")[0]) or modified.get(b"", 0)

    def children(self, parent: bytes) -> Iterable[bytes]:
        """Return the names of the rows that have this parent. Their order differs between members."""
        return self._children.get(parent, ())

    def hold(self, operations: Iterable[RowOperation]) -> bool:
        """Return whether the conditions of all EXPECT and EXPECT_RENEWALS operations hold."""
        for kind, name, number, label, _ in operations:
            if kind == EXPECT:
                row = self.rows.get(name)
                if number != (0 if row is None else row.modified):
                    return False
            elif kind == EXPECT_RENEWALS:
                row = self.rows.get(name)
                if row is None or number != row.renewals.get(label, 0):
                    return False
        return True

    def apply(self, operations: Iterable[RowOperation], revision: int, now_ms: int) -> list[bytes]:
        """Carry out the operations in order, and return the names of the rows that were put or deleted."""
        changed: list[bytes] = []
        for kind, name, _, data, parents in operations:
            if kind == DELETE:
                changed += self.delete(name, revision)
            elif kind == PUT:
                before = self.rows.get(name)
                created, created_ms = (revision, now_ms) if before is None else (before.created, before.created_ms)
                row = Row(data, parents, created, revision, created_ms, now_ms)
                self.restore(name, row, revision)
                self.changes.append(RowChange(name, row, revision))
                changed.append(name)
            elif kind == RENEW and (before := self.rows.get(name)) is not None:
                renewals = {**before.renewals, data: before.renewals.get(data, 0) + 1}
                row = self.rows[name] = before._replace(renewals=renewals)
                self.changes.append(RowChange(name, row, revision, data))
            elif kind == TOUCH:
                for child in sorted(self._children.get(name, ())):
                    self.modified[_part_of(child, self.rows[child])] = revision
        return changed

    def restore(self, name: bytes, row: Row, revision: int = 0) -> None:
        """Add or replace a row, without recording a change. A ``revision`` advances the tables' indexes."""
        table, before = _part_of(name, row), self.rows.get(name)
        if table not in self._sizes:
            self._spellings.setdefault(_folded(table), set()).add(table)
        self._sizes[table] = self._sizes.get(table, 0) + 1
        if before is not None:
            self._unlink(name, before, revision)
        if revision:
            self.modified[table] = revision
        self.rows[name] = row
        for parent in row.parents:
            self._children.setdefault(parent, {})[name] = None

    def delete(self, name: bytes, revision: int) -> list[bytes]:
        """Delete a name and its descendants, and return the names of the deleted rows."""
        deleted, pending = [], [name]
        for one in pending:
            # Sort the children, because their order depends on whether the member was restored from a snapshot.
            pending += sorted(self._children.pop(one, ()))
            row = self.rows.pop(one, None)
            if row is None:
                continue
            self._unlink(one, row, revision)
            self.changes.append(RowChange(one, None, revision))
            deleted.append(one)
        return deleted

    def _unlink(self, name: bytes, row: Row, revision: int) -> None:
        table = _part_of(name, row)
        self._sizes[table] -= 1
        if not self._sizes[table]:
            self._remove_empty(table, revision)
            table = table.partition(b"/")[0]
        if revision:
            self.modified[table] = revision
        for parent in row.parents:
            children = self._children.get(parent)
            if children is not None:
                children.pop(name, None)
                if not children:
                    del self._children[parent]

    def _remove_empty(self, table: bytes, revision: int) -> None:
        del self._sizes[table]
        self.modified.pop(table, None)
        others = self._spellings[_folded(table)]
        others.remove(table)
        if not others:
            del self._spellings[_folded(table)]
        elif revision:
            self.modified.update(dict.fromkeys(sorted(others), revision))


def _folded(table: bytes) -> str:
    """Return the lower-case form of a name, which may be percent-encoded."""
    return unquote(table).lower()


def _part_of(name: bytes, row: Row) -> bytes:
    """Return the table, or the part of it, whose index advances when the row changes."""
    table = table_of(name)
    return row.parents[0] if row.parents and row.parents[0].startswith(table + b"/") else table


def table_of(name: bytes) -> bytes:
    """Return the table of a row."""
    return name.partition(b" ")[0]
