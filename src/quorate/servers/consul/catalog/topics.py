"""The *topics* of the catalog: the parts whose changes a blocking query can wait for.

A query waits on the topics that its result depends on, so a change neither wakes nor recomputes any other query. A
query on a service or a table wakes whenever the index of that service or table moves. All other queries report the
index of the whole catalog, but as in Consul, they wake only when their own topic changes. Every host may run such a
query, so each change would otherwise wake all hosts.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from quorate.servers.consul.catalog.json import checks_of
from quorate.servers.registry.state.catalog import Catalog
from quorate.servers.registry.state.records import PASSING, SERF_HEALTH, Check, Instance, Key, Node


class Topic(NamedTuple):
    """A kind of change, and the lower-case name of the service, node or status that it concerns."""

    kind: str
    name: str = ""


NODES: Final = Topic("nodes")
"""Any node, without its checks."""
SERVICES: Final = Topic("services")
"""Any instance, without its checks."""
ANY: Final = Topic("any")
"""Any instance, node or check."""
_LAST_INSTANCE: Final = Topic("last instance")
"""The removal of a service's last instance, which moves the index of all services without instances."""


def of_service(name: str) -> list[Topic]:
    """Return the topics that move a service's index, whether or not it has instances."""
    return [_service(name), _LAST_INSTANCE]


def _service(name: str) -> Topic:
    """Return the topic of a service's instances, their nodes, and the checks of both."""
    return Topic("service", name.lower())


def node(name: str) -> Topic:
    """Return the topic of a node and its instances, without checks."""
    return Topic("node", name.lower())


def node_meta(pairs: Iterable[tuple[str, str]]) -> list[Topic]:
    """Return the topics that change when a node gains or loses one of these metadata entries."""
    return [Topic("node meta", f"{key}:{value}".lower()) for key, value in pairs]


def node_checks(name: str) -> Topic:
    """Return the topic of the checks of a node and of its instances."""
    return Topic("node checks", name.lower())


def checks_in(status: str) -> Topic:
    """Return the topic of the checks that have or had this status. The status "any" matches all."""
    return Topic("status", status)


def table(name: str) -> Topic:
    """Return the topic of a table of documents, such as the events."""
    return Topic("table", name)


class TopicWatches:
    """Turns the catalog's changes into topics.

    The nodes for which ``is_member`` holds are instances of ``member_service``.
    """

    def __init__(self, catalog: Catalog, member_service: str, is_member: Callable[[str], bool]) -> None:
        self._is_member = is_member
        self._member_service = member_service
        self._catalog = catalog
        self._callbacks: dict[Topic, dict[Callable[[], None], None]] = {}
        catalog.listeners.append(self._instance_changed)
        catalog.node_listeners.append(self._node_changed)
        catalog.member_listeners.append(self._member_changed)
        catalog.document_listeners.append(lambda name, key: self._notify([table(name)]))

    def add(self, topics: Iterable[Topic], changed: Callable[[], None]) -> None:
        """Call ``changed`` whenever one of the topics changes, until ``remove`` is called.

        The callback runs in the middle of the change, so it must defer its reads of the catalog.
        """
        for topic in topics:
            self._callbacks.setdefault(topic, {})[changed] = None

    def remove(self, topics: Iterable[Topic], changed: Callable[[], None]) -> None:
        """Undo ``add``, if it was called."""
        for topic in topics:
            callbacks = self._callbacks.get(topic, {})
            callbacks.pop(changed, None)
            if not callbacks:
                self._callbacks.pop(topic, None)

    def notify_all(self) -> None:
        """Wake every query, because a restore changes the indexes in all results."""
        self._notify(list(self._callbacks))

    def _instance_changed(self, key: Key, before: Instance | None, after: Instance | None) -> None:
        if self._callbacks:
            emptied = () if key.service in self._catalog.services() else (_LAST_INSTANCE,)
            self._notify((*_instance_topics(key, before, after), *emptied))

    def _node_changed(self, name: str, before: Node | None, after: Node | None) -> None:
        if self._callbacks:
            services = dict.fromkeys(instance.service for instance in self._catalog.on_node(name))
            if self._is_member(name):
                services[self._member_service] = None
            self._notify(_node_topics(name, services, before, after))

    def _member_changed(self, name: str) -> None:
        """Notify as if the member's node were new, with a passing check and its service."""
        services = [self._member_service, *[instance.service for instance in self._catalog.on_node(name)]]
        self._notify(_node_topics(name, services, None, Node(name, checks=(Check(SERF_HEALTH, status=PASSING),))))

    def _notify(self, topics: Iterable[Topic]) -> None:
        for changed in {changed: None for topic in topics for changed in self._callbacks.get(topic, ())}:
            changed()


def _instance_topics(key: Key, before: Instance | None, after: Instance | None) -> Iterator[Topic]:
    yield from (ANY, _service(key.service))
    plain = [None if one is None else _definition(one)._replace(override="", reason="") for one in (before, after)]
    if plain[0] != plain[1]:
        yield from (SERVICES, node(key.node))
    old, new = ([] if one is None else checks_of(one) for one in (before, after))
    # A check's JSON includes the tags of its service, so new tags change all of the service's checks.
    retagged = before is not None and after is not None and before.tags != after.tags
    changed = [*old, *new] if retagged else _changed_checks(old, new)
    if changed:
        yield from _check_topics(key.node, changed)


def _node_topics(name: str, services: Iterable[str], before: Node | None, after: Node | None) -> Iterator[Topic]:
    yield from (ANY, *map(_service, services))
    if before is None or after is None or _definition(before) != _definition(after):
        yield from (NODES, node(name))
        old, new = (set() if one is None else set(one.meta.items()) for one in (before, after))
        yield from node_meta(sorted(old ^ new))
    changed = _changed_checks(() if before is None else before.checks, () if after is None else after.checks)
    if changed:
        yield from _check_topics(name, changed)


def _check_topics(node_name: str, changed: list[Check]) -> list[Topic]:
    return [node_checks(node_name), checks_in("any"), *[checks_in(check.status) for check in changed]]


def _definition[Record: (Instance, Node)](found: Record) -> Record:
    """Return the record without its checks, and without the fields that every write changes."""
    return found._replace(checks=(), modified=0, modified_ms=0)


def _changed_checks(before: Iterable[Check], after: Iterable[Check]) -> list[Check]:
    """Return the old and new form of the checks that differ."""
    old, new = ({check.id: check for check in checks} for checks in (before, after))
    return [
        check for checks, other in ((old, new), (new, old)) for check in checks.values() if other.get(check.id) != check
    ]
