"""The registry's DNS port, on UDP and TCP."""

from quorate.common.extras import importing
from quorate.consul.acl.resolver import Authorizer
from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.dns.settings import DnsSettings
from quorate.consul.dns.tcp import DnsTcpServer
from quorate.consul.query.prepared_queries import QueryEndpoints
from quorate.errors import UsageError
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.net.udp import DatagramListener


class DnsListener:
    """Listens for DNS queries. Raises UsageError if the port is unavailable or dnspython is missing."""

    def __init__(
        self,
        env: AsyncioEnvironment,
        backend: CatalogBackend,
        queries: QueryEndpoints,
        settings: DnsSettings,
        authorizer: Authorizer,
        host: str,
        port: int,
    ) -> None:
        with importing("dns", "registry.dns"):
            from quorate.consul.dns.server import DnsServer
        server = DnsServer(backend, queries, settings, authorizer)
        self._datagrams = DatagramListener(env.loop, host, port, server.datagram)
        try:
            self._connections = env.listen(host, port, DnsTcpServer(env, server.handle).accept)
        except UsageError:
            self._datagrams.close()
            raise

    def close(self) -> None:
        self._datagrams.close()
        self._connections.close()
