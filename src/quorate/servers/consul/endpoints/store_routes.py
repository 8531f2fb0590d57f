"""The routes of Consul's API that the key-value store serves."""

from quorate.servers.consul.acl.rights import PER_RESOURCE
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.endpoints.kv import KvEndpoint
from quorate.servers.consul.endpoints.session import SessionEndpoints
from quorate.servers.consul.endpoints.txn.endpoint import TxnEndpoint
from quorate.servers.consul.http.router import Endpoint
from quorate.servers.consul.kv.backend import KvBackend
from quorate.servers.consul.kv.settings import ConsulSettings
from quorate.servers.consul.protocol.errors import OPTIONS_URL


def endpoints(backend: KvBackend, settings: ConsulSettings, catalog: CatalogBackend) -> dict[str, Endpoint]:
    """Return the endpoints by path."""
    session = SessionEndpoints(backend, settings, catalog)
    value_max, txn_max = settings.kv_max_value_size, settings.txn_max_req_len
    return {
        "/v1/kv/": Endpoint(
            "GET,PUT,DELETE", KvEndpoint(backend), PER_RESOURCE, value_max, f"{OPTIONS_URL}#kv_max_value_size"
        ),
        "/v1/txn": Endpoint(
            "PUT", TxnEndpoint(backend, catalog, value_max), PER_RESOURCE, txn_max, f"{OPTIONS_URL}#txn_max_req_len"
        ),
        "/v1/session/create": Endpoint("PUT", session.create, PER_RESOURCE, barrier=True),
        "/v1/session/destroy/": Endpoint("PUT", session.destroy, PER_RESOURCE, barrier=True),
        "/v1/session/renew/": Endpoint("PUT", session.renew, PER_RESOURCE, barrier=True),
        "/v1/session/info/": Endpoint("GET", session.info, PER_RESOURCE),
        "/v1/session/node/": Endpoint("GET", session.node, PER_RESOURCE),
        "/v1/session/list": Endpoint("GET", session.list, PER_RESOURCE),
    }
