"""``/v1/health``: instances with their checks, and lists of checks."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import chain

from quorate.common.net.http.message import Pending, Request
from quorate.servers.consul.catalog import selectors, topics
from quorate.servers.consul.catalog.backend import CatalogBackend, encode_json
from quorate.servers.consul.catalog.blocking_queries import CatalogQuery, Lists, consistency_header
from quorate.servers.consul.catalog.json import (
    health_json,
    instance_checks_json,
    node_checks_json,
)
from quorate.servers.consul.catalog.listing import Listing, Row
from quorate.servers.consul.catalog.mesh import require_no_mesh
from quorate.servers.consul.catalog.near import origin_of
from quorate.servers.consul.catalog.query_params import filter_of, has_meta, node_meta, require_name
from quorate.servers.consul.catalog.response_cache import InstanceList
from quorate.servers.consul.http.parameters import BOOLEANS, has
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.registry.state.records import PASSING, Instance, Node

_Holders = tuple[Sequence[Node], Sequence[Instance]]
"""The records whose checks are listed."""


class HealthEndpoints:
    """The health endpoints. Each may raise HttpError."""

    def __init__(self, backend: CatalogBackend) -> None:
        self._backend = backend
        self._lists = Lists(backend)
        self._instances = InstanceList(self._lists, health_json, selectors.INSTANCE)

    def service(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/health/service/<name>``."""
        return self._instances.read(request, require_name(rest, "service name"), _passing(request))

    def proxies(self, request: Request, rest: str) -> Pending:
        """Respond with an empty list of Connect proxies. Raises HttpError if the service is registered for the mesh."""
        require_no_mesh(self._backend, request, require_name(rest, "service name"))
        respond = partial(self._backend.response, 1, b"[]", consistency_header(request))
        return CatalogQuery(self._backend, request, [], lambda: (1, respond)).start()

    def checks(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/health/checks/<service>``."""
        backend, service = self._backend, require_name(rest, "service name")

        def holders() -> _Holders:
            return [], backend.instances(service)

        return self._list(request, topics.of_service(service), holders, service)

    def node(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/health/node/<name>``."""
        backend, name = self._backend, require_name(rest, "node name")

        def holders() -> _Holders:
            node = backend.node(name)
            return ([], []) if node is None else ([node], backend.on_node(node.name))

        return self._list(request, [topics.ANY if backend.node(name) is None else topics.node_checks(name)], holders)

    def state(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/health/state/<state>``."""
        backend, state = self._backend, require_name(rest, "check state")

        def holders() -> _Holders:
            if state in ("any", PASSING):
                return [*backend.nodes().values()], [*backend.catalog.all().values()]
            return backend.search("status", state)

        return self._list(request, [topics.checks_in(state)], holders, state=state)

    def _list(
        self,
        request: Request,
        wake: list[topics.Topic],
        holders: Callable[[], _Holders],
        service: str = "",
        state: str = "any",
    ) -> Pending:
        """Respond with the checks that match ``?filter=`` and ``?node-meta=``, and with the index of ``service``."""
        meta, origin = node_meta(request), origin_of(request)
        predicate = filter_of(request, selectors.CHECK)

        def rows() -> Iterable[Row]:
            nodes, instances = holders()
            return chain(((node.name, None, (node, node)) for node in nodes), self._backend.rows(instances))

        def entries(record: tuple[Node | Instance, Node]) -> list[tuple[object, bytes]]:
            holder, node = record
            if not has_meta(node, meta):
                return []
            checks = node_checks_json(holder) if isinstance(holder, Node) else instance_checks_json(holder)
            is_far = origin is not None and origin.is_far(node.name, address="")
            return [
                ((is_far, check["Node"], check["CheckID"], holder.key), encode_json(check))
                for check in checks
                if state in ("any", check["Status"]) and (predicate is None or predicate(check))
            ]

        listing = Listing([*wake, *topics.node_meta(meta)], rows, entries, service=service)
        return self._lists.read(request, listing, origin)


def _passing(request: Request) -> bool:
    if not has(request, "passing"):
        return False
    value = request.argument("passing") or "true"
    if value not in BOOLEANS:
        raise HttpError(400, "Invalid value for ?passing")
    return BOOLEANS[value]
