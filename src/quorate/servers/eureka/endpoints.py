"""The endpoints below ``/eureka/`` and ``/eureka/v2/``."""

import json
import logging
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import partial
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from quorate.common.environment import Environment
from quorate.common.net.http.message import Pending, Request, Response, error_response
from quorate.servers.consul.acl.resolver import unauthorized
from quorate.servers.eureka.applications import Applications, ListedInstance
from quorate.servers.eureka.bodies import acceptable, decode_body, encode_body, response_format
from quorate.servers.eureka.edits import Edit, delete_status_override, metadata_update, status_update
from quorate.servers.eureka.instance_info import InstanceId, instance_info
from quorate.servers.eureka.listing import JSON, XML, Format
from quorate.servers.eureka.operations import NOT_FOUND, LeaseResult
from quorate.servers.eureka.peers import IDENTITY, REPLICATED, Peers
from quorate.servers.eureka.registrations import InvalidInstanceError, MalformedBodyError, vips
from quorate.servers.eureka.replication import apply_batch
from quorate.servers.eureka.replication_queue import Action
from quorate.servers.eureka.response_cache import ResponseCache
from quorate.servers.eureka.statuses import DOWN, STATUSES, UNKNOWN
from quorate.servers.registry.state.records import OUT_OF_SERVICE, Key

log = logging.getLogger(__name__)

PREFIX: Final = "/eureka/"
_CLASSES: Final = "com.netflix.eureka.cluster.protocol.ReplicationListResponse"
_CLASS: Final = "com.netflix.eureka.cluster.protocol.ReplicationInstanceResponse"
_MALFORMED: Final = "cannot parse request body"


class _StatusError(Exception):
    """Ends a request with the HTTP status that is its argument."""


class _Call(NamedTuple):
    request: Request
    format: Format
    names: tuple[str, ...]
    """The path segments that match the route's wildcards."""

    @property
    def instance(self) -> InstanceId:
        """The application in upper case, and the instance ID."""
        return self.names[0].upper(), self.names[1]

    @property
    def replicated(self) -> bool:
        """Whether a peer sent the request."""
        return self.request.headers.get(REPLICATED) == "true"

    @property
    def dirty_ms(self) -> int | None:
        """The request's dirty timestamp, or None. Raises _StatusError if it is invalid."""
        found = self.request.argument("lastDirtyTimestamp")
        if found is None:
            return None
        if not found.isascii() or not found.removeprefix("-").isdigit() or len(found) > 19:
            raise _StatusError(500)
        return int(found)

    def status(self, default: str | None = None) -> str:
        """Return the status in ``?value=``, or ``default``. Raises _StatusError if it is invalid."""
        found = self.request.argument("value")
        found = default if found is None else found
        if found not in STATUSES:
            raise _StatusError(500)
        return found


Result = Response | Pending
Endpoint = Callable[[_Call], Result]
ForeignChange = Callable[[Key, Edit | None, Callable[[HTTPStatus], None]], None]
"""Edits an instance of another API, or removes it if the edit is None, and passes on the status of the response."""


class EurekaEndpoints:
    """Serves the requests whose path starts with ``PREFIX``."""

    change_foreign: ForeignChange
    """Set by the bridge, without which there are no foreign instances."""

    def __init__(self, env: Environment, peers: Peers, applications: Applications, cache: ResponseCache) -> None:
        self._env = env
        self._operations = peers.operations
        self._identity = peers.identity
        self._applications = applications
        self._cache = cache
        self._endpoints: Mapping[tuple[str, ...], Mapping[str, Endpoint]] = {
            ("apps",): {"GET": self._cached(self._all_applications)},
            ("apps", "delta"): {"GET": self._cached(self._changes)},
            ("apps", "*"): {"GET": self._cached(self._application), "POST": self._register},
            ("apps", "*", "*"): {"GET": self._instance, "PUT": self._renew, "DELETE": self._cancel},
            ("apps", "*", "*", "status"): {"PUT": self._override, "DELETE": self._delete_override},
            ("apps", "*", "*", "metadata"): {"PUT": self._update_metadata},
            ("instances", "*"): {"GET": self._instance_by_id},
            ("vips", "*"): {"GET": self._cached(self._with_vip)},
            ("svips", "*"): {"GET": self._cached(self._with_secure_vip)},
            ("peerreplication", "batch"): {"POST": self._replicate},
        }

    def route(self, request: Request) -> Result:
        """Serve a request that has its ``authorizer``."""
        parts = tuple(part for part in request.path[len(PREFIX) :].split("/") if part)
        if parts[:1] == ("v2",):
            parts = parts[1:]
        path = next((path for path in self._endpoints if _matches(path, parts)), None)
        if path is None:
            return self._error(request, 404)
        methods = self._endpoints[path]
        allowed = (("Allow", ",".join(sorted([*methods, "OPTIONS"]))),)
        if request.method == "OPTIONS":
            return Response(200, headers=allowed)
        if request.method not in methods:
            return self._error(request, 405, allowed)
        if not acceptable(request):
            return self._error(request, 406)
        if request.headers.get(IDENTITY) == self._identity:
            return self._error(request, HTTPStatus.LOOP_DETECTED)
        names = tuple(part for part, name in zip(parts, path, strict=True) if name == "*")
        if request.authorizer.restricted and not self._allowed(request, names):
            return unauthorized()
        call = _Call(request, response_format(request), names)
        try:
            return methods[request.method](call)
        except MalformedBodyError:
            if XML in request.headers.get("content-type", ""):
                return Response(400, encode_body("error", {"message": _MALFORMED}, XML), XML)
            return Response(400, json.dumps({"error": _MALFORMED}).encode(), JSON)
        except InvalidInstanceError as error:
            return Response(400, str(error).encode(), call.format.type)
        except _StatusError as error:
            return self._error(request, error.args[0])

    def _allowed(self, request: Request, names: tuple[str, ...]) -> bool:
        """Return whether the ACLs allow the request. ``names`` are as in ``_Call``.

        A read requires access to all services, because clients verify their copy against a hash code of all of them.
        """
        write = request.method != "GET"
        if not write or not names:
            return bool(request.authorizer.allows_prefix("service", write=write))
        return self._may_write(request, names[0])

    def _may_write(self, request: Request, name: str) -> bool:
        """Return whether the client may write an application or VIP address. Clients ignore the case of both."""
        app = name.upper()
        services = {app.lower(), *self._applications.services(app)}
        return all(request.authorizer.allows("service", service, write=True) for service in services)

    # ---- reads

    def _cached(self, endpoint: Endpoint) -> Endpoint:
        """Wrap the endpoint in the response cache. A peer bypasses it."""

        def cached(call: _Call) -> Result:
            if call.replicated:
                return endpoint(call)
            return self._cache.get(self._env.now(), (call.request.path, call.format), partial(endpoint, call))

        return cached

    def _all_applications(self, call: _Call) -> Result:
        body = self._applications.own_body if call.replicated else self._applications.whole
        return _pending(partial(body, call.format), partial(_list_response, call.format))

    def _changes(self, call: _Call) -> Result:
        return _pending(partial(self._applications.changes, call.format), partial(_list_response, call.format))

    def _application(self, call: _Call) -> Result:
        pending = Pending()
        known = self._applications.one(
            call.names[0].upper(), call.format, lambda body: pending.respond(Response(200, body, call.format.type))
        )
        return pending if known else self._error(call.request, 404)

    def _instance(self, call: _Call) -> Result:
        return self._instance_response(call, self._applications.find(call.instance))

    def _instance_by_id(self, call: _Call) -> Result:
        return self._instance_response(call, self._applications.with_id(call.names[0]))

    def _instance_response(self, call: _Call, found: ListedInstance | None) -> Response:
        return self._error(call.request, 404) if found is None else _single_response(200, found.fields(), call.format)

    def _with_vip(self, call: _Call) -> Result:
        return self._with_address("vipAddress", call)

    def _with_secure_vip(self, call: _Call) -> Result:
        return self._with_address("secureVipAddress", call)

    def _with_address(self, field: str, call: _Call) -> Result:
        start = partial(self._applications.with_address, field, call.names[0], call.format)
        return _pending(start, lambda body: Response(200, body, call.format.type))

    # ---- writes

    def _register(self, call: _Call) -> Result:
        type = call.request.headers.get("content-type", "").partition(";")[0].strip()
        if type not in (JSON, XML):
            raise _StatusError(415)
        body = decode_body(call.request)
        if "instance" not in body:
            raise MalformedBodyError
        # Clients find a service by its VIP addresses, whatever the application's name.
        if call.request.authorizer.restricted and not all(
            self._may_write(call.request, vip) for vip in vips(body["instance"])
        ):
            return unauthorized()
        self._operations.register(call.names[0].upper(), body["instance"], replicated=call.replicated)
        return Response(204)

    def _renew(self, call: _Call) -> Result:
        return self._respond(call, self._operations.renew(call.instance, call.dirty_ms, replicated=call.replicated))

    def _cancel(self, call: _Call) -> Result:
        return self._or_foreign(call, self._operations.cancel(call.instance, replicated=call.replicated), None)

    def _override(self, call: _Call) -> Result:
        edit = status_update(call.status(), call.dirty_ms or 0, self._env.wall_ms())
        return self._change(call, edit, Action.OVERRIDE)

    def _delete_override(self, call: _Call) -> Result:
        edit = delete_status_override(call.status(UNKNOWN), call.dirty_ms or 0)
        return self._change(call, edit, Action.DELETE_OVERRIDE)

    def _update_metadata(self, call: _Call) -> Result:
        # The first value of a repeated parameter wins.
        return self._change(call, metadata_update(dict(reversed(call.request.query))), Action.REGISTER)

    def _change(self, call: _Call, edit: Edit, action: Action) -> Result:
        outcome = self._operations.change(call.instance, edit, action, replicated=call.replicated)
        return self._or_foreign(call, outcome, edit)

    def _or_foreign(self, call: _Call, outcome: LeaseResult, edit: Edit | None) -> Result:
        """Respond with ``outcome``, unless the instance belongs to another API. Then it is changed in the catalog."""
        foreign = self._applications.find(call.instance) if outcome == NOT_FOUND else None
        if foreign is None:
            return self._respond(call, outcome)
        start = partial(self.change_foreign, foreign.instance.key, edit)
        return _pending(start, lambda status: self._respond(call, LeaseResult(status)))

    def _replicate(self, call: _Call) -> Result:
        body = decode_body(call.request)
        if "replicationList" not in body:
            raise _StatusError(500)
        outcomes = apply_batch(self._operations, body["replicationList"], self._env.wall_ms())
        found = [_replicated(outcome, call.format) for outcome in outcomes]
        if call.format.type == JSON:
            return Response(200, encode_body("responseList", found, JSON), JSON)
        return Response(200, encode_body(_CLASSES, {"responseList": {_CLASS: found}}, XML), XML)

    def _respond(self, call: _Call, outcome: LeaseResult) -> Response:
        if outcome.instance is not None:
            return _single_response(outcome.status, instance_info(outcome.instance, ""), call.format)
        return Response(200) if outcome.status is HTTPStatus.OK else self._error(call.request, outcome.status)

    def _error(self, request: Request, status: int, headers: tuple[tuple[str, str], ...] = ()) -> Response:
        """Return an error response in Spring Boot's format."""
        when = datetime.fromtimestamp(self._env.wall_ms() / 1000, UTC).isoformat(timespec="milliseconds")
        fields = {
            "timestamp": when.replace("+00:00", "Z"),
            "status": int(status),
            "error": HTTPStatus(status).phrase,
            "path": request.path,
        }
        accept = request.headers.get("accept", "*")
        if "json" not in accept and "xml" not in accept and "*" not in accept:
            return Response(status, headers=headers)
        if "xml" in accept and "json" not in accept:
            return Response(status, encode_body("Map", fields, XML), f"{XML};charset=UTF-8", headers)
        return Response(status, json.dumps(fields, separators=(",", ":")).encode(), JSON, headers)


def _matches(path: tuple[str, ...], parts: tuple[str, ...]) -> bool:
    return len(path) == len(parts) and all(name in ("*", part) for name, part in zip(path, parts, strict=True))


def _pending[Value](start: Callable[[Callable[[Value], None]], None], respond: Callable[[Value], Response]) -> Pending:
    """Call ``start``, and build the response from its result with ``respond``."""
    pending = Pending()

    def callback(value: Value) -> None:
        try:
            response = respond(value)
        except Exception:
            # A bug fails only this request.
            log.exception("a request failed")
            response = error_response(500)
        pending.respond(response)

    start(callback)
    return pending


def _single(fields: dict[str, Any], format: Format) -> dict[str, Any]:
    """Adapt the fields of a single instance. XML uses the statuses of Eureka v1, which has no OUT_OF_SERVICE."""
    return fields | {"status": DOWN} if format.type == XML and fields["status"] == OUT_OF_SERVICE else fields


def _single_response(status: int, fields: dict[str, Any], format: Format) -> Response:
    return Response(status, encode_body("instance", _single(fields, format), format.type), format.type)


def _replicated(outcome: LeaseResult, format: Format) -> dict[str, Any]:
    found: dict[str, Any] = {"statusCode": int(outcome.status)}
    if outcome.instance is not None:
        found["responseEntity"] = _single(instance_info(outcome.instance, ""), format)
    return found


def _list_response(format: Format, body: bytes) -> Response:
    return Response(200, body, format.type, (("Content-Encoding", "gzip"),) if format.gzip else ())
