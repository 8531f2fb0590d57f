"""``/v1/agent/check``: TTL heartbeats, and checks that are registered separately from their service."""

from functools import partial

from quorate.common.net.http.message import Pending, Request, Response
from quorate.servers.consul.acl.resolver import token_of
from quorate.servers.consul.agent.endpoints.writes import require_check_ids, require_write, respond_when_done
from quorate.servers.consul.agent.state import LocalState
from quorate.servers.consul.catalog import selectors
from quorate.servers.consul.catalog.definitions import STATUSES, decode_definition, parse_agent_check
from quorate.servers.consul.catalog.json import JsonObject, check_json, checks_of
from quorate.servers.consul.catalog.query_params import filter_of
from quorate.servers.consul.http.responses import json_response, mark_filtered
from quorate.servers.consul.protocol.errors import DECODE_FAILED, HttpError
from quorate.servers.consul.protocol.go_json import Fields, decode
from quorate.servers.registry.state.records import CRITICAL, PASSING, TTL, WARNING


class CheckEndpoints:
    """The agent's check endpoints. Each may raise HttpError."""

    def __init__(self, state: LocalState, output_max: int) -> None:
        self._output_max = output_max
        self._state = state

    def list(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/agent/checks``."""
        state, predicate = self._state, filter_of(request, selectors.CHECK)
        node = state.node()
        found: dict[str, JsonObject] = {}
        for instance in state.services():
            for check in checks_of(instance) if request.authorizer.allows("service", instance.service) else ():
                found.setdefault(check.id, check_json(check, node.name, instance, 0, 0))
        for check in node.checks if request.authorizer.allows("node", node.name) else ():
            found[check.id] = check_json(check, node.name, None, 0, 0)
        shown = {id_: entry for id_, entry in sorted(found.items()) if predicate is None or predicate(entry)}
        hidden = request.authorizer.restricted and any(
            check.id not in found for checks in (node.checks, *map(checks_of, state.services())) for check in checks
        )
        return mark_filtered(request, json_response(shown), hidden)

    def register(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/check/register``."""
        state = self._state
        check, service = parse_agent_check(decode_definition(request.body))
        state.validate_checks([check])
        instance = state.service(service) if service else None
        if service and instance is None:
            raise HttpError(500, f'ServiceID "{service}" does not exist')
        require_write(request.authorizer, state, instance)
        require_check_ids(request.authorizer, state, [check])
        return respond_when_done(partial(state.add_check, instance, check, token_of(request)))

    def deregister(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/agent/check/deregister/<id>``. Deregistration is idempotent."""
        if not rest:
            raise HttpError(500, "CheckID missing")
        state = self._state
        found = state.locate_check(rest)
        if found is None:
            return respond_when_done(state.commit)
        require_write(request.authorizer, state, found.instance)
        return respond_when_done(partial(state.remove_check, rest))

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
        fields = Fields(decode(request.body, DECODE_FAILED, dict), DECODE_FAILED)
        fields.only(("status", "output"))
        status = fields.text("Status")
        if status not in STATUSES:
            raise HttpError(400, f"Invalid check status: '{status}'")
        return self._heartbeat(request, rest, status, fields.text("Output"))

    def _heartbeat(self, request: Request, id_: str, status: str, output: str) -> Pending:
        state = self._state
        found = state.locate_check(id_)
        if found is not None:
            require_write(request.authorizer, state, found.instance)
        if found is None or found.check.kind != TTL:
            raise HttpError(500, f'CheckID "{id_}" does not have associated TTL')
        output = _truncate(output, min(found.check.definition.get("output_max", self._output_max), self._output_max))
        return respond_when_done(partial(state.heartbeat, found.check.id, status, output))


def _truncate(output: str, limit: int) -> str:
    size = len(output.encode())
    if size <= limit:
        return output
    kept = output.encode()[:limit].decode(errors="ignore")
    return f"{kept} ... (captured {limit} of {size} bytes)"
