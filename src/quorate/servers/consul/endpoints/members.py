"""The server's side of ``rpc.protocol``, and the membership endpoints of Consul's API.

Membership needs no ACL token, just as gossip needs none in Consul: ``encrypt`` or TLS protects the agent port, and an
agent's secret protects its node. Everything else that an agent writes is authorized item by item.
"""

import json
from collections.abc import Callable, Mapping
from functools import partial
from math import inf
from typing import Any, Final

from quorate.common.address import is_address, join_host_port
from quorate.common.net.http import json_body
from quorate.common.net.http.message import Pending, Request, Response
from quorate.servers.consul.acl.resolver import AclResolver, Authorizer, denied
from quorate.servers.consul.acl.rights import OPERATOR, PUBLIC
from quorate.servers.consul.catalog.backend import CONSUL_SERVICE, CatalogBackend
from quorate.servers.consul.catalog.definitions import SOURCE
from quorate.servers.consul.http.parameters import has
from quorate.servers.consul.http.responses import json_response, respond_later
from quorate.servers.consul.http.router import Endpoint, after_barrier
from quorate.servers.consul.protocol.errors import NO_LEADER, HttpError
from quorate.servers.consul.rpc import protocol
from quorate.servers.consul.rpc.agent_membership import AgentMembership, epoch_of, has_secret, is_alive
from quorate.servers.consul.rpc.member import ALIVE, AgentMember
from quorate.servers.consul.rpc.protocol import AGENT, CONFLICT, NODE_ITEM, Item, Record, for_catalog
from quorate.servers.registry.registry import UNKNOWN, Done, EditRejectedError, Transaction
from quorate.servers.registry.state.hosts import host_of_node
from quorate.servers.registry.state.records import (
    SERF_HEALTH,
    Instance,
    InvalidRecordError,
    Key,
    Node,
    pack,
    unpack_instance,
    unpack_node,
)

_BODY_MAX: Final = 4 << 20
_TEXT_MAX: Final = 256
"""The length limit for a node's name, ID and address, and for the IDs of processes and epochs."""
_PORT_MAX: Final = 65_535
_OLD_EPOCH: Final = "the node's record has another epoch"
_Write = tuple[Item, Record | None, bool]
"""An item, its new record or None, and whether the catalog's tags are kept."""


class AgentEndpoints:
    """The endpoints for agents. A server adds ``endpoints`` to its router, and passes ``PREFIX`` to ``route``."""

    def __init__(self, backend: CatalogBackend, access: AclResolver) -> None:
        self.membership = AgentMembership(backend)
        self._backend = backend
        self._registry = backend.registry
        self._access = access
        self._handlers: dict[str, Callable[[Request, dict[str, Any]], Response | Pending]] = {
            protocol.HEARTBEAT: self._heartbeat,
            protocol.INVENTORY: self._inventory,
            protocol.SYNC: self._sync,
            protocol.LEAVE: self._leave,
            protocol.MEMBERS: self._members,
            protocol.TOKEN: self._token,
        }

    def endpoints(self) -> dict[str, Endpoint]:
        """Return the endpoints for Consul's router. The entry for ``protocol.PREFIX`` sets the body limit."""
        return {
            "/v1/agent/force-leave/": Endpoint("PUT", self._force_leave, OPERATOR, barrier=True),
            protocol.PREFIX: Endpoint("POST", lambda request, rest: self.route(request), PUBLIC, _BODY_MAX),
        }

    def route(self, request: Request) -> Response | Pending:
        """Handle a request whose path starts with ``protocol.PREFIX``."""
        handler = self._handlers.get(request.path)
        if handler is None or request.method != "POST":
            return Response(404)
        barrier = self._registry.barrier

        def handle() -> Response | Pending:
            return handler(request, _typed(_decode(request.body), dict))

        if request.path == protocol.MEMBERS:
            return after_barrier(barrier.refresh, handle)
        if self._access.enabled and request.path not in (protocol.HEARTBEAT, protocol.TOKEN):
            return after_barrier(barrier.wait, handle)
        try:
            return handle()
        except HttpError as error:
            return error.response()

    def _authorizer(self, token: str) -> Authorizer:
        return self._access.resolve(token) if token else self._access.anonymous

    # ---- membership

    def _heartbeat(self, request: Request, body: dict[str, Any]) -> Response | Pending:
        member, process, membership = _member(body.get("member")), _text(body.get("process")), self.membership
        if (datacenter := _text(body.get("datacenter"))) != (own := self._backend.datacenter):
            raise HttpError(
                CONFLICT, f"Member '{member.name}' part of wrong datacenter '{datacenter}', expected '{own}'"
            )
        known, secret = body.get("cluster"), _text(body.get("secret"))

        def respond(accepted: bool) -> Response:
            # A server that is down stays on the list, because it may be the first to return from an outage.
            servers = [join_host_port(one.address, one.port) for one in membership.servers()]
            return json_response(
                {
                    "cluster": membership.cluster,
                    "servers": sorted({*servers, *self._registry.members.alive.values()}),
                    "acls": self._access.enabled,
                    "accepted": accepted,
                    "fingerprint": membership.fingerprint(member.name),
                }
            )

        def renewed(error: str | None) -> Response:
            if error and error == membership.conflict(member, process, secret):
                raise HttpError(CONFLICT, error)
            return respond(not error)

        if not self._registry.loaded:
            return respond(False)
        if known and known != membership.cluster:
            # The agent decides whether this cluster has replaced its own, and needs the ID for that.
            return respond_later(membership.create_cluster, lambda _: respond(False))
        return respond_later(partial(membership.heartbeat, member, process, secret), renewed)

    def _leave(self, request: Request, body: dict[str, Any]) -> Pending:
        name, epoch, process = _text(body.get("node")), _epoch(body), _text(body.get("process"))
        remove = partial(self.membership.remove, name, lambda node: epoch_of(node) == epoch, process)
        return self._backend.write(remove, lambda: json_response({}))

    def _force_leave(self, request: Request, name: str) -> Pending:
        """Handle ``PUT /v1/agent/force-leave/<node>``.

        A live agent is not removed, because in Consul it would refute the claim that it has left.
        """
        if all(member.name != name for member, _ in self._all_members()):
            raise HttpError(500, f"agent: No node found with name '{name}'")

        def start(done: Done) -> None:
            self.membership.remove(
                name,
                lambda node: node.agent and not is_alive(node),
                None if has(request, "prune") else "",
                lambda error: done(None if error == UNKNOWN else error),
            )

        return self._backend.write(start)

    def _all_members(self) -> list[tuple[AgentMember, int]]:
        """Return the agents, and the servers whose agent has not joined yet."""
        found = {member.name: (member, status) for member, status in self.membership.members()}
        for name, address in self._registry.members.alive.items():
            node = self._backend.node(name)
            if name not in found and node is not None:
                found[name] = (
                    AgentMember(name, node.id, node.address, int(address.rpartition(":")[2] or 0), True),
                    ALIVE,
                )
        return sorted(found.values())

    def _members(self, request: Request, body: dict[str, Any]) -> Response:
        datacenter, acls = self._backend.datacenter, self._access.enabled
        return json_response([member.json(datacenter, status, acls) for member, status in self._all_members()])

    def _token(self, request: Request, body: dict[str, Any]) -> Response | Pending:
        secret = _typed(body.get("token"), str).encode(errors="replace").decode()

        def respond() -> Response:
            found = self._authorizer(secret)
            rules = None if found.rules is None else found.rules.rules
            shown = {"name": found.name, "rules": rules, "allow": found.rules and found.rules.default_allow}
            remaining_ms = found.expires_ms - self._backend.env.wall_ms()
            return json_response(shown if remaining_ms == inf else {**shown, "remaining_ms": remaining_ms})

        if self._access.is_static(secret) or not self._access.enabled:
            return respond()
        return after_barrier(self._registry.barrier.wait, respond)

    # ---- anti-entropy

    def _inventory(self, request: Request, body: dict[str, Any]) -> Pending:
        name, secret, epoch = _text(body.get("node")), _text(body.get("secret")), _epoch(body)

        def edit(before: Node | None) -> Node:
            if before is None or not has_secret(before, secret):
                raise EditRejectedError(f"node {name!r} is not registered by this agent")
            return before._replace(extra={**before.extra, AGENT: {**before.extra[AGENT], "epoch": epoch}})

        def respond() -> Response:
            items = self._list_items(name, request)
            return json_response({"fingerprint": self.membership.fingerprint(name), "items": items})

        return self._backend.write(partial(self._registry.change_node, name, edit), respond)

    def _list_items(self, name: str, request: Request) -> list[list[Any]]:
        """Return the items that the agent's token may see, as [name, ID, digest, overridable tags or None]."""
        try:
            authorizer = self._access.resolve_request(request)
        except HttpError:
            return []
        node = self._backend.catalog.nodes().get(name)
        if node is None or not authorizer.allows("node", name):
            return []
        owner = authorizer.allows("node", name, write=True)
        found: list[tuple[Item, Record, object]] = [(item, one, None) for item, one in protocol.node_items(node)]
        found += [
            ((one.service, one.id), one, one.tags if protocol.overrides_tags(one) else None)
            for one in self._backend.catalog.on_node(name)
            if one.source == SOURCE
            and one.id != CONSUL_SERVICE
            and (owner or authorizer.allows("service", one.service))
        ]
        return [[*item, protocol.digest(for_catalog(record, name)), tags] for item, record, tags in found]

    def _sync(self, request: Request, body: dict[str, Any]) -> Pending:
        name, epoch = _text(body.get("node")), _epoch(body)
        if not self._registry.loaded:
            raise HttpError(500, NO_LEADER)
        drift = body.get("fingerprint") != self.membership.fingerprint(name)
        writes: list[_Write] = []
        errors: list[list[str]] = []
        for entry in _typed(body.get("items"), list):
            if len(_typed(entry, list)) != 5:
                raise _malformed()
            item = _typed(entry[0], str), _typed(entry[1], str)
            try:
                self._authorize(request, name, item, _typed(entry[3], str), removal=entry[2] is None)
                writes.append((item, None if entry[2] is None else _record(item, entry[2], name), bool(entry[4])))
            except HttpError as error:
                if error.status == 500:
                    raise
                errors.append([*item, str(error)])

        def respond(error: str | None) -> Response:
            if error and "too large" in error:
                errors.extend([*item, error] for item, _, _ in writes)
            elif error:
                raise HttpError(CONFLICT if error == _OLD_EPOCH else 500, error)
            return json_response({"fingerprint": self.membership.fingerprint(name), "drift": drift, "errors": errors})

        def start(done: Done) -> None:
            if writes:
                self._registry.transact(partial(_plan, name, epoch, writes), done)
            else:
                done(None)

        return respond_later(start, respond)

    def _authorize(self, request: Request, node: str, item: Item, token: str, removal: bool) -> None:
        """Raise HttpError unless the item's token may write it. As in Consul, the node's token may remove anything."""
        if not self._access.enabled:
            return
        kind, name = ("service", item[0]) if item[0] else ("node", node)
        try:
            self._authorizer(token).require(kind, name, write=True)
        except HttpError:
            if not removal:
                raise
            own = self._access.resolve_request(request)
            if not own.allows("node", node, write=True) and not own.allows(kind, name, write=True):
                raise denied() from None


def _plan(name: str, epoch: str, writes: list[_Write], transaction: Transaction) -> None:
    """Write a batch, provided that the node's record still has ``epoch``."""
    node = transaction.node(name)
    if node is None or epoch_of(node) != epoch:
        raise EditRejectedError(_OLD_EPOCH)
    for item, record, keep_tags in writes:
        if isinstance(record, Node) or not item[0]:
            # Read the node again, because a service in this batch may have taken over one of the node's checks.
            transaction.set(node.key, _with_item(transaction.node(name) or node, item, record))
            continue
        key = Key(*item, name)
        before = transaction.instance(key)
        after = record._replace(tags=before.tags) if keep_tags and record and before else record
        if before is None or AGENT not in before.extra or for_catalog(before, name) != after:
            transaction.set(key, after)


def _with_item(node: Node, item: Item, record: Record | None) -> Node:
    if item == NODE_ITEM:
        return (
            node._replace(tagged_addresses=record.tagged_addresses, meta=record.meta)
            if isinstance(record, Node)
            else node
        )
    if record is not None:
        return node.with_check(record.checks[0])
    return node._replace(checks=tuple(one for one in node.checks if one.id != item[1] or one.id == SERF_HEALTH))


def _record(item: Item, text: object, node: str) -> Record:
    """Decode an item's record. Raises HttpError if it belongs to another item, as only ``item`` was authorized."""
    try:
        json_body.loads(data := _typed(text, str).encode())  # Reject JSON that other members might not decode.
        record = for_catalog(unpack_instance(data) if item[0] else unpack_node(data), node)
        if b"\\u" in data:
            pack(record)  # This rejects half of a surrogate pair.
    except (InvalidRecordError, ValueError, RecursionError) as error:
        raise HttpError(400, f"invalid record: {error}") from None
    if isinstance(record, Instance):
        matches = (record.service, record.id) == item and bool(record.id)
    else:
        matches = item == NODE_ITEM or [check.id for check in record.checks] == [item[1]]
    if not matches:
        raise HttpError(400, "invalid record: it has another name or ID than its item")
    return record


def _member(value: object) -> AgentMember:
    if len(found := _typed(value, list)) != len(AgentMember._fields):
        raise _malformed()
    member = AgentMember(
        _text(found[0]), _text(found[1]), _text(found[2]), _typed(found[3], int), _typed(found[4], bool)
    )
    # Validate the address and port, because one invalid port makes Consul's client reject the whole member list.
    if isinstance(member.port, bool) or not 0 <= member.port <= _PORT_MAX or not is_address(member.address):
        raise _malformed()
    if not member.name or host_of_node(member.name):
        raise HttpError(CONFLICT, f"the node name {member.name!r} is reserved, expected another node_name")
    return member


def _epoch(body: Mapping[str, Any]) -> str:
    if not (epoch := _text(body.get("epoch"))):
        raise _malformed()
    return epoch


def _decode(data: bytes) -> object:
    try:
        return json.loads(data)
    except ValueError, RecursionError:
        raise _malformed() from None


def _typed[Value](value: object, kind: type[Value]) -> Value:
    if not isinstance(value, kind):
        raise _malformed()
    return value


def _text(value: object) -> str:
    if not isinstance(value, str) or len(value) > _TEXT_MAX or not value.isprintable():
        raise _malformed()
    return value


def _malformed() -> HttpError:
    return HttpError(400, "malformed request, expected one from an agent of this version")
