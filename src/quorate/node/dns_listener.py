"""The registry's DNS port, on UDP and TCP."""

from quorate.consul.acl.resolver import Authorizer
from quorate.consul.catalog.backend import CatalogBackend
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
        authorizer: Authorizer,
        host: str,
        port: int,
    ) -> None:
        try:
            # Imported here, because only DNS needs dnspython.
            from quorate.consul.dns.server import DnsServer
        except ImportError:
            raise UsageError("registry.dns needs dnspython: pip install dnspython") from None
        server = DnsServer(backend, queries, authorizer)
        self._datagrams = DatagramListener(env.loop, host, port, server.datagram)
        try:
            self._connections = env.listen(host, port, DnsTcpServer(env, server.handle).accept)
        except UsageError:
            self._datagrams.close()
            raise

    def close(self) -> None:
        self._datagrams.close()
        self._connections.close()
