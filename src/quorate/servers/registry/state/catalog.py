"""A member's decoded copy of the registry's rows, which serves reads.

An index is a revision of the store, so all members have the same index for the same state, and keys and services share
one sequence. As in Consul, a service without instances reports the most recent index at which any service became empty.

The listeners are called in the middle of a change, so they must defer any read of the catalog.
"""

from collections.abc import Callable, Mapping
from types import MappingProxyType

from quorate.servers.registry.state.hosts import implied_node
from quorate.servers.registry.state.records import Instance, Key, Node, Record, node_key
from quorate.servers.registry.state.rows import MEMBERS, SERVICES, Document, Table, record_row

Listener = Callable[[Key, Instance | None, Instance | None], None]
"""Receives the key and the instance before and after a change. None means that the instance does not exist."""
NodeListener = Callable[[str, Node | None, Node | None], None]


class Service:
    """The instances of one service, and the index of their last change."""

    __slots__ = ("_sorted", "_tags", "by_key", "index", "name")

    def __init__(self, name: str) -> None:
        self.name = name
        self.index = 1
        self.by_key: dict[Key, Instance] = {}
        self._sorted: tuple[Instance, ...] | None = None
        self._tags: tuple[str, ...] | None = None

    @property
    def instances(self) -> tuple[Instance, ...]:
        """The instances, sorted by ID. The same tuple is returned until the service changes."""
        if self._sorted is None:
            self._sorted = tuple(sorted(self.by_key.values(), key=_order))
        return self._sorted

    @property
    def tags(self) -> tuple[str, ...]:
        """The distinct tags of the instances, in their order."""
        if self._tags is None:
            self._tags = tuple(dict.fromkeys([tag for instance in self.instances for tag in instance.tags]))
        return self._tags

    def changed(self, index: int) -> None:
        """Record a change at ``index``."""
        self._sorted = None
        self._tags = None
        self.index = max(self.index, index)


class Catalog:
    """All instances, nodes and documents. ``table_index`` returns the index of a table's last change."""

    def __init__(self, table_index: Callable[[str], int]) -> None:
        self.table_index = table_index
        self.index = 1
        """The index of the last change of an instance, node or member."""
        self.changes = 0
        """The number of these changes so far. A cached response is valid until this grows."""
        self.members: dict[str, str] = {}
        """The addresses of the live members, by name."""
        self.listeners: list[Listener] = []
        self.node_listeners: list[NodeListener] = []
        self.member_listeners: list[Callable[[str], None]] = []
        self.document_listeners: list[Callable[[str, str], None]] = []
        """Called with the table's name and the key when a document changes."""
        self._documents: dict[str, dict[str, Document]] = {}
        self._services: dict[str, Service] = {}
        self._nodes: dict[str, Node] = {}
        self._by_node: dict[str, dict[Key, Instance]] = {}
        self._by_id: dict[str, dict[Key, Instance]] = {}
        self._all: dict[Key, Instance] = {}
        self._by_row: dict[bytes, Record] = {}

    # ---- reads

    def services(self) -> Mapping[str, Service]:
        """Return the services that have instances, by name, in arbitrary order."""
        return MappingProxyType(self._services)

    def instances(self, service: str) -> tuple[Instance, ...]:
        """Return a service's instances, sorted by ID."""
        found = self._services.get(service)
        return found.instances if found is not None else ()

    def index_of(self, service: str) -> int:
        """Return the index for a blocking query on a service, including its instances' nodes and checks."""
        found = self._services.get(service)
        return found.index if found is not None else self.table_index(SERVICES)

    def record(self, key: Key) -> Record | None:
        """Return the instance with this key, or the node's stored record for a ``node_key``, or None."""
        found = self._all.get(key) if key.service else self._nodes.get(key.node)
        return found if found is not None and found.created else None

    def at(self, row: bytes) -> Record | None:
        """Return the record in the row with this name, or None."""
        return self._by_row.get(row)

    def instance(self, key: Key) -> Instance | None:
        """Return the instance with this key, or None."""
        return self._all.get(key)

    def with_id(self, id: str) -> tuple[Instance, ...]:
        """Return the instances with this ID, of any service and node."""
        return tuple(self._by_id.get(id, {}).values())

    def on_node(self, node: str) -> tuple[Instance, ...]:
        """Return the instances on a node."""
        return tuple(self._by_node.get(node, {}).values())

    def all(self) -> Mapping[Key, Instance]:
        """Return all instances by key."""
        return MappingProxyType(self._all)

    def nodes(self) -> Mapping[str, Node]:
        """Return the nodes by name. Each instance's node is among them; ``created`` is 0 if it has no record."""
        return MappingProxyType(self._nodes)

    def node_of(self, instance: Instance) -> Node:
        """Return the node whose address and checks apply to the instance."""
        return self._nodes.get(instance.node) or implied_node(instance.node)

    def __len__(self) -> int:
        """Return the number of instances."""
        return len(self._all)

    def documents(self, table: Table) -> Mapping[str, Document]:
        """Return a table's documents by key. The result follows later changes."""
        return self._documents.setdefault(table.name, {})

    def find(self, table: Table, unique: str) -> Document | None:
        """Return the document with this unique value, or None."""
        found = self.documents(table.by_unique).get(unique)
        return None if found is None else self.documents(table).get(found["Key"])

    # ---- updates from the rows

    def set(self, key: Key, record: Record | None, index: int) -> None:
        """Replace or remove a record. A node without a record stays as an ``implied_node`` while it has instances."""
        stored = self.record(key)
        if stored is not None:
            self._by_row.pop(record_row(stored), None)
        if record is not None and record.created:
            self._by_row[record_row(record)] = record
        if key.service:
            assert not isinstance(record, Node)
            if record != (before := self._all.get(key)):
                self._replace(key, before, record, index)
            return
        assert not isinstance(record, Instance)
        name = key.node
        old, new = self._nodes.get(name), record or (implied_node(name) if name in self._by_node else None)
        if old != new:
            if new is None:
                del self._nodes[name]
            else:
                self._nodes[name] = new
            self._node_changed(name, index)
            for listener in self.node_listeners:
                listener(name, old, new)

    def set_document(self, table: str, key: str, document: Document | None, index: int) -> None:
        """Replace or remove a document. The APIs show a member as a node, so its arrival changes the catalog."""
        documents = self._documents.setdefault(table, {})
        if document == documents.get(key):
            return
        if document is None:
            del documents[key]
        else:
            documents[key] = document
        if table == MEMBERS.name:
            if document is None or not document["Address"]:
                self.members.pop(key, None)
            else:
                self.members[key] = document["Address"]
            self._node_changed(key, index)
            for changed in self.member_listeners:
                changed(key)
        for listener in self.document_listeners:
            listener(table, key)

    def reached(self, index: int, service: str = "") -> None:
        """Advance the index of the catalog, and that of the service if it exists."""
        self.changes += 1
        self.index = max(self.index, index)
        if service in self._services:
            self._services[service].changed(index)

    def _replace(self, key: Key, before: Instance | None, after: Instance | None, index: int) -> None:
        if after is not None and key.node not in self._nodes:
            self.set(node_key(key.node), implied_node(key.node), index)
        service = self._services.get(key.service)
        if service is None:
            service = self._services[key.service] = Service(key.service)
        by_node, by_id = self._by_node.setdefault(key.node, {}), self._by_id.setdefault(key.id, {})
        for lookup in (self._all, service.by_key, by_node, by_id):
            if after is not None:
                lookup[key] = after
            else:
                lookup.pop(key, None)
        if not by_node:
            del self._by_node[key.node]
        if not by_id:
            del self._by_id[key.id]
        if not service.by_key:
            del self._services[key.service]
        self.reached(index, key.service)
        for listener in self.listeners:
            listener(key, before, after)
        if key.node not in self._by_node and self.record(node_key(key.node)) is None:
            self.set(node_key(key.node), None, index)

    def _node_changed(self, name: str, index: int) -> None:
        self.reached(index)
        for key in self._by_node.get(name, ()):
            self.reached(index, key.service)


def _order(instance: Instance) -> tuple[str, str]:
    return instance.id, instance.node
