"""All instances and nodes in this member's memory, for reads that cost the ensemble nothing.

Every member has the same index for the same state, for it comes from the ensemble's zxids: that of the last change of the whole catalogue, and of each
service. It never goes back, even if the zxids do (see ``offset``). A service that does not exist has the index of the catalogue, as in Consul.

Changes that are found late have the index after the last one that was shown, so that no blocking read misses them.

Changes are told twice: to ``listeners``, each with the record before and after it, and to watches, which end with the first change after their index.
"""

from collections.abc import Callable, Mapping
from types import MappingProxyType

from quorate.registry.catalog.records import OWN_NODE, Instance, Key, Node

Listener = Callable[[Key, Instance | None, Instance | None], None]
"""The instance before and after a change; None where there is none."""
NodeListener = Callable[[str, Node | None, Node | None], None]


class Watch:
    """What ``Catalog.watch`` returns."""

    __slots__ = ("_changed", "_place")

    def __init__(self, place: "dict[Watch, None]", changed: Callable[[], None]) -> None:
        self._place = place
        self._changed = changed

    def cancel(self) -> None:
        """Does nothing once it has fired."""
        self._place.pop(self, None)

    def fire(self) -> None:
        self._changed()


class Service:
    __slots__ = ("_sorted", "by_key", "index", "name")

    def __init__(self, name: str) -> None:
        self.name = name
        self.index = 1
        self.by_key: dict[Key, Instance] = {}
        self._sorted: tuple[Instance, ...] | None = None

    @property
    def instances(self) -> tuple[Instance, ...]:
        """In the order of their ids. The same object until something changes."""
        if self._sorted is None:
            self._sorted = tuple(sorted(self.by_key.values(), key=_order))
        return self._sorted

    def changed(self, index: int) -> None:
        self._sorted = None
        self.index = max(self.index, index)

    @property
    def tags(self) -> list[str]:
        """Those of all instances, sorted."""
        return sorted({tag for instance in self.instances for tag in instance.tags})


class Catalog:
    """Read by the faces; written by what follows the ensemble (``put`` to ``reached``)."""

    def __init__(self) -> None:
        self.index = 1
        """Never 0: that means "do not wait" in a blocking read."""
        self.offset = 0
        """An index is a zxid plus this."""
        self._floor = 1
        """The index at which the offset last changed. No service or node has a lower one."""
        self.changes = 0
        """How often instances or nodes changed: answers made from them are good until it grows."""
        self.listeners: list[Listener] = []
        self.node_listeners: list[NodeListener] = []
        self._shown = 0
        """The index before the present batch of changes."""
        self._services: dict[str, Service] = {}
        self._nodes: dict[str, Node] = {OWN_NODE: Node(OWN_NODE)}
        self._node_indexes: dict[str, int] = {}
        self._by_node: dict[str, dict[Key, Instance]] = {}
        self._by_id: dict[str, dict[Key, Instance]] = {}
        self._all: dict[Key, Instance] = {}
        self._watches: dict[str | None, dict[Watch, None]] = {}

    # ---- reading

    def services(self) -> Mapping[str, Service]:
        """Those that have instances, by name, in no order that means anything."""
        return MappingProxyType(self._services)

    def instances(self, service: str) -> tuple[Instance, ...]:
        found = self._services.get(service)
        return found.instances if found is not None else ()

    def index_of(self, service: str) -> int:
        """For a blocking read of the service, or of its instances' nodes and checks."""
        found = self._services.get(service)
        return found.index if found is not None else self.index

    def index_of_node(self, name: str) -> int:
        """For a blocking read of the node's own record."""
        return max(self._node_indexes.get(name, 1), self._floor)

    def instance(self, key: Key) -> Instance | None:
        return self._all.get(key)

    def with_id(self, id: str) -> tuple[Instance, ...]:
        """Of any service and node."""
        return tuple(self._by_id.get(id, {}).values())

    def on_node(self, node: str) -> tuple[Instance, ...]:
        return tuple(self._by_node.get(node, {}).values())

    def all(self) -> Mapping[Key, Instance]:
        """Every instance."""
        return MappingProxyType(self._all)

    def nodes(self) -> Mapping[str, Node]:
        """Also of OWN_NODE, whose address is that of any member."""
        return MappingProxyType(self._nodes)

    def __len__(self) -> int:
        """Number of instances."""
        return len(self._all)

    def watch(self, service: str | None, index: int, changed: Callable[[], None]) -> Watch:
        """Have ``changed`` called once, when the index of ``service`` (None: of the catalogue) is greater than ``index``; at once if it is already.

        It is called in the middle of a change: it may look at the catalogue only later.
        """
        # one that does not exist has the index of the catalogue
        place = service if service in self._services else None
        watches = self._watches.setdefault(place, {})
        watch = Watch(watches, changed)
        if (self.index if place is None else self.index_of(place)) > index:
            watch.fire()
        else:
            watches[watch] = None
        return watch

    # ---- following the ensemble

    def begin(self) -> None:
        """What follows is seen by readers together."""
        self._shown = self.index

    def shift(self, offset: int, zxid: int) -> None:
        """The offset was written at ``zxid``. A new one counts as a change of everything, so that all members have the same indexes again."""
        if offset != self.offset:
            self.offset = offset
            self._floor = self._changed(list(self._services.values()), zxid)

    def put(self, instance: Instance) -> None:
        """The record may be older than the known one: the ensemble may have been restored from a copy."""
        before = self._all.get(instance.key)
        if instance != before:
            self._replace(instance.key, before, instance, instance.modified)

    def remove(self, key: Key, index: int) -> None:
        before = self._all.get(key)
        if before is not None:
            self._replace(key, before, None, index)

    def put_node(self, node: Node) -> None:
        before = self._nodes.get(node.name)
        if node != before:
            self._nodes[node.name] = node
            self._node_changed(node.name, before, node, node.modified)

    def remove_node(self, name: str, index: int) -> None:
        before = self._nodes.pop(name, None)
        if before is not None:
            if name == OWN_NODE:
                self._nodes[name] = Node(name)
            self._node_changed(name, before, None, index)

    def reached(self, index: int, service: str) -> None:
        """There was a change of that index which left nothing else to be seen: something was removed, perhaps all of ``service``."""
        index += self.offset
        known = self._services.get(service)
        if known is not None:
            known.index = max(known.index, index)
        self.index = max(self.index, index)

    def _replace(self, key: Key, before: Instance | None, after: Instance | None, index: int) -> None:
        service = self._services.get(key.service)
        if service is None:
            service = self._services[key.service] = Service(key.service)
        by_node, by_id = self._by_node.setdefault(key.node, {}), self._by_id.setdefault(key.id, {})
        for place in (self._all, service.by_key, by_node, by_id):
            if after is not None:
                place[key] = after
            else:
                place.pop(key, None)
        if not by_node:
            del self._by_node[key.node]
        if not by_id:
            del self._by_id[key.id]
        if not service.by_key:
            del self._services[key.service]
        self._changed([service], index)
        for listener in self.listeners:
            listener(key, before, after)

    def _node_changed(self, name: str, before: Node | None, after: Node | None, index: int) -> None:
        touched = {key.service: None for key in self._by_node.get(name, ())}
        self._node_indexes[name] = self._changed([self._services[service] for service in touched], index)
        if after is None:
            del self._node_indexes[name]
        for listener in self.node_listeners:
            listener(name, before, after)

    def _changed(self, services: list[Service], zxid: int) -> int:
        """Returns the index of the change."""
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
