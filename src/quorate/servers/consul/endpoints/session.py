"""``/v1/session``: the sessions that hold locks. A session is a lease of the store.

As in Consul, a session expires two TTLs after its creation or last renewal. Clients renew at least once per TTL, and
abandon their locks after one or two TTLs without a response. A client has therefore abandoned its locks before its
session expires.

A session also ends when its node is removed, or when one of its checks fails or is removed. The log entry that makes
that change also ends the session (``Transaction.bind_session``).

``/v1/session/node/NAME`` scans that node's instances, so its cost grows with them.
"""

import json
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

from quorate.common.go_duration import format_duration, parse_duration
from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.time_units import MINUTE, SECOND
from quorate.servers.consul.acl.resolver import Authorizer, denied, token_of
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.http.blocking_query import BlockingQuery, QueryResult
from quorate.servers.consul.http.parameters import node_of_request
from quorate.servers.consul.http.responses import JSON, headers, json_response, mark_filtered, respond_later
from quorate.servers.consul.http.unsupported import check_scope_fields
from quorate.servers.consul.kv.backend import KvBackend
from quorate.servers.consul.kv.json import (
    BEHAVIORS,
    SessionCache,
    known_lease_of,
    new_session_id,
    session_json,
    session_meta,
)
from quorate.servers.consul.kv.settings import ConsulSettings
from quorate.servers.consul.protocol.errors import DECODE_FAILED, HttpError
from quorate.servers.consul.protocol.go_json import Fields, decode
from quorate.servers.consul.timings import SESSION_TTL_MAX
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.items import StoredLease
from quorate.servers.kv.protocol.rows import lease_of_row
from quorate.servers.kv.server.service import KvService
from quorate.servers.registry.registry import Transaction
from quorate.servers.registry.state.hosts import host_of_node
from quorate.servers.registry.state.records import CRITICAL, SERF_HEALTH, Node, find_check
from quorate.servers.registry.state.rows import on_node

log = logging.getLogger(__name__)

TTL_MULTIPLIER = 2
"""A session expires after this many TTLs without a renewal."""
_MISSING_NODE = "Missing node registration"
_DELAY_DEFAULT, _DELAY_MAX = 15 * SECOND, 1 * MINUTE


class _NewSession(NamedTuple):
    """A valid request for a session."""

    id: str
    lease: int
    node: str
    ttl: int
    """In nanoseconds, or 0 if the session does not expire."""
    checks: list[str]
    """The IDs of the checks whose failure ends the session."""
    grant: bytes
    """The body of the GRANT_LEASE command."""


class SessionEndpoints:
    """The session endpoints. Each may raise HttpError."""

    def __init__(self, backend: KvBackend, settings: ConsulSettings, catalog: CatalogBackend) -> None:
        self._catalog = catalog
        self._warned = False
        self._backend = backend
        self._settings = settings
        self._cache = SessionCache()

    # ---- writes

    def create(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/session/create``: grant a lease, and bind it to a node and its checks in one log entry."""
        caller = node_of_request(request)
        session = self._parse_session(request, caller)
        created = json_response({"ID": session.id})
        pending = Pending()
        written = self._catalog.transact(partial(self._plan_creation, session, caller))
        written.attach(lambda response: pending.respond(created if response.status == 200 else response))
        return pending

    def _parse_session(self, request: Request, default_node: str) -> _NewSession:
        """Validate and authorize a request for a session, in the order in which Consul reports errors."""
        fields = Fields(decode(request.body, DECODE_FAILED, dict) if request.body else {}, DECODE_FAILED)
        check_scope_fields(fields)
        behavior = fields.text("Behavior") or "release"
        node = fields.text("Node", default_node)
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
        id_, lease = new_session_id(self._backend.env)
        return _NewSession(id_, lease, node, ttl, _check_ids(meta), _grant_body(id_, lease, meta, ttl))

    def _plan_creation(self, session: _NewSession, caller: str, transaction: Transaction) -> None:
        """Add the session to the transaction. Raises HttpError unless its node exists and no check is critical."""
        node = self._catalog.node(session.node)
        if node is None:
            raise HttpError(500, _MISSING_NODE)
        checks = session.checks
        agentless = _is_agentless(node, transaction.node(node.name))
        if agentless:
            if session.node == caller:
                # The caller is a server whose agent has not joined yet. Refuse the session, because it would not end
                # when that server fails.
                raise HttpError(500, _MISSING_NODE)
            checks = [check for check in checks if check != SERF_HEALTH]
        for check in checks:
            _require_healthy(transaction, node.name, check)
        if agentless:
            self._warn_unless_expiring(node.name, session.ttl, session.checks)
        transaction.bind_session(session.lease, node.name, checks)
        transaction.command = commands.GRANT_LEASE, session.grant

    def _warn_unless_expiring(self, node: str, ttl: int, checks: Sequence[str]) -> None:
        if not ttl and not self._warned and SERF_HEALTH in checks:
            self._warned = True
            log.warning(
                "node %r has no agent, so its session without a TTL keeps its locks if the host dies: "
                "set a TTL, or run an agent on the host (this is logged once)",
                node,
            )

    def _ttl(self, text: str) -> int:
        if not text:
            return 0
        try:
            ttl = parse_duration(text)
        except ValueError as error:
            raise HttpError(500, f"Session TTL '{text}' invalid: {error}") from None
        minimum = self._settings.session_ttl_min
        if ttl and not minimum <= ttl <= SESSION_TTL_MAX:
            limits = f"{format_duration(minimum)}={format_duration(SESSION_TTL_MAX)}"
            raise HttpError(500, f"Invalid Session TTL '{ttl}', must be between [{limits}]")
        return ttl

    def destroy(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/session/destroy/<id>``."""
        lease = known_lease_of(_require_id(rest))
        self._require_write(request.authorizer, lease)
        body = commands.numbers_body([lease])
        return respond_later(
            partial(self._backend.command, commands.REVOKE_LEASES, body), lambda results: json_response(True)
        )

    def renew(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/session/renew/<id>``."""
        lease = known_lease_of(_require_id(rest))
        self._require_write(request.authorizer, lease)

        def respond(exists: bool) -> Response:
            found = self._backend.service.machine.leases.get(lease)
            if not exists or found is None or session_meta(found) is None:
                raise HttpError(404, f"Session id '{rest}' not found")
            return json_response([session_json(found)])

        return respond_later(partial(self._backend.keep_alive, lease), respond)

    def _require_write(self, authorizer: Authorizer, number: int) -> None:
        """Raise HttpError unless the client may write the session. As in Consul, an ended session is not checked."""
        lease = self._backend.service.machine.leases.get(number)
        if lease is None or authorizer.allows_prefix("session", write=True):
            return
        meta = session_meta(lease)
        if meta is None or not authorizer.allows("session", str(meta.get("Node")), write=True):
            raise denied()

    # ---- reads

    def info(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/session/info/<id>``."""
        lease_id = known_lease_of(_require_id(rest))
        return self._show(request, lambda leases: [leases[lease_id]] if lease_id in leases else [])

    def node(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/session/node/<name>``."""
        if not rest:
            raise HttpError(400, "Missing node name")

        def of_node(leases: dict[int, StoredLease]) -> Iterable[StoredLease]:
            rows = self._backend.service.machine.tables.children(on_node(rest))
            return (leases[id_] for id_ in map(lease_of_row, rows) if id_ in leases)

        return self._show(request, of_node)

    def list(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/session/list``."""
        return self._show(request, lambda leases: leases.values())

    def _show(self, request: Request, select: Callable[[dict[int, StoredLease]], Iterable[StoredLease]]) -> Pending:
        service = self._backend.service
        authorizer = request.authorizer

        def reader() -> QueryResult:
            machine = service.machine
            leases = select(machine.leases)
            if not authorizer.allows_any("session"):
                # The client may not read any session. One session is enough to set the header that reports hidden
                # entries, and only a client with a token gets that header.
                leases = islice(filter(session_meta, leases), 1) if token_of(request) else ()
            matching = self._cache.sessions(leases, machine.leases)
            all_seen = not authorizer.restricted
            found = [one.text for one in matching if all_seen or authorizer.allows("session", one.node)]
            index = max(machine.lease_revision, 1)
            return index, lambda: mark_filtered(
                request,
                Response(200, b"[%s]" % b",".join(found), JSON, headers(index, service.leaderless_ms)),
                len(found) < len(matching),
            )

        return _SessionQuery(self._backend, request, service, reader).start()


class _SessionQuery(BlockingQuery):
    def __init__(
        self, backend: KvBackend, request: Request, service: KvService, reader: Callable[[], QueryResult]
    ) -> None:
        super().__init__(backend.env, request, reader, barrier=service.barrier)
        self._backend = backend
        self._service = service

    def sync_read(self, callback: Callable[[bool], None], staleness: int = 0) -> None:
        self._backend.sync_read(callback, staleness)

    def has_data(self) -> bool:
        return self._service.machine.store.revision > 0

    def watch(self) -> None:
        self._service.lease_waiters[self] = self.changed

    def unwatch(self) -> None:
        self._service.lease_waiters.pop(self, None)


def _grant_body(id_: str, lease: int, meta: Mapping[str, Any], ttl: int) -> bytes:
    """Return the body of a new session's GRANT_LEASE. Raises HttpError."""
    encoded = json.dumps({"ID": id_, **meta}, separators=(",", ":")).encode()
    if len(encoded) > commands.META_MAX:
        raise HttpError(
            400, f"{DECODE_FAILED}: session too large: {len(encoded)} bytes, expected at most {commands.META_MAX}"
        )
    ttl_ms, delay_ms = TTL_MULTIPLIER * ttl // 1_000_000, min(meta["LockDelay"], _DELAY_MAX) // 1_000_000
    return commands.grant_lease_body(lease, ttl_ms, BEHAVIORS[meta["Behavior"]], delay_ms, encoded)


def _is_agentless(shown: Node, stored: Node | None) -> bool:
    """Return whether the node only stands for a server or an address, so that nothing detects its host's death.

    ``shown`` is the node as the API shows it, and ``stored`` is its record. A server's node is shown with a passing
    ``serfHealth`` before its agent has stored one.
    """
    if stored is not None and stored.check(SERF_HEALTH) is not None:
        return False
    return shown.check(SERF_HEALTH) is not None or bool(host_of_node(shown.name))


def _require_healthy(transaction: Transaction, node: str, id_: str) -> None:
    """Raise HttpError unless the node or one of its services has the check, and it is not critical."""
    holder = transaction.holder(node, id_)
    check = None if holder is None else find_check(holder, id_)
    if check is None:
        raise _missing_check(id_)
    if check.status == CRITICAL:
        raise HttpError(500, f"Check '{id_}' is in critical state")


def _missing_check(id_: str) -> HttpError:
    return HttpError(500, f"Missing check '{id_}' registration")


def _check_ids(meta: Mapping[str, Any]) -> list[str]:
    """Return the IDs of all checks that a session names."""
    service = [item["ID"] for item in meta["ServiceChecks"] or ()]
    return list(dict.fromkeys([*meta["NodeChecks"], *service, *meta.get("Checks", ())]))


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
