"""``?cached``: an agent keeps the last result of a catalog query, and serves it while no server responds."""

from collections import OrderedDict
from typing import Final, NamedTuple

from quorate.common.environment import Environment
from quorate.common.time_units import SECOND
from quorate.consul.acl.resolver import token_of
from quorate.consul.agent.server_pool import ServerPool
from quorate.consul.agent.token_cache import TokenCache
from quorate.consul.errors import HttpError
from quorate.net.http.message import Pending, Request, Response, Router

CACHED_PATHS: Final = ("/v1/catalog/", "/v1/health/")
_BYTES_MAX: Final = 16 << 20
_ENTRY_BYTES: Final = 1024
"""The estimated size of an entry without its query and its body."""


class _Entry(NamedTuple):
    response: Response
    permissions: object
    """The token's rules when the response was read. Under other rules, it may show too much."""
    confirmed_at: int


class CachedReads:
    """A router for ``TokenCache.guard``. It revalidates each read with ``upstream`` if a server can be reached."""

    def __init__(self, env: Environment, access: TokenCache, pool: ServerPool, upstream: Router) -> None:
        self._env = env
        self._access = access
        self._pool = pool
        self._upstream = upstream
        self._entries: OrderedDict[str, _Entry] = OrderedDict()
        self._bytes = 0

    def __call__(self, request: Request) -> Response | Pending:
        try:
            authorizer = self._access.resolve_request(request)
        except HttpError as error:
            return error.response()
        permissions = authorizer.rules and (authorizer.rules.rules, authorizer.rules.default_allow)
        query = [pair for pair in request.query if pair[0] not in ("index", "wait")]
        key = repr((token_of(request), request.path, query))
        known = self._entries.get(key)
        # A blocking query gets the error, because it would repeat a successful request at once.
        if known is not None and (known.permissions != permissions or request.argument("index")):
            known = None
        if known is not None and not self._pool.healthy:
            return self._hit(known)

        def received(response: Response) -> Response:
            if response.status != 200:
                return self._hit(known) if known is not None and response.status == 500 else response
            entry = _Entry(response, permissions, self._env.now())
            self._store(key, entry)
            return self._hit(entry) if known is not None and known.response.body == response.body else response

        found = self._upstream(request)
        return received(found) if isinstance(found, Response) else found.then(received)

    def _hit(self, entry: _Entry) -> Response:
        age, response = (self._env.now() - entry.confirmed_at) // SECOND, entry.response
        others = [header for header in response.headers if header[0].lower() != "x-cache"]
        return Response(200, response.body, response.content_type, (*others, ("X-Cache", "HIT"), ("Age", str(age))))

    def _store(self, key: str, entry: _Entry) -> None:
        before = self._entries.pop(key, None)
        self._entries[key] = entry
        self._bytes += _size(key, entry) - (_size(key, before) if before else 0)
        while self._bytes > _BYTES_MAX:
            self._bytes -= _size(*self._entries.popitem(last=False))


def _size(key: str, entry: _Entry) -> int:
    return _ENTRY_BYTES + len(key) + len(entry.response.body)
