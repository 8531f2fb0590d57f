"""Commands of HTTP clients: the leader carries them out, any other member sends them to the leader.

A command is sent once. If the connection breaks before the answer, or the leader loses its lead, the command may be
done or not, and the client is told so.

Without a leader, requests are held as ``consul.http.blocking_query`` holds reads.
"""

import json
from collections.abc import Callable
from typing import Any

from quorate.common.address import split_host_port
from quorate.common.callbacks import recursive
from quorate.common.environment import MILLISECOND, BaseHandler, Connection, Environment
from quorate.consensus.paxos.handshake import Keys, no_key
from quorate.consul.http.blocking_query import HOLD, PAUSE
from quorate.kv.protocol import coordinator_auth, wire
from quorate.kv.server.service import KvService

TIMEOUT = 10_000 * MILLISECOND
_SWEEP = 250 * MILLISECOND
"""Between two checks for late answers."""
_CONNECT_MS = 2_000

Told = Callable[[int, bytes], None]
"""Called once with a status of ``kv.protocol.wire`` and the answer's body. UNAVAILABLE: there is no leader, and nothing is done. UNKNOWN: it may be done or not."""


class Forwarder:
    """``addresses()``: the members' client addresses by their numbers. ``keys()``: the cluster's."""

    def __init__(self, env: Environment, addresses: Callable[[], dict[int, str]], keys: Keys = no_key) -> None:
        self._env = env
        self._addresses = addresses
        self._keys = keys
        self._channels: dict[str, _Channel] = {}

    def submit(self, service: KvService, command: bytes, told: Told) -> None:
        """``command`` has passed ``kv.protocol.validation``."""

        def once(answered: Told) -> None:
            if service.leading:
                service.submit(
                    command,
                    lambda result: answered(wire.UNKNOWN, b"") if result is None else answered(wire.DONE, result),
                )
            else:
                # it may finish a transaction that is in the way
                body = bytes((wire.WRITE,)) + wire.TWO_U32.pack(service.replica.group, 0) + command
                self._send(service, wire.DECISION, body, answered)

        self._hold(once, told, (wire.UNAVAILABLE,))

    def keep_alive(self, service: KvService, lease: int, told: Told) -> None:
        """DONE with no ids in the body if there is such a lease."""
        ids = wire.U64.pack(lease)

        def once(answered: Told) -> None:
            if service.leading:
                service.keep_alive(
                    [lease],
                    lambda gone: (
                        answered(wire.UNAVAILABLE, b"") if gone is None else answered(wire.DONE, ids if gone else b"")
                    ),
                )
            else:
                self._send(service, wire.KEEP_ALIVE, wire.U32.pack(service.replica.group) + ids, answered)

        # a second renewal does no harm
        self._hold(once, told, (wire.UNAVAILABLE, wire.UNKNOWN))

    def _hold(self, once: Callable[[Told], None], told: Told, again: tuple[int, ...]) -> None:
        """Repeat ``once`` while its status is in ``again``, until the time is up."""
        end = self._env.now() + HOLD

        @recursive
        def answered(itself: Told, status: int, body: bytes) -> None:
            if status in again and self._env.now() < end:
                self._env.call_at(self._env.now() + PAUSE, lambda: once(itself))
            else:
                told(status, body)

        once(answered)

    def _send(self, service: KvService, op: int, body: bytes, told: Told) -> None:
        leader = service.leader
        address = self._addresses().get(leader)
        if address is None:
            told(wire.UNAVAILABLE, b"")
            return
        channel = self._channels.get(address)
        if channel is None or channel.over:
            channel = self._channels[address] = _Channel(self._env, self._keys)
            self._env.connect(*split_host_port(address), channel, _CONNECT_MS)
        channel.request(op, body, told, lambda: service.leader == leader)

    def close(self) -> None:
        for channel in self._channels.values():
            channel.close()


class _Channel(BaseHandler):
    """Implements runtime.environment.Handler."""

    def __init__(self, env: Environment, keys: Keys) -> None:
        self.over = False
        self._env = env
        self._keys = keys
        self._greeted = False
        self._connection: Connection | None = None
        self._frames = wire.Frames(64 << 20)
        self._next = 0
        self._waiting: dict[int, tuple[Told, int, Callable[[], bool]]] = {}
        """By id: the callback, the deadline, and whether its member still leads."""
        self._sweeping = False
        self._unsent: list[bytes] = []

    def request(self, op: int, body: bytes, told: Told, leads: Callable[[], bool]) -> None:
        self._next += 1
        id_ = self._next
        self._waiting[id_] = (told, self._env.now() + TIMEOUT, leads)
        if not self._sweeping:
            self._sweeping = True
            self._env.call_at(self._env.now() + _SWEEP, self._sweep)
        data = wire.request(id_ & 0xFFFFFFFF, op, body)
        if not self._greeted or self._connection is None:
            self._unsent.append(data)
        else:
            self._connection.write(data)

    def _sweep(self) -> None:
        """Give up late requests, and those to a member that does not lead any more: it may never answer."""
        now = self._env.now()
        for id_ in [id_ for id_, (_, until, leads) in self._waiting.items() if now >= until or not leads()]:
            told, _, _ = self._waiting.pop(id_)
            told(wire.UNKNOWN, b"")
        self._sweeping = bool(self._waiting)
        if self._sweeping:
            self._env.call_at(now + _SWEEP, self._sweep)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        connection.write(wire.request(0, wire.HELLO, wire.MAGIC + bytes((wire.VERSION,))))

    def _begin(self, connection: Connection, told: dict[str, Any]) -> None:
        """``told``: the answer to HELLO."""
        self._greeted = True
        challenge = bytes.fromhex(told.get("challenge", ""))
        if challenge:
            connection.write(wire.request(0, wire.PROVE, coordinator_auth.proof(self._keys()[0], challenge)))
        unsent, self._unsent = self._unsent, []
        connection.write(b"".join(unsent))

    def received(self, data: bytes) -> None:
        for id_, status, body in self._frames.feed(data):
            if not self._greeted and self._connection is not None:
                # a member of an older build refuses this version, and serves all the same
                self._begin(self._connection, json.loads(body) if status == wire.DONE else {})
            elif id_ == 0 and status == wire.REFUSED:
                # of our proof: the next request makes another channel, with the keys of then
                self.over = True
            waiting = self._waiting.pop(id_, None)
            if waiting is not None:
                waiting[0](wire.UNAVAILABLE if status in (wire.NOT_LEADER, wire.BUSY) else status, body)
        if self.over and not self._waiting:
            self.close()

    def closed(self, reason: str) -> None:
        self.over = True
        never = not self._greeted
        self._connection = None
        waiting, self._waiting = self._waiting, {}
        for told, _, _ in waiting.values():
            told(wire.UNAVAILABLE if never else wire.UNKNOWN, b"")
