"""``/v1/catalog``: nodes and services without their checks, and the entries of hosts that run no agent."""

from collections.abc import Callable, Iterator

from quorate.common.callbacks import recursive
from quorate.consul.acl.resolver import DENIED, Rights, denied
from quorate.consul.catalog import acl_filter, selectors
from quorate.consul.catalog.backend import ITSELF, PLACE, Backend, packed
from quorate.consul.catalog.blocking_queries import Listing, read_list
from quorate.consul.catalog.json import Shape, catalog_service_shape, host_of, node_shape, service_shape
from quorate.consul.catalog.query_params import filter_of, has_meta, has_tags, named, node_meta, tags
from quorate.consul.catalog.read_barrier import Missing
from quorate.consul.catalog.register_request import ServiceEntry, deregistration, entry
from quorate.consul.catalog.response_cache import Written
from quorate.consul.errors import Refusal
from quorate.consul.http.responses import DATACENTER, answer
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.catalog.records import OWN_NODE, Instance, Key
from quorate.registry.catalog.writer import Record
from quorate.registry.registry import UNKNOWN, Done


class CatalogFamily:
    """Its methods are endpoints."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._written = Written(backend.catalogue, catalog_service_shape, packed)

    # ---- reads

    def datacenters(self, request: Request, rest: str) -> Response:
        return answer([DATACENTER])

    def nodes(self, request: Request, rest: str) -> Pending:
        """Raises Refusal."""
        backend, meta = self._backend, node_meta(request)
        test = filter_of(request, selectors.NODE)

        def body() -> bytes:
            nodes = backend.nodes()
            found = [node_shape(nodes[name], backend.host) for name in sorted(nodes) if has_meta(nodes[name], meta)]
            return packed(found if test is None else [shape for shape in found if test(shape)])

        return read_list(backend, request, None, lambda: (backend.catalogue.index, body), acl_filter.nodes)

    def services(self, request: Request, rest: str) -> Pending:
        backend, meta = self._backend, node_meta(request)

        def shape() -> dict[str, list[str]]:
            found: dict[str, dict[str, None]] = {} if meta else {ITSELF: {}}
            for name in backend.catalogue.services():
                for instance in backend.instances(name):
                    if not meta or has_meta(backend.node_of(instance), meta):
                        found.setdefault(name, {}).update(dict.fromkeys(instance.tags))
            return {name: list(known) for name, known in sorted(found.items())}

        def look() -> tuple[int, Callable[[], bytes]]:
            index = backend.catalogue.index
            if not meta:
                return index, lambda: backend.cached(("services",), index, lambda: packed(shape()))
            return index, lambda: packed(shape())

        return read_list(backend, request, None, look, acl_filter.services)

    def service(self, request: Request, rest: str) -> Pending:
        """Raises Refusal."""
        backend = self._backend
        service = backend.service_name(named(rest, "service name"))
        wanted_tags, meta = tags(request), node_meta(request)
        test = filter_of(request, selectors.CATALOG_SERVICE)
        plain = not wanted_tags and not meta and test is None and service != ITSELF
        key = ("catalog", service)

        def shapes() -> list[Shape]:
            found = [
                catalog_service_shape(instance, node)
                for instance in backend.instances(service)
                if has_tags(instance, wanted_tags) and has_meta(node := backend.node_of(instance), meta)
            ]
            return found if test is None else [shape for shape in found if test(shape)]

        def look() -> tuple[int, Callable[[], bytes]]:
            index = backend.catalogue.index_of(service)
            if plain:
                instances = backend.catalogue.instances(service)
                return index, lambda: backend.cached(key, index, lambda: self._written.body(instances))
            return index, lambda: packed(shapes())

        def parts() -> Iterator[None] | None:
            made = not plain or backend.is_cached(key, backend.catalogue.index_of(service))
            return None if made else self._written.parts(backend.catalogue.instances(service))

        return Listing(backend, service, look, parts).read(request, acl_filter.catalog_services)

    def node(self, request: Request, rest: str) -> Pending:
        """Raises Refusal."""
        return self._node(request, rest, lambda node, found: {"Node": node, "Services": found}, None)

    def node_services(self, request: Request, rest: str) -> Pending:
        """Raises Refusal."""
        none = {"Node": None, "Services": None}
        return self._node(request, rest, lambda node, found: {"Node": node, "Services": [*found.values()]}, none)

    def _node(
        self, request: Request, rest: str, shape: Callable[[Shape, dict[str, Shape]], Shape], none: Shape | None
    ) -> Pending:
        backend, name = self._backend, named(rest, "node name")
        test = filter_of(request, selectors.SERVICE)

        def body() -> bytes:
            node = backend.node(name)
            if node is None:
                return packed(none)
            found: dict[str, Shape] = {}
            for instance in sorted(backend.on_node(node.name), key=lambda instance: instance.id):
                service = service_shape(instance)
                if test is None or test(service):
                    # ids of Eureka's instances are unique only within their service
                    id_ = service["ID"]
                    found[id_ if id_ not in found else f"{instance.service}:{instance.id}"] = service
            return packed(shape(node_shape(node, backend.host), found))

        return read_list(backend, request, None, lambda: (backend.catalogue.index, body), acl_filter.services_of_node)

    # ---- writes

    def register(self, request: Request, rest: str) -> Pending:
        """Raises Refusal."""
        given = entry(request.body)
        _check_name(given.node.name)
        self._check_rights(request.rights, given)
        self._check_services(given)

        def ask(done: Done) -> None:
            def node_done(problem: str) -> None:
                if problem:
                    done(problem)
                else:
                    self._write_instances(given, done)

            self._backend.registry.change_node(given.node.name, given.node_edit, node_done)

        return self._backend.write(ask, lambda: answer(True))

    def _check_rights(self, rights: Rights, given: ServiceEntry) -> None:
        """Who may change a service may register it on a node that is there, but not change the node. Raises Refusal."""
        if not rights.limited:
            return
        name, instance = given.node.name, given.instance
        node = self._backend.node(name)
        if (node is None or given.node_edit(node) is not node) and not rights.may("node", name, write=True):
            # another member may have registered the node a moment ago
            raise Missing(*DENIED)
        if instance is not None:
            rights.need("service", instance.service, write=True)
        for id_ in (*given.service_checks, *([] if instance is None else [instance.id])):
            known = self._on(name, id_)
            if known is not None:
                rights.need("service", known.service, write=True)
            holder = instance if instance is not None and instance.id == id_ else known
            if holder is not None and name == OWN_NODE:
                self._backend.claim_checks(rights, given.service_checks.get(id_, ()), host_of(holder))

    def _check_services(self, given: ServiceEntry) -> None:
        """A check must be of the service in the same request, or of one that is there."""
        for id_ in given.service_checks:
            if (given.instance is None or given.instance.id != id_) and self._on(given.node.name, id_) is None:
                raise Missing(500, f'failed inserting check: Missing service registration on node "{given.node.name}"')

    def _on(self, node: str, id_: str) -> Instance | None:
        return next((found for found in self._backend.catalogue.with_id(id_) if found.node == node), None)

    def _write_instances(self, given: ServiceEntry, done: Done) -> None:
        """The service, and then the checks of others, one after another."""
        keys: list[Key] = [] if given.instance is None else [given.instance.key]
        for id_ in given.service_checks:
            found = self._on(given.node.name, id_)
            if found is not None and all(key.id != id_ for key in keys):
                keys.append(found.key)

        @recursive
        def following(itself: Done, problem: str) -> None:
            if problem or not keys:
                done(problem)
                return
            key = keys.pop(0)
            self._backend.registry.change(key, lambda before: given.instance_edit(key, before), itself)

        following("")

    def deregister(self, request: Request, rest: str) -> Pending:
        """What is not there is removed already. Raises Refusal."""
        node, service, check = deregistration(request.body)
        _check_name(node)
        registry = self._backend.registry
        if not request.rights.may("node", node, write=True):
            holder = self._on(node, service) if service else self._holder(node, check) if check else None
            if service and holder is None:
                raise Refusal(500, f"Unknown service '{service}'")
            if holder is None:
                raise denied()
            request.rights.need("service", holder.service, write=True)

        def ask(done: Done) -> None:
            def gone(problem: str) -> None:
                done("" if problem == UNKNOWN else problem)

            if service:
                found = self._on(node, service)
                if found is None:
                    gone("")
                else:
                    registry.deregister(found.key, gone)
            elif check:
                self._remove_check(node, check, gone)
            elif node == OWN_NODE:
                # the agents of Consul come back as well
                gone("")
            else:
                registry.deregister_node(node, gone)

        return self._backend.write(ask, lambda: answer(True))

    def _holder(self, node: str, check: str) -> Instance | None:
        """The instance that has the check; None for one of the node."""
        return next((found for found in self._backend.catalogue.on_node(node) if found.check(check) is not None), None)

    def _remove_check(self, node: str, check: str, done: Done) -> None:
        holder = self._holder(node, check)
        if holder is not None:
            self._backend.registry.change(holder.key, lambda before: without_check(before, check), done)
        else:
            self._backend.registry.change_node(node, lambda before: without_check(before, check), done)


def _check_name(node: str) -> None:
    """Raises Refusal."""
    if node.startswith(PLACE):
        raise Refusal(500, f"Invalid node name '{node}': those that begin with {PLACE} are the registry's own")


def without_check(before: Record | None, check: str) -> Record | None:
    """The same object if it has no such check."""
    if before is None or before.check(check) is None:
        return before
    return before._replace(checks=tuple(found for found in before.checks if found.id != check))
