"""The service endpoints of ``/v1/agent``. All members together act as the agent of every host."""

import json
from hashlib import blake2b
from typing import Any

from quorate.common.callbacks import recursive
from quorate.consul.acl.resolver import Authorizer, denied
from quorate.consul.catalog import selectors
from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.catalog.blocking_queries import CatalogQuery
from quorate.consul.catalog.catalog_endpoints import without_check
from quorate.consul.catalog.definitions import SOURCE, check_scripts_allowed, decode_definition, parse_service
from quorate.consul.catalog.json import (
    NODE_MAINTENANCE,
    NODE_NO_REASON,
    SERF,
    SERVICE_MAINTENANCE,
    SERVICE_NO_REASON,
    JsonObject,
    agent_service_json,
    check_json,
    checks_of,
    host_of,
    id_on_host,
    node_checks,
)
from quorate.consul.catalog.query_params import filter_of
from quorate.consul.catalog.read_barrier import NOTHING_TO_DO, NotFoundError
from quorate.consul.errors import HttpError
from quorate.consul.http.blocking_query import QueryResult
from quorate.consul.http.parameters import BOOLEANS, has
from quorate.consul.http.responses import JSON, json_response
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.catalog.records import CRITICAL, OWN_NODE, PASSING, WARNING, Check, Instance, Node
from quorate.registry.registry import UNKNOWN, Done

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


_ID_CONFLICT = "another host has a service with that ID"


def _with_catalog_id(new: Instance, id_: str) -> Instance:
    """Return the instance with ``id_`` as its catalog ID. The ID that the client gave is kept in ``extra``."""
    if id_ == new.id:
        return new
    return new._replace(id=id_, extra={**new.extra, SOURCE: {**new.extra[SOURCE], "ID": new.id}})


def _is_registered_from(found: Instance, host: str) -> bool:
    return found.source == SOURCE and host_of(found) == host


class ServiceEndpoints:
    """The agent's service endpoints. Each may raise HttpError."""

    def __init__(self, backend: CatalogBackend) -> None:
        self._backend = backend

    # ---- writes

    def register(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/service/register``."""
        backend, host = self._backend, self._backend.host_of(request)
        new = parse_service(decode_definition(request.body), host)
        check_scripts_allowed(new.checks, backend.registry.runs_scripts)
        id_ = new.id
        replace = has(request, "replace-existing-checks")
        request.authorizer.require_write("service", new.service)
        known = backend.agent_instance(id_, host)
        if (
            known is not None
            and host_of(known) == host
            and not request.authorizer.allows("service", known.service, write=True)
        ):
            raise denied(f": Missing service:write on {new.service}")
        if known is not None and known.service == new.service and host_of(known) == host:
            # An existing check keeps its status, whatever the request says.
            checks = [check._replace(status="") if known.check(check.id) else check for check in new.checks]
            new = _with_catalog_id(new, known.id)._replace(checks=tuple(checks))

        def start(done: Done) -> None:
            @recursive
            def registered(resume: Done, error: str) -> None:
                if error == _ID_CONFLICT:
                    other = _with_catalog_id(new, id_on_host(id_, host))
                    backend.registry.register(other, resume, keep_checks=not replace)
                    return
                # A service ID is unique on its host, so an older service with this ID and another name is removed.
                old = [
                    one.key
                    for one in backend.with_given_id(id_)
                    if _is_registered_from(one, host)
                    and one.service != new.service
                    and request.authorizer.allows("service", one.service, write=True)
                ]
                if error or not old:
                    done(error)
                else:
                    backend.registry.deregister(old[0], lambda failure: resume("" if failure == UNKNOWN else failure))

            def refuse(before: Instance) -> str:
                return "" if _is_registered_from(before, host) or before.source != SOURCE else _ID_CONFLICT

            backend.registry.register(new, registered, keep_checks=not replace, refuse=refuse)

        return backend.write_replacing(backend.claim_checks(request.authorizer, new.checks, host), start)

    def deregister(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/service/deregister/<id>``. Deregistration is idempotent."""
        if not rest:
            raise HttpError(500, "ServiceID missing")
        found = self._backend.agent_instance(rest, self._backend.host_of(request))
        if found is None:
            raise NotFoundError(*NOTHING_TO_DO)
        request.authorizer.require_write("service", found.service)
        key = found.key
        return self._backend.write(
            lambda done: self._backend.registry.deregister(
                key, lambda failure: done("" if failure == UNKNOWN else failure)
            )
        )

    def maintenance(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/service/maintenance/<id>``."""
        if not rest:
            raise HttpError(400, "Missing service ID")
        enable = _enable(request)
        found = self._backend.agent_instance(rest, self._backend.host_of(request))
        if found is None:
            raise NotFoundError(404, f'No service registered with ID "{rest}"')
        request.authorizer.require_write("service", found.service)
        key, reason = found.key, request.argument("reason") or SERVICE_NO_REASON
        return self._backend.write(lambda done: self._backend.registry.maintenance(key, enable, reason, done))

    def host_maintenance(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/maintenance``. It affects only the services on the client's host."""
        enable, host = _enable(request), self._backend.host_of(request)
        request.authorizer.require("node", OWN_NODE, write=True)
        id_ = id_on_host(NODE_MAINTENANCE, host)
        definition = {"id": NODE_MAINTENANCE, "host": host, "type": "maintenance"}
        notes = request.argument("reason") or NODE_NO_REASON
        check = Check(id_, "Node Maintenance Mode", CRITICAL, notes=notes, definition=definition)

        def edit(before: Node | None) -> Node | None:
            return (before or Node(OWN_NODE)).with_check(check) if enable else without_check(before, id_)

        return self._backend.write(lambda done: self._backend.registry.change_node(OWN_NODE, edit, done))

    # ---- reads

    def services(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/agent/services``."""
        predicate = filter_of(request, selectors.SERVICE)
        found: dict[str, JsonObject] = {}
        for one in self._backend.agent_instances():
            entry = agent_service_json(one)
            if request.authorizer.allows("service", one.service) and (predicate is None or predicate(entry)):
                # The ID of a Eureka instance is unique only within its service.
                found[entry["ID"] if entry["ID"] not in found else f"{one.service}:{one.id}"] = entry
        return json_response(found)

    def service(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/agent/service/<id>``, a blocking query on the content hash."""
        return _ServiceQuery(self._backend, request, rest).start()

    def health_by_id(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/agent/health/service/id/<id>``."""
        if not rest:
            raise HttpError(500, "Bad request: Missing serviceID")
        found = self._backend.agent_instance(rest, self._backend.host_of(request))
        if found is None:
            missing = {"AggregatedStatus": CRITICAL, "Service": None, "Checks": None}
            return _health_response(request, 404, missing, f"ServiceId {rest} not found")
        request.authorizer.require("service", found.service)
        entry = self._health(found, request.authorizer)
        status = entry["AggregatedStatus"]
        return _health_response(request, _STATUSES[status], entry, status)

    def health_by_name(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/agent/health/service/name/<name>``."""
        if not rest:
            raise HttpError(500, "Bad request: Missing service Name")
        name = self._backend.service_name(rest)
        request.authorizer.require("service", name)
        found = [
            self._health(one, request.authorizer) for one in self._backend.agent_instances() if one.service == name
        ]
        if not found:
            return _health_response(request, 404, [], f"ServiceName {rest} Not Found")
        status = max((entry["AggregatedStatus"] for entry in found), key=list(_STATUSES).index)
        return _health_response(request, _STATUSES[status], found, status)

    def _health(self, found: Instance, authorizer: Authorizer) -> JsonObject:
        checks = checks_of(found)
        of_host: list[Check] = []
        if authorizer.allows("node", OWN_NODE):
            of_host = [one for one in node_checks(self._backend.catalog.nodes()[OWN_NODE], found) if one != SERF]
        return {
            "AggregatedStatus": _aggregated([*checks, *of_host]),
            "Service": agent_service_json(found),
            "Checks": [
                *[_old_check_json(check, found) for check in checks],
                *[_old_check_json(check) for check in of_host],
            ],
        }


_STATUSES = {PASSING: 200, WARNING: 429, CRITICAL: 503, "maintenance": 503}
"""The HTTP status for each aggregated status, from best to worst."""


def _aggregated(checks: list[Check]) -> str:
    if any(check.id.startswith((SERVICE_MAINTENANCE, NODE_MAINTENANCE)) for check in checks):
        return "maintenance"
    statuses = {check.status for check in checks}
    return CRITICAL if CRITICAL in statuses else WARNING if WARNING in statuses else PASSING


def _old_check_json(check: Check, found: Instance | None = None) -> JsonObject:
    entry = check_json(check, OWN_NODE, found, 0, 0)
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


class _ServiceQuery(CatalogQuery):
    def __init__(self, backend: CatalogBackend, request: Request, id_: str) -> None:
        known = request.argument("hash") or ""
        query = [pair for pair in request.query if pair[0] != "index"]
        if known:
            # Only a query with an index blocks.
            query.append(("index", "1"))
        super().__init__(backend, request.with_query(query), self._find)
        self._authorizer: Authorizer = request.authorizer
        self._id = id_
        self._host = backend.host_of(request)
        self._known = known

    def _find(self) -> QueryResult:
        """Return the service, with an index that keeps the query blocked while the hash is unchanged."""
        found = self._backend.agent_instance(self._id, self._host)
        if found is None:
            return 2, lambda: HttpError(404, f"unknown service ID: {self._id}").response()
        if not self._authorizer.allows("service", found.service):
            return 2, lambda: denied().response()
        entry = agent_service_json(found)
        digest = blake2b(json.dumps(entry, sort_keys=True).encode(), digest_size=8).hexdigest()
        # Consul puts the hash before the proxy fields.
        tail = {name: entry.pop(name) for name in ("Proxy", "Connect") if name in entry}
        body = json.dumps({**entry, "ContentHash": digest, **tail}, separators=(",", ":")).encode()
        return (1 if digest == self._known else 2), lambda: Response(
            200, body, JSON, (("X-Consul-ContentHash", digest),)
        )
