"""The proxy process, which gives a server that is not Quorate's the same faults per request as a member.

The supervisor runs it as ``python -m quorate.faults.proxy SERVICE PORT ADDRESS…``. It listens on loopback, and connects
only to these addresses and to those that their servers announce. It sends requests of its own only for a rule: one
without effect in place of a dropped request, or one that ends the client's session.
"""

import logging
import sys
from collections.abc import Callable, Sequence
from functools import partial
from importlib import import_module
from typing import Final

from quorate.common.address import join_host_port, split_host_port
from quorate.common.environment import Handler
from quorate.common.time_units import SECOND
from quorate.errors import RemoteProtocolError
from quorate.faults.forwarder import Address, Forwarder, Rewriter
from quorate.faults.interceptor import Injector, Interceptor
from quorate.runtime import loop
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process.sd_notify import PROXY

log = logging.getLogger("quorate.faults.proxy")

_HOST: Final = "127.0.0.1"
_CONNECT_TIMEOUT: Final = 5 * SECOND
_ROUTES_MAX: Final = 256
_ADAPTERS: Final = {
    "kafka": "KafkaAdapter",
    "zookeeper": "ZooKeeperAdapter",
    "consul": "ConsulAdapter",
    "redis": "RedisAdapter",
}
"""The class in each module of ``protocols``. A proxy imports only the protocols that it relays."""


class _Proxy:
    """The listeners of the process: one for the given servers, and one for each server that they announce."""

    def __init__(self, env: AsyncioEnvironment) -> None:
        self._env = env
        assert env.interception is not None
        self._injector = Injector(env.interception)
        self._topics: dict[object, str] = {}
        self._routes: dict[Address, Address] = {}

    def listen(self, service: str, port: int, servers: list[Address]) -> Address:
        """Relay the connections to ``port`` to the first of ``servers`` that accepts them."""
        make: Callable[[], Rewriter] = Rewriter
        if service == "kafka":
            from quorate.faults.announcements.kafka import KafkaRewriter

            make = partial(KafkaRewriter, self._route)
        elif service == "sentinel":
            from quorate.faults.announcements.sentinel import SentinelRewriter

            make = partial(SentinelRewriter, self._route)
        connectors = [partial(self._env.connect, *server, timeout=_CONNECT_TIMEOUT) for server in servers]

        def accept() -> Handler:
            forwarder = Forwarder(connectors, make())
            if service not in _ADAPTERS:
                return forwarder
            adapter = getattr(import_module(f"quorate.faults.protocols.{service}"), _ADAPTERS[service])
            return Interceptor(self._injector, adapter(self._topics) if service == "kafka" else adapter(), forwarder)

        address = self._env.listen(_HOST, port, accept).address
        log.info("%s:%d leads to %s at %s", *address, service, ", ".join(join_host_port(*one) for one in servers))
        return address

    def _route(self, service: str, host: str, port: int) -> Address:
        if (host, port) not in self._routes:
            if len(self._routes) >= _ROUTES_MAX:
                raise RemoteProtocolError(f"{service} has announced more than {_ROUTES_MAX} servers")
            self._routes[host, port] = self.listen(service, 0, [(host, port)])
        return self._routes[host, port]


def main(arguments: Sequence[str]) -> int:
    """Run the proxy until a stop signal, and return the exit status."""
    service, port, *addresses = arguments
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)-5s %(name)s: %(message)s")

    def start(env: AsyncioEnvironment) -> loop.Stopper:
        _Proxy(env).listen(service, int(port), [split_host_port(address) for address in addresses])
        env.report_role(PROXY)
        return lambda stopped: stopped()

    return loop.run(start)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
