"""The registry's DNS port, UDP and TCP."""

from quorate.consul.acl.resolver import Rights
from quorate.consul.catalog.backend import Backend
from quorate.consul.dns.tcp import NameConnections
from quorate.consul.query.prepared_queries import QueryFamily
from quorate.errors import UsageError
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.net.udp import DatagramListener


class DnsListener:
    """Raises UsageError."""

    def __init__(
        self, env: AsyncioEnvironment, backend: Backend, queries: QueryFamily, rights: Rights, host: str, port: int
    ) -> None:
        try:
            # a library that only this needs
            from quorate.consul.dns.server import NameServer
        except ImportError:
            raise UsageError("registry.dns needs dnspython: pip install dnspython") from None
        server = NameServer(backend, queries, rights)
        self._datagrams = DatagramListener(env.loop, host, port, server.datagram)
        try:
            self._connections = env.listen(host, port, NameConnections(env, server.answer).accept)
        except UsageError:
            self._datagrams.close()
            raise

    def close(self) -> None:
        self._datagrams.close()
        self._connections.close()
