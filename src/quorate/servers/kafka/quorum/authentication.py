"""Authentication and authorization on the controller listener.

If the listener uses SASL, both quorum members and Kafka clients must log in first. If there is an authorizer, the
quorum's own protocol needs CLUSTER_ACTION on the cluster, which is checked whenever bytes arrive. Kafka requests are
checked one by one, against ``apis.authorization.rules``.

An admitted connection may carry the quorum's own protocol, so it cannot re-authenticate. It is closed when its SCRAM or
OAUTHBEARER session expires, and the client connects again. Nodes log in with PLAIN, and are never interrupted.
"""

from collections.abc import Callable
from functools import partial
from logging import getLogger
from typing import TYPE_CHECKING

from quorate.common.delegating_environment import DelegatingEnvironment
from quorate.common.environment import Connection, Environment, Handler, Listener, Timer
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.paxos.handshake import MAGIC
from quorate.servers.kafka.controller.bootstrap import SUPPORTED
from quorate.servers.kafka.metadata.acls import CLUSTER, CLUSTER_ACTION, CLUSTER_NAME
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.network.dispatch import Dispatcher
from quorate.servers.kafka.network.sasl_server import SaslServerAuthenticator
from quorate.servers.kafka.network.socket_server import ClientConnection, SocketServer
from quorate.servers.kafka.security.authorizer import Authorizer

if TYPE_CHECKING:
    from quorate.servers.kafka.config.server import ServerConfig

log = getLogger(__name__)


def restricts_access(config: ServerConfig) -> bool:
    """Return whether the controller listener must check more than TLS does."""
    listener = config.controller_listeners[0]
    maps_principals = listener.protocol == "SSL" and config.security.get(listener.name, "ssl.principal.mapping.rules")
    return bool(listener.protocol.startswith("SASL") or maps_principals or config.get("authorizer.class.name"))


class AuthenticatingEnvironment(DelegatingEnvironment):
    """An ``Environment`` whose listeners pass on only the connections of authorized quorum members.

    Everything else is delegated to ``env``. ``watch`` must be called before the first connection arrives.
    """

    def __init__(self, env: Environment, config: ServerConfig) -> None:
        super().__init__(env)
        self._config = config
        self._requires_sasl = config.controller_listeners[0].protocol.startswith("SASL")
        self.authorizer: Authorizer | None = None

    def watch(self, image: MetadataImage, accept_client: Callable[[], ClientConnection]) -> None:
        """Set up SASL and the authorizer with the SCRAM credentials and ACLs of ``image``. Raises ConfigError.

        ``accept_client`` returns the handler for an authenticated connection that carries Kafka requests.
        """
        config = self._config
        self.accept_client = accept_client
        if config.get("authorizer.class.name"):
            self.authorizer = Authorizer(image, *config.security.authorizer_settings())
        self._sasl = SaslServerAuthenticator(self.inner, config, config.controller_listeners, image, renewable=False)
        dispatcher = Dispatcher(None, image, SUPPORTED)
        dispatcher.add(self._sasl.handlers())
        dispatcher.check = self._sasl.check
        self._connections = SocketServer(self.inner, config, dispatcher.run)
        self._connections.login_max_bytes = self._sasl.max_bytes
        self.quotas = self._connections.quotas
        self.accept_login = self._connections.accept(config.controller_listeners[0].name)

    def is_authenticated(self, login: ClientConnection) -> bool:
        """Return whether the connection has authenticated, or does not need to."""
        return not self._requires_sasl or self._sasl.is_authenticated(login)

    def expires_at(self, login: ClientConnection) -> int | None:
        """Return when an authenticated connection must be closed, in nanoseconds, or None for never."""
        return self._sasl.credential_expires_at(login)

    def is_authorized(self, login: ClientConnection) -> bool:
        """Return whether the principal has CLUSTER_ACTION on the cluster, or there is no authorizer."""
        return self.authorizer is None or self.authorizer.authorize(
            login.principal, login.host, CLUSTER_ACTION, CLUSTER, CLUSTER_NAME
        )

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        return self.inner.listen(host, port, partial(_GuardedConnection, self, accept), backlog, members=members)

    def close(self) -> None:
        self._connections.close()


class _GuardedConnection:
    """The ``Handler`` of one connection. It runs the login, and then passes the connection to the real handler."""

    def __init__(self, guard: AuthenticatingEnvironment, accept: Callable[[], Handler]) -> None:
        self._guard = guard
        self._accept = accept
        self._login: ClientConnection = guard.accept_login()
        self._login.hand_over = self._keep
        self._pipelined = b""
        """The bytes that arrived together with the end of the login, or that are too few to show the protocol."""
        self._is_member = False
        self._handler: Handler = self._login
        self._connection: Connection | None = None
        self._expiry: Timer | None = None

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        self._handler.connected(connection)

    def received(self, data: bytes) -> None:
        """Pass data to the current handler. Raises RemoteProtocolError if that does."""
        connection, login = self._connection, self._login
        assert connection is not None
        is_new = self._handler is login and self._guard.is_authenticated(login)
        if is_new:
            data, self._pipelined = self._pipelined + data, b""
            if len(data) < len(MAGIC):
                self._pipelined = data
                return
            self._is_member = data.startswith(MAGIC)
        if self._is_member and not self._guard.is_authorized(login):
            log.warning(
                "%s from %s is not authorized to join the controllers' quorum: add it to super.users",
                login.principal,
                login.host,
            )
            connection.abort()
            return
        if is_new:
            if (expires_at := self._guard.expires_at(login)) is not None:
                if expires_at <= self._guard.now():
                    connection.abort()
                    return
                self._expiry = self._guard.call_at(expires_at, connection.abort)
            self._pass_on(connection)
        self._handler.received(data)

    def _pass_on(self, connection: Connection) -> None:
        self._login.closed("passed to the controller listener")
        if self._is_member:
            self._handler = self._accept()
            self._handler.connected(connection)
        else:
            client = self._handler = self._guard.accept_client()
            client.connected(connection)
            client.set_authenticated(self._login.principal)

    def _keep(self, data: bytes) -> None:
        """Pass ``data`` on after the login's last response has been sent."""
        self._pipelined = data
        self._guard.call_soon(self._receive_pipelined)

    def _receive_pipelined(self) -> None:
        assert self._connection is not None
        try:
            if self._pipelined:
                self.received(b"")
        except RemoteProtocolError as error:
            log.warning("disconnecting %s on the controller listener: %s", self._login.host, error)
            self._connection.abort()

    def writing_paused(self) -> None:
        self._handler.writing_paused()

    def writing_resumed(self) -> None:
        self._handler.writing_resumed()

    def closed(self, reason: str) -> None:
        self._pipelined = b""
        if self._expiry is not None:
            self._expiry.cancel()
        self._handler.closed(reason)
