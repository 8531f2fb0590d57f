"""How members prove to each other who they are: quorum SASL with DIGEST-MD5, on the election port and the quorum port.

The member that calls logs in at the member that it has called, before anything else is said (after the greeting, on the election
port). Each message is a magic number, a status and a token of the mechanism. A member may take calls with and without a login, so
that a running ensemble can be switched over.

Sources: QuorumAuth.java, SaslQuorumAuthServer.java, SaslQuorumAuthLearner.java.
"""

from collections.abc import Mapping
from logging import getLogger
from random import Random
from struct import Struct
from typing import Final, NamedTuple

from quorate.common.environment import Connection
from quorate.errors import RemoteProtocolError
from quorate.security.digest_md5 import MAX_TOKEN, DigestClient, DigestServer, Service

log = getLogger(__name__)

_SERVICE: Final = Service("zookeeper-quorum", "zk-quorum-sasl-md5")
_HEAD: Final = Struct(">qii")
"""magic, status, bytes of the token"""
_MAGIC: Final = 0x5F2435013501EDCC
_START: Final = _MAGIC.to_bytes(8, "big")
_IN_PROGRESS, _SUCCESS, _ERROR = 0, 1, -1


class QuorumSasl(NamedTuple):
    """``users``: the passwords of those that may call. ``required``: whether a member that calls must log in.

    ``login``: the user and the password with which this member calls; None if it calls without a login.
    """

    users: Mapping[str, str]
    required: bool
    login: tuple[str, str] | None


class IncomingLogin:
    """The login of a member that has called."""

    __slots__ = ("_acceptor", "_begun", "_buffer", "_sasl")

    def __init__(self, sasl: QuorumSasl, random: Random) -> None:
        self._sasl = sasl
        self._acceptor = DigestServer(_SERVICE, sasl.users, random)
        self._buffer = b""
        self._begun = False

    def feed(self, data: bytes, connection: Connection) -> bytes | None:
        """Answer the caller. What it sent after its login, or None if that is not over. Raises RemoteProtocolError."""
        self._buffer += data
        if not self._begun:
            if not _START.startswith(self._buffer[: len(_START)]):
                return self.without()
            self._begun = len(self._buffer) >= len(_START)
        while (packet := _packet(self._buffer)) is not None:
            _, token, self._buffer = packet
            try:
                response = self._acceptor.evaluate(token)
            except PermissionError as error:
                log.warning("refused a member that called from %s:%d: %s", *connection.peer, error)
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
        """Whether the connection may not go on without it: the caller must log in, or has begun to."""
        return self._sasl.required or self._begun

    def without(self) -> bytes:
        """What the caller sent, which does not log in. Raises RemoteProtocolError if it must."""
        if self.needed:
            raise RemoteProtocolError("a member called without a login, which quorum.auth.serverRequireSasl asks for")
        return self._buffer


class OutgoingLogin:
    """Our login at a member that we have called."""

    __slots__ = ("_buffer", "_caller")

    def __init__(self, login: tuple[str, str], random: Random, connection: Connection) -> None:
        self._caller = DigestClient(_SERVICE, *login, random)
        self._buffer = b""
        connection.write(_HEAD.pack(_MAGIC, _IN_PROGRESS, 0))

    def feed(self, data: bytes, connection: Connection) -> bytes | None:
        """Answer the other member. What it sent after our login, or None if that is not over. Raises RemoteProtocolError."""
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
                raise RemoteProtocolError(f"login at another member: status {status} out of turn")
            if self._caller.done:
                return self._buffer
            connection.write(_HEAD.pack(_MAGIC, _IN_PROGRESS, len(response)) + response)
        return None


def _packet(data: bytes) -> tuple[int, bytes, bytes] | None:
    """Status, token, and what follows; None if it is not all there."""
    if len(data) < _HEAD.size:
        return None
    magic, status, size = _HEAD.unpack_from(data)
    if magic != _MAGIC:
        raise RemoteProtocolError("expected a login's next message; does quorum.auth.enableSasl differ among members?")
    if not -1 <= size <= MAX_TOKEN:
        raise RemoteProtocolError(f"login with a token of {size} bytes, expected at most {MAX_TOKEN}")
    end = _HEAD.size + max(size, 0)
    return None if len(data) < end else (status, data[_HEAD.size : end], data[end:])
