"""Plans one atomic change on a member's copy of the registry.

A transaction notes the revision of each row that it reads. The state machine applies it only if all of them are
unchanged, and the member otherwise plans it again. This is optimistic concurrency control, with the order of the
leader's log as the serial order (Kung and Robinson, 1981).
"""

from collections.abc import Mapping, Sequence
from typing import Final

from quorate.kv.protocol.results import Result
from quorate.kv.protocol.rows import DELETE, EXPECT, EXPECT_RENEWALS, PUT, RENEW, Row, RowOperation, lease_row
from quorate.registry.state.catalog import Catalog
from quorate.registry.state.records import CRITICAL, Instance, Key, Node, Record, compact_json, node_key, pack
from quorate.registry.state.rows import Document, Table, on_node, record_row, while_healthy

RECORD_MAX: Final = 512 << 10
"""The size limit of a record or document and its name, in bytes."""
_INDEXES: Final = ("CreateIndex", "ModifyIndex")


class EditRejectedError(Exception):
    """A plan rejects the change. ``done`` receives the text."""


class Transaction:
    """The reads and writes of one attempt. Reads of nodes and instances see its earlier writes.

    Attributes:
        command: The kind and body of a SEQUENCE or GRANT_LEASE that must succeed with the rest, if the kind is not 0.
        result: The store's result once the transaction has been through the log; that of ``command`` if there is one.
    """

    def __init__(self, rows: Mapping[bytes, Row], catalog: Catalog) -> None:
        self.command = 0, b""
        self.result: Result | None = None
        self._rows = rows
        self._catalog = catalog
        self._expected: dict[bytes, None] = {}
        self._records: dict[Key, Record | None] = {}
        self._deregistered: dict[str, None] = {}
        self._later: list[RowOperation] = []
        """The operations on documents, sessions and heartbeats, which follow those on records."""

    # ---- nodes and instances

    def record(self, key: Key) -> Record | None:
        """Return the stored instance, or the stored node for a ``node_key``, or None."""
        if key in self._records:
            return self._records[key]
        self._expected[record_row(key)] = None
        return self._stored(key)

    def instance(self, key: Key) -> Instance | None:
        """Return the instance, or None."""
        found = self.record(key)
        return found if isinstance(found, Instance) else None

    def node(self, name: str) -> Node | None:
        """Return the node, or None if it has no record."""
        found = self.record(node_key(name))
        return found if isinstance(found, Node) else None

    def _stored(self, key: Key) -> Record | None:
        return None if key.node in self._deregistered else self._catalog.record(key)

    def set(self, key: Key, record: Record | None) -> None:
        """Replace or remove a record. If a check fails or is removed, the sessions that depend on it end."""
        self.record(key)
        self._records[key] = record

    def rename(self, key: Key, service: str) -> None:
        """Move an instance to another service with its checks. If that has a record with its ID, only remove it."""
        found, new = self.instance(key), key._replace(service=service)
        self.set(key, None)
        if found is not None and self.record(new) is None:
            self.set(new, found._replace(service=service))

    def deregister_node(self, name: str) -> None:
        """Remove a node with its instances and sessions, including those that this member has not seen yet."""
        self._deregistered[name] = None
        self._records = {key: record for key, record in self._records.items() if key.node != name}

    def renew(self, key: Key, check: str) -> None:
        """Restart the TTL of a check on all members."""
        self._later.append(RowOperation(RENEW, record_row(key), data=check.encode()))

    def expect_no_renewal(self, key: Key, check: str) -> None:
        """Apply the transaction only if no heartbeat of the check precedes it that this member has not seen."""
        name, label = record_row(key), check.encode()
        self._later.append(RowOperation(EXPECT_RENEWALS, name, self._rows[name].renewals.get(label, 0), label))

    # ---- sessions

    def bind_session(self, lease: int, node: str, checks: Sequence[str]) -> None:
        """End the lease when the node is deregistered or one of the checks fails. The caller must have read them."""
        parents = (on_node(node), *[while_healthy(node, check) for check in checks])
        self._later.append(RowOperation(PUT, lease_row(lease), data=b"{}", parents=parents))

    def has_session(self, lease: int) -> bool:
        """Return whether the lease is that of a session."""
        self._expected[lease_row(lease)] = None
        return lease_row(lease) in self._rows

    # ---- documents

    def get(self, table: Table, key: str) -> Document | None:
        """Return a document as it was before the transaction, or None."""
        self._expected[table.row(key)] = None
        return self._catalog.documents(table).get(key)

    def find(self, table: Table, unique: str) -> Document | None:
        """Like ``get``, by the document's unique value."""
        found = self.get(table.by_unique, unique)
        return None if found is None else self.get(table, found["Key"])

    def put(self, table: Table, key: str, document: Document, lease: int = 0) -> None:
        """Add or replace a document, whose unique value the caller has looked up. It ends with ``lease``, if any."""
        before, name = self.get(table, key), table.row(key)
        old, new = "" if before is None else table.unique(before), table.unique(document)
        fields = {field: value for field, value in document.items() if field not in _INDEXES}
        self._later.append(_put(name, compact_json(fields).encode(), (lease_row(lease),) if lease else ()))
        if old and old != new:
            self.delete(table.by_unique, old)
        if new and old != new:
            self._later.append(_put(table.by_unique.row(new), compact_json({"Key": key}).encode(), (name,)))

    def delete(self, table: Table, key: str) -> None:
        """Delete a document, if it exists when the transaction is applied."""
        self._later.append(RowOperation(DELETE, table.row(key)))

    # ---- the command

    def operations(self) -> list[RowOperation]:
        """Return the operations of the CHANGE_ROWS, or none if there is nothing to write. Raises EditRejectedError."""
        writes: list[RowOperation] = []
        for node in self._deregistered:
            writes += (RowOperation(DELETE, record_row(node_key(node))), RowOperation(DELETE, on_node(node)))
        failed: dict[bytes, bool] = {}
        for key, after in list(self._records.items()):
            before = self._stored(key)
            if after is before:
                continue
            name = record_row(key)
            if after is None:
                writes.append(RowOperation(DELETE, name))
                if not key.service:
                    writes += self._touch_instances(key.node)
            elif (data := pack(after)) != (None if before is None else self._rows[name].data):
                writes.append(_put(name, data, (on_node(key.node),) if key.service else ()))
            for check in () if before is None else before.checks:
                if check.status != CRITICAL:
                    failed.setdefault(while_healthy(key.node, check.id), True)
            for check in () if after is None else after.checks:
                if check.status != CRITICAL:
                    failed[while_healthy(key.node, check.id)] = False
        writes += [RowOperation(DELETE, name) for name, ends in failed.items() if ends]
        writes += self._later
        if not writes and not self.command[0]:
            return []
        rows = self._rows
        return [
            RowOperation(EXPECT, name, rows[name].modified if name in rows else 0) for name in self._expected
        ] + writes

    def _touch_instances(self, node: str) -> list[RowOperation]:
        """Write the instances of a node that loses its record again, so that their services' indexes show that."""
        keys = [one.key for one in self._catalog.on_node(node) if one.key not in self._records and self.record(one.key)]
        return [_put(name, self._rows[name].data, (on_node(node),)) for name in map(record_row, keys)]


def _put(name: bytes, data: bytes, parents: tuple[bytes, ...]) -> RowOperation:
    if (size := len(name) + len(data)) > RECORD_MAX:
        raise EditRejectedError(f"the record is too large: {size} bytes, expected at most {RECORD_MAX}")
    return RowOperation(PUT, name, 0, data, parents)
