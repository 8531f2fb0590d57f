"""``?cached``: an agent responds with an earlier result of the same query. As in Consul, there are two modes.

* **Simple caching** repeats a result until ``Cache-Control`` asks for a newer one.
* **Background refresh** ignores ``Cache-Control``. Its results lag briefly, or for as long as no server responds.
  Consul keeps a blocking query open for each result. This agent instead repeats the query if the result is older than
  ``_LAG``.
"""

import re
from collections import OrderedDict
from typing import Final, NamedTuple

from quorate.common.environment import Environment
from quorate.common.net.http.message import Pending, Request, Response, Router
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consul.acl.resolver import token_of
from quorate.servers.consul.agent.server_pool import ServerPool
from quorate.servers.consul.agent.token_cache import TokenCache
from quorate.servers.consul.http.parameters import has, staleness
from quorate.servers.consul.protocol.errors import HttpError

_SIMPLE: Final = re.compile(r"/v1/(catalog/datacenters|query/.+/execute)")
_REFRESHED: Final = re.compile(r"/v1/(catalog/services|(catalog|health)/(service|connect|ingress)/.+)")
_LAG: Final = 100 * MILLISECOND
_FOREVER: Final = 1 << 63
_BYTES_MAX: Final = 16 << 20
_ENTRY_BYTES: Final = 1024
"""The estimated size of an entry without its query and its body."""


class _Entry(NamedTuple):
    response: Response
    permissions: object
    """The token's rules when the response was read. If they have changed since, the response may reveal too much."""
    confirmed_at: int


class _AgeLimits(NamedTuple):
    """The age limits of a cache entry, in nanoseconds.

    Below ``max_age``, the entry is used without asking a server. Below ``stale_if_error``, it is used if no server
    responds.
    """

    max_age: int
    stale_if_error: int


def is_cached_read(request: Request) -> bool:
    """Return whether the request asks for the cache. Most endpoints ignore ``?cached``."""
    has_flag = request.method == "GET" and has(request, "cached")
    return has_flag and any(paths.fullmatch(request.path) for paths in (_SIMPLE, _REFRESHED))


class CachedReads:
    """A router for ``TokenCache.guard``, which serves the requests that ``is_cached_read`` accepts."""

    def __init__(self, env: Environment, access: TokenCache, pool: ServerPool, upstream: Router) -> None:
        self._env = env
        self._access = access
        self._pool = pool
        self._upstream = upstream
        self._entries: OrderedDict[str, _Entry] = OrderedDict()
        self._bytes = 0

    def clear(self) -> None:
        """Drop all entries."""
        self._entries, self._bytes = OrderedDict(), 0

    def age(self, duration: int) -> None:
        """Make all entries ``duration`` nanoseconds older."""
        for key, entry in list(self._entries.items()):
            self._entries[key] = entry._replace(confirmed_at=entry.confirmed_at - duration)

    def __call__(self, request: Request) -> Response | Pending:
        try:
            staleness(request)
            limits = _cache_control(request)
            authorizer = self._access.resolve_request(request)
        except HttpError as error:
            return error.response()
        permissions = authorizer.rules and (authorizer.rules.rules, authorizer.rules.default_allow)
        query = [pair for pair in request.query if pair[0] not in ("index", "wait")]
        key = repr((token_of(request), request.path, query))
        known = self._entries.get(key)
        refreshed = _REFRESHED.fullmatch(request.path) is not None
        if refreshed:
            limits = _AgeLimits(_LAG if self._pool.healthy else _FOREVER, _FOREVER)
        # On the ``_REFRESHED`` paths, a blocking query never gets a cached response, even if no server responds.
        # Its client would take that response for a success, and repeat the query at once.
        if known is not None and (known.permissions != permissions or (refreshed and request.argument("index"))):
            known = None
        if known is not None and self._age_of(known) < limits.max_age:
            return self._hit(known)

        def received(response: Response) -> Response:
            if response.status == 500 and known is not None and self._age_of(known) < limits.stale_if_error:
                return self._hit(known)
            if response.status != 200:
                return response
            entry = _Entry(response, permissions, self._env.now())
            self._store(key, entry)
            return self._hit(entry) if refreshed and known is not None else _with_headers(response, ("X-Cache", "MISS"))

        found = self._upstream(request)
        return received(found) if isinstance(found, Response) else found.then(received)

    def _age_of(self, entry: _Entry) -> int:
        return self._env.now() - entry.confirmed_at

    def _hit(self, entry: _Entry) -> Response:
        return _with_headers(entry.response, ("X-Cache", "HIT"), ("Age", str(self._age_of(entry) // SECOND)))

    def _store(self, key: str, entry: _Entry) -> None:
        before = self._entries.pop(key, None)
        self._entries[key] = entry
        self._bytes += _size(key, entry) - (_size(key, before) if before else 0)
        while self._bytes > _BYTES_MAX:
            self._bytes -= _size(*self._entries.popitem(last=False))


def _cache_control(request: Request) -> _AgeLimits:
    """Return the limits in the ``Cache-Control`` header. Raises HttpError."""
    directives = [one.strip() for one in request.headers.get("cache-control", "").lower().split(",")]
    ages = {"max-age": _FOREVER, "stale-if-error": 0}
    for directive in directives:
        name, equals, seconds = directive.partition("=")
        if equals and name in ages:
            if not re.fullmatch(r"[-+]?[0-9]{1,19}", seconds):
                raise HttpError(400, "Invalid Cache-Control header.")
            if int(seconds) >= 0:
                ages[name] = int(seconds) * SECOND
    return _AgeLimits(0 if "must-revalidate" in directives else ages["max-age"], ages["stale-if-error"])


def _with_headers(response: Response, *headers: tuple[str, str]) -> Response:
    return Response(response.status, response.body, response.content_type, (*response.headers, *headers))


def _size(key: str, entry: _Entry) -> int:
    return _ENTRY_BYTES + len(key) + len(entry.response.body)
