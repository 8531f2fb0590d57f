"""A proxy that injects faults into the requests to a server that is not Quorate's, such as PostgreSQL.

The supervisor runs it as ``python -m quorate.faults.proxy SERVICE [HOST:]PORT,… ADDRESS…``.

The proxy listens on loopback. It connects only to the given addresses, and to the addresses that those servers
announce. It sends its own requests only when a rule needs them: to replace a dropped request with a no-op, to end a
client's session, or to ask which commands or functions write.
"""

import logging
import os
import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final
from weakref import WeakSet

from quorate.common.address import join_host_port, split_host_port
from quorate.common.environment import Handler, Listener
from quorate.common.time_units import SECOND
from quorate.errors import RemoteProtocolError
from quorate.faults import SERVICES, protocols
from quorate.faults.adapter import AnyAdapter
from quorate.faults.clients import ProcessSessions
from quorate.faults.forwarder import Address, Forwarder, Rewriter
from quorate.faults.framing import InputBudget
from quorate.faults.injector import Injector
from quorate.faults.interceptor import Interceptor
from quorate.faults.policy import FaultPolicy
from quorate.faults.protocols.mysql_wire import HandshakeRewriter
from quorate.faults.protocols.postgres_wire import PlaintextRewriter
from quorate.runtime import loop
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process.sd_notify import PROXY, SOCKET

log = logging.getLogger("quorate.faults.proxy")

_HOST: Final = "127.0.0.1"
_CONNECT_TIMEOUT: Final = 5 * SECOND
_ROUTES_MAX: Final = 256


class Proxy:
    """A proxy with one listener for each service, and another for each address that the servers announce."""

    def __init__(self, env: AsyncioEnvironment, policy: FaultPolicy) -> None:
        self._env, self._policy = env, policy
        self._adapters: dict[str, Callable[[], AnyAdapter]] = {}
        self._budget = InputBudget()
        self._sessions: ProcessSessions = {}
        self._routes: dict[Address, Address] = {}
        self._listeners: list[Listener] = []
        self._forwarders: WeakSet[Forwarder] = WeakSet()
        self.reached: set[Address] = set()
        """The servers of the listeners that have had a connection."""

    def listen(self, service: str, servers: Sequence[Address], port: int = 0, host: str = _HOST) -> Address:
        """Listen on ``port``, and relay each connection to the first of ``servers`` that accepts it."""
        make: Callable[[], Rewriter] = Rewriter
        if service == "kafka":
            from quorate.faults.announcements.kafka import KafkaRewriter

            make = partial(KafkaRewriter, self._route)
        elif service == "sentinel":
            from quorate.faults.announcements.sentinel import SentinelRewriter

            make = partial(SentinelRewriter, self._route)
        elif service == "postgres":
            make = PlaintextRewriter
        elif service == "mysql":
            make = HandshakeRewriter
        connectors = [partial(self._env.connect, *server, timeout=_CONNECT_TIMEOUT) for server in servers]
        if service in SERVICES and service not in self._adapters:
            self._adapters[service] = protocols.load(service).adapters()

        def accept() -> Handler:
            self.reached.update(servers)
            forwarder = Forwarder(connectors, make())
            self._forwarders.add(forwarder)
            if service not in self._adapters:
                return forwarder
            return Interceptor(
                self._env.loop, self._policy, self._adapters[service](), forwarder, self._sessions, self._budget
            )

        listener = self._env.listen(host, port, accept)
        self._listeners.append(listener)
        address = listener.address
        log.info("%s:%d leads to %s at %s", *address, service, ", ".join(join_host_port(*one) for one in servers))
        return address

    def close(self) -> None:
        """Stop listening, and end all connections."""
        while self._listeners:
            self._listeners.pop().close()
        for forwarder in list(self._forwarders):
            forwarder.abort()

    def _route(self, service: str, host: str, port: int) -> Address:
        if (host, port) not in self._routes:
            if len(self._routes) >= _ROUTES_MAX:
                raise RemoteProtocolError(f"{service} has announced more than {_ROUTES_MAX} servers")
            self._routes[host, port] = self.listen(service, [(host, port)])
        return self._routes[host, port]


def main(arguments: Sequence[str]) -> int:
    """Run the proxy until a stop signal, and return the exit status."""
    service, listeners, *addresses = arguments
    # A proxy that does not report its role to the supervisor shares its server's log. It logs only errors, so that the
    # last line still shows why the server failed to start.
    level = logging.INFO if SOCKET in os.environ else logging.ERROR
    logging.basicConfig(level=level, format="%(asctime)s %(levelname)-5s %(name)s: %(message)s")

    def start(env: AsyncioEnvironment) -> loop.Stopper:
        assert env.interception is not None
        servers = [split_host_port(address) for address in addresses]
        proxy = Proxy(env, Injector(env.interception))
        for listener in listeners.split(","):
            host, _, port = listener.rpartition(":")
            proxy.listen(service, servers, int(port), host or _HOST)
        env.report_role(PROXY)
        return lambda stopped: stopped()

    return loop.run(start)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
