"""Client authentication: the AUTH and SASL requests.

If the configuration requires an identity, any other request from a client without one gets an error, and the connection
is closed.

Sources: ZooKeeperServer.processPacket and processSasl, AuthenticationHelper, ZooKeeperSaslServer.
"""

from logging import getLogger
from typing import Final, Protocol

from quorate.common.environment import Environment
from quorate.common.jute import INT, Reader, pack_buffer
from quorate.common.security.digest_md5 import DigestServer
from quorate.errors import RemoteProtocolError
from quorate.servers.zookeeper.config.request_settings import RequestSettings
from quorate.servers.zookeeper.protocol.acl import Id
from quorate.servers.zookeeper.protocol.constants import Code, Op
from quorate.servers.zookeeper.protocol.handshake import SASL_SERVICE
from quorate.servers.zookeeper.server.auth import SUPER, authenticate
from quorate.servers.zookeeper.server.stats import ServerStats

log = getLogger(__name__)

LOGINS: Final = frozenset((Op.AUTH, Op.SASL))
IDENTITY_BYTES_MAX: Final = 16 << 10
"""The maximum encoded size of one client's identities, which allows about 300 typical ones."""
_NULL_TOKEN: Final = INT.pack(-1)
"""A null SASL token."""


class LoginServer(Protocol):
    """The parts of the server that authentication uses."""

    env: Environment
    settings: RequestSettings
    stats: ServerStats


class LoginClient(Protocol):
    """The parts of a client connection that authentication uses."""

    acceptor: DigestServer | None
    address: tuple[str, int]
    identities: tuple[Id, ...]
    identity_bytes: int
    session: int

    @property
    def server(self) -> LoginServer: ...

    def respond(self, xid: int, zxid: int, code: int, body: bytes) -> None: ...

    def close(self) -> None: ...


def is_missing(client: LoginClient) -> bool:
    """Return whether the client lacks a required identity, and so may only log in."""
    required = client.server.settings.logins.required
    return bool(required) and not any(identity.scheme in required for identity in client.identities)


def reject(client: LoginClient, xid: int) -> None:
    """Reject a request from a client that must log in first, and close its connection."""
    log.warning(
        "closing the connection of %s:%d session %#x: it has not logged in, expected an identity of scheme %s",
        *client.address,
        client.session,
        " or ".join(sorted(client.server.settings.logins.required)),
    )
    client.respond(xid, 0, Code.SESSION_CLOSED_REQUIRE_SASL_AUTH, b"")
    client.close()


def log_in(client: LoginClient, xid: int, op: int, body: bytes) -> None:
    """Handle an AUTH or SASL request. Raises RemoteProtocolError."""
    if op == Op.SASL:
        _by_sasl(client, xid, body)
        return
    settings = client.server.settings
    reader = Reader(body)
    reader.int32()
    scheme, data = reader.text(), reader.buffer() or b""
    proven = authenticate(scheme, data, settings, client.identities)
    if proven is None or not _bounded(client, proven):
        _failed(client, f"scheme {scheme[:32]!r}")
        client.respond(xid, 0, Code.AUTH_FAILED, b"")
        client.close()
        return
    _add(client, proven)
    client.respond(xid, 0, 0, b"")


def _by_sasl(client: LoginClient, xid: int, body: bytes) -> None:
    logins = client.server.settings.logins
    token = Reader(body).buffer()
    if token is None:
        raise RemoteProtocolError("a SASL request without a token")
    if logins.clients is None:
        client.respond(xid, 0, 0, _NULL_TOKEN)
        return
    if client.acceptor is None:
        client.acceptor = DigestServer(SASL_SERVICE, logins.clients.users, client.server.env.secret)
    try:
        response = client.acceptor.evaluate(token)
    except PermissionError as error:
        _failed(client, f"SASL: {error}")
        if logins.clients.keep_failed and "sasl" not in logins.required:
            client.respond(xid, 0, 0, _NULL_TOKEN)
            return
        code = Code.SESSION_CLOSED_REQUIRE_SASL_AUTH if "sasl" in logins.required else Code.AUTH_FAILED
        client.respond(xid, 0, code, _NULL_TOKEN)
        client.close()
        return
    user = client.acceptor.user
    if user is not None:
        log.info("client %s:%d session %#x authenticated as %r by SASL", *client.address, client.session, user)
        _add(client, (Id("sasl", user), SUPER) if user in logins.clients.super_users else (Id("sasl", user),))
    client.respond(xid, 0, 0, pack_buffer(response))


def _bounded(client: LoginClient, proven: tuple[Id, ...]) -> bool:
    """Return whether the client stays within IDENTITY_BYTES_MAX if ``proven`` is added.

    The limit exists because every request that goes to the leader carries all of the client's identities.
    """
    return client.identity_bytes + _size(proven) <= IDENTITY_BYTES_MAX


def _size(identities: tuple[Id, ...]) -> int:
    return sum([8 + len(scheme) + len(id_.encode()) for scheme, id_ in identities])


def _failed(client: LoginClient, how: str) -> None:
    client.server.stats.auth_failed_count += 1
    log.warning("client %s:%d failed to authenticate by %s", *client.address, how)


def _add(client: LoginClient, proven: tuple[Id, ...]) -> None:
    client.identities += tuple([identity for identity in proven if identity not in client.identities])
    client.identity_bytes = _size(client.identities)
