"""``/v1/health``: instances with their checks, and checks alone."""

from collections.abc import Callable, Iterator

from quorate.consul.catalog import acl_filter, selectors
from quorate.consul.catalog.backend import ITSELF, Backend, packed
from quorate.consul.catalog.blocking_queries import Listing, read_list
from quorate.consul.catalog.filters import Test
from quorate.consul.catalog.json import (
    Shape,
    health_shape,
    instance_check_shapes,
    is_passing,
    node_check_shapes,
)
from quorate.consul.catalog.query_params import filter_of, has_meta, has_tags, named, node_meta, tags
from quorate.consul.catalog.response_cache import Written
from quorate.consul.errors import Refusal
from quorate.consul.http.parameters import BOOLEANS, has
from quorate.net.http.message import Pending, Request

_LISTINGS_MAX = 10_000


class HealthFamily:
    """Its methods are endpoints."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._written = Written(backend.catalogue, health_shape, packed)
        self._listings: dict[tuple[str, bool], Listing] = {}

    def service(self, request: Request, rest: str) -> Pending:
        """Raises Refusal."""
        name = named(rest, "service name")
        backend = self._backend
        service, passing = backend.service_name(name), _passing(request)
        wanted_tags, meta = tags(request), node_meta(request)
        test = filter_of(request, selectors.INSTANCE)
        if wanted_tags or meta or test is not None or service == ITSELF:
            return self._chosen(request, service, passing, wanted_tags, meta, test)
        listing = self._listings.get((service, passing))
        if listing is None:
            if len(self._listings) >= _LISTINGS_MAX:
                self._listings.clear()
            listing = self._listings[service, passing] = self._whole(service, passing)
        return listing.read(request, acl_filter.instances)

    def _whole(self, service: str, passing: bool) -> Listing:
        """For all who ask for the same: thousands may wait for it."""
        catalogue, key = self._backend.catalogue, ("health", service, str(passing))

        def look() -> tuple[int, Callable[[], bytes]]:
            index, instances = catalogue.index_of(service), catalogue.instances(service)
            return index, lambda: self._backend.cached(key, index, lambda: self._written.body(instances, passing))

        def parts() -> Iterator[None] | None:
            made = self._backend.is_cached(key, catalogue.index_of(service))
            return None if made else self._written.parts(catalogue.instances(service))

        return Listing(self._backend, service, look, parts)

    def _chosen(
        self,
        request: Request,
        service: str,
        passing: bool,
        wanted_tags: list[str],
        meta: list[tuple[str, str]],
        test: Test | None,
    ) -> Pending:
        backend = self._backend

        def shapes() -> list[Shape]:
            found = [
                health_shape(instance, node)
                for instance in backend.instances(service)
                if has_tags(instance, wanted_tags) and has_meta(node := backend.node_of(instance), meta)
            ]
            if passing:
                found = [shape for shape in found if is_passing(shape["Checks"])]
            return found if test is None else [shape for shape in found if test(shape)]

        def look() -> tuple[int, Callable[[], bytes]]:
            return backend.catalogue.index_of(service), lambda: packed(shapes())

        return read_list(backend, request, service, look, acl_filter.instances)

    def none(self, request: Request, rest: str) -> Pending:
        """Of Consul's own proxies, which this registry does not run."""
        named(rest, "service name")
        return read_list(self._backend, request, None, lambda: (self._backend.catalogue.index, lambda: b"[]"), None)

    def checks(self, request: Request, rest: str) -> Pending:
        """Raises Refusal."""
        service = self._backend.service_name(named(rest, "service name"))

        def shapes() -> list[Shape]:
            found: list[Shape] = []
            for instance in self._backend.instances(service):
                found += instance_check_shapes(instance)
            return sorted(found, key=_by_id)

        return self._list(request, service, shapes)

    def node(self, request: Request, rest: str) -> Pending:
        """Raises Refusal."""
        name = named(rest, "node name")
        backend = self._backend

        def shapes() -> list[Shape]:
            node = backend.node(name)
            if node is None:
                return []
            found = node_check_shapes(node)
            for instance in backend.on_node(node.name):
                found += instance_check_shapes(instance)
            return sorted(found, key=_by_id)

        return self._list(request, None, shapes)

    def state(self, request: Request, rest: str) -> Pending:
        """Raises Refusal."""
        state = named(rest, "check state")
        backend = self._backend

        def shapes() -> list[Shape]:
            found: list[Shape] = []
            for node in backend.catalogue.nodes().values():
                found += node_check_shapes(node)
            for service in backend.catalogue.services().values():
                for instance in service.instances:
                    found += instance_check_shapes(instance)
            return sorted([shape for shape in found if state in ("any", shape["Status"])], key=_by_id)

        return self._list(request, None, shapes)

    def _list(self, request: Request, service: str | None, shapes: Callable[[], list[Shape]]) -> Pending:
        """Checks that the filter and the nodes' metadata let through."""
        backend, meta = self._backend, node_meta(request)
        test = filter_of(request, selectors.CHECK)

        def body() -> bytes:
            nodes = backend.catalogue.nodes()
            found = [shape for shape in shapes() if not meta or has_meta(nodes.get(shape["Node"]), meta)]
            return packed(found if test is None else [shape for shape in found if test(shape)])

        def look() -> tuple[int, Callable[[], bytes]]:
            catalogue = backend.catalogue
            return (catalogue.index if service is None else catalogue.index_of(service)), body

        return read_list(backend, request, service, look, acl_filter.checks)


def _by_id(shape: Shape) -> tuple[str, str]:
    return shape["Node"], shape["CheckID"]


def _passing(request: Request) -> bool:
    if not has(request, "passing"):
        return False
    value = request.argument("passing") or "true"
    if value not in BOOLEANS:
        raise Refusal(400, "Invalid value for ?passing")
    return BOOLEANS[value]
