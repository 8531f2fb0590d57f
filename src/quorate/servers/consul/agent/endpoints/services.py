"""The service endpoints of ``/v1/agent``, and the node's maintenance mode."""

import json
from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from typing import Any

from quorate.common.environment import Environment
from quorate.common.net.http.message import Pending, Request, Response
from quorate.servers.consul.acl.resolver import Authorizer, denied, token_of
from quorate.servers.consul.agent.endpoints.writes import require_check_ids, respond_when_done
from quorate.servers.consul.agent.state import LocalState
from quorate.servers.consul.catalog import selectors
from quorate.servers.consul.catalog.definitions import decode_definition, parse_service
from quorate.servers.consul.catalog.json import (
    NODE_MAINTENANCE,
    NODE_NO_REASON,
    SERVICE_MAINTENANCE,
    SERVICE_NO_REASON,
    JsonObject,
    agent_service_json,
    check_json,
    checks_of,
)
from quorate.servers.consul.catalog.query_params import filter_of
from quorate.servers.consul.http.blocking_query import BlockingQuery, QueryResult
from quorate.servers.consul.http.parameters import BOOLEANS, has
from quorate.servers.consul.http.responses import JSON, json_response, mark_filtered
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.registry.state.records import CRITICAL, PASSING, WARNING, Check, Instance, Node

_DURATIONS = {"Interval": "0s", "Timeout": "0s", "DeregisterCriticalServiceAfter": "0s"}
_OLD_DEFINITION = {
    **_DURATIONS,
    "HTTP": "",
    "Header": None,
    "Method": "",
    "Body": "",
    "TLSSkipVerify": False,
    "TCP": "",
}
"""The old form of a check definition, which ``/v1/agent/health`` returns. It is always empty."""


class ServiceEndpoints:
    """The agent's service endpoints. Each may raise HttpError."""

    def __init__(self, env: Environment, state: LocalState) -> None:
        self._env = env
        self._state = state

    # ---- writes

    def register(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/service/register``."""
        state = self._state
        new = parse_service(decode_definition(request.body))
        state.validate_checks(new.checks)
        request.authorizer.require_write("service", new.service)
        known = state.service(new.id)
        if known is not None and not request.authorizer.allows("service", known.service, write=True):
            raise denied(f": Missing service:write on {new.service}")
        require_check_ids(request.authorizer, state, new.checks)
        if known is not None and known.service == new.service:
            # An existing check keeps its status, whatever the request says.
            checks = [check._replace(status="") if known.check(check.id) else check for check in new.checks]
            new = new._replace(checks=tuple(checks))
        keep_checks = not has(request, "replace-existing-checks")
        return respond_when_done(partial(state.add_service, new, keep_checks, token_of(request)))

    def deregister(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/service/deregister/<id>``. Deregistration is idempotent."""
        if not rest:
            raise HttpError(500, "ServiceID missing")
        state = self._state
        found = state.service(rest)
        if found is None:
            return respond_when_done(state.commit)
        request.authorizer.require_write("service", found.service)
        return respond_when_done(partial(state.remove_service, found))

    def maintenance(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/service/maintenance/<id>``."""
        if not rest:
            raise HttpError(400, "Missing service ID")
        state, enable = self._state, _enable(request)
        found = state.service(rest)
        if found is None:
            raise HttpError(404, f'No service registered with ID "{rest}"')
        request.authorizer.require_write("service", found.service)
        reason = request.argument("reason") or SERVICE_NO_REASON
        return respond_when_done(partial(state.set_maintenance, found, enable, reason))

    def node_maintenance(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/maintenance``."""
        state, enable = self._state, _enable(request)
        request.authorizer.require("node", state.node().name, write=True)
        if not enable:
            return respond_when_done(partial(state.remove_check, NODE_MAINTENANCE))
        notes = request.argument("reason") or NODE_NO_REASON
        check = Check(
            NODE_MAINTENANCE, "Node Maintenance Mode", CRITICAL, notes=notes, definition={"type": "maintenance"}
        )
        return respond_when_done(partial(state.add_check, None, check, token_of(request)))

    # ---- reads

    def services(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/agent/services``."""
        predicate = filter_of(request, selectors.SERVICE)
        found: dict[str, JsonObject] = {}
        services = sorted(self._state.services(), key=lambda one: one.id)
        readable = [one for one in services if request.authorizer.allows("service", one.service)]
        for one in readable:
            entry = agent_service_json(one)
            if predicate is None or predicate(entry):
                found[one.id] = entry
        return mark_filtered(request, json_response(found), len(readable) < len(services))

    def service(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/agent/service/<id>``, a blocking query on the content hash."""
        return _ServiceQuery(self._env, self._state, request, rest).start()

    def health_by_id(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/agent/health/service/id/<id>``."""
        if not rest:
            raise HttpError(500, "Bad request: Missing serviceID")
        state = self._state
        found = state.service(rest)
        if found is None:
            missing = {"AggregatedStatus": CRITICAL, "Service": None, "Checks": None}
            return _health_response(request, 404, missing, f"ServiceId {rest} not found")
        request.authorizer.require("service", found.service)
        entry = _health(found, state.node(), request.authorizer)
        status = entry["AggregatedStatus"]
        return _health_response(request, _STATUSES[status], entry, status)

    def health_by_name(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/agent/health/service/name/<name>``."""
        if not rest:
            raise HttpError(500, "Bad request: Missing service Name")
        state = self._state
        request.authorizer.require("service", rest)
        instances = sorted((one for one in state.services() if one.service == rest), key=lambda one: one.id)
        found = [_health(one, state.node(), request.authorizer) for one in instances]
        if not found:
            return _health_response(request, 404, [], f"ServiceName {rest} Not Found")
        status = max((entry["AggregatedStatus"] for entry in found), key=list(_STATUSES).index)
        return _health_response(request, _STATUSES[status], found, status)


def _health(found: Instance, node: Node, authorizer: Authorizer) -> JsonObject:
    checks = checks_of(found)
    of_node = sorted(node.checks, key=lambda check: check.id) if authorizer.allows("node", node.name) else []
    return {
        "AggregatedStatus": _aggregated([*checks, *of_node]),
        "Service": agent_service_json(found),
        "Checks": [
            *[_old_check_json(check, node, found) for check in checks],
            *[_old_check_json(check, node) for check in of_node],
        ],
    }


_STATUSES = {PASSING: 200, WARNING: 429, CRITICAL: 503, "maintenance": 503}
"""The HTTP status for each aggregated status, from best to worst."""


def _aggregated(checks: list[Check]) -> str:
    if any(check.id.startswith((SERVICE_MAINTENANCE, NODE_MAINTENANCE)) for check in checks):
        return "maintenance"
    statuses = {check.status for check in checks}
    return CRITICAL if CRITICAL in statuses else WARNING if WARNING in statuses else PASSING


def _old_check_json(check: Check, node: Node, found: Instance | None = None) -> JsonObject:
    entry = check_json(check, node.name, found, 0, 0)
    return {**entry, "ServiceTags": entry["ServiceTags"] or None, "Type": "", "Definition": _OLD_DEFINITION}


def _health_response(request: Request, code: int, entry: Any, reason: str) -> Response:
    """Return a health response. Load balancers check only its status code."""
    header = (("X-Consul-Reason", reason.encode("ascii", "replace").decode()),)
    if request.argument("format") == "text":
        return Response(code, reason.encode(), "text/plain", header)
    response = json_response(entry, status=code)
    response.headers = header
    return response


def _enable(request: Request) -> bool:
    value = request.argument("enable")
    if not value:
        raise HttpError(400, "Missing value for enable")
    if value not in BOOLEANS:
        raise HttpError(400, f'Invalid value for enable: "{value}"')
    return BOOLEANS[value]


class _ServiceQuery(BlockingQuery):
    def __init__(self, env: Environment, state: LocalState, request: Request, id_: str) -> None:
        known = request.argument("hash") or ""
        query = [pair for pair in request.query if pair[0] != "index"]
        if known:
            # Add an index, because ``BlockingQuery`` blocks only if the request has one.
            query.append(("index", "1"))
        super().__init__(env, request.with_query(query), partial(_find_service, state, request.authorizer, id_, known))
        self._state = state
        self._cancel: Callable[[], None] | None = None

    def watch(self) -> None:
        self._cancel = self._state.watch(self.changed)

    def unwatch(self) -> None:
        if self._cancel is not None:
            self._cancel()
            self._cancel = None


def _find_service(state: LocalState, authorizer: Authorizer, id_: str, known: str) -> QueryResult:
    """Return the service, with an index that keeps the query blocked while the hash is unchanged."""
    found = state.service(id_)
    if found is None:
        return 2, lambda: HttpError(404, f"unknown service ID: {id_}").response()
    if not authorizer.allows("service", found.service):
        return 2, lambda: denied().response()
    entry = agent_service_json(found)
    digest = blake2b(json.dumps(entry, sort_keys=True).encode(), digest_size=8).hexdigest()
    # Consul puts the hash before the proxy fields.
    tail = {name: entry.pop(name) for name in ("Proxy", "Connect") if name in entry}
    body = json.dumps({**entry, "ContentHash": digest, **tail}, separators=(",", ":")).encode()
    return (1 if digest == known else 2), lambda: Response(200, body, JSON, (("X-Consul-ContentHash", digest),))
