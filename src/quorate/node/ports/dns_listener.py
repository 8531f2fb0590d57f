"""An agent's DNS port, on UDP and TCP."""

from collections.abc import Callable
from functools import partial

from quorate.errors import UsageError
from quorate.runtime.net import container
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.net.udp import DatagramExchange, DatagramListener
from quorate.servers.consul.dns.frontend import DnsFrontend, LookUp, Respond
from quorate.servers.consul.dns.settings import DnsSettings
from quorate.servers.consul.dns.tcp import DnsTcpServer, TcpExchange


class DnsListener:
    """Listens for DNS queries. Raises UsageError if the port is unavailable."""

    def __init__(
        self, env: AsyncioEnvironment, settings: Callable[[], DnsSettings], look_up: LookUp, host: str, port: int
    ) -> None:
        self._env = env
        frontend = DnsFrontend(env, settings, look_up, self._exchange)
        network = container.current()
        self._datagrams: list[DatagramListener] = []
        try:
            for address in network.listening(port) if network else [(host, port)]:
                self._datagrams.append(DatagramListener(env.loop, *address, frontend.handle))
            self._connections = env.listen(host, port, DnsTcpServer(env, partial(frontend.handle, tcp=True)).accept)
        except UsageError:
            for listener in self._datagrams:
                listener.close()
            raise

    def _exchange(self, address: tuple[str, int], query: bytes, tcp: bool, timeout: int, done: Respond) -> None:
        if tcp:
            TcpExchange(self._env, address, query, timeout, done)
        else:
            DatagramExchange(self._env.loop, address, query, timeout / 1e9, done)

    def close(self) -> None:
        for listener in self._datagrams:
            listener.close()
        self._connections.close()
