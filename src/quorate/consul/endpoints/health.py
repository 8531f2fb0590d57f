"""``/v1/health``: instances with their checks, and lists of checks."""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain

from quorate.consul.catalog import acl_filter, selectors, topics
from quorate.consul.catalog.backend import CONSUL_SERVICE, CatalogBackend, encode_json
from quorate.consul.catalog.blocking_queries import SharedQuery, read_list
from quorate.consul.catalog.filters import Predicate
from quorate.consul.catalog.json import (
    JsonObject,
    health_json,
    instance_checks_json,
    is_passing,
    node_checks_json,
)
from quorate.consul.catalog.mesh import require_no_mesh
from quorate.consul.catalog.query_params import filter_of, has_meta, has_tags, node_meta, require_name, tags
from quorate.consul.catalog.response_cache import EntryCache
from quorate.consul.errors import HttpError
from quorate.consul.http.parameters import BOOLEANS, has
from quorate.net.http.message import Pending, Request
from quorate.registry.state.records import PASSING

_QUERIES_MAX = 10_000


class HealthEndpoints:
    """The health endpoints. Each may raise HttpError."""

    def __init__(self, backend: CatalogBackend) -> None:
        self._backend = backend
        self._entries = EntryCache(
            backend.catalog, backend.node_of, partial(health_json, datacenter=backend.datacenter), encode_json
        )
        self._shared_queries: dict[tuple[str, bool], SharedQuery] = {}

    def service(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/health/service/<name>``."""
        name = require_name(rest, "service name")
        backend = self._backend
        service, passing = backend.service_name(name), _passing(request)
        required_tags, meta = tags(request), node_meta(request)
        predicate = filter_of(request, selectors.INSTANCE)
        if required_tags or meta or predicate is not None or service == CONSUL_SERVICE:
            return self._filtered_query(request, service, passing, required_tags, meta, predicate)
        shared = self._shared_queries.get((service, passing))
        if shared is None:
            if len(self._shared_queries) >= _QUERIES_MAX:
                self._shared_queries.clear()
            shared = self._shared_queries[service, passing] = self._shared_query(service, passing)
        return shared.read(request, acl_filter.instances)

    def _shared_query(self, service: str, passing: bool) -> SharedQuery:
        """Return the unfiltered query for a service, which thousands of waiting clients may share."""
        catalog, name, key = self._backend.catalog, service, ("health", service, str(passing))

        def reader() -> tuple[int, Callable[[], bytes]]:
            nonlocal service, key
            # The service may appear, with another spelling, while the query waits.
            service = self._backend.service_name(name)
            key = ("health", service, str(passing))
            index, instances = catalog.index_of(service), catalog.instances(service)
            return index, lambda: self._backend.bodies.get(key, index, lambda: self._entries.body(instances, passing))

        def parts() -> Iterator[None] | None:
            cached = self._backend.bodies.has(key, catalog.index_of(service))
            return None if cached else self._entries.parts(catalog.instances(service))

        return SharedQuery(self._backend, topics.of_service(service), reader, parts)

    def _filtered_query(
        self,
        request: Request,
        service: str,
        passing: bool,
        required_tags: list[str],
        meta: list[tuple[str, str]],
        predicate: Predicate | None,
    ) -> Pending:
        backend = self._backend

        def body() -> bytes:
            name = backend.service_name(service)
            instances = [
                instance
                for instance in backend.instances(name)
                if has_tags(instance, required_tags) and has_meta(backend.node_of(instance), meta)
            ]
            if predicate is None and name != CONSUL_SERVICE:
                return self._entries.body(instances, passing)
            found = [health_json(instance, backend.node_of(instance), backend.datacenter) for instance in instances]
            if passing:
                found = [entry for entry in found if is_passing(entry["Checks"])]
            return encode_json(found if predicate is None else [entry for entry in found if predicate(entry)])

        def reader() -> tuple[int, Callable[[], bytes]]:
            return backend.cached_list(request, body, service)

        return read_list(backend, request, topics.of_service(service), reader, acl_filter.instances)

    def proxies(self, request: Request, rest: str) -> Pending:
        """List a service's Connect proxies, which is possible only if it has none."""
        require_no_mesh(self._backend, request, require_name(rest, "service name"))
        return read_list(self._backend, request, [], lambda: (1, lambda: b"[]"), None)

    def checks(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/health/checks/<service>``."""
        service = self._backend.service_name(require_name(rest, "service name"))

        def entries() -> list[JsonObject]:
            found: list[JsonObject] = []
            for instance in self._backend.instances(self._backend.service_name(service)):
                found += instance_checks_json(instance)
            return sorted(found, key=_by_id)

        return self._list(request, topics.of_service(service), entries, service)

    def node(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/health/node/<name>``."""
        name = require_name(rest, "node name")
        backend = self._backend

        def entries() -> list[JsonObject]:
            node = backend.node(name)
            if node is None:
                return []
            found = node_checks_json(node)
            for instance in backend.on_node(node.name):
                found += instance_checks_json(instance)
            return sorted(found, key=_by_id)

        return self._list(request, [topics.ANY if backend.node(name) is None else topics.node_checks(name)], entries)

    def state(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/health/state/<state>``."""
        state = require_name(rest, "check state")
        backend = self._backend

        def entries() -> list[JsonObject]:
            if state in ("any", PASSING):
                nodes, instances = [*backend.nodes().values()], [*backend.catalog.all().values()]
                instances.sort(key=lambda instance: instance.key)
            else:
                nodes, instances = backend.search("status", state)
            found = chain(*map(node_checks_json, nodes), *map(instance_checks_json, instances))
            return sorted([entry for entry in found if state in ("any", entry["Status"])], key=_by_id)

        return self._list(request, [topics.checks_in(state)], entries)

    def _list(
        self, request: Request, wake: list[topics.Topic], entries: Callable[[], list[JsonObject]], service: str = ""
    ) -> Pending:
        """Respond with the checks that match ``?filter=`` and ``?node-meta=``, at the index of ``service``."""
        backend, meta = self._backend, node_meta(request)
        predicate = filter_of(request, selectors.CHECK)

        def body() -> bytes:
            found = [entry for entry in entries() if not meta or has_meta(backend.node(entry["Node"]), meta)]
            return encode_json(found if predicate is None else [entry for entry in found if predicate(entry)])

        def reader() -> tuple[int, Callable[[], bytes]]:
            return backend.cached_list(request, body, service)

        return read_list(backend, request, [*wake, *topics.node_meta(meta)], reader, acl_filter.checks)


def _by_id(entry: JsonObject) -> tuple[str, str]:
    return entry["Node"], entry["CheckID"]


def _passing(request: Request) -> bool:
    if not has(request, "passing"):
        return False
    value = request.argument("passing") or "true"
    if value not in BOOLEANS:
        raise HttpError(400, "Invalid value for ?passing")
    return BOOLEANS[value]
