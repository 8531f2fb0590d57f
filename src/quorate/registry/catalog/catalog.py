"""The in-memory catalog of instances and nodes, which serves reads without a request to the ensemble.

The catalog and each service have an index, derived from the zxid of their last change, so all members have the same
index for the same state. An index never decreases, even if zxids do (see ``index_offset``). A service that does not
exist has the catalog's index, as in Consul. A change that is discovered late gets the index after the last visible one,
so that no blocking query misses it.

``listeners`` receive every change with the old and new record. A watch fires once, at the first change after its index.
"""

from collections.abc import Callable, Mapping
from types import MappingProxyType

from quorate.registry.catalog.hosts import implied_node
from quorate.registry.catalog.records import Instance, Key, Node

Listener = Callable[[Key, Instance | None, Instance | None], None]
"""Receives the key and the instance before and after a change. None means that the instance does not exist."""
NodeListener = Callable[[str, Node | None, Node | None], None]


class Watch:
    """A one-time watch, as returned by ``Catalog.watch``."""

    __slots__ = ("_changed", "_siblings")

    def __init__(self, siblings: "dict[Watch, None]", changed: Callable[[], None]) -> None:
        self._siblings = siblings
        self._changed = changed

    def cancel(self) -> None:
        """Cancel the watch. This does nothing once it has fired."""
        self._siblings.pop(self, None)

    def fire(self) -> None:
        """Call the watch's callback."""
        self._changed()


class Service:
    """The instances of one service, and the index of their last change."""

    __slots__ = ("_sorted", "by_key", "index", "name")

    def __init__(self, name: str) -> None:
        self.name = name
        self.index = 1
        self.by_key: dict[Key, Instance] = {}
        self._sorted: tuple[Instance, ...] | None = None

    @property
    def instances(self) -> tuple[Instance, ...]:
        """The instances, sorted by ID. The same tuple is returned until the service changes."""
        if self._sorted is None:
            self._sorted = tuple(sorted(self.by_key.values(), key=_order))
        return self._sorted

    def changed(self, index: int) -> None:
        """Record a change at ``index``."""
        self._sorted = None
        self.index = max(self.index, index)

    @property
    def tags(self) -> list[str]:
        """The tags of all instances, sorted."""
        return sorted({tag for instance in self.instances for tag in instance.tags})


class Catalog:
    """All instances and nodes. The APIs read it; only code that follows the ensemble calls ``begin`` to ``reached``."""

    def __init__(self) -> None:
        self.index = 2
        """The index of the last change. It starts at 2, because Consul's test tools take 1 for "not ready"."""
        self.offset = 0
        """The number that is added to a zxid to get an index."""
        self._floor = 1
        """The index at which the offset last changed. No service or node has a lower index."""
        self.changes = 0
        """The number of changes so far. A cached response is valid until this grows."""
        self.listeners: list[Listener] = []
        self.node_listeners: list[NodeListener] = []
        self.member_listeners: list[Callable[[str], None]] = []
        self._shown = 0
        """The index before the current batch of changes."""
        self._services: dict[str, Service] = {}
        self._nodes: dict[str, Node] = {}
        self._node_indexes: dict[str, int] = {}
        self._by_node: dict[str, dict[Key, Instance]] = {}
        self._by_id: dict[str, dict[Key, Instance]] = {}
        self._all: dict[Key, Instance] = {}
        self._watches: dict[str | None, dict[Watch, None]] = {}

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
        return found.index if found is not None else self.index

    def index_of_node(self, name: str) -> int:
        """Return the index for a blocking query on a node's own record."""
        return max(self._node_indexes.get(name, 1), self._floor)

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
        """Return the nodes by name. Each instance's node is among them; one without a znode has the version -1."""
        return MappingProxyType(self._nodes)

    def node_of(self, instance: Instance) -> Node:
        """Return the node whose address and checks apply to the instance."""
        return self._nodes.get(instance.node) or implied_node(instance.node)

    def __len__(self) -> int:
        """Return the number of instances."""
        return len(self._all)

    def watch(self, service: str | None, index: int, changed: Callable[[], None]) -> Watch:
        """Call ``changed`` once, as soon as the index of ``service`` exceeds ``index``, which may be at once.

        If ``service`` is None, the catalog's index is watched. The callback runs in the middle of a change, so it must
        defer any read of the catalog.
        """
        # A service that does not exist has the catalog's index.
        scope = service if service in self._services else None
        watches = self._watches.setdefault(scope, {})
        watch = Watch(watches, changed)
        if (self.index if scope is None else self.index_of(scope)) > index:
            watch.fire()
        else:
            watches[watch] = None
        return watch

    # ---- updates from the ensemble

    def begin(self, shown: int | None = None) -> None:
        """Start a batch of changes that readers see together, or resume one that began at the index ``shown``."""
        self._shown = self.index if shown is None else shown

    def shift(self, offset: int, zxid: int) -> None:
        """Set the offset that was written at ``zxid``.

        A new offset counts as a change of everything, so that all members have the same indexes again.
        """
        if offset != self.offset:
            self.offset = offset
            self._floor = self._changed(list(self._services.values()), zxid)

    def put(self, instance: Instance) -> None:
        """Add or replace an instance.

        It may be older than the known one, if the ensemble was restored from a backup.
        """
        key = instance.key
        before = self._all.get(key)
        if instance != before:
            self._replace(key, before, instance, instance.modified)

    def remove(self, key: Key, index: int) -> None:
        """Remove an instance. ``index`` is the zxid of the removal."""
        before = self._all.get(key)
        if before is not None:
            self._replace(key, before, None, index)

    def put_node(self, node: Node) -> None:
        """Add or replace a node."""
        before = self._nodes.get(node.name)
        if node != before:
            self._nodes[node.name] = node
            self._node_changed(node.name, before, node, node.modified)

    def remove_node(self, name: str, index: int) -> None:
        """Remove a node's record. While the node has instances, the node that its name implies takes its place."""
        before = self._nodes.get(name)
        after = implied_node(name) if name in self._by_node else None
        if before is not None and before != after:
            if after is None:
                del self._nodes[name]
            else:
                self._nodes[name] = after
            self._node_changed(name, before, after, index)

    def member_changed(self, name: str, index: int) -> None:
        """Count a member's arrival or departure as a change. The APIs show members as nodes, without a record."""
        touched = {key.service: None for key in self._by_node.get(name, ())}
        self._changed([self._services[service] for service in touched], index)
        for listener in self.member_listeners:
            listener(name)

    def reached(self, index: int, service: str) -> None:
        """Advance the indexes to the zxid of a change that left no record, such as a removal from ``service``."""
        index += self.offset
        known = self._services.get(service)
        if index > (self.index if known is None else known.index):
            self.changes += 1
            self.index = max(self.index, index)
            if known is not None:
                known.index = index
                self._wake(service)
            self._wake(None)

    def _replace(self, key: Key, before: Instance | None, after: Instance | None, index: int) -> None:
        if after is not None and key.node not in self._nodes:
            node = self._nodes[key.node] = implied_node(key.node)
            self._node_changed(key.node, None, node, index)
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
        self._changed([service], index)
        for listener in self.listeners:
            listener(key, before, after)
        if after is None and key.node in self._nodes and self._nodes[key.node] == implied_node(key.node):
            self.remove_node(key.node, index)

    def _node_changed(self, name: str, before: Node | None, after: Node | None, index: int) -> None:
        touched = {instance.service: None for instance in self.on_node(name)}
        self._node_indexes[name] = self._changed([self._services[service] for service in touched], index)
        if after is None:
            del self._node_indexes[name]
        for listener in self.node_listeners:
            listener(name, before, after)

    def _changed(self, services: list[Service], zxid: int) -> int:
        """Advance the indexes, fire the watches, and return the index of the change."""
        self.changes += 1
        index = max(zxid + self.offset, self._shown + 1, self._floor)
        self.index = max(self.index, index)
        for service in services:
            service.changed(index)
            self._wake(service.name)
        self._wake(None)
        return index

    def _wake(self, service: str | None) -> None:
        for watch in self._watches.pop(service, {}):
            watch.fire()


def _order(instance: Instance) -> tuple[str, str]:
    return instance.id, instance.node
