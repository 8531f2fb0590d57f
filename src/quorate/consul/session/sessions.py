"""``/v1/session``: the sessions that hold locks. A session is a lease with the same number in every shard.

As in Consul, a session expires two TTLs after its creation or last renewal. Clients renew at least once per TTL, and
abandon their locks after one or two TTLs without a response. A client has therefore abandoned its locks before its
session expires.

A session also ends with its node and its checks: see ``bindings`` and ``invalidation``.
"""

import json
import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from quorate.common.go_duration import format_duration, parse_duration
from quorate.consul.acl.resolver import Authorizer, denied
from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.catalog.read_barrier import after_sync
from quorate.consul.errors import DECODE_FAILED, NO_LEADER, HttpError
from quorate.consul.http.blocking_query import ComparingQuery, QueryResult
from quorate.consul.http.go_json import Fields, decode
from quorate.consul.http.parameters import NODE_HEADER
from quorate.consul.http.responses import json_response, respond_later
from quorate.consul.http.unsupported import check_scope_fields
from quorate.consul.kv.backend import KvBackend, gather
from quorate.consul.kv.json import (
    BEHAVIORS,
    known_lease_of,
    new_session_id,
    session_json,
    session_meta,
    sessions_of,
)
from quorate.consul.kv.settings import TTL_MAX, ConsulSettings
from quorate.consul.session.bindings import (
    FIELD,
    MISSING_NODE,
    Binding,
    bind,
    binding_of,
    checks_of,
    is_agentless,
    missing_check,
)
from quorate.kv.protocol import commands
from quorate.kv.server.service import KvService
from quorate.kv.store.state_machine import StoredLease
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.catalog.records import SERF_HEALTH

log = logging.getLogger(__name__)

TTL_MULTIPLIER = 2
"""A session expires after this many TTLs without a renewal."""
_DELAY_DEFAULT, _DELAY_MAX = 15 * 10**9, 60 * 10**9


class SessionEndpoints:
    """The session endpoints. Each may raise HttpError. Without a catalog, the only nodes are the store's members."""

    def __init__(self, backend: KvBackend, settings: ConsulSettings, catalog: CatalogBackend | None) -> None:
        self._catalog = catalog
        self._warned = False
        self._backend = backend
        self._settings = settings
        if catalog is not None:
            catalog.end_sessions = partial(self._end_agentless, catalog)

    # ---- writes

    def create(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/session/create``."""
        fields = Fields(decode(request.body, DECODE_FAILED, dict) if request.body else {}, DECODE_FAILED)
        check_scope_fields(fields)
        behavior = fields.text("Behavior") or "release"
        catalog = self._catalog
        caller = self._backend.node if catalog is None else catalog.node_of_request(request)
        node = fields.text("Node", caller)
        meta = {
            "Name": fields.text("Name"),
            "Node": node,
            "LockDelay": _lock_delay(fields),
            "Behavior": behavior,
            "TTL": fields.text("TTL"),
            **_checks(fields),
        }
        if not node:
            raise HttpError(500, "Must provide Node")
        request.authorizer.require("session", node, write=True)
        if behavior not in BEHAVIORS:
            raise HttpError(500, f"Invalid Behavior setting '{behavior}'")
        ttl = self._ttl(fields.text("TTL"))
        checks = checks_of(meta)
        other_checks = [check for check in checks if check != SERF_HEALTH]
        is_member = node in self._backend.members()
        if catalog is None:
            if not is_member:
                raise HttpError(500, MISSING_NODE)
            if other_checks:
                raise missing_check(other_checks[0])
            return self._grant(meta, ttl, Binding(node))
        forwarded = NODE_HEADER in request.headers
        implicit = not forwarded and (node == caller or is_member)
        if implicit and not other_checks and is_agentless(catalog, node):
            # The session depends on nothing in the catalog, so it needs no ensemble.
            return self._grant(meta, ttl, Binding(node))

        def grant() -> Pending:
            if forwarded and node == caller and is_agentless(catalog, node):
                # A server's node exists before its agent has joined, but has no ``serfHealth`` that could fail.
                raise HttpError(500, MISSING_NODE)
            return self._grant(meta, ttl, bind(catalog, node, checks, implicit))

        return after_sync(catalog, grant)

    def _grant(self, meta: Mapping[str, Any], ttl: int, binding: Binding) -> Pending:
        id_, lease = new_session_id(self._backend.env)
        body = commands.grant_lease_body(
            lease,
            TTL_MULTIPLIER * ttl // 1_000_000,
            BEHAVIORS[meta["Behavior"]],
            min(meta["LockDelay"], _DELAY_MAX) // 1_000_000,
            json.dumps({"ID": id_, **meta, FIELD: binding}, separators=(",", ":")).encode(),
        )
        if len(body) > commands.GRANT.size + commands.META_MAX:
            size = len(body) - commands.GRANT.size
            raise HttpError(
                400, f"{DECODE_FAILED}: session too large: {size} bytes, expected at most {commands.META_MAX}"
            )
        if not ttl and not self._warned and SERF_HEALTH in checks_of(meta) and SERF_HEALTH not in binding.checks:
            self._warned = True
            log.warning(
                "node %r has no agent, so its session without a TTL keeps its locks if the host dies: "
                "set a TTL, or run an agent on the host (this is logged once)",
                binding.node,
            )
        return respond_later(
            partial(self._backend.command_all_shards, commands.GRANT_LEASE, body),
            lambda results: json_response({"ID": id_}),
        )

    def _ttl(self, text: str) -> int:
        if not text:
            return 0
        try:
            ttl = parse_duration(text)
        except ValueError as error:
            raise HttpError(500, f"Session TTL '{text}' invalid: {error}") from None
        least = self._settings.session_ttl_min
        if ttl and not least <= ttl <= TTL_MAX:
            raise HttpError(
                500,
                f"Invalid Session TTL '{ttl}', must be between [{format_duration(least)}={format_duration(TTL_MAX)}]",
            )
        return ttl

    def destroy(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/session/destroy/<id>``."""
        lease = known_lease_of(_require_id(rest))
        self._require_write(request.authorizer, lease)
        body = commands.numbers_body([lease])
        return respond_later(
            partial(self._backend.command_all_shards, commands.REVOKE_LEASES, body), lambda results: json_response(True)
        )

    def _end_agentless(self, catalog: CatalogBackend, node: str, done: Callable[[str], None]) -> None:
        """End the sessions of a node without an agent. It has no record whose removal ``invalidation`` could see."""

        def is_selected(meta: Mapping[str, Any]) -> bool:
            # A server's agent may have registered its node again, and created a session that is bound to the record.
            binding = binding_of(meta)
            is_bound = binding is not None and binding.created
            return str(meta.get("Node")).lower() == node.lower() and not is_bound

        def revoke(service: KvService, one: Callable[[object], None], fresh: bool) -> None:
            leases = [id_ for id_, lease in service.machine.leases.items() if is_selected(session_meta(lease) or {})]
            if fresh and leases:
                self._backend.command(service, commands.REVOKE_LEASES, commands.numbers_body(leases), one)
            else:
                one(None if fresh else HttpError(500, NO_LEADER))

        def start(service: KvService, one: Callable[[object], None]) -> None:
            self._backend.sync_read(service, partial(revoke, service, one))

        def ended(results: list[object]) -> None:
            done(next((str(result) for result in results if isinstance(result, HttpError)), ""))

        if is_agentless(catalog, node):
            gather(self._backend.server.shards.services, start, ended)
        else:
            done("")

    def renew(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/session/renew/<id>``."""
        lease = known_lease_of(_require_id(rest))
        self._require_write(request.authorizer, lease)

        def respond(exists: bool) -> Response:
            found = self._backend.server.shards.services[0].machine.leases.get(lease)
            if not exists or found is None or session_meta(found) is None:
                raise HttpError(404, f"Session id '{rest}' not found")
            return json_response([session_json(found)])

        return respond_later(partial(self._backend.keep_alive, lease), respond)

    def _require_write(self, authorizer: Authorizer, number: int) -> None:
        """Raise HttpError unless the client may write the session.

        A session that this member does not know has no node for a rule to match, so it requires access to all sessions.
        """
        if authorizer.allows_prefix("session", write=True):
            return
        lease = self._backend.server.shards.services[0].machine.leases.get(number)
        meta = None if lease is None else session_meta(lease)
        if meta is None or not authorizer.allows("session", str(meta.get("Node")), write=True):
            raise denied()

    # ---- reads

    def info(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/session/info/<id>``."""
        lease_id = known_lease_of(_require_id(rest))
        return self._show(request, lambda lease: lease.id == lease_id)

    def node(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/session/node/<name>``."""
        if not rest:
            raise HttpError(400, "Missing node name")
        name = rest.lower()
        # Each waiting query reads all sessions after a change, so it avoids decoding those of other nodes.
        encoded = json.dumps(name).encode() if rest.isascii() else b""

        def is_on_node(lease: StoredLease) -> bool:
            return encoded in lease.meta.lower() and str((session_meta(lease) or {}).get("Node")).lower() == name

        return self._show(request, is_on_node)

    def list(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/session/list``."""
        return self._show(request, lambda lease: True)

    def _show(self, request: Request, predicate: Callable[[StoredLease], bool]) -> Pending:
        service = self._backend.server.shards.services[0]
        authorizer = request.authorizer

        def shown(lease: StoredLease) -> bool:
            return predicate(lease) and (
                not authorizer.restricted or authorizer.allows("session", str((session_meta(lease) or {}).get("Node")))
            )

        def reader() -> QueryResult:
            machine = service.machine
            found = sessions_of(lease for lease in machine.leases.values() if shown(lease))
            index = max(machine.lease_revision, 1)
            return index, lambda: json_response([session_json(lease) for lease in found], index, service.leaderless_ms)

        return _SessionQuery(self._backend, request, service, reader).start()


class _SessionQuery(ComparingQuery):
    def __init__(
        self, backend: KvBackend, request: Request, service: KvService, reader: Callable[[], QueryResult]
    ) -> None:
        super().__init__(backend.env, request, reader)
        self._backend = backend
        self._service = service

    def sync_read(self, callback: Callable[[bool], None], staleness: int = 0) -> None:
        self._backend.sync_read(self._service, callback, staleness)

    def has_data(self) -> bool:
        return self._service.machine.store.revision > 0

    def watch(self) -> None:
        self._service.lease_waiters[self] = self.changed

    def unwatch(self) -> None:
        self._service.lease_waiters.pop(self, None)


def _require_id(session: str) -> str:
    if not session:
        raise HttpError(400, "Missing session")
    return session


def _checks(fields: Fields) -> dict[str, Any]:
    """Return the session's check fields. Raises HttpError.

    As in Consul, ``serfHealth`` applies unless ``NodeChecks`` is given or the older field ``Checks`` is empty.
    """
    older = fields.texts("Checks")
    default = [] if fields.has("Checks") and not older else [SERF_HEALTH]
    node = fields.texts("NodeChecks") if fields.has("NodeChecks") else default
    service = fields.value("ServiceChecks")
    if service is not None and not (isinstance(service, list) and all(isinstance(item, dict) for item in service)):
        raise fields.type_error("ServiceChecks", "[]structs.ServiceCheck")
    if service is not None:
        service = [{"ID": item.text("ID"), "Namespace": ""} for item in fields.objects("ServiceChecks")]
    found = {"NodeChecks": node, "ServiceChecks": service}
    return found if older in ([], [SERF_HEALTH]) else {**found, "Checks": older}


def _lock_delay(fields: Fields) -> int:
    """Return the lock delay in nanoseconds. As in Consul, a value below 1000 means seconds."""
    value = fields.value("LockDelay")
    if value is None:
        return _DELAY_DEFAULT
    if isinstance(value, str):
        try:
            delay = parse_duration(value)
        except ValueError as error:
            raise HttpError(400, f"{DECODE_FAILED}: {error}") from None
    elif type(value) in (int, float) and abs(value) < 1 << 63:
        delay = int(value)
    else:
        raise fields.type_error("LockDelay", "time.Duration")
    return max(delay * 10**9 if delay < 1000 else delay, 0)
