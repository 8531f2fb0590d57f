"""Plans one atomic change on a member's copy of the registry.

A transaction notes the revision of each row that it reads. The state machine applies the transaction only if all those
rows are unchanged. Otherwise the member plans the transaction again. This is optimistic concurrency control, with the
order of the leader's log as the serial order (Kung and Robinson, 1981).

A plan must therefore find nodes, services and checks through the transaction. Lookups that go directly to the catalog
are not checked for conflicts.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from quorate.servers.kv.protocol.results import Result
from quorate.servers.kv.protocol.rows import (
    DELETE,
    END_EARLY,
    EXPECT,
    EXPECT_RENEWALS,
    PUT,
    RENEW,
    TOUCH,
    Row,
    RowOperation,
    lease_row,
)
from quorate.servers.registry.state.catalog import Catalog
from quorate.servers.registry.state.records import (
    CRITICAL,
    CURATOR,
    EUREKA,
    OUTPUT_MAX,
    RECORD_MAX,
    Check,
    Instance,
    Key,
    Node,
    Record,
    compact_json,
    find_check,
    node_key,
    pack_holder,
    to_fields,
    without_check,
)
from quorate.servers.registry.state.rows import (
    Document,
    Table,
    check_row,
    check_row_of,
    instance_row,
    node_id_row,
    node_row,
    on_node,
    record_parents,
    record_row,
    while_healthy,
)

_INDEXES: Final = ("CreateIndex", "ModifyIndex")
_Child = tuple[bytes, Check | None]
"""The content of a child row: the name of its record's row, and a check. The check is None in a node ID's row."""


class EditRejectedError(Exception):
    """A plan rejects the change. ``done`` receives the text."""


class Transaction:
    """The reads and writes of one attempt. Reads of nodes and instances see its earlier writes.

    Attributes:
        command: The kind and body of a SEQUENCE or GRANT_LEASE command that must succeed together with the writes.
            The kind is 0 if there is no such command.
        result: The store's result once the transaction has been through the log. If there is a ``command``, this is
            the command's result.
    """

    def __init__(self, rows: Mapping[bytes, Row], catalog: Catalog) -> None:
        self.command = 0, b""
        self.result: Result | None = None
        self._rows = rows
        self._catalog = catalog
        self._expected: dict[bytes, None] = {}
        self._records: dict[bytes, Record | None] = {}
        """The changed records, by the name of their row."""
        self._parents: dict[bytes, bytes] = {}
        """Maps the row of a check or a node ID to its new parent, which is the changed record that now owns it."""
        self._deregistered: dict[str, None] = {}
        self._later: list[RowOperation] = []
        """The operations on documents, sessions and heartbeats, which follow those on records."""

    # ---- nodes and instances

    def record(self, key: Key) -> Record | None:
        """Return the stored instance, or the stored node for a ``node_key``, or None."""
        stored = self._catalog.record(key)
        if stored is not None and (found := self._at(record_row(stored))) is not None and found.key == key:
            return found
        names = [instance_row(key, api) for api in ("", EUREKA, CURATOR)] if key.service else [node_row(key.node)]
        return next((one for one in map(self._at, names) if one is not None and one.key == key), None)

    def instance(self, key: Key) -> Instance | None:
        """Return the instance, or None."""
        found = self.record(key)
        return found if isinstance(found, Instance) else None

    def node(self, name: str) -> Node | None:
        """Return the node with exactly this name, or None. The read covers all spellings of the name."""
        found = self.record(node_key(name))
        return found if isinstance(found, Node) else None

    def node_with_id(self, id_: str) -> Node | None:
        """Return the stored node that has this ID, or None."""
        found = self._parent(node_id_row(id_))
        return found if isinstance(found, Node) and found.id.lower() == id_.lower() else None

    def with_id(self, key: Key, source: str = "") -> Instance | None:
        """Return the instance that a registration of ``key`` through the API ``source`` would replace, or None."""
        found = self._at(instance_row(key, source))
        return found if isinstance(found, Instance) else None

    def service(self, node: str, id_: str) -> Instance | None:
        """Return the instance with this ID on the node, preferring one that was registered through Consul's API."""
        others = (self.instance(one.key) for one in self._catalog.with_id(id_) if one.node == node)
        return self.with_id(Key("", id_, node)) or next(filter(None, others), None)

    def holder(self, node: str, check: str) -> Record | None:
        """Return the record that has the check (the node or one of its instances), or None. Case is ignored."""
        found = self._parent(check_row(node, check))
        if found is not None and find_check(found, check) is not None:
            return found
        # Eureka's own checks are found through their instance.
        others = (self.instance(one.key) for one in self._catalog.with_id(check.partition(":")[2]) if one.node == node)
        return next((one for one in others if one is not None and one.check(check) is not None), None)

    def _at(self, name: bytes) -> Record | None:
        if name in self._records:
            return self._records[name]
        self._expected[name] = None
        return self._stored(name)

    def _stored(self, name: bytes) -> Record | None:
        found = self._catalog.at(name)
        return None if found is None or (self._deregistered and found.key.node.lower() in self._deregistered) else found

    def _parent(self, name: bytes) -> Record | None:
        if name in self._parents:
            return self._at(self._parents[name])
        self._expected[name] = None
        return self._at(self._rows[name].parents[0]) if name in self._rows else None

    def set(self, key: Key, record: Record | None) -> None:
        """Replace or remove a record. If a check fails or is removed, the sessions that depend on it end.

        As in Consul, the record takes over its unique keys. An instance that has the same ID is replaced. Other records
        lose the checks that have the same IDs. Another node that has the same name or ID is deregistered. The caller
        must have authorized all of that.
        """
        before = self.record(key)
        if record is before:
            return
        old = b"" if before is None else record_row(before)
        if old:
            self._records[old] = None
        if record is None:
            return
        name = record_row(record)
        replaced = self._at(name)
        if isinstance(record, Node):
            is_new = record.id and (not isinstance(before, Node) or before.id != record.id)
            for other in (replaced, self.node_with_id(record.id) if is_new else None):
                if other is not None:
                    self.deregister_node(other.key.node)
            if is_new:
                self._parents[node_id_row(record.id)] = name
        known = {check.id for check in before.checks} if before is not None and old == name else ()
        for id_ in [check.id for check in record.checks if check.id not in known]:
            row = check_row_of(record, id_)
            if (other := self._parent(row)) is not None:
                self._records[record_row(other)] = without_check(other, id_)
            self._parents[row] = name
        checks = {check.id.lower(): _cut(check) for check in record.checks}
        self._records[name] = record._replace(checks=tuple(checks.values())) if checks else record

    def rename(self, key: Key) -> None:
        """Move the Consul instance that has the same ID to ``key``, with its checks.

        If another instance already has ``key``, the Consul instance is removed instead.
        """
        if (found := self.with_id(key)) is not None and found.key != key:
            self.set(found.key, None)
            if self.record(key) is None:
                self.set(key, found._replace(service=key.service, id=key.id))

    def deregister_node(self, name: str) -> None:
        """Remove a node with its instances and sessions, including those that this member has not seen yet."""
        self._deregistered[name := name.lower()] = None
        self._records = {
            row: None if record is None or record.key.node.lower() == name else record
            for row, record in self._records.items()
        }

    def renew(self, record: Record, check: str) -> None:
        """Restart the TTL of a check on all members."""
        self._later.append(RowOperation(RENEW, record_row(record), data=check.encode()))

    def expect_no_renewal(self, record: Record, check: str) -> None:
        """Apply the transaction only if this member has seen all earlier heartbeats of the check."""
        name, label = record_row(record), check.encode()
        self._later.append(RowOperation(EXPECT_RENEWALS, name, self._rows[name].renewals.get(label, 0), label))

    # ---- sessions

    def bind_session(self, lease: int, node: str, checks: Sequence[str]) -> None:
        """End the lease when the node is deregistered or one of the checks fails.

        The caller must have read the node and the checks.
        """
        parents = (on_node(node), *[while_healthy(node, check) for check in checks])
        self._later.append(RowOperation(PUT, lease_row(lease), data=b"{}", parents=parents))

    def end_sessions(self, node: str, check: str) -> None:
        """End the sessions that depend on a check, even if the transaction leaves that check passing."""
        self._later.append(RowOperation(DELETE, while_healthy(node, check)))

    def end_sessions_before(self, commit: int, node: str, check: str) -> None:
        """Let the SEQUENCE see the end of sessions from its commit number ``commit`` on.

        These are the sessions of a check that was passed to ``end_sessions``. If ``check`` is empty, they are those of
        a node that was passed to ``deregister_node``.
        """
        self._later.append(RowOperation(END_EARLY, while_healthy(node, check) if check else on_node(node), commit))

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
        """Add or replace a document. If ``lease`` is given, the document is deleted when that lease ends.

        The caller must have looked up the document's unique value.
        """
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
            writes += (RowOperation(DELETE, node_row(node)), RowOperation(DELETE, on_node(node)))
        if self._records:
            writes += self._record_writes()
        writes += self._later
        if not writes and not self.command[0]:
            return []
        rows = self._rows
        return [
            RowOperation(EXPECT, name, rows[name].modified if name in rows else 0) for name in self._expected
        ] + writes

    def _record_writes(self) -> list[RowOperation]:
        """Return the operations that write the records.

        Deletions come last, because deleting a record would also delete a check that is moving to another record.
        """
        puts: list[RowOperation] = []
        deleted: list[RowOperation] = []
        old: dict[bytes, _Child] = {}
        new: dict[bytes, _Child] = {}
        failed: dict[tuple[str, str], bool] = {}
        for name, after in self._records.items():
            before = self._stored(name)
            was, now = _children(name, before), _children(name, after)
            old |= was
            new |= now
            for record, ends in ((before, True), (after, False)):
                for check in () if record is None else record.checks:
                    if record is not None and check.status != CRITICAL:
                        which = record.key.node.lower(), check.id.lower()
                        failed[which] = ends and failed.get(which, True)
            if after is not None:
                data, stored = pack_holder(after), b"" if before is None else self._rows[name].data
                if data != stored or was != now:
                    puts.append(RowOperation(PUT, name, 0, data, record_parents(after)))
                if len(data) > len(stored):
                    # Double the limit if the health or the status override changes, so that even a full record has
                    # room for the override or for a new failing check.
                    is_status = before is not None and _statuses(before) != _statuses(after)
                    _require_size(len(name) + len(data), 2 * RECORD_MAX if is_status else RECORD_MAX)
            elif before is not None:
                deleted.append(RowOperation(DELETE, name))
                if isinstance(before, Node):
                    # The node's instances stay, and the indexes of their services must show the change.
                    deleted.append(RowOperation(TOUCH, on_node(before.name)))
        children = [_put_child(name, *child) for name, child in new.items() if old.get(name) != child]
        deleted += [RowOperation(DELETE, name) for name in old if name not in new and self._records[old[name][0]]]
        deleted += [RowOperation(DELETE, while_healthy(*which)) for which, ends in failed.items() if ends]
        return children + puts + deleted


def _children(name: bytes, record: Record | None) -> dict[bytes, _Child]:
    """Return the rows that belong to a record, by name."""
    if record is None:
        return {}
    children: dict[bytes, _Child] = {check_row_of(record, check.id): (name, check) for check in record.checks}
    if isinstance(record, Node) and record.id:
        children[node_id_row(record.id)] = name, None
    return children


def _statuses(record: Record) -> tuple[str, str]:
    return record.health, record.override if isinstance(record, Instance) else ""


def _cut(check: Check) -> Check:
    return check if len(check.output) <= OUTPUT_MAX else check._replace(output=check.output[:OUTPUT_MAX])


def _put_child(name: bytes, parent: bytes, check: Check | None) -> RowOperation:
    data = b"{}" if check is None else compact_json(to_fields(check)).encode()
    if check is not None and len(name) + len(data) > RECORD_MAX:
        # Measure again, because the output and a known status do not count towards the size limit.
        plain = check._replace(status=check.status[len(CRITICAL) :], output="")
        _require_size(len(name) + len(compact_json(to_fields(plain)).encode()), RECORD_MAX)
    return RowOperation(PUT, name, 0, data, (parent,))


def _put(name: bytes, data: bytes, parents: tuple[bytes, ...]) -> RowOperation:
    _require_size(len(name) + len(data), RECORD_MAX)
    return RowOperation(PUT, name, 0, data, parents)


def _require_size(size: int, limit: int) -> None:
    if size > limit:
        raise EditRejectedError(f"the record is too large: {size} bytes, expected at most {limit}")
