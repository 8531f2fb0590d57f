"""The catalog's side of DNS: the endpoint to which agents send queries."""

import json
from functools import cached_property, lru_cache
from typing import TYPE_CHECKING

from quorate.common.net.http.message import Request, Response
from quorate.common.toml import Table
from quorate.errors import ConfigError
from quorate.servers.consul.acl.rights import PER_RESOURCE
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.dns.protocol import BODY_MAX, PATH, Lookup, pack_frames, unpack_frames
from quorate.servers.consul.dns.settings import DnsSettings, load
from quorate.servers.consul.endpoints.query.prepared_queries import QueryEndpoints
from quorate.servers.consul.http.parameters import NODE_HEADER, has
from quorate.servers.consul.http.router import Endpoint
from quorate.servers.consul.protocol.errors import NO_LEADER, HttpError

if TYPE_CHECKING:
    from quorate.servers.consul.dns.server import DnsServer

_CACHED_BYTES_MAX = 4096
"""The size limit for cached DNS settings. A limit is needed because any client can send settings."""


class DnsEndpoint:
    """Serves DNS queries from this member's catalog. It imports dnspython when the first query arrives."""

    def __init__(self, backend: CatalogBackend, queries: QueryEndpoints) -> None:
        self._backend = backend
        self._queries = queries

    @cached_property
    def _server(self) -> DnsServer:
        from quorate.servers.consul.dns.server import DnsServer

        return DnsServer(self._backend, self._queries)

    def endpoints(self) -> dict[str, Endpoint]:
        """Return the endpoints by path."""
        return {PATH: Endpoint("POST", self._handle, PER_RESOURCE, BODY_MAX, barrier=False)}

    def _handle(self, request: Request, rest: str) -> Response:
        if not self._backend.registry.loaded:
            raise HttpError(500, NO_LEADER)
        try:
            encoded, query, *resolved = unpack_frames(request.body, 2)
            settings = (_cached_settings if len(encoded) <= _CACHED_BYTES_MAX else _settings)(encoded)
        except (ValueError, RecursionError, ConfigError) as error:
            raise HttpError(400, f"Invalid DNS request: {error}") from None
        lookup = Lookup(query, has(request, "tcp"), resolved, request.headers.get(NODE_HEADER, ""))
        result = self._server.look_up(settings, lookup, request.authorizer)
        if result is None:
            raise HttpError(400, "Invalid DNS request: expected a query in wire format")
        return Response(200, pack_frames([result.response, *result.recursor_queries]), "application/octet-stream")


def _settings(encoded: bytes) -> DnsSettings:
    values = json.loads(encoded)
    return load(Table({"settings": values}, "", "the request").table("settings"))


_cached_settings = lru_cache(64)(_settings)
