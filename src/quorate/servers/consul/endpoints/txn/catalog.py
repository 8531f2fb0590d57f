"""The Node, Service and Check operations of a transaction, with the results and errors of Consul's ``txnDispatch``.

The operations run in order on a copy of the records that they touch. A check has the index of its node or service.
Its ``cas`` accepts each index that it has had since it last changed itself.

The store runs the operations on keys. The catalog affects keys only by ending sessions, so the store is told between
which of its operations that happens.
"""

from bisect import bisect
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from quorate.servers.consul.acl.resolver import DENIED, Authorizer
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.catalog.definitions import SOURCE
from quorate.servers.consul.catalog.json import JsonObject, check_json, checks_of, node_json, service_json
from quorate.servers.consul.catalog.register_request import RegisterRequest, parse_check, parse_instance, parse_node_id
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.consul.protocol.go_json import Fields
from quorate.servers.kv.protocol.items import StoredLease
from quorate.servers.kv.protocol.rows import lease_of_row
from quorate.servers.registry.registry import Transaction, unchangeable
from quorate.servers.registry.state.hosts import canonical_node, unless_implied
from quorate.servers.registry.state.records import (
    CRITICAL,
    SERF_HEALTH,
    Check,
    Instance,
    Key,
    Node,
    find_check,
    is_copy,
    without_check,
)
from quorate.servers.registry.state.rows import check_row_of, on_node

KINDS: Final = ("Node", "Service", "Check")
_VERBS: Final = ("get", "set", "cas", "delete", "delete-cas")
_NODE_FIELDS: Final = frozenset(
    "id node address datacenter taggedaddresses meta createindex modifyindex partition peername locality".split()  # noqa: SIM905
)
_CHANGED: Final = -1
"""The ``modified`` index of a record that the transaction has changed, until the commit gives it one."""


class _FailedError(Exception):
    """An operation has failed. The text is its entry in ``Errors``."""


class CatalogOperation(NamedTuple):
    """A parsed operation."""

    position: int
    kind: str
    """One of ``KINDS``."""
    verb: str
    node: str
    id: str
    """The ID of the node, service or check."""
    modified: int
    """The index that ``cas`` and ``delete-cas`` expect."""
    value: Node | Instance | Check | None = None
    """The value that ``set`` and ``cas`` write."""
    service: str = ""
    """For a service, its name. For a check, the ID of its service."""
    invalid: str = ""
    """The error of an operation that cannot run on any catalog."""

    @property
    def subject(self) -> str:
        """The object's name in errors."""
        return (
            f'node "{self.node}"' if self.kind == "Node" else f'{self.kind.lower()} "{self.id}" on node "{self.node}"'
        )


def parse(position: int, kind: str, envelope: Fields) -> CatalogOperation:
    """Parse an operation of one of the ``KINDS``. Raises HttpError if its JSON is invalid."""
    envelope.only({"verb", kind.lower(), *(["node"] if kind == "Service" else [])})
    fields = envelope.object(kind) or Fields({}, "")
    node = (envelope if kind == "Service" else fields).text("Node")
    name = fields.text({"Node": "ID", "Service": "Service", "Check": "Name"}[kind])
    id_ = fields.text("CheckID" if kind == "Check" else "ID") or name
    service = name if kind == "Service" else fields.text("ServiceID")
    operation = CatalogOperation(
        position, kind, envelope.text("Verb"), node, id_, fields.unsigned("ModifyIndex"), None, service
    )
    if operation.verb == "get":
        return operation
    if operation.verb not in _VERBS:
        return operation._replace(invalid=f'unknown {kind} verb "{operation.verb}"')
    try:
        value = _value(operation, fields)
    except HttpError as error:
        if error.status != 500:
            raise
        return operation._replace(invalid=str(error))
    return operation._replace(value=value)


def _value(operation: CatalogOperation, fields: Fields) -> Node | Instance | Check:
    name = operation.node
    if operation.kind == "Service":
        return parse_instance(fields, Node(name))
    if operation.kind == "Check":
        return parse_check(fields)[0]
    fields.only(_NODE_FIELDS)
    if not name:
        raise HttpError(500, "Must provide node")
    tagged, meta = fields.mapping("TaggedAddresses", str), fields.mapping("Meta", str)
    return Node(canonical_node(name), parse_node_id(operation.id), fields.text("Address"), tagged, meta)


def _same(id_: str, other: str) -> bool:
    return id_.lower() == other.lower()


class CatalogTxn:
    """One run of the operations on the current catalog.

    Attributes:
        errors: The entries of the response's ``Errors``. If there are any, nothing may be written.
        nodes: The nodes that were read or changed, by name. None is a node that was deleted.
        instances: Likewise for instances.
    """

    def __init__(self, backend: CatalogBackend, authorizer: Authorizer, operations: Sequence[CatalogOperation]) -> None:
        self.errors: list[JsonObject] = []
        self.nodes: dict[str, Node | None] = {}
        self.instances: dict[Key, Instance | None] = {}
        self._deregistered: list[str] = []
        self._ended: list[tuple[int, str, str]] = []
        """The position of each operation that ends sessions, with their node, and their check or an empty string."""
        self._operations = operations
        self._backend = backend
        self._authorizer = authorizer
        self._written: set[tuple[str, str, str]] = set()
        """The objects that earlier operations have changed. No index that the client knows matches them."""
        self._results: list[tuple[int, Node | Instance, Check | None]] = []
        run = {"Node": self._run_node, "Service": self._run_service, "Check": self._run_check}
        for operation in operations:
            try:
                if operation.invalid:
                    raise _FailedError(operation.invalid)
                run[operation.kind](operation)
            except _FailedError as error:
                self.errors.append({"OpIndex": operation.position, "What": str(error)})
        # If any operation was denied, report only the denials. Other errors would reveal which objects exist.
        self.errors = [error for error in self.errors if error["What"] == DENIED[1]] or self.errors

    def write_to(self, transaction: Transaction, key_positions: Sequence[int]) -> None:
        """Add the reads and writes to ``transaction``. ``key_positions`` are those of the operations on keys.

        A member's node and service are derived from the member list, so merely reading them does not store them.
        """
        # Repeat each lookup in the transaction, so that it commits only if all lookups still have the same result.
        for operation in self._operations:
            transaction.node(operation.node)
            if operation.kind == "Node":
                transaction.node_with_id(operation.id)
            elif operation.kind == "Service":
                transaction.service(operation.node, operation.id)
            else:
                transaction.holder(operation.node, operation.id)
                transaction.service(operation.node, operation.service)
        for key, instance in self.instances.items():
            before = transaction.instance(key) if instance is not None else self._backend.catalog.instance(key)
            if before is not None and is_copy(before) and instance is not before:
                raise unchangeable(before)
        for name in self._deregistered:
            transaction.deregister_node(name)
        for name, node in self.nodes.items():
            if node is not None and node.modified == _CHANGED:
                is_member = not node.agent and name in self._backend.registry.members.alive
                transaction.set(node.key, without_check(node, SERF_HEALTH) if is_member else unless_implied(node))
        for key, instance in self.instances.items():
            if key.node not in self._deregistered if instance is None else instance.modified == _CHANGED:
                transaction.set(key, instance)
        for position, name, check in self._ended:
            if check:
                transaction.end_sessions(name, check)
            if (commit := bisect(key_positions, position)) < len(key_positions):
                transaction.end_sessions_before(commit, name, check)

    def affected_sessions(self) -> dict[int, StoredLease]:
        """Return the sessions of the nodes on which the operations end any, by lease. Call this before the commit."""
        machine = self._backend.registry.service.machine
        rows = [row for name in {name for _, name, _ in self._ended} for row in machine.tables.children(on_node(name))]
        return {id_: machine.leases[id_] for id_ in map(lease_of_row, rows) if id_ in machine.leases}

    def results(self, index: int) -> list[tuple[int, JsonObject]]:
        """Return the results that the client may read, with their operations' positions. ``index`` is the commit's."""
        backend, allows = self._backend, self._authorizer.allows
        found: list[tuple[int, JsonObject]] = []
        for position, record, check in self._results:
            if record.modified == _CHANGED:
                stored = self._stored(record)
                # If the operations cancel out, the record was not written and keeps its old index.
                modified = min(index or stored.modified, stored.modified) if stored is not None else index or 1
                record = record._replace(created=record.created or modified, modified=modified)
            instance = record if isinstance(record, Instance) else None
            node = record.node if isinstance(record, Instance) else record.name
            if not (allows("node", node) if instance is None else allows("service", instance.service)):
                continue
            entry: dict[str, Any]
            if check is not None:
                entry = {"Check": check_json(check, node, instance, max(record.created, 1), max(record.modified, 1))}
                entry["Check"]["ServiceTags"] = entry["Check"]["ServiceTags"] or None
            elif isinstance(record, Instance):
                entry = {"Service": {**service_json(record), "Tags": list(record.tags) or None}}
            else:
                entry = {"Node": node_json(record, backend.datacenter)}
            found.append((position, entry))
        return found

    # ---- the working copy

    def _stored(self, record: Node | Instance) -> Node | Instance | None:
        catalog = self._backend.catalog
        return catalog.instance(record.key) if isinstance(record, Instance) else catalog.nodes().get(record.name)

    def _node(self, name: str) -> Node | None:
        if known := [node for key, node in self.nodes.items() if key.lower() == name.lower()]:
            return next(filter(None, known), None)
        node = self._backend.node(name)
        if node is not None:
            self.nodes[node.name] = node
        return node

    def _node_with_id(self, id_: str) -> Node | None:
        stored = self._backend.node_with_id(id_.lower())
        nodes = {**({} if stored is None else {stored.name: stored}), **self.nodes}.values()
        return next((self._node(node.name) for node in nodes if node is not None and node.id == id_.lower()), None)

    def _on_node(self, node: Node | None) -> list[Instance]:
        if node is None:
            return []
        found = {**{instance.key: instance for instance in self._backend.on_node(node.name)}, **self.instances}
        return [instance for key, instance in found.items() if instance is not None and key.node == node.name]

    def _service(self, node: Node | None, id_: str) -> Instance | None:
        # Prefer an instance that was registered through Consul's API. IDs from other APIs are case-sensitive.
        matches = (one for one in self._on_node(node) if one.id == id_ or (one.source == SOURCE and _same(one.id, id_)))
        found = min(matches, key=lambda one: one.source != SOURCE, default=None)
        return None if found is None else self.instances.setdefault(found.key, found)

    def _holder(self, node: Node | None, check: str) -> Node | Instance | None:
        if node is None or find_check(node, check) is not None:
            return node
        found = next(
            (one for one in self._on_node(node) if any(_same(known.id, check) for known in checks_of(one))), None
        )
        return None if found is None else self.instances.setdefault(found.key, found)

    def _put(self, before: Node | Instance | None, after: Node | Instance) -> Node | Instance:
        if after == before:
            return after
        after = after._replace(modified=_CHANGED)
        if isinstance(after, Instance):
            self.instances[after.key] = after
        else:
            self.nodes[after.name] = after
        return after

    def _remove_node(self, operation: CatalogOperation, node: Node) -> None:
        self.instances.update(dict.fromkeys(instance.key for instance in self._on_node(node)))
        self.nodes[node.name] = None
        self._deregistered.append(node.name)
        self._ended.append((operation.position, node.name, ""))

    def _end_sessions(self, operation: CatalogOperation, checks: Iterable[Check]) -> None:
        """End the sessions of checks that the operation removes or makes critical."""
        self._ended += [(operation.position, operation.node, check.id) for check in checks if check.status != CRITICAL]

    # ---- conditions

    def _require(self, kind: str, name: str) -> None:
        if not self._authorizer.allows(kind, name, write=True):
            raise _FailedError(DENIED[1])

    def _require_owner(self, record: Node | Instance) -> None:
        self._require(*(("service", record.service) if isinstance(record, Instance) else ("node", record.name)))

    def _compare(self, operation: CatalogOperation, record: Node | Instance | None) -> None:
        """Fail a ``cas`` or ``delete-cas`` whose index is stale.

        For ``cas``, index 0 means that the object must not exist.
        """
        identity = operation.kind, operation.node.lower(), "" if operation.kind == "Node" else operation.id.lower()
        if operation.verb in ("cas", "delete-cas"):
            if record is None:
                matches = operation.verb == "cas" and not operation.modified
            else:
                stored = self._stored(record)
                matches = (
                    identity not in self._written
                    and stored is not None
                    and self._unchanged_since(operation, stored) <= operation.modified <= max(stored.modified, 1)
                )
            if not matches:
                action = "set" if operation.verb == "cas" else "delete"
                raise _FailedError(f"failed to {action} {operation.subject}, index is stale")
        self._written.add(identity)

    def _unchanged_since(self, operation: CatalogOperation, stored: Node | Instance) -> int:
        """Return the index of the last change of the operation's object, which is ``stored`` or one of its checks."""
        rows = self._backend.registry.service.machine.tables.rows
        row = rows.get(check_row_of(stored, operation.id)) if operation.kind == "Check" else None
        return max(stored.modified, 1) if row is None else row.modified

    def _get(self, operation: CatalogOperation, record: Node | Instance | None, check: Check | None = None) -> None:
        if record is None:
            raise _FailedError(f"{operation.subject} doesn't exist")
        self._results.append((operation.position, record, check))

    # ---- operations

    def _run_node(self, operation: CatalogOperation) -> None:
        same_id = self._node_with_id(operation.id) if operation.id else None
        node = self._node(operation.node)
        if operation.verb == "get":
            self._get(operation, same_id if operation.id else node)
            return
        self._require("node", operation.node)
        self._compare(operation, node)
        if operation.verb.startswith("delete"):
            if node is not None:
                self._remove_node(operation, node)
            return
        new_node = operation.value
        assert isinstance(new_node, Node)
        if (
            node is not None
            and new_node.id
            and node.id not in ("", new_node.id)
            and (node.agent or same_id is not None)
        ):
            raise _FailedError(
                f'Error while renaming Node ID: "{new_node.id}": '
                f"Node name {node.name} is reserved by node {node.id} with name {node.name}"
            )
        if same_id is not None and same_id is not node:
            self._require_owner(same_id)
            self._remove_node(operation, same_id)
        self._get(operation, self._put(node, RegisterRequest(new_node, False, None, (), {}).node_edit(node)))

    def _run_service(self, operation: CatalogOperation) -> None:
        node = self._node(operation.node)
        found = self._service(node, operation.id)
        if operation.verb == "get":
            self._get(operation, found)
            return
        self._require("service", operation.service)
        if found is not None:
            self._require_owner(found)
        self._compare(operation, found)
        if operation.verb.startswith("delete"):
            if found is not None:
                self.instances[found.key] = None
                self._end_sessions(operation, found.checks)
            return
        if node is None:
            raise _FailedError("Missing node registration")
        assert isinstance(operation.value, Instance)
        new_instance = operation.value._replace(node=node.name)
        if found is not None and found.key != new_instance.key:
            # The service has a new name, or its ID a new spelling.
            self.instances[found.key] = None
            new_instance = new_instance._replace(checks=found.checks, created=found.created)
            found = None
        after = RegisterRequest(node, True, new_instance, (), {}).instance_edit(new_instance.key, found)
        assert after is not None
        self._get(operation, self._put(found, after))

    def _run_check(self, operation: CatalogOperation) -> None:
        node = self._node(operation.node)
        holder = self._holder(node, operation.id)
        if operation.verb == "get":
            checks = () if holder is None else checks_of(holder) if isinstance(holder, Instance) else holder.checks
            self._get(operation, holder, next((check for check in checks if _same(check.id, operation.id)), None))
            return
        deletes = operation.verb.startswith("delete")
        target = self._service(node, operation.service) if operation.service else node
        if holder is not None:
            self._require_owner(holder)
        if target is not None and not (deletes and holder is not None):
            self._require_owner(target)
        elif holder is None:
            self._require("node", operation.node)
        self._compare(operation, holder)
        if not deletes and target is None:
            raise _FailedError(f"Missing {'node' if node is None else 'service'} registration")
        assert isinstance(operation.value, Check)
        if holder is not None and (deletes or operation.value.status == CRITICAL):
            self._end_sessions(operation, [check for check in holder.checks if _same(check.id, operation.id)])
        if holder is not None and (deletes or holder is not target or holder.check(operation.id) is None):
            removed = self._put(holder, without_check(holder, operation.id))
            target = removed if holder is target else target
        if target is not None and not deletes:
            self._get(operation, self._put(target, target.with_check(operation.value)), operation.value)
