"""``/v1/catalog``: nodes and services without their checks, and registration for hosts that run no agent."""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain

from quorate.consul.acl.resolver import Authorizer, denied
from quorate.consul.catalog import acl_filter, selectors, topics
from quorate.consul.catalog.backend import CONSUL_SERVICE, CatalogBackend, encode_json
from quorate.consul.catalog.blocking_queries import SharedQuery, read_list
from quorate.consul.catalog.json import JsonObject, catalog_service_json, node_json, service_json
from quorate.consul.catalog.query_params import filter_of, has_meta, has_tags, node_meta, require_name, tags
from quorate.consul.catalog.register_request import RegisterRequest, name_conflict, parse_deregister, parse_register
from quorate.consul.catalog.response_cache import EntryCache
from quorate.consul.errors import HttpError
from quorate.consul.http.responses import json_response
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.registry import UNKNOWN, Transaction
from quorate.registry.state.records import Instance, Key, Record, find_check, is_imported, node_key


class CatalogEndpoints:
    """The catalog endpoints. Each may raise HttpError."""

    def __init__(self, backend: CatalogBackend) -> None:
        self._backend = backend
        self._entries = EntryCache(
            backend.catalog, backend.node_of, partial(catalog_service_json, datacenter=backend.datacenter), encode_json
        )

    # ---- reads

    def datacenters(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/catalog/datacenters``."""
        return json_response([self._backend.datacenter])

    def nodes(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/catalog/nodes``."""
        backend, meta = self._backend, node_meta(request)
        predicate = filter_of(request, selectors.NODE)

        def body() -> bytes:
            nodes = backend.nodes()
            found = [
                node_json(nodes[name], backend.datacenter) for name in sorted(nodes) if has_meta(nodes[name], meta)
            ]
            return encode_json(found if predicate is None else [entry for entry in found if predicate(entry)])

        reader = partial(backend.cached_list, request, body, only_nodes=True)
        return read_list(backend, request, [topics.NODES], reader, acl_filter.nodes)

    def services(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/catalog/services``."""
        backend, meta = self._backend, node_meta(request)
        predicate = filter_of(request, selectors.CATALOG_SERVICE)
        plain = not meta and predicate is None

        def is_selected(instance: Instance) -> bool:
            node = backend.node_of(instance)
            return has_meta(node, meta) and (
                predicate is None or predicate(catalog_service_json(instance, node, backend.datacenter))
            )

        def entry() -> dict[str, list[str]]:
            if plain:
                known_tags = {name: [*service.tags] for name, service in backend.catalog.services().items()}
                return dict(sorted({CONSUL_SERVICE: [], **known_tags}.items()))
            found: dict[str, dict[str, None]] = {}
            for name in {CONSUL_SERVICE, *backend.catalog.services()}:
                for instance in backend.instances(name):
                    if is_selected(instance):
                        found.setdefault(name, {}).update(dict.fromkeys(instance.tags))
            return {name: list(known) for name, known in sorted(found.items())}

        def reader() -> tuple[int, Callable[[], bytes]]:
            index = backend.catalog.index
            if plain:
                return index, lambda: backend.bodies.get(("services",), index, lambda: encode_json(entry()))
            return backend.cached_list(request, lambda: encode_json(entry()))

        # As in Consul, any change of an instance wakes this query. Clients use it to notice new instances.
        wake = [topics.SERVICES, *topics.node_meta(meta), *([] if predicate is None else [topics.NODES])]
        return read_list(backend, request, wake, reader, acl_filter.services)

    def service(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/catalog/service/<name>``."""
        backend = self._backend
        service = backend.service_name(require_name(rest, "service name"))
        required_tags, meta = tags(request), node_meta(request)
        predicate = filter_of(request, selectors.CATALOG_SERVICE)
        plain = not required_tags and not meta and predicate is None and service != CONSUL_SERVICE
        key = ("catalog", service)

        def filtered() -> bytes:
            instances = [
                instance
                for instance in backend.instances(service)
                if has_tags(instance, required_tags) and has_meta(backend.node_of(instance), meta)
            ]
            if predicate is None and service != CONSUL_SERVICE:
                return self._entries.body(instances)
            found = [catalog_service_json(one, backend.node_of(one), backend.datacenter) for one in instances]
            return encode_json(found if predicate is None else [entry for entry in found if predicate(entry)])

        def reader() -> tuple[int, Callable[[], bytes]]:
            nonlocal service, key
            # The service may appear, with another spelling, while the query waits.
            service = backend.service_name(rest)
            index, key = backend.index_of(service), ("catalog", service)
            if plain:
                instances = backend.catalog.instances(service)
                return index, lambda: backend.bodies.get(key, index, lambda: self._entries.body(instances))
            return backend.cached_list(request, filtered, service)

        def parts() -> Iterator[None] | None:
            ready = not plain or backend.bodies.has(key, backend.index_of(service))
            return None if ready else self._entries.parts(backend.catalog.instances(service))

        return SharedQuery(backend, topics.of_service(service), reader, parts).read(
            request, acl_filter.catalog_services
        )

    def node(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/catalog/node/<name>``."""
        return self._node(request, rest, lambda node, found: {"Node": node, "Services": found}, None)

    def node_services(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/catalog/node-services/<name>``."""
        none = {"Node": None, "Services": None}
        return self._node(request, rest, lambda node, found: {"Node": node, "Services": [*found.values()]}, none)

    def _node(
        self,
        request: Request,
        rest: str,
        entry: Callable[[JsonObject, dict[str, JsonObject]], JsonObject],
        none: JsonObject | None,
    ) -> Pending:
        backend, name = self._backend, require_name(rest, "node name")
        predicate = filter_of(request, selectors.SERVICE)

        def body() -> bytes:
            node = backend.node(name)
            if node is None:
                return encode_json(none)
            found: dict[str, JsonObject] = {}
            for instance in sorted(backend.on_node(node.name), key=lambda instance: instance.id):
                service = service_json(instance)
                if predicate is None or predicate(service):
                    # The ID of a Eureka instance is unique only within its service.
                    id_ = service["ID"]
                    found[id_ if id_ not in found else f"{instance.service}:{instance.id}"] = service
            return encode_json(entry(node_json(node, backend.datacenter), found))

        topic = topics.ANY if backend.node(name) is None else topics.node(name)
        return read_list(backend, request, [topic], lambda: (backend.catalog.index, body), acl_filter.services_of_node)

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
        """Write the service and the checks of other services."""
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
        if service and isinstance(found, Instance) and is_imported(found):
            key = found.key
            return self._backend.write(
                lambda done: registry.deregister(key, lambda error: done("" if error == UNKNOWN else error)), respond
            )
        return self._backend.transact(plan, respond)
