"""``/v1/catalog``: nodes and services without their checks, and registration for hosts that run no agent."""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain
from operator import attrgetter

from quorate.common.net.http.message import Pending, Request, Response
from quorate.servers.consul.acl.resolver import Authorizer, denied
from quorate.servers.consul.catalog import selectors, topics
from quorate.servers.consul.catalog.backend import CONSUL_SERVICE, CatalogBackend, encode_json
from quorate.servers.consul.catalog.blocking_queries import Lists
from quorate.servers.consul.catalog.json import JsonObject, catalog_service_json, node_json, service_json
from quorate.servers.consul.catalog.listing import Listing, Row
from quorate.servers.consul.catalog.near import origin_of
from quorate.servers.consul.catalog.query_params import filter_of, has_meta, node_meta, require_name
from quorate.servers.consul.catalog.register_request import (
    RegisterRequest,
    name_conflict,
    parse_deregister,
    parse_register,
)
from quorate.servers.consul.catalog.response_cache import InstanceList
from quorate.servers.consul.http.responses import json_response
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.registry.registry import UNKNOWN, Transaction
from quorate.servers.registry.state.records import Instance, Key, Node, Record, find_check, is_copy, node_key


def _tags_by_service(entries: list[tuple[str, Iterable[str]]]) -> bytes:
    found: dict[str, dict[str, None]] = {}
    for service, its_tags in entries:
        found.setdefault(service, {}).update(dict.fromkeys(its_tags))
    return encode_json({name: list(known) for name, known in sorted(found.items())})


class CatalogEndpoints:
    """The catalog endpoints. Each may raise HttpError."""

    def __init__(self, backend: CatalogBackend) -> None:
        self._backend = backend
        self._lists = Lists(backend)
        self._instances = InstanceList(self._lists, catalog_service_json, selectors.CATALOG_SERVICE)

    # ---- reads

    def datacenters(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/catalog/datacenters``."""
        return json_response([self._backend.datacenter])

    def nodes(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/catalog/nodes``."""
        backend, meta = self._backend, node_meta(request)
        predicate, origin = filter_of(request, selectors.NODE), origin_of(request)

        def rows() -> Iterable[Row]:
            return ((name, None, node) for name, node in backend.nodes().items())

        def entries(node: Node) -> list[tuple[object, bytes]]:
            entry = node_json(node, backend.datacenter)
            if not has_meta(node, meta) or (predicate is not None and not predicate(entry)):
                return []
            is_far = origin is not None and origin.is_far(node.name, node.address)
            return [((is_far, node.name), encode_json(entry))]

        return self._lists.read(request, Listing([topics.NODES], rows, entries, only_nodes=True), origin)

    def services(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/catalog/services``. As in Consul, it needs no access to the nodes."""
        backend, meta = self._backend, node_meta(request)
        predicate = filter_of(request, selectors.CATALOG_SERVICE)

        def service_rows() -> Iterable[Row]:
            rows = [(None, name, (name, service.tags)) for name, service in backend.catalog.services().items()]
            return chain([(None, CONSUL_SERVICE, (CONSUL_SERVICE, ()))], rows)

        def instance_rows() -> Iterable[Row]:
            others = [one.instances for name, one in backend.catalog.services().items() if name != CONSUL_SERVICE]
            rows = backend.rows([*chain(backend.instances(CONSUL_SERVICE), *others)])
            return ((None, service, record) for _, service, record in rows)

        def selected(record: tuple[Instance, Node]) -> list[tuple[str, Iterable[str]]]:
            instance, node = record
            is_selected = has_meta(node, meta) and (
                predicate is None or predicate(catalog_service_json(instance, node, backend.datacenter))
            )
            return [(instance.service, instance.tags)] if is_selected else []

        # As in Consul, any change of an instance wakes this query. Clients use it to notice new instances.
        wake = [topics.SERVICES, *topics.node_meta(meta), *([] if predicate is None else [topics.NODES])]
        listing = Listing(wake, instance_rows, selected, _tags_by_service, b"{}", "service")
        if not meta and predicate is None:
            listing = listing._replace(rows=service_rows, entries=lambda record: [record])
        return self._lists.read(request, listing)

    def service(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/catalog/service/<name>``."""
        return self._instances.read(request, require_name(rest, "service name"))

    def node(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/catalog/node/<name>``."""
        return self._node(request, rest, lambda services: services, b"null")

    def node_services(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/catalog/node-services/<name>``."""
        return self._node(request, rest, lambda services: [*services.values()], b'{"Node":null,"Services":null}')

    def _node(
        self, request: Request, rest: str, shape: Callable[[dict[str, JsonObject]], object], missing: bytes
    ) -> Pending:
        """List a node and its services. A hidden node looks like one that does not exist."""
        backend, name = self._backend, require_name(rest, "node name")
        predicate = filter_of(request, selectors.SERVICE)

        def rows() -> Iterable[Row]:
            node = backend.node(name)
            if node is None:
                return []
            instances = sorted(backend.on_node(node.name), key=attrgetter("id"))
            return chain([(node.name, None, node)], ((node.name, one.service, one) for one in instances))

        def entries(record: Record) -> list[tuple[Key, JsonObject]]:
            if isinstance(record, Node):
                return [(record.key, node_json(record, backend.datacenter))]
            service = service_json(record)
            return [(record.key, service)] if predicate is None or predicate(service) else []

        def join(found: list[tuple[Key, JsonObject]]) -> bytes:
            (_, node), *instances = found
            services: dict[str, JsonObject] = {}
            for key, service in instances:
                # Prefix a duplicate ID with its service, because Eureka's IDs are unique only within a service.
                id_ = service["ID"]
                services[id_ if id_ not in services else f"{key.service}:{key.id}"] = service
            return encode_json({"Node": node, "Services": shape(services)})

        topic = topics.ANY if backend.node(name) is None else topics.node(name)
        return self._lists.read(request, Listing([topic], rows, entries, join, missing))

    # ---- writes

    def register(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/catalog/register``."""
        registration = parse_register(request.body, self._backend.datacenter)
        plan = partial(self._register, request.authorizer, registration)
        return self._backend.transact(plan, lambda: json_response(True))

    def _register(self, authorizer: Authorizer, registration: RegisterRequest, transaction: Transaction) -> None:
        backend, new = self._backend, registration.node
        holder = backend.node(new.name)
        renamed = None
        if new.id and (
            holder is None or (not registration.skip_node and (holder.name, holder.id) != (new.name, new.id))
        ):
            renamed = transaction.node_with_id(new.id) or backend.node_with_id(new.id)
        if holder is not None and holder.name != new.name and (renamed is None or renamed.name != holder.name):
            registration = registration.on_node(holder.name)
        self._check_acls(authorizer, registration, transaction)
        if renamed is not None:
            authorizer.require("node", renamed.name, write=True)
        if not registration.skip_node and (error := name_conflict(new, holder, renamed is not None)):
            raise HttpError(500, error)
        if renamed is not None:
            # As in Consul, a renamed node loses its services and checks.
            transaction.node(renamed.name)
            transaction.deregister_node(renamed.name)
        name = registration.node.name
        before = transaction.node(name)
        if before is None and holder is not None and not holder.created and registration.skip_node:
            # The node exists without a record, and needs one only for checks.
            if registration.node_checks:
                transaction.set(node_key(name), registration.node_edit(holder._replace(checks=())))
        else:
            transaction.set(node_key(name), registration.node_edit(before))
        self._write_instances(registration, transaction)

    def _check_acls(self, authorizer: Authorizer, registration: RegisterRequest, transaction: Transaction) -> None:
        """Check the ACLs. Write access to a service allows registering it on an existing, unchanged node."""
        if not authorizer.restricted:
            return
        name, instance = registration.node.name, registration.instance
        node = self._backend.node(name)
        if (node is None or registration.node_edit(node) is not node) and not authorizer.allows(
            "node", name, write=True
        ):
            raise denied()
        if instance is not None:
            authorizer.require("service", instance.service, write=True)
        ids = (*registration.service_checks, *([] if instance is None else [instance.id]))
        checks = [*chain(*registration.service_checks.values())]
        holders = [transaction.holder(name, check.id) for check in (*checks, *registration.node_checks)]
        for holder in (*[transaction.service(name, id_) for id_ in ids], *holders):
            if isinstance(holder, Instance):
                authorizer.require("service", holder.service, write=True)
        if node is not None and any(find_check(node, check.id) for check in checks):
            authorizer.require("node", name, write=True)

    def _write_instances(self, registration: RegisterRequest, transaction: Transaction) -> None:
        """Write the request's service, and any checks that the request has for other services on the node."""
        new, node = registration.instance, registration.node.name
        keys: list[Key] = [] if new is None else [new.key]
        for id_ in registration.service_checks:
            if new is None or new.id.lower() != id_.lower():
                found = transaction.service(node, id_)
                if found is None:
                    raise HttpError(500, f'failed inserting check: Missing service registration on node "{node}"')
                keys.append(found.key)
        if new is not None:
            transaction.rename(new.key)
        for key in keys:
            self._backend.registry.edit(transaction, key, partial(registration.instance_edit, key))

    def deregister(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/catalog/deregister``. Deregistration is idempotent."""
        name, service, check = parse_deregister(request.body, self._backend.datacenter)
        node = known.name if (known := self._backend.node(name)) is not None else name
        registry, authorizer, respond = self._backend.registry, request.authorizer, partial(json_response, True)

        def find(transaction: Transaction) -> Record | None:
            found = (
                transaction.service(node, service) if service else transaction.holder(node, check) if check else None
            )
            if not authorizer.allows("node", node, write=True):
                if service and found is None:
                    raise HttpError(500, f"Unknown service '{service}'")
                if not isinstance(found, Instance):
                    raise denied()
                authorizer.require("service", found.service, write=True)
            return found

        def plan(transaction: Transaction) -> None:
            if (found := find(transaction)) is not None:
                registry.remove(transaction, found, "" if service else check)

        found = find(registry.begin())
        if not service and not check:
            return self._backend.write(partial(registry.deregister_node, node), respond)
        if service and isinstance(found, Instance) and is_copy(found):
            key = found.key
            return self._backend.write(
                lambda done: registry.deregister(key, lambda error: done("" if error == UNKNOWN else error)), respond
            )
        return self._backend.transact(plan, respond)
