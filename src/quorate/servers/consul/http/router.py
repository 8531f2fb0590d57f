"""Routes requests to endpoints, with Consul's responses for unknown paths and methods."""

import json
import logging
import re
from collections.abc import Callable, Mapping
from functools import partial
from html import escape
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import quote, urlencode

from quorate.common.net.http.message import Pending, Request, Response, error_response
from quorate.servers.consul.acl.resolver import ACLS_DISABLED, AclResolver
from quorate.servers.consul.acl.rights import PUBLIC, NoFixedRight, Right
from quorate.servers.consul.http.parameters import STALE, check_scope, has, staleness
from quorate.servers.consul.http.responses import DEFAULT_DATACENTER, JSON
from quorate.servers.consul.http.unsupported import no_endpoint
from quorate.servers.consul.protocol.errors import NO_LEADER, HttpError

if TYPE_CHECKING:
    from quorate.servers.kv.server.barrier import ReadBarrier

log = logging.getLogger(__name__)

_BODY_MAX = 512 << 10


class Endpoint(NamedTuple):
    """One route. ``handler`` receives the request and the rest of its path, and may raise HttpError."""

    methods: str
    """The allowed methods, separated by commas as in the Allow header."""
    handler: Callable[[Request, str], Response | Pending]
    right: Right | NoFixedRight
    body_max: int = _BODY_MAX
    setting: str = ""
    """The URL at which Consul's documentation explains ``body_max``."""
    barrier: bool | None = None
    """Whether the handler reads a server's copy of the replicated state, which must then be current.

    None means that only the lookup of the token reads that copy.
    """


def after_barrier(
    wait: Callable[[Callable[[bool], None]], None],
    call: Callable[[], Response | Pending],
    failure: Callable[[], Response] = HttpError(500, NO_LEADER).response,  # noqa: B008
) -> Pending:
    """Wait for a read barrier with ``wait``, then respond with the result of ``call``, which may raise HttpError."""
    pending = Pending()
    wait(partial(_passed, pending, call, failure))
    return pending


def _passed(
    pending: Pending, call: Callable[[], Response | Pending], failure: Callable[[], Response], current: bool
) -> None:
    try:
        found = call() if current else failure()
    except HttpError as error:
        found = error.response()
    except Exception:
        # A bug fails only this request.
        log.exception("a request failed")
        found = error_response(500)
    if isinstance(found, Pending):
        pending.cancelled = found.cancel
        found.attach(pending.respond)
    else:
        pending.respond(found)


def _cleaned(path: str) -> str:
    """Return the path without empty, "." and ".." segments, like Go's ``ServeMux``."""
    if path.startswith("/") and "//" not in path and "/." not in path:
        return path
    parts: list[str] = []
    for part in path.split("/"):
        if part == "..":
            del parts[-1:]
        elif part not in ("", "."):
            parts.append(part)
    return "/" + "/".join(parts) + ("/" if path.endswith("/") and parts else "")


def _redirect(request: Request, path: str) -> Response:
    query = urlencode(request.query)
    target = quote(path) + (f"?{query}" if query else "")
    body = f'<a href="{escape(target)}">Moved Permanently</a>.\n\n' if request.method == "GET" else ""
    return Response(301, body.encode(), "text/html; charset=utf-8", (("Location", target),))


def _indented(response: Response) -> Response:
    """Return the response with indented JSON, for ``?pretty``."""
    if response.content_type != JSON or not response.body:
        return response
    body = json.dumps(json.loads(response.body), indent=4).encode() + b"\n"
    return Response(response.status, body, JSON, response.headers)


class Router:
    """Dispatches by path. A path that ends in a slash matches as a prefix, and the longest match wins.

    On a server, a request that depends on replicated state waits for the read ``barrier`` (see ``Endpoint.barrier``),
    so that it is not authorized or handled with outdated data. Two kinds of read may still see outdated data: a read
    with ``?stale``, and a read of ``/v1/agent``, which an agent also serves without a leader.
    """

    def __init__(
        self,
        endpoints: Mapping[str, Endpoint],
        access: AclResolver = ACLS_DISABLED,
        datacenter: str = DEFAULT_DATACENTER,
        barrier: ReadBarrier | None = None,
    ) -> None:
        self._barrier = barrier
        self.datacenter = datacenter
        self._access = access
        self.endpoints = dict(endpoints)
        prefixes = sorted((path for path in endpoints if path.endswith("/")), key=len, reverse=True)
        self._prefix = re.compile("|".join(map(re.escape, prefixes)))
        self.max_body = min(endpoint.body_max for endpoint in endpoints.values())
        """The body size that every endpoint accepts. ``larger`` decides about longer bodies."""

    def _find(self, path: str) -> str:
        """Return the path of the matching endpoint, or an empty string."""
        if path in self.endpoints:
            return path
        found = self._prefix.match(path)
        return "" if found is None else found[0]

    def larger(self, request: Request, size: int) -> Response | None:
        """Return the error for a body that is not accepted, or None. Consul's clients check for "too large"."""
        endpoint = self.endpoints.get(self._find(request.path))
        limit, setting = (_BODY_MAX, "") if endpoint is None else (endpoint.body_max, endpoint.setting)
        if endpoint is not None and isinstance(endpoint.right, Right) and limit > _BODY_MAX:
            # A client without the required permission is refused before it sends a large body.
            try:
                self._authorize(request, endpoint)
            except HttpError as error:
                return error.response()
        if size <= limit:
            return None
        hint = f" See {setting}." if setting else ""
        return HttpError(413, f"Request body({size} bytes) too large, max size: {limit} bytes.{hint}").response()

    def __call__(self, request: Request) -> Response | Pending:
        try:
            found = self._route(request)
        except HttpError as error:
            return error.response()
        if not has(request, "pretty"):
            return found
        return _indented(found) if isinstance(found, Response) else found.then(_indented)

    def _route(self, request: Request) -> Response | Pending:
        path = request.path
        if not path.isprintable():
            return Response(400)
        cleaned = _cleaned(path)
        if cleaned != path:
            return _redirect(request, cleaned)
        name = self._find(path)
        if not name:
            if f"{path}/" in self.endpoints:
                return _redirect(request, f"{path}/")
            raise no_endpoint(path)
        endpoint = self.endpoints[name]
        allowed = (("Allow", f"OPTIONS,{endpoint.methods}"),)
        if request.method == "OPTIONS":
            return Response(200, headers=allowed)
        if request.method not in endpoint.methods.split(","):
            return Response(405, f"method {request.method} not allowed".encode(), headers=allowed)
        return self._respond(request, endpoint, path[len(name) :])

    def _respond(self, request: Request, endpoint: Endpoint, rest: str) -> Response | Pending:
        check_scope(request, self.datacenter)
        barrier, needed = self._barrier, endpoint.barrier
        if (
            barrier is None
            or endpoint.right is PUBLIC
            or not (self._access.may_change(request) if needed is None else needed)
        ):
            return self._handle(request, endpoint, rest)
        handle, age = partial(self._handle, request, endpoint, rest), 0
        if request.method == "GET":
            if (age := staleness(request)) == STALE:
                return handle()
            if request.path.startswith("/v1/agent/"):
                return after_barrier(barrier.refresh, handle)
        request.barrier = barrier
        return after_barrier(partial(barrier.wait, staleness=age), handle)

    def _handle(self, request: Request, endpoint: Endpoint, rest: str) -> Response | Pending:
        self._authorize(request, endpoint)
        return endpoint.handler(request, rest)

    def _authorize(self, request: Request, endpoint: Endpoint) -> None:
        right = endpoint.right
        if right is not PUBLIC:
            request.authorizer = self._access.resolve_request(request)
        if isinstance(right, Right):
            write = request.method != "GET" if right.write is None else right.write
            request.authorizer.require(right.kind, right.name, write=write)
