"""The dashboard's view of the catalog: all services with their health counts, and the instances of one service.

Both are blocking queries, as in Consul: with ``?index=``, the response is sent when something has changed.
"""

from collections import Counter
from typing import Any

from quorate.consul.catalog.backend import CatalogBackend, encode_json
from quorate.consul.catalog.blocking_queries import read_list
from quorate.net.http.message import Pending, Request
from quorate.registry.catalog.catalog import Service
from quorate.registry.catalog.records import CRITICAL, PASSING, WARNING, Instance


class Services:
    """The dashboard's catalog endpoints."""

    def __init__(self, backend: CatalogBackend) -> None:
        self._backend = backend

    def all(self, request: Request) -> Pending:
        """Respond with a summary of all services. Raises Consul's HTTP error for invalid parameters."""
        catalog = self._backend.catalog

        def reader() -> tuple[int, Any]:
            index = catalog.index
            return index, lambda: self._backend.cached(("page",), index, lambda: encode_json(self._list()))

        return read_list(self._backend, request, None, reader, None)

    def one(self, request: Request, name: str) -> Pending:
        """Respond with the instances of one service. Raises Consul's HTTP error for invalid parameters."""
        catalog = self._backend.catalog

        def reader() -> tuple[int, Any]:
            found = catalog.instances(name)
            return catalog.index_of(name), lambda: encode_json([_instance(instance) for instance in found])

        return read_list(self._backend, request, name, reader, None)

    def _list(self) -> list[dict[str, Any]]:
        services = self._backend.catalog.services()
        return [_service(services[name]) for name in sorted(services)]


def _service(service: Service) -> dict[str, Any]:
    health = Counter(instance.health for instance in service.instances)
    return {
        "name": service.name,
        "tags": service.tags,
        "passing": health[PASSING],
        "warning": health[WARNING],
        "critical": health[CRITICAL],
    }


def _instance(instance: Instance) -> dict[str, Any]:
    return {
        "id": instance.id,
        "node": instance.node,
        "address": f"{instance.address}:{instance.port}" if instance.port else instance.address,
        "health": instance.health,
        "override": instance.override,
        "source": instance.source,
        "tags": instance.tags,
        "meta": instance.meta,
        "checks": [
            {"name": check.name, "status": check.status, "output": check.output.strip()} for check in instance.checks
        ],
    }
