"""The environments in which a node listens and connects, with TLS and SASL as its listeners require."""

from functools import partial
from logging import INFO, WARNING, getLogger
from typing import Final

from quorate.common.delegating_environment import DelegatingEnvironment
from quorate.common.environment import Environment, Handler
from quorate.common.time_units import MINUTE
from quorate.servers.kafka.client.login import Login
from quorate.servers.kafka.client.network_client import NodeConnection
from quorate.servers.kafka.client.sasl_client import SaslClientAuthenticator
from quorate.servers.kafka.client.watched_handler import WatchedHandler
from quorate.servers.kafka.config.server import Listener, ServerConfig

log = getLogger(__name__)

_REPORT_INTERVAL: Final = 1 * MINUTE
"""The period over which the failures of an address are counted. The first failure with each reason is logged."""
_PERSISTENT: Final = 5
"""The number of identical failures after which a warning is logged.

A few failures are normal when a node restarts. A refused connection never causes this warning.
"""


class Transports:
    """The plaintext transports of a node. A subclass adds TLS.

    ``brokers`` is the environment for connections to other brokers, and ``controllers`` is the one for connections to
    controllers. A controller also opens its listener in ``controllers``.
    """

    def __init__(self, env: Environment) -> None:
        self.env = env
        self.brokers = env
        self.controllers = env

    def configure(self, config: ServerConfig) -> None:
        """Make outgoing connections log their failures, and authenticate if they must. Raises ConfigError."""
        brokers, controllers = config.logins()
        self.brokers = _PeerEnvironment(self.brokers, config.inter_broker_listener, brokers)
        self.controllers = _PeerEnvironment(self.controllers, config.controller_listener, controllers)

    def listener(self, listener: Listener) -> Environment:
        """Return the environment in which a client listener is opened."""
        return self.env

    def close(self) -> None:
        """Stop watching certificates for changes. There are none without TLS."""


class _PeerEnvironment(DelegatingEnvironment):
    """Wraps ``env`` for connections to ``listener`` on other nodes. It logs failures, and authenticates if needed."""

    def __init__(self, env: Environment, listener: str, login: Login | None) -> None:
        super().__init__(env)
        self._listener = listener
        self._login = login
        self._reported: dict[tuple[str, int, str], tuple[int, int]] = {}
        """The first time and the count of each recent failure, by host, port and reason."""

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        watched: Handler = WatchedHandler(handler, partial(self._report, host, port))
        if self._login is not None:
            client = handler if isinstance(handler, NodeConnection) else None
            watched = SaslClientAuthenticator(self.inner, watched, self._login, timeout, client)
        self.inner.connect(host, port, watched, timeout)

    def _report(self, host: str, port: int, reason: str) -> None:
        now = self.now()
        self._reported = {key: seen for key, seen in self._reported.items() if now - seen[0] < _REPORT_INTERVAL}
        first, count = self._reported.get((host, port, reason), (now, 0))
        self._reported[host, port, reason] = first, count + 1
        if not count:
            level = INFO
        elif count + 1 == _PERSISTENT and reason != "connection refused":
            level = WARNING
        else:
            return
        if reason in ("closed by the peer", "connection reset by peer"):
            reason += "; its log may say why, or the nodes differ in listener.security.protocol.map"
        log.log(level, "cannot connect to the listener %s at %s:%d: %s", self._listener, host, port, reason)
