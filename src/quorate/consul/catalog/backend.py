"""Adapts the registry for Consul's endpoints: resolves the IDs that clients give, and caches responses."""

import json
from collections import OrderedDict
from collections.abc import Callable, Iterable
from ipaddress import ip_address
from itertools import chain
from typing import NamedTuple

from quorate.common.environment import Environment
from quorate.consul.acl.resolver import ALLOW_ALL, Authorizer
from quorate.consul.catalog.acl_filter import AclFilterCache
from quorate.consul.catalog.definitions import SOURCE
from quorate.consul.catalog.json import given_id, host_of, id_on_host, node_check_id
from quorate.consul.catalog.topics import TopicWatches
from quorate.consul.errors import NO_LEADER, HttpError
from quorate.consul.http.responses import DEFAULT_DATACENTER, JSON, VERSION, headers, respond_later
from quorate.net.backlog import Backlog
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.catalog.records import CRITICAL, OWN_NODE, PASSING, SERF_HEALTH, Check, Instance, Key, Node
from quorate.registry.registry import UNAVAILABLE, Done, Registry

CACHE_BYTES_MAX = 32 << 20
"""The size limit of the response cache. Clients that wait for the same service share one body."""


INTERNAL_PREFIX = "_consul_"
"""The name prefix of node records that hold internal data, such as events, and are not real nodes."""
CONSUL_SERVICE = "consul"
"""The name of the service whose instances are the members themselves.

Each is on the node that has the member's name, so a server's member must be named after its agent's node.
"""
NODE_HEADER = "x-quorate-node"
"""The header in which an agent names its node when it forwards a request."""


def _port(address: str) -> int:
    port = address.rpartition(":")[2]
    return int(port) if port.isdigit() else 0


class CheckLocation(NamedTuple):
    """The record that holds a check: an instance, or ``OWN_NODE`` if ``key`` is None."""

    key: Key | None
    id: str

    @property
    def owner(self) -> tuple[str, str]:
        """The type and name of the ACL resource that protects the check."""
        return ("node", OWN_NODE) if self.key is None else ("service", self.key.service)


class CatalogBackend:
    """The registry with the indexes and caches that Consul's endpoints need.

    ``address`` is the "host:port" at which clients reach this member over HTTP.
    """

    def __init__(
        self, env: Environment, registry: Registry, address: str, backlog: Backlog, datacenter: str = DEFAULT_DATACENTER
    ) -> None:
        self.datacenter = datacenter
        self.env = env
        self.registry = registry
        self.catalog = registry.catalog
        self.address = address
        self.host = address.rpartition(":")[0].strip("[]")
        self.backlog = backlog
        self._checks: dict[str, dict[CheckLocation, None]] = {}
        """The locations of service checks, by check ID."""
        self._node_checks: dict[str, list[CheckLocation]] = {}
        """The locations of the checks in ``_indexed``, the latest record of ``OWN_NODE`` that was indexed."""
        self._indexed: Node | None = None
        self._ids: dict[str, dict[Key, None]] = {}
        """The records whose catalog ID differs from the ID that the client gave, by the latter."""
        self._names: dict[str, dict[str, None]] = {}
        """Service names by their lower-case form, because Consul ignores case."""
        self._cache: OrderedDict[tuple[str, ...], tuple[int, bytes]] = OrderedDict()
        self._cached_bytes = 0
        self._last: tuple[tuple[object, ...], Response] = (), Response(200)
        """The inputs of the latest response, and that response."""
        self.acl_filter_cache = AclFilterCache()
        self.watches = TopicWatches(self.catalog, INTERNAL_PREFIX)
        for service in self.catalog.services().values():
            for instance in service.instances:
                self._changed(instance.key, None, instance)
        self.catalog.listeners.append(self._changed)

    def _changed(self, key: Key, before: Instance | None, after: Instance | None) -> None:
        if key.node == OWN_NODE:
            for instance in (before, after):
                given = "" if instance is None else given_id(instance)
                if given and given != key.id:
                    known = self._ids.setdefault(given, {})
                    known.pop(key, None)
                    if instance is after:
                        known[key] = None
                    elif not known:
                        del self._ids[given]
            old = [] if before is None else [check.id for check in before.checks]
            new = [] if after is None else [check.id for check in after.checks]
            for id_ in old:
                places = self._checks.get(id_, {})
                if id_ not in new:
                    places.pop(CheckLocation(key, id_), None)
                if not places:
                    self._checks.pop(id_, None)
            for id_ in new:
                self._checks.setdefault(id_, {})[CheckLocation(key, id_)] = None
        folded = key.service.lower()
        if key.service in self.catalog.services():
            self._names.setdefault(folded, {})[key.service] = None
        elif folded in self._names:
            self._names[folded].pop(key.service, None)
            if not self._names[folded]:
                del self._names[folded]

    # ---- name resolution

    def service_name(self, name: str) -> str:
        """Return the catalog's spelling of a service name."""
        if name in self.catalog.services():
            return name
        return next(iter(self._names.get(name.lower(), ())), name)

    def instances(self, service: str) -> tuple[Instance, ...]:
        """Return a service's instances. For the service "consul", these include the members."""
        found = self.catalog.instances(service)
        return (*found, *self._consul_instances()) if service == CONSUL_SERVICE else found

    def on_node(self, node: str) -> tuple[Instance, ...]:
        """Return a node's instances. For ``OWN_NODE``, these include the members."""
        found = self.catalog.on_node(node)
        return (*found, *self._consul_instances()) if node == OWN_NODE else found

    def _consul_instances(self) -> list[Instance]:
        """Return the live members as instances of the service "consul", through which some clients find servers."""
        found = []
        for name, address in sorted(self.registry.members.alive.items()):
            host, port = address.rpartition(":")[0].strip("[]"), _port(address)
            extra = {SOURCE: {"Address": "", "host": host}}
            meta = {"version": VERSION}
            found.append(
                Instance(
                    CONSUL_SERVICE,
                    f"{CONSUL_SERVICE}-{name}",
                    OWN_NODE,
                    host,
                    port,
                    meta=meta,
                    source=SOURCE,
                    extra=extra,
                )
            )
        return found

    def nodes(self) -> dict[str, Node]:
        """Return the nodes by name, without internal records."""
        return {name: node for name, node in self.catalog.nodes().items() if not name.startswith(INTERNAL_PREFIX)}

    def node(self, name: str) -> Node | None:
        """Return the node with this name, ignoring case, or None."""
        found = self.catalog.nodes().get(name)
        if found is None:
            folded = name.lower()
            found = next((node for key, node in self.catalog.nodes().items() if key.lower() == folded), None)
        return None if found is None or found.name.startswith(INTERNAL_PREFIX) else found

    def node_of(self, instance: Instance) -> Node:
        """Return the instance's node, or an empty node if the catalog has no record of it."""
        return self.catalog.nodes().get(instance.node) or Node(instance.node)

    def host_of(self, request: Request) -> str:
        """Return the client's host, whose agent this member stands in for. Loopback means this member's host."""
        address = ip_address(request.peer[0].partition("%")[0])
        mapped = getattr(address, "ipv4_mapped", None) or address
        return self.host if mapped.is_loopback and self.host else str(mapped)

    def node_of_request(self, request: Request) -> str:
        """Return the name of the caller's node: the one that a forwarding agent names, or else the client address's.

        The node of an address is in the catalog only while it has a service or a check.
        """
        return request.headers.get(NODE_HEADER) or OWN_NODE

    def node_check_status(self, node: str, id_: str) -> str:
        """Return the status of a check of the node or of one of its services; empty if there is no such check.

        For a client address's node, which has no agent, ``serfHealth`` counts as passing.
        """
        if node == OWN_NODE:
            return PASSING if id_ == SERF_HEALTH else self.check_status(id_)
        holders = (self.catalog.nodes().get(node) or Node(node), *self.catalog.on_node(node))
        return next((check.status for holder in holders if (check := holder.check(id_)) is not None), "")

    def agent_instances(self) -> list[Instance]:
        """Return the instances on ``OWN_NODE``, sorted by ID. For equal IDs, Consul registrations come first."""
        found = self.catalog.on_node(OWN_NODE)
        return sorted(found, key=lambda instance: (instance.id, instance.source != SOURCE, instance.service))

    def with_given_id(self, id_: str) -> list[Instance]:
        """Return the instances that were registered with this ID, on any host."""
        records = {*self._ids.get(id_, ()), *[found.key for found in self.catalog.with_id(id_)]}
        return [
            one for key in sorted(records) if key.node == OWN_NODE and (one := self.catalog.instance(key)) is not None
        ]

    def agent_instance(self, id_: str, host: str) -> Instance | None:
        """Return the instance with this ID. An instance on the client's ``host`` is preferred."""
        found = self.with_given_id(id_)
        return min(found, key=lambda one: (host_of(one) != host, one.source != SOURCE), default=None)

    def locate_check(self, id_: str, host: str, authorizer: Authorizer = ALLOW_ALL) -> CheckLocation | None:
        """Return the location of the check with this ID, or None.

        If several checks have the ID, one that the client may write is preferred, on its own ``host`` if possible. A
        node check comes before a service check, so that a service cannot take over its heartbeats by registering first.
        """
        places = self._places(id_)
        if len(places) < 2:
            return places[0] if places else None
        own = (place for place in places if self._is_on(place, id_, host))
        return next((place for place in chain(own, places) if authorizer.allows(*place.owner, write=True)), places[0])

    def claim_checks(self, authorizer: Authorizer, checks: Iterable[Check], host: str) -> set[str]:
        """Verify that the client may replace the host's existing checks that have the same IDs as ``checks``.

        Returns:
            The stored IDs of the node checks among them.

        Raises:
            HttpError: The client lacks write access to one of them.
        """
        replaced = set()
        for id_ in dict.fromkeys(check.id for check in checks):
            for place in self._places(id_):
                if (place.key is None or authorizer.restricted) and self._is_on(place, id_, host):
                    authorizer.require_write(*place.owner)
                    if place.key is None:
                        replaced.add(place.id)
        return replaced

    def _places(self, id_: str) -> list[CheckLocation]:
        """Return the locations of all checks with this ID, node checks first."""
        node = self.catalog.nodes()[OWN_NODE]
        if node is not self._indexed:
            self._indexed, self._node_checks = node, {}
            for check in node.checks:
                self._node_checks.setdefault(node_check_id(check), []).append(CheckLocation(None, check.id))
        return [*self._node_checks.get(id_, ()), *self._checks.get(id_, ())]

    def _is_on(self, place: CheckLocation, id_: str, host: str) -> bool:
        if place.key is None:
            return place.id == id_on_host(id_, host)
        found = self.catalog.instance(place.key)
        return found is not None and host_of(found) == host

    def check_status(self, id_: str) -> str:
        """Return a check's status, or an empty string if it does not exist."""
        place = self.locate_check(id_, "")
        if place is None:
            return ""
        holder = self.catalog.nodes()[OWN_NODE] if place.key is None else self.catalog.instance(place.key)
        check = None if holder is None else holder.check(place.id)
        overridden = isinstance(holder, Instance) and holder.override and holder.health == CRITICAL
        return "" if check is None else CRITICAL if overridden else check.status

    # ---- reads

    def response(self, index: int, body: bytes, extra: tuple[tuple[str, str], ...]) -> Response:
        """Return a JSON response. Consecutive calls with equal arguments share one object."""
        key = index, body, self.registry.silent_ms, extra
        if key != self._last[0]:
            self._last = key, Response(200, body, JSON, (*headers(index, self.registry.silent_ms), *extra))
        return self._last[1]

    def is_cached(self, key: tuple[str, ...], index: int) -> bool:
        """Return whether the cache has a body for ``key`` at ``index``."""
        found = self._cache.get(key)
        return found is not None and found[0] == index

    def cached(self, key: tuple[str, ...], index: int, make: Callable[[], bytes]) -> bytes:
        """Return the cached body for ``key`` at ``index``, or build it with ``make`` and cache it."""
        found = self._cache.pop(key, None)
        if found is not None:
            if found[0] == index:
                self._cache[key] = found
                return found[1]
            self._cached_bytes -= len(found[1])
        body = make()
        self._cache[key] = index, body
        self._cached_bytes += len(body)
        while self._cached_bytes > CACHE_BYTES_MAX:
            self._cached_bytes -= len(self._cache.popitem(last=False)[1][1])
        return body

    # ---- writes

    def write(self, start: Callable[[Done], None], response: Callable[[], Response] = lambda: Response(200)) -> Pending:
        """Start a write, and respond once it is visible to reads at this member."""

        def callback(one: Callable[[str | HttpError], None]) -> None:
            start(lambda error: one(write_error(error) if error else error))

        return respond_later(callback, lambda _: response())

    def write_replacing(self, replaced: set[str], start: Callable[[Done], None]) -> Pending:
        """Like ``write``, but afterwards remove the node checks that ``claim_checks`` returned."""

        def edit(before: Node | None) -> Node:
            node = before or Node(OWN_NODE)
            return node._replace(checks=tuple(check for check in node.checks if check.id not in replaced))

        def both(done: Done) -> None:
            start(lambda error: done(error) if error else self.registry.change_node(OWN_NODE, edit, done))

        return self.write(both if replaced else start)


def write_error(error: str) -> HttpError:
    """Return the HTTP error for a failed registry write."""
    return HttpError(500, NO_LEADER if error == UNAVAILABLE else error)


def encode_json(value: object) -> bytes:
    """Return ``value`` as compact UTF-8 JSON."""
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode("utf-8", "replace")
