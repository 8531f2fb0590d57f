"""Forwards the commands of HTTP clients to the leader.

A command is sent only once. If the connection breaks before the response arrives, or the leader steps down, the outcome
is unknown, and the response to the client says so.

While there is no leader, requests are held in the same way as reads in ``barrier``.
"""

from collections.abc import Callable

from quorate.common.address import split_host_port
from quorate.common.callbacks import recursive
from quorate.common.environment import BaseHandler, Connection, Environment
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kv.protocol import wire
from quorate.servers.kv.server.barrier import HOLD_TIMEOUT, RETRY_DELAY
from quorate.servers.kv.server.service import KvService

OUTCOME_UNKNOWN = "rpc error making call: leadership lost while committing log"
"""Consul's text for a write that may or may not be applied."""
TIMEOUT = 10 * SECOND  # Exceeds the HOLD_TIMEOUT for which the leader may hold the request.
_SWEEP = 250 * MILLISECOND
"""The interval between checks for overdue responses."""
_CONNECT_TIMEOUT = 2 * SECOND

ResponseCallback = Callable[[int, bytes], None]
"""Called once with a status of ``kv.protocol.wire`` and the response body.

UNAVAILABLE means that there is no leader and the command was not applied. UNKNOWN means that it may have been applied.
"""


class Forwarder:
    """Submits commands locally on the leader, and sends them to the leader from any other member.

    Args:
        env: The environment.
        service: The store on this member.
        addresses: Returns the members' client addresses, by member id.
    """

    def __init__(self, env: Environment, service: KvService, addresses: Callable[[], dict[int, str]]) -> None:
        self._env = env
        self._service = service
        self._addresses = addresses
        self._channels: dict[str, _Channel] = {}

    def submit(self, command: bytes, callback: ResponseCallback) -> None:
        """Submit a command that has passed ``kv.protocol.validation``."""

        def attempt(on_response: ResponseCallback) -> None:
            if self._service.leading:
                self._service.submit(
                    command,
                    lambda result: on_response(wire.UNKNOWN, b"") if result is None else on_response(wire.DONE, result),
                )
            else:
                # Sent as DECISION, because a member may send any command, such as those of a restore.
                self._send(wire.DECISION, bytes((wire.WRITE,)) + wire.U32.pack(0) + command, on_response)

        self._hold(attempt, callback, (wire.UNAVAILABLE,))

    def keep_alive(self, lease: int, callback: ResponseCallback) -> None:
        """Renew a lease. If the lease exists, the callback gets DONE and an empty body."""
        ids = wire.U64.pack(lease)

        def attempt(on_response: ResponseCallback) -> None:
            if self._service.leading:
                self._service.keep_alive(
                    [lease],
                    lambda gone: (
                        on_response(wire.UNAVAILABLE, b"")
                        if gone is None
                        else on_response(wire.DONE, ids if gone else b"")
                    ),
                )
            else:
                self._send(wire.KEEP_ALIVE, ids, on_response)

        # Renewals are idempotent, so they are also retried after UNKNOWN.
        self._hold(attempt, callback, (wire.UNAVAILABLE, wire.UNKNOWN))

    def _hold(
        self, attempt: Callable[[ResponseCallback], None], callback: ResponseCallback, retry_on: tuple[int, ...]
    ) -> None:
        """Repeat ``attempt`` while its status is in ``retry_on``, for at most ``HOLD_TIMEOUT``."""
        end = self._env.now() + HOLD_TIMEOUT

        @recursive
        def on_response(resume: ResponseCallback, status: int, body: bytes) -> None:
            if status in retry_on and self._env.now() < end:
                self._env.call_at(self._env.now() + RETRY_DELAY, lambda: attempt(resume))
            else:
                callback(status, body)

        attempt(on_response)

    def _send(self, op: int, body: bytes, callback: ResponseCallback) -> None:
        leader = self._service.leader
        address = self._addresses().get(leader)
        if address is None:
            callback(wire.UNAVAILABLE, b"")
            return
        channel = self._channels.get(address)
        if channel is None or channel.is_closed:
            channel = self._channels[address] = _Channel(self._env)
            self._env.connect(*split_host_port(address), channel, _CONNECT_TIMEOUT)
        channel.request(op, body, callback, lambda: self._service.leader == leader)

    def close(self) -> None:
        for channel in self._channels.values():
            channel.close()


class _Channel(BaseHandler):
    """A connection to another member's client port. The number of open HTTP requests bounds its write queue."""

    def __init__(self, env: Environment) -> None:
        self.is_closed = False
        self._env = env
        self._greeted = False
        self._connection: Connection | None = None
        self._frames = wire.Frames(64 << 20)
        self._next = 0
        self._waiting: dict[int, tuple[ResponseCallback, int, Callable[[], bool]]] = {}
        """By request id: the callback, the deadline, and a test of whether the peer is still the leader."""
        self._sweeping = False
        self._unsent: list[bytes] = []

    def request(self, op: int, body: bytes, callback: ResponseCallback, leads: Callable[[], bool]) -> None:
        self._next += 1
        id_ = self._next
        self._waiting[id_] = (callback, self._env.now() + TIMEOUT, leads)
        if not self._sweeping:
            self._sweeping = True
            self._env.call_at(self._env.now() + _SWEEP, self._sweep)
        if self._greeted and not self._unsent:
            # The requests of one event loop iteration share a write, and so tend to share a log entry.
            self._env.call_soon(self._flush)
        self._unsent.append(wire.request(id_ & 0xFFFFFFFF, op, body))

    def _flush(self) -> None:
        unsent, self._unsent = self._unsent, []
        if self._connection is not None:
            self._connection.write(b"".join(unsent))

    def _sweep(self) -> None:
        """Fail overdue requests, and requests to a former leader, which may never respond."""
        now = self._env.now()
        for id_ in [id_ for id_, (_, until, leads) in self._waiting.items() if now >= until or not leads()]:
            callback, _, _ = self._waiting.pop(id_)
            callback(wire.UNKNOWN, b"")
        self._sweeping = bool(self._waiting)
        if self._sweeping:
            self._env.call_at(now + _SWEEP, self._sweep)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        connection.write(wire.request(0, wire.HELLO, wire.MAGIC + bytes((wire.VERSION,))))

    def received(self, data: bytes) -> None:
        for id_, status, body in self._frames.feed(data):
            if not self._greeted and self._connection is not None:
                if status != wire.DONE:
                    self.is_closed = True
                    self.close()
                    return
                self._greeted = True
                self._flush()
            waiting = self._waiting.pop(id_, None)
            if waiting is not None:
                waiting[0](wire.UNAVAILABLE if status in (wire.NOT_LEADER, wire.BUSY) else status, body)

    def closed(self, reason: str) -> None:
        self.is_closed = True
        never = not self._greeted
        self._connection = None
        waiting, self._waiting = self._waiting, {}
        for callback, _, _ in waiting.values():
            callback(wire.UNAVAILABLE if never else wire.UNKNOWN, b"")
