"""``/v1/agent/check``: TTL heartbeats, and checks that are registered separately from their service."""

from quorate.consul.catalog import selectors
from quorate.consul.catalog.backend import CatalogBackend, CheckLocation
from quorate.consul.catalog.catalog_endpoints import without_check
from quorate.consul.catalog.definitions import STATUSES, check_scripts_allowed, decode_definition, parse_agent_check
from quorate.consul.catalog.json import JsonObject, check_json, checks_of, host_of, id_on_host, node_check_id
from quorate.consul.catalog.query_params import filter_of
from quorate.consul.catalog.read_barrier import NOTHING_TO_DO, NotFoundError
from quorate.consul.errors import DECODE_FAILED, HttpError
from quorate.consul.http.go_json import Fields, decode
from quorate.consul.http.responses import json_response
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.catalog.records import CRITICAL, OWN_NODE, PASSING, TTL, WARNING, Check, Instance, Node
from quorate.registry.health.checks import OUTPUT_MAX
from quorate.registry.registry import UNKNOWN, Done


class CheckEndpoints:
    """The agent's check endpoints. Each may raise HttpError."""

    def __init__(self, backend: CatalogBackend) -> None:
        self._backend = backend

    def list(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/agent/checks``."""
        predicate = filter_of(request, selectors.CHECK)
        found: dict[str, JsonObject] = {}
        for instance in self._backend.agent_instances():
            for check in checks_of(instance) if request.authorizer.allows("service", instance.service) else ():
                found.setdefault(check.id, check_json(check, OWN_NODE, instance, 0, 0))
        of_hosts = self._backend.catalog.nodes()[OWN_NODE].checks
        for check in of_hosts if request.authorizer.allows("node", OWN_NODE) else ():
            id_ = node_check_id(check)
            found.setdefault(id_, check_json(check._replace(id=id_), OWN_NODE, None, 0, 0))
        return json_response(
            {id_: entry for id_, entry in sorted(found.items()) if predicate is None or predicate(entry)}
        )

    def register(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/check/register``."""
        check, service = parse_agent_check(decode_definition(request.body))
        registry = self._backend.registry
        check_scripts_allowed([check], registry.runs_scripts)
        if not service:
            request.authorizer.require_write("node", OWN_NODE)
            host = self._backend.host_of(request)
            of_host = check._replace(
                id=id_on_host(check.id, host), definition={**check.definition, "id": check.id, "host": host}
            )

            def edit_node(before: Node | None) -> Node:
                node = before or Node(OWN_NODE)
                return node.with_check(_keep_status(of_host, node.check(of_host.id)))

            return self._backend.write(lambda done: registry.change_node(OWN_NODE, edit_node, done))
        found = self._backend.agent_instance(service, self._backend.host_of(request))
        if found is None:
            raise NotFoundError(500, f'ServiceID "{service}" does not exist')
        request.authorizer.require_write("service", found.service)
        replaced = self._backend.claim_checks(request.authorizer, [check], host_of(found))
        key = found.key

        def edit(before: Instance | None) -> Instance | None:
            return None if before is None else before.with_check(_keep_status(check, before.check(check.id)))

        return self._backend.write_replacing(replaced, lambda done: registry.change(key, edit, done))

    def deregister(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/check/deregister/<id>``. Deregistration is idempotent."""
        if not rest:
            raise HttpError(500, "CheckID missing")
        place = self._backend.locate_check(rest, self._backend.host_of(request), request.authorizer)
        if place is None:
            raise NotFoundError(*NOTHING_TO_DO)
        request.authorizer.require_write(*place.owner)
        key, id_ = place
        registry = self._backend.registry

        def start(done: Done) -> None:
            def gone(error: str) -> None:
                done("" if error == UNKNOWN else error)

            if key is None:
                registry.change_node(OWN_NODE, lambda before: without_check(before, id_), gone)
            else:
                registry.change(key, lambda before: without_check(before, id_), gone)

        return self._backend.write(start)

    # ---- heartbeats

    def passing(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/check/pass/<id>``."""
        return self._heartbeat(request, rest, PASSING, request.argument("note") or "")

    def warning(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/check/warn/<id>``."""
        return self._heartbeat(request, rest, WARNING, request.argument("note") or "")

    def failing(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/check/fail/<id>``."""
        return self._heartbeat(request, rest, CRITICAL, request.argument("note") or "")

    def update(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/check/update/<id>``."""
        given = Fields(decode(request.body, DECODE_FAILED, dict), DECODE_FAILED)
        given.only(("status", "output"))
        status = given.text("Status")
        if status not in STATUSES:
            raise HttpError(400, f"Invalid check status: '{status}'")
        return self._heartbeat(request, rest, status, given.text("Output"))

    def _heartbeat(self, request: Request, id_: str, status: str, output: str) -> Pending:
        place = self._backend.locate_check(id_, self._backend.host_of(request), request.authorizer)
        if place is not None:
            request.authorizer.require_write(*place.owner)
        check = None if place is None else self._check(place)
        if place is None or check is None or check.kind != TTL:
            raise NotFoundError(500, f'CheckID "{id_}" does not have associated TTL')
        key, stored = place
        output = _truncate(output)
        registry = self._backend.registry

        def start(done: Done) -> None:
            if key is None:
                registry.heartbeat_node(OWN_NODE, stored, status, output, done)
            else:
                registry.heartbeat(key, stored, status, output, done)

        return self._backend.write(start)

    def _check(self, place: CheckLocation) -> Check | None:
        catalog = self._backend.catalog
        holder = catalog.nodes()[OWN_NODE] if place.key is None else catalog.instance(place.key)
        return None if holder is None else holder.check(place.id)


def _keep_status(check: Check, before: Check | None) -> Check:
    """Return ``check`` with the status and output of its previous registration, if there was one."""
    return check if before is None else check._replace(status=before.status, output=before.output)


def _truncate(output: str) -> str:
    size = len(output.encode())
    if size <= OUTPUT_MAX:
        return output
    kept = output.encode()[:OUTPUT_MAX].decode(errors="ignore")
    return f"{kept} ... (captured {OUTPUT_MAX} of {size} bytes)"
