"""Admits only agents that know the gossip key (``encrypt``).

Each connection starts with the handshake of ``consensus.paxos.handshake``, in which both sides prove that they have the
key without sending it. The handshake does not encrypt what follows; TLS does.
"""

import logging
from collections.abc import Callable
from typing import Final

from quorate.common.delegating_environment import DelegatingEnvironment
from quorate.common.environment import Connection, Environment, Handler, Listener, Timer
from quorate.common.time_units import SECOND
from quorate.servers.consensus.paxos.handshake import MAGIC, NONCE_SIZE, Handshake, HandshakeError
from quorate.servers.consul.timings import HANDSHAKE_TIMEOUT

log = logging.getLogger(__name__)

_PROTOCOL: Final = int.from_bytes(b"agent")
"""The handshake's cluster id. It keeps a proof from being valid on another kind of port with the same key."""
_DIALLER, _LISTENER = 1, 2
_WARNING_INTERVAL: Final = 10 * SECOND
_MISMATCH: Final = "the gossip key does not match, expected the same `encrypt` on all agents"
_FORBIDDEN: Final = b"HTTP/1.1 403 Forbidden\r\nContent-Length: %d\r\n\r\n%b" % (len(_MISMATCH), _MISMATCH.encode())


def with_key(env: Environment, key: bytes) -> Environment:
    """Return an environment whose connections, in both directions, require ``key``. An empty key requires nothing."""
    return _KeyedEnvironment(env, key) if key else env


class _KeyedEnvironment(DelegatingEnvironment):
    def __init__(self, env: Environment, key: bytes) -> None:
        super().__init__(env)
        self._key = key
        self._quiet_until = 0

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        def gate() -> Handler:
            return _Gate(self.inner, self._handshake(_LISTENER, 0), HANDSHAKE_TIMEOUT, accept, self._refused)

        return self.inner.listen(host, port, gate, backlog, members=members)

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        handshake = self._handshake(_DIALLER, _LISTENER)
        gate = _Gate(self.inner, handshake, timeout, lambda: handler, handler.closed)
        self.inner.connect(host, port, gate, timeout)

    def _handshake(self, own: int, expected: int) -> Handshake:
        return Handshake(_PROTOCOL, own, expected, self.inner.secret(NONCE_SIZE), (self._key,))

    def _refused(self, reason: str) -> None:
        if reason.endswith(_MISMATCH) and self.now() >= self._quiet_until:
            self._quiet_until = self.now() + _WARNING_INTERVAL
            log.warning("a connection is refused: %s", reason)


class _Gate:
    """Runs the handshake, then passes all events to the handler from ``admit``. On failure, it calls ``failed``."""

    def __init__(
        self,
        env: Environment,
        handshake: Handshake,
        timeout: int,
        admit: Callable[[], Handler],
        failed: Callable[[str], None],
    ) -> None:
        self._env = env
        self._handshake = handshake
        self._timeout = timeout
        self._admit = admit
        self._failed = failed
        self._connection: Connection | None = None
        self._handler: Handler | None = None
        self._timer: Timer | None = None
        self._reason = ""

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        self._timer = self._env.call_at(self._env.now() + self._timeout, self._timed_out)
        if hello := self._handshake.begin():
            connection.write(hello)

    def received(self, data: bytes) -> None:
        if self._handler is not None:
            self._handler.received(data)
            return
        connection = self._connection
        if connection is None or self._reason:
            return
        try:
            if response := self._handshake.feed(data):
                connection.write(response)
        except HandshakeError as error:
            self._reason = f"{connection.peer[0]}: {_MISMATCH}"
            # An agent without a key sends HTTP instead of a handshake. Send it an HTTP error, which it will log.
            connection.write(error.response or (b"" if data.startswith(MAGIC) else _FORBIDDEN))
            connection.close()
            return
        if self._handshake.done:
            self._cancel_timer()
            handler = self._handler = self._admit()
            handler.connected(connection)
            if rest := self._handshake.rest():
                handler.received(rest)

    def writing_paused(self) -> None:
        if self._handler is not None:
            self._handler.writing_paused()

    def writing_resumed(self) -> None:
        if self._handler is not None:
            self._handler.writing_resumed()

    def closed(self, reason: str) -> None:
        self._cancel_timer()
        self._connection = None
        if self._handler is None:
            self._failed(self._reason or reason)
        else:
            self._handler.closed(reason)

    def _timed_out(self) -> None:
        self._timer = None
        self._reason = self._reason or "no response to the handshake; does the peer have the same `encrypt`?"
        if self._connection is not None:
            self._connection.abort()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
