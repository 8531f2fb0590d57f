"""Quorum SASL: members authenticate with DIGEST-MD5 on the election port and the quorum port.

The member that dials logs in before it sends anything else, except for the initial message on the election port. Each
SASL message has a magic number, a status and a token. A member can accept connections both with and without a login,
which allows a rolling switch to SASL.

Sources: QuorumAuth.java, SaslQuorumAuthServer.java, SaslQuorumAuthLearner.java.
"""

from collections.abc import Callable, Mapping
from logging import getLogger
from struct import Struct
from typing import Final, NamedTuple

from quorate.common.environment import Connection
from quorate.common.security.digest_md5 import MAX_TOKEN, DigestClient, DigestServer, Service
from quorate.errors import RemoteProtocolError

log = getLogger(__name__)

_SERVICE: Final = Service("zookeeper-quorum", "zk-quorum-sasl-md5")
_HEAD: Final = Struct(">qii")
"""The magic, the status, and the length of the token."""
_MAGIC: Final = 0x5F2435013501EDCC
_START: Final = _MAGIC.to_bytes(8, "big")
_IN_PROGRESS, _SUCCESS, _ERROR = 0, 1, -1


class QuorumSasl(NamedTuple):
    """The quorum SASL settings.

    ``users`` maps the users that may connect to their passwords. ``required`` says whether incoming connections must
    log in. ``login`` is this member's user and password, or None if it dials without a login.
    """

    users: Mapping[str, str]
    required: bool
    login: tuple[str, str] | None


class IncomingLogin:
    """The server side of a login (SaslQuorumAuthServer)."""

    def __init__(self, sasl: QuorumSasl, secret: Callable[[int], bytes]) -> None:
        self._sasl = sasl
        self._acceptor = DigestServer(_SERVICE, sasl.users, secret)
        self._buffer = b""
        self._begun = False

    def feed(self, data: bytes, connection: Connection) -> bytes | None:
        """Process received bytes. Return the bytes after the login, or None while it is incomplete.

        Raises RemoteProtocolError.
        """
        self._buffer += data
        if not self._begun:
            if not _START.startswith(self._buffer[: len(_START)]):
                return self.skip()
            self._begun = len(self._buffer) >= len(_START)
        while (packet := _packet(self._buffer)) is not None:
            _, token, self._buffer = packet
            try:
                response = self._acceptor.evaluate(token)
            except PermissionError as error:
                log.warning("rejected the login of a member from %s:%d: %s", *connection.peer, error)
                connection.write(_HEAD.pack(_MAGIC, _ERROR, 0))
                connection.close()
                return None
            finished = self._acceptor.user is not None
            connection.write(_HEAD.pack(_MAGIC, _SUCCESS if finished else _IN_PROGRESS, len(response)) + response)
            if finished:
                return self._buffer
        return None

    @property
    def needed(self) -> bool:
        """Whether the login must complete, because it is required or the peer has started it."""
        return self._sasl.required or self._begun

    def skip(self) -> bytes:
        """Skip the login, and return the bytes received so far. Raises RemoteProtocolError if the login is needed."""
        if self.needed:
            raise RemoteProtocolError(
                "a member connected without a login, which quorum.auth.serverRequireSasl requires"
            )
        return self._buffer


class OutgoingLogin:
    """The client side of a login (SaslQuorumAuthLearner)."""

    def __init__(self, login: tuple[str, str], secret: Callable[[int], bytes], connection: Connection) -> None:
        self._caller = DigestClient(_SERVICE, *login, secret)
        self._buffer = b""
        connection.write(_HEAD.pack(_MAGIC, _IN_PROGRESS, 0))

    def feed(self, data: bytes, connection: Connection) -> bytes | None:
        """Process received bytes. Return the bytes after the login, or None while it is incomplete.

        Raises RemoteProtocolError.
        """
        self._buffer += data
        while (packet := _packet(self._buffer)) is not None:
            status, token, self._buffer = packet
            if status not in (_IN_PROGRESS, _SUCCESS):
                raise RemoteProtocolError("the member refused our login; see its log")
            try:
                response = self._caller.evaluate(token)
            except PermissionError as error:
                raise RemoteProtocolError(f"login at another member: {error}") from None
            if self._caller.done != (status == _SUCCESS):
                raise RemoteProtocolError(f"login at another member: unexpected status {status}")
            if self._caller.done:
                return self._buffer
            connection.write(_HEAD.pack(_MAGIC, _IN_PROGRESS, len(response)) + response)
        return None


def _packet(data: bytes) -> tuple[int, bytes, bytes] | None:
    """Split off one SASL message. Return its status, its token and the remaining bytes, or None if it is incomplete."""
    if len(data) < _HEAD.size:
        return None
    magic, status, size = _HEAD.unpack_from(data)
    if magic != _MAGIC:
        raise RemoteProtocolError("expected the next SASL message; does quorum.auth.enableSasl differ among members?")
    if not -1 <= size <= MAX_TOKEN:
        raise RemoteProtocolError(f"login with a token of {size} bytes, expected at most {MAX_TOKEN}")
    end = _HEAD.size + max(size, 0)
    return None if len(data) < end else (status, data[_HEAD.size : end], data[end:])
