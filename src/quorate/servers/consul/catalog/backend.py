"""Adapts the registry for Consul's endpoints: finds nodes, services and checks, and caches responses."""

import json
from collections.abc import Callable, Iterable, Iterator, Sequence

from quorate.common.environment import Environment
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Pending, Response
from quorate.servers.consul.catalog.definitions import SOURCE
from quorate.servers.consul.catalog.json import checks_of
from quorate.servers.consul.catalog.listing import ROWS_PER_STEP, Listing, Row
from quorate.servers.consul.catalog.topics import TopicWatches
from quorate.servers.consul.http.body_cache import BodyCache, CacheKey
from quorate.servers.consul.http.responses import DEFAULT_DATACENTER, JSON, VERSION, headers, respond_later
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.registry.registry import UNAVAILABLE, Done, EditRejectedError, Registry, Transaction
from quorate.servers.registry.state.hosts import derived_node
from quorate.servers.registry.state.records import PASSING, SERF_HEALTH, Check, Instance, Key, Node, Record
from quorate.servers.registry.state.replica import Plan
from quorate.servers.registry.state.rows import service_table

CONSUL_SERVICE = "consul"
"""The name of the service whose instances are the members themselves.

Each instance appears on the node with the same name as the member. A server must therefore use its agent's node name as
its member name.
"""
_MEMBER_ALIVE = Check(SERF_HEALTH, "Serf Health Status", PASSING, "Agent alive and reachable")


def _port(address: str) -> int:
    port = address.rpartition(":")[2]
    return int(port) if port.isdigit() else 0


def _index[Key, Value](index: dict[Key, dict[Value, None]], key: Key, value: Value, present: bool) -> None:
    """Add ``value`` to the set at ``key``, or remove it."""
    if present:
        index.setdefault(key, {})[value] = None
    elif key in index:
        index[key].pop(value, None)
        if not index[key]:
            del index[key]


def _labels(record: Record) -> Iterator[tuple[str, str]]:
    """Yield the arguments of ``CatalogBackend.search`` that find this record."""
    if record.address:
        yield "address", record.address
    for check in checks_of(record) if isinstance(record, Instance) else record.checks:
        if check.status != PASSING:
            yield "status", check.status
    fields = record.extra.get(SOURCE)
    if isinstance(fields, dict) and (fields.get("Proxy") or fields.get("Connect")):
        yield "mesh", ""


class CatalogBackend:
    """The registry with the indexes and caches that Consul's endpoints need."""

    def __init__(
        self,
        env: Environment,
        registry: Registry,
        backlog: Backlog,
        datacenter: str = DEFAULT_DATACENTER,
    ) -> None:
        self.datacenter = datacenter
        self.env = env
        self.registry = registry
        self.catalog = registry.catalog
        self.backlog = backlog
        self.server_port: Callable[[str], int] = lambda member: 0
        """Returns a member's ``ports.server`` for the service "consul", or 0 if it is unknown."""
        self.server_agents: dict[str, int] = {}
        """The agent port of each node whose agent is a server, alive or failed. ``AgentMembership`` keeps it."""
        self._names: dict[str, dict[str, None]] = {}
        """Service names by their lower-case form, because Consul ignores case."""
        self._node_names: dict[str, dict[str, None]] = {}
        self._node_ids: dict[str, dict[str, None]] = {}
        """Node names by their lower-case form, and by ID."""
        self._labeled: dict[tuple[str, str], dict[Key, None]] = {}
        self.node_changes = 0
        """The number of changes of nodes and members so far."""
        self.bodies = BodyCache()
        self._last: tuple[tuple[object, ...], Response] = (), Response(200)
        """The inputs of the latest response, and that response."""
        self.watches = TopicWatches(self.catalog, CONSUL_SERVICE, self._is_server)
        registry.reload_listeners.append(self.watches.notify_all)
        for service in self.catalog.services().values():
            for instance in service.instances:
                self._changed(instance.key, None, instance)
        for name, node in self.catalog.nodes().items():
            self._node_changed(name, None, node)
        self.catalog.listeners.append(self._changed)
        self.catalog.node_listeners.append(self._node_changed)
        self.catalog.member_listeners.append(lambda name: self._node_changed(name, None, None))

    def _node_changed(self, name: str, before: Node | None, after: Node | None) -> None:
        self.node_changes += 1
        self._relabel(before, after)
        for node, present in ((before, False), (after, True)):
            if node is not None:
                _index(self._node_names, name.lower(), name, present)
                _index(self._node_ids, node.id, name, present)

    def _changed(self, key: Key, before: Instance | None, after: Instance | None) -> None:
        exists = key.service in self.catalog.services()
        _index(self._names, key.service.lower(), key.service, exists)
        if not exists:
            # The other spellings now carry the service's index, which the store has advanced for this removal.
            for spelling in self.spellings(key.service):
                self.catalog.reached(self.catalog.table_index(service_table(spelling)), spelling)
        self._relabel(before, after)

    def _relabel(self, before: Record | None, after: Record | None) -> None:
        for record, present in ((before, False), (after, True)):
            if record is not None:
                for label in _labels(record):
                    _index(self._labeled, label, record.key, present)

    def search(self, kind: str, value: str = "") -> tuple[list[Node], list[Instance]]:
        """Return the nodes and the instances that are indexed under ``kind`` and ``value``.

        ``kind`` is "address", "status" for a check's status other than passing, or "mesh", which has no value. The
        members' nodes are always included, so the caller must filter the nodes.
        """
        keys = sorted(self._labeled.get((kind, value), ()))
        names = dict.fromkeys([*[key.node for key in keys if not key.service], *self.registry.members.alive])
        instances = self.catalog.all()
        return [*filter(None, map(self.node, names))], [instances[key] for key in keys if key.service]

    # ---- name resolution

    def spellings(self, service: str) -> list[str]:
        """Return the names under which a service has instances. As in Consul, lookups ignore case."""
        folded = service.lower()
        return sorted({*self._names.get(folded, ()), *([folded] if folded == CONSUL_SERVICE else ())})

    def instances(self, service: str) -> tuple[Instance, ...]:
        """Return the instances of all spellings of a service. For the service "consul", these include the servers."""
        found: tuple[Instance, ...] = ()
        for spelling in self.spellings(service):
            found += self.catalog.instances(spelling)
        if service.lower() != CONSUL_SERVICE:
            return found
        return (*found, *map(self._consul_instance, sorted({*self.registry.members.alive, *self.server_agents})))

    def index_of(self, service: str) -> int:
        """Return the index of a service, in all its spellings.

        The service "consul" has the index of the whole catalog, because it depends on the members and their nodes.
        """
        if service.lower() == CONSUL_SERVICE:
            return self.catalog.index
        return max(map(self.catalog.index_of, self.spellings(service) or [service]))

    def on_node(self, node: str) -> tuple[Instance, ...]:
        """Return a node's instances. On a server's node, these include the service "consul"."""
        found = self.catalog.on_node(node)
        return (*found, self._consul_instance(node)) if self._is_server(node) else found

    def _is_server(self, node: str) -> bool:
        """Return whether the node belongs to a live member, or to a server agent that has not left."""
        return node in self.registry.members.alive or node in self.server_agents

    def _consul_instance(self, member: str) -> Instance:
        """Return a server as an instance of the service "consul", through which some clients find servers."""
        port = self.server_port(member) or self.server_agents.get(member) or _port(self.registry.members.alive[member])
        return Instance(CONSUL_SERVICE, CONSUL_SERVICE, member, port=port, meta={"version": VERSION}, source=SOURCE)

    def _member_node(self, name: str) -> Node:
        """Return a live member's node. It has no record until the member's agent has joined."""
        node = self.catalog.nodes().get(name)
        if node is None or not node.created:
            node = derived_node(name, self.registry.members.alive[name].rpartition(":")[0].strip("[]"))
        return node if node.agent else node.with_check(_MEMBER_ALIVE)

    def nodes(self) -> dict[str, Node]:
        """Return the nodes by name, with those of the members."""
        return {**self.catalog.nodes(), **{name: self._member_node(name) for name in self.registry.members.alive}}

    def node(self, name: str) -> Node | None:
        """Return the node with this name, ignoring case, or None."""
        alive = self.registry.members.alive
        if name not in alive and name not in self.catalog.nodes():
            folded = name.lower()
            others = (*self._node_names.get(folded, ()), *alive)
            name = next((other for other in others if other.lower() == folded), name)
        return self._member_node(name) if name in alive else self.catalog.nodes().get(name)

    def node_with_id(self, id_: str) -> Node | None:
        """Return the node with this ID, or None."""
        nodes = map(self.node, (*self._node_ids.get(id_, ()), *self.registry.members.alive))
        return next((node for node in nodes if node is not None and node.id == id_), None)

    def node_of(self, instance: Instance) -> Node:
        """Return the node whose address and checks apply to the instance."""
        is_member = instance.node in self.registry.members.alive
        return self._member_node(instance.node) if is_member else self.catalog.node_of(instance)

    # ---- reads

    @property
    def leaderless_ms(self) -> int:
        """The time for which this member has known no leader, or 0."""
        return self.registry.service.leaderless_ms

    def response(self, index: int, body: bytes, extra: tuple[tuple[str, str], ...]) -> Response:
        """Return a JSON response. Consecutive calls with equal arguments share one object."""
        key = index, body, self.leaderless_ms, extra
        if key != self._last[0]:
            self._last = key, Response(200, body, JSON, (*headers(index, self.leaderless_ms), *extra))
        return self._last[1]

    def rows(self, instances: Sequence[Instance]) -> Iterable[Row]:
        """Return a row for each instance. The row's record is a pair: the instance and its current node."""
        if len(instances) <= ROWS_PER_STEP:
            return [(one.node, one.service, (one, self.node_of(one))) for one in instances]
        nodes = self.nodes()
        return ((one.node, one.service, (one, nodes.get(one.node) or self.node_of(one))) for one in instances)

    def version_of(self, listing: Listing) -> tuple[CacheKey, int]:
        """Return a part of a list's cache key, and its version."""
        if listing.only_nodes:
            return (), self.node_changes
        service = listing.service.lower()
        if service not in ("", CONSUL_SERVICE):
            return tuple(self.spellings(service)), self.index_of(service)
        # Include the servers' ports in the key, because they can change while the catalog stays the same.
        servers = repr([(one.node, one.port) for one in self.instances(CONSUL_SERVICE)])
        return (service, servers), self.catalog.changes

    # ---- writes

    def write(self, start: Callable[[Done], None], response: Callable[[], Response] = lambda: Response(200)) -> Pending:
        """Start a write, and respond once it is visible to reads at this member."""

        def respond(error: str | None) -> Response:
            if error:
                raise HttpError(500, error)
            return response()

        return respond_later(start, respond)

    def transact(self, plan: Plan, response: Callable[[], Response] = lambda: Response(200)) -> Pending:
        """Like ``write``, for a transaction. ``plan`` may also raise HttpError."""
        status = 500

        def checked(transaction: Transaction) -> None:
            nonlocal status
            status = 500
            try:
                plan(transaction)
            except HttpError as error:
                status = error.status
                raise EditRejectedError(error) from None

        def respond(error: str | None) -> Response:
            if error:
                raise HttpError(500 if error == UNAVAILABLE else status, error)
            return response()

        return respond_later(lambda done: self.registry.transact(checked, done), respond)


def encode_json(value: object) -> bytes:
    """Return ``value`` as compact UTF-8 JSON."""
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode("utf-8", "replace")
