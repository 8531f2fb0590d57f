"""Guards the lookups of Consul's service mesh (Connect), which Quorate does not implement."""

from quorate.common.net.http.message import Request
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.catalog.definitions import has_sidecar
from quorate.servers.consul.catalog.json import service_json
from quorate.servers.consul.http.unsupported import not_implemented
from quorate.servers.consul.protocol.errors import DECODE_FAILED
from quorate.servers.consul.protocol.go_json import Fields


def require_no_mesh(backend: CatalogBackend, request: Request, service: str) -> None:
    """Raise HttpError if Consul would list mesh endpoints for the service, because Quorate cannot list them."""
    if not request.authorizer.allows("service", service):
        return
    for instance in backend.search("mesh")[1]:
        entry = service_json(instance)
        proxy, connect = (Fields(entry[name], DECODE_FAILED) for name in ("Proxy", "Connect"))
        own = instance.service if connect.value("Native") or has_sidecar(entry) else ""
        if service.lower() in (own.lower(), str(proxy.value("DestinationServiceName") or "").lower()):
            raise not_implemented(request.path, "the service is registered for the service mesh (Connect)")
