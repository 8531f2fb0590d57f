"""The registry as Consul's endpoints use it: what the ids mean that an agent's clients give, and answers that many clients share."""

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
from quorate.consul.errors import NO_LEADER, HttpError
from quorate.consul.http.responses import JSON, VERSION, headers, respond_later
from quorate.net.backlog import Backlog
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.catalog.records import CRITICAL, OWN_NODE, Check, Instance, Key, Node
from quorate.registry.registry import UNAVAILABLE, Done, Registry

CACHE_BYTES_MAX = 32 << 20
"""Of answers that are kept: a thousand clients that wait for one service get the same bytes."""


INTERNAL_PREFIX = "_consul_"
"""So begin the names of nodes that are none."""
CONSUL_SERVICE = "consul"
"""The service that the members are."""


def _port(address: str) -> int:
    port = address.rpartition(":")[2]
    return int(port) if port.isdigit() else 0


class CheckLocation(NamedTuple):
    """Where a check is: in the record of an instance, or of OWN_NODE if there is no key."""

    key: Key | None
    id: str

    @property
    def owner(self) -> tuple[str, str]:
        """The kind and the name that rules know it by."""
        return ("node", OWN_NODE) if self.key is None else ("service", self.key.service)


class CatalogBackend:
    """``address``: host and port at which clients reach this member's HTTP."""

    def __init__(self, env: Environment, registry: Registry, address: str, backlog: Backlog) -> None:
        self.env = env
        self.registry = registry
        self.catalog = registry.catalog
        self.address = address
        self.host = address.rpartition(":")[0].strip("[]")
        self.backlog = backlog
        self._checks: dict[str, dict[CheckLocation, None]] = {}
        """By the check's id."""
        self._node_checks: dict[str, list[CheckLocation]] = {}
        """The same for the checks of ``_indexed``, the record of OWN_NODE that was looked at last."""
        self._indexed: Node | None = None
        self._ids: dict[str, dict[Key, None]] = {}
        """Records that have another id than their instances."""
        self._names: dict[str, dict[str, None]] = {}
        """Of services, by their lower-case form: Consul does not look at the case."""
        self._cache: OrderedDict[tuple[str, ...], tuple[int, bytes]] = OrderedDict()
        self._cached_bytes = 0
        self._last: tuple[tuple[object, ...], Response] = (), Response(200)
        """What it was made of, and the response."""
        self.acl_filter_cache = AclFilterCache()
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

    # ---- what names mean

    def service_name(self, name: str) -> str:
        """That of the service which a client means."""
        if name in self.catalog.services():
            return name
        return next(iter(self._names.get(name.lower(), ())), name)

    def instances(self, service: str) -> tuple[Instance, ...]:
        found = self.catalog.instances(service)
        return (*found, *self._consul_instances()) if service == CONSUL_SERVICE else found

    def on_node(self, node: str) -> tuple[Instance, ...]:
        found = self.catalog.on_node(node)
        return (*found, *self._consul_instances()) if node == OWN_NODE else found

    def _consul_instances(self) -> list[Instance]:
        """Consul's servers are a service, too, by which some clients find them."""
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
        """By their names. Without places for what is no node, but is kept like one."""
        return {name: node for name, node in self.catalog.nodes().items() if not name.startswith(INTERNAL_PREFIX)}

    def node(self, name: str) -> Node | None:
        found = self.catalog.nodes().get(name)
        if found is None:
            folded = name.lower()
            found = next((node for key, node in self.catalog.nodes().items() if key.lower() == folded), None)
        return None if found is None or found.name.startswith(INTERNAL_PREFIX) else found

    def node_of(self, instance: Instance) -> Node:
        return self.catalog.nodes().get(instance.node) or Node(instance.node)

    def host_of(self, request: Request) -> str:
        """Where the client is: the host whose agent it believes to speak to. One that is on this member's host is reached where the member is."""
        address = ip_address(request.peer[0].partition("%")[0])
        mapped = getattr(address, "ipv4_mapped", None) or address
        return self.host if mapped.is_loopback and self.host else str(mapped)

    def agent_instances(self) -> list[Instance]:
        """By id. Of two with one id, that of Consul's clients comes first."""
        found = self.catalog.on_node(OWN_NODE)
        return sorted(found, key=lambda instance: (instance.id, instance.source != SOURCE, instance.service))

    def with_given_id(self, id_: str) -> list[Instance]:
        """Of all hosts."""
        records = {*self._ids.get(id_, ()), *[found.key for found in self.catalog.with_id(id_)]}
        return [
            one for key in sorted(records) if key.node == OWN_NODE and (one := self.catalog.instance(key)) is not None
        ]

    def agent_instance(self, id_: str, host: str) -> Instance | None:
        """``host``: the client's, whose own service it means if it has one of that id."""
        found = self.with_given_id(id_)
        return min(found, key=lambda one: (host_of(one) != host, one.source != SOURCE), default=None)

    def locate_check(self, id_: str, host: str, authorizer: Authorizer = ALLOW_ALL) -> CheckLocation | None:
        """Of several checks with one id, a client means one that it may change, if possible on its own ``host``.

        A node's check comes before a service's, so that a service cannot take its heartbeats by registering first.
        """
        places = self._places(id_)
        if len(places) < 2:
            return places[0] if places else None
        own = (place for place in places if self._is_on(place, id_, host))
        return next((place for place in chain(own, places) if authorizer.allows(*place.owner, write=True)), places[0])

    def claim_checks(self, authorizer: Authorizer, checks: Iterable[Check], host: str) -> set[str]:
        """Before a service gets these checks: the client must be allowed to change the host's checks with the same ids.

        Returns the ids, as they are stored, of the node's checks among those. Raises Refusal.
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
        """The node's come first."""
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
        """Empty if there is no such check."""
        place = self.locate_check(id_, "")
        if place is None:
            return ""
        holder = self.catalog.nodes()[OWN_NODE] if place.key is None else self.catalog.instance(place.key)
        check = None if holder is None else holder.check(place.id)
        overridden = isinstance(holder, Instance) and holder.override and holder.health == CRITICAL
        return "" if check is None else CRITICAL if overridden else check.status

    # ---- reads

    def response(self, index: int, body: bytes, extra: tuple[tuple[str, str], ...]) -> Response:
        """The same object for all who get the same one after another."""
        key = index, body, self.registry.silent_ms, extra
        if key != self._last[0]:
            self._last = key, Response(200, body, JSON, (*headers(index, self.registry.silent_ms), *extra))
        return self._last[1]

    def is_cached(self, key: tuple[str, ...], index: int) -> bool:
        found = self._cache.get(key)
        return found is not None and found[0] == index

    def cached(self, key: tuple[str, ...], index: int, make: Callable[[], bytes]) -> bytes:
        """What was made for the same index, or what ``make`` gives now."""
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
        """Carry out a change, and answer once this member's readers see it."""

        def callback(one: Callable[[str | HttpError], None]) -> None:
            start(lambda error: one(write_error(error) if error else error))

        return respond_later(callback, lambda _: response())

    def write_replacing(self, replaced: set[str], start: Callable[[Done], None]) -> Pending:
        """As ``write``. Afterwards the node loses the checks that ``claim_checks`` has named."""

        def edit(before: Node | None) -> Node:
            node = before or Node(OWN_NODE)
            return node._replace(checks=tuple(check for check in node.checks if check.id not in replaced))

        def both(done: Done) -> None:
            start(lambda error: done(error) if error else self.registry.change_node(OWN_NODE, edit, done))

        return self.write(both if replaced else start)


def write_error(error: str) -> HttpError:
    return HttpError(500, NO_LEADER if error == UNAVAILABLE else error)


def encode_json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode("utf-8", "replace")
