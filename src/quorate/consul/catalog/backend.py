"""Adapts the registry for Consul's endpoints: finds nodes, services and checks, and caches responses."""

import json
from collections import OrderedDict
from collections.abc import Callable, Sequence
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_address

from quorate.common.address import is_address, is_loopback, names_this_machine
from quorate.common.environment import Environment
from quorate.consul.catalog.acl_filter import AclFilterCache
from quorate.consul.catalog.definitions import SOURCE
from quorate.consul.catalog.topics import TopicWatches
from quorate.consul.errors import NO_LEADER, HttpError
from quorate.consul.http.parameters import NODE_HEADER
from quorate.consul.http.responses import DEFAULT_DATACENTER, JSON, VERSION, headers, respond_later
from quorate.net.backlog import Backlog
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.catalog.hosts import canonical_host, derived_node, host_of_node, node_name
from quorate.registry.catalog.records import CRITICAL, PASSING, SERF_HEALTH, UP, Check, Instance, Key, Node
from quorate.registry.registry import UNAVAILABLE, Done, Registry

CACHE_BYTES_MAX = 32 << 20
"""The size limit of the response cache. Clients that wait for the same service share one body."""


INTERNAL_PREFIX = "_consul_"
"""The name prefix of node records that hold internal data, such as events, and are not real nodes."""
CONSUL_SERVICE = "consul"
"""The name of the service whose instances are the members themselves.

Each is on the node that has the member's name, so a server's member must be named after its agent's node.
"""
_MEMBER_ALIVE = Check(SERF_HEALTH, "Serf Health Status", PASSING, "Agent alive and reachable")


_is_loopback = lru_cache(4096)(is_loopback)


def _port(address: str) -> int:
    port = address.rpartition(":")[2]
    return int(port) if port.isdigit() else 0


class CatalogBackend:
    """The registry with the indexes and caches that Consul's endpoints need.

    ``address`` is the "host:port" at which clients reach this member over HTTP. Requests from ``trusted_proxies`` name
    their client in ``X-Forwarded-For``.
    """

    def __init__(
        self,
        env: Environment,
        registry: Registry,
        address: str,
        backlog: Backlog,
        datacenter: str = DEFAULT_DATACENTER,
        trusted_proxies: Sequence[IPv4Network | IPv6Network] = (),
    ) -> None:
        self.datacenter = datacenter
        self.env = env
        self.registry = registry
        self.catalog = registry.catalog
        self.address = address
        self.host = address.rpartition(":")[0].strip("[]")
        self.backlog = backlog
        self.server_port: Callable[[str], int] = lambda member: 0
        """Returns a member's ``ports.server`` for the service "consul", or 0 if it is not an agent."""
        self.end_sessions: Callable[[str, Done], None] = lambda node, done: done("")
        """Ends the sessions of a deregistered node that has no agent. ``SessionEndpoints`` sets it."""
        self.server_agents: dict[str, int] = {}
        """The agent port of each node whose agent is a server, alive or failed. ``link.membership`` keeps it."""
        self._trusted_proxies = trusted_proxies
        self._checks: dict[tuple[str, str], dict[Key, None]] = {}
        """The instances that have a check, by node and check ID."""
        self._names: dict[str, dict[str, None]] = {}
        """Service names by their lower-case form, because Consul ignores case."""
        self._cache: OrderedDict[tuple[str, ...], tuple[int, bytes]] = OrderedDict()
        self._cached_bytes = 0
        self._last: tuple[tuple[object, ...], Response] = (), Response(200)
        """The inputs of the latest response, and that response."""
        self.acl_filter_cache = AclFilterCache()
        self.watches = TopicWatches(self.catalog, INTERNAL_PREFIX, CONSUL_SERVICE, self._is_server)
        for service in self.catalog.services().values():
            for instance in service.instances:
                self._changed(instance.key, None, instance)
        self.catalog.listeners.append(self._changed)

    def _changed(self, key: Key, before: Instance | None, after: Instance | None) -> None:
        old = [] if before is None else [check.id for check in before.checks]
        new = [] if after is None else [check.id for check in after.checks]
        for id_ in old:
            holders = self._checks.get((key.node, id_), {})
            if id_ not in new:
                holders.pop(key, None)
            if not holders:
                self._checks.pop((key.node, id_), None)
        for id_ in new:
            self._checks.setdefault((key.node, id_), {})[key] = None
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
        """Return a service's instances. For the service "consul", these include the servers."""
        found = self.catalog.instances(service)
        if service != CONSUL_SERVICE:
            return found
        return (*found, *map(self._consul_instance, sorted({*self.registry.members.alive, *self.server_agents})))

    def on_node(self, node: str) -> tuple[Instance, ...]:
        """Return a node's instances. On a server's node, these include the service "consul"."""
        found = self.catalog.on_node(node)
        return (*found, self._consul_instance(node)) if self._is_server(node) else found

    def _is_server(self, node: str) -> bool:
        """Return whether the node is a live member, or that of a server's agent which has not left."""
        return node in self.registry.members.alive or node in self.server_agents

    def _consul_instance(self, member: str) -> Instance:
        """Return a server as an instance of the service "consul", through which some clients find servers."""
        port = self.server_port(member) or self.server_agents.get(member) or _port(self.registry.members.alive[member])
        return Instance(CONSUL_SERVICE, CONSUL_SERVICE, member, port=port, meta={"version": VERSION}, source=SOURCE)

    def _member_node(self, name: str) -> Node:
        """Return a live member's node. Unless the member's process is also an agent, the node needs no record."""
        host = self.registry.members.alive[name].rpartition(":")[0].strip("[]")
        node = self.catalog.nodes().get(name)
        if node is None or node.version < 0:
            node = derived_node(name, host)
        return node if node.agent else node.with_check(_MEMBER_ALIVE)

    def nodes(self) -> dict[str, Node]:
        """Return the nodes by name, with those of the members and without internal records."""
        found = {name: node for name, node in self.catalog.nodes().items() if not name.startswith(INTERNAL_PREFIX)}
        return found | {name: self._member_node(name) for name in self.registry.members.alive}

    def node(self, name: str) -> Node | None:
        """Return the node with this name, ignoring case, or None."""
        if name in self.registry.members.alive:
            return self._member_node(name)
        found = self.catalog.nodes().get(name)
        if found is None:
            folded = name.lower()
            found = next((node for key, node in self.nodes().items() if key.lower() == folded), None)
        return None if found is None or found.name.startswith(INTERNAL_PREFIX) else found

    def node_of(self, instance: Instance) -> Node:
        """Return the node whose address and checks apply to the instance."""
        is_member = instance.node in self.registry.members.alive
        return self._member_node(instance.node) if is_member else self.catalog.node_of(instance)

    def client_host(self, request: Request) -> str:
        """Return the address of the client's host.

        A loopback client is on this member's host, so it has the address under which the other members see it. If the
        member's own address is loopback, all members share one machine, and the client's address stays as it is.
        """
        host = canonical_host(request.peer[0])
        if self._trusted_proxies:
            # Each proxy appends its client's address. Entries before that of the first untrusted one may be forged.
            forwarded = request.headers.get("x-forwarded-for", "").replace(",", " ").split()
            while forwarded and any(ip_address(host) in network for network in self._trusted_proxies):
                forwarded_host = forwarded.pop()
                if not is_address(forwarded_host):
                    raise HttpError(400, f"Invalid X-Forwarded-For from the proxy {host}: expected IP addresses")
                if names_this_machine(forwarded_host) and not _is_loopback(host):
                    # The client is on the proxy's host.
                    break
                host = canonical_host(forwarded_host)
        own = canonical_host(self.host)
        return own if _is_loopback(host) and not _is_loopback(own) else host

    def node_of_request(self, request: Request) -> str:
        """Return the name of the caller's node: the one that a forwarding agent names, or else the client address's.

        The node of an address is in the catalog only while it has a service or a check. Raises HttpError.
        """
        return request.headers.get(NODE_HEADER) or node_name(self.client_host(request))

    def with_check(self, node: str, id_: str) -> list[Instance]:
        """Return the node's instances that have a check with this ID."""
        return [one for key in self._checks.get((node, id_), ()) if (one := self.catalog.instance(key)) is not None]

    def node_check_status(self, node: str, id_: str) -> str:
        """Return the status of a check of the node or of one of its services; empty if there is no such check.

        For a client address's node, which has no agent, ``serfHealth`` counts as passing. The check of a service that
        is out of service counts as critical.
        """
        record = self._member_node(node) if node in self.registry.members.alive else self.catalog.nodes().get(node)
        if record is not None and (check := record.check(id_)) is not None:
            return check.status
        if id_ == SERF_HEALTH and host_of_node(node):
            return PASSING
        for instance in self.with_check(node, id_):
            if (check := instance.check(id_)) is not None:
                return CRITICAL if instance.override not in ("", UP) else check.status
        return ""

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

        def respond(error: str) -> Response:
            if error:
                raise write_error(error)
            return response()

        return respond_later(start, respond)


def write_error(error: str) -> HttpError:
    """Return the HTTP error for a failed registry write."""
    return HttpError(500, NO_LEADER if error == UNAVAILABLE else error)


def encode_json(value: object) -> bytes:
    """Return ``value`` as compact UTF-8 JSON."""
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode("utf-8", "replace")
