"""Network and clock fault injection in a real process, for tests.

The parent passes a socket and names its descriptor in an environment variable (``sd_notify.FAULTS``); only then is this
module loaded. The variable also has the first fault state, so that a restart needs no temporary file. Each datagram on
the socket is the path of a JSON file with the new state. The state is not sent directly, because a datagram on macOS
holds only 2 KiB. The process responds with the state's checksum once the state is in effect.

Advancing time moves the wall clock and ages what the process has registered (``AsyncioEnvironment.advancing``), such as
the leases of clients. It does not move ``now()``, so no timeout between members fires.

A *cut* blocks the traffic to a destination, like a silent network partition: connections stay open, nothing gets
through, and the data arrives when the cut heals. Between two members, the side that opened the connection enforces the
cut, because it knows the destination.
"""

import asyncio
import contextlib
import json
import os
import socket
import zlib
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, cast

from quorate.common.disk import File
from quorate.common.environment import Connection, Handler
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.runtime.net import container
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment, Interception
from quorate.runtime.net.listener import StreamListener
from quorate.runtime.net.stream import Stream, relay_eof
from quorate.runtime.process.sd_notify import FAULTS

Destination = int | str
"""A port of this machine, or the address of a container (``runtime.net.container``).

A port cannot identify a container, because several containers may use the same port.
"""
_CLIENT: Final = 0
"""Used in place of a destination for an incoming connection."""
_PATH_MAX: Final = 4096
_ENDING_POLL: Final = 5 * MILLISECOND
_ENDING_TIMEOUT: Final = 5 * SECOND
"""The longest wait, after time has advanced, for leases and similar state to finish expiring.

An expiry may never complete, because it may need a quorum that the test has made unreachable.
"""


class Faults:
    """The fault state of this process."""

    def __init__(self, environment: AsyncioEnvironment, channel: socket.socket, first_state: bytes) -> None:
        self.loop = loop = environment.loop
        self._environment = environment
        self.advanced_ms = -1
        """The offset of the wall clock, or -1 until it is known."""
        self._elapsed_ms = 0
        """The offset that all members of the service have applied."""
        self._cache_resets = 0
        self.unreachable: frozenset[Destination] = frozenset()
        self.clients = False
        """True if the process is cut off from its clients."""
        self.delay = 0.0
        """The delay in seconds for all incoming data, and for outgoing data to clients."""
        self.is_proxy = False
        """True if the process relays to a server. What it receives from there is delayed only on its way out."""
        self.gates: dict[_Proxy, None] = {}
        self.interception = Interception(loop)
        self._channel = channel
        self._unacknowledged = b""
        channel.setblocking(False)
        loop.add_reader(channel, self._receive)
        self._apply(first_state)
        self._receive()

    def _receive(self) -> None:
        while True:
            try:
                with open(self._channel.recv(_PATH_MAX), "rb") as file:
                    message = file.read()
            # The last two errors occur after the parent has exited.
            except BlockingIOError, ConnectionResetError, FileNotFoundError:
                return
            self._apply(message)

    def _apply(self, message: bytes) -> None:
        state = json.loads(message)
        self.unreachable, self.clients = frozenset(state["ports"]), state["clients"]
        self.delay = state["delay_ms"] / 1000
        self.is_proxy = state.get("is_proxy", False)
        self.interception.state = state
        self.interception.changed(state)
        self._advance(state["advanced_ms"], state["elapsed_ms"])
        if self._cache_resets != state["cache_resets"]:
            self._cache_resets = state["cache_resets"]
            for reset in self._environment.cache_resets:
                reset()
        for gate in list(self.gates):
            gate.changed()
        self._unacknowledged = zlib.crc32(message).to_bytes(4)
        self._acknowledge(self.loop.time() + _ENDING_TIMEOUT / SECOND)

    def _acknowledge(self, deadline: float) -> None:
        """Confirm the newest state once the expiries caused by advancing time have completed."""
        ending = self._environment.ending
        if ending and self.loop.time() < deadline:
            self.loop.call_later(_ENDING_POLL / SECOND, self._acknowledge, deadline)
            return
        ending.clear()
        message, self._unacknowledged = self._unacknowledged, b""
        if message:
            with contextlib.suppress(OSError):  # the parent has exited, and this process will follow
                self._channel.send(message)

    def _advance(self, advanced_ms: int, elapsed_ms: int) -> None:
        environment = self._environment
        if self.advanced_ms < 0:
            # A process that is just starting has no state to age.
            self.advanced_ms, self._elapsed_ms = advanced_ms, elapsed_ms
        advanced, self.advanced_ms = advanced_ms - self.advanced_ms, advanced_ms
        elapsed, self._elapsed_ms = elapsed_ms - self._elapsed_ms, elapsed_ms
        for duration, callbacks in ((advanced, environment.advancing), (elapsed, environment.advanced)):
            if duration:
                for callback in callbacks:
                    callback(duration * MILLISECOND)

    def cut(self, destination: Destination) -> bool:
        return self.clients if destination == _CLIENT else destination in self.unreachable


class _Direction:
    """One direction of a connection: a queue of events that are released in order when the faults allow it."""

    def __init__(self, gate: _Proxy) -> None:
        self._gate = gate
        self.waiting: deque[tuple[float, Callable[[], None], int]] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self.size = 0
        """The number of queued bytes."""

    def put(self, delay: float, action: Callable[[], None], size: int = 0) -> None:
        if not (self.waiting or delay or self._gate.cut):
            action()
            return
        self.waiting.append((self._gate.faults.loop.time() + delay, action, size))
        self.size += size
        self.resume()

    def resume(self) -> None:
        loop = self._gate.faults.loop
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        while self.waiting and not self._gate.cut:
            due, action, size = self.waiting[0]
            if due > loop.time():
                self._timer = loop.call_at(due, self.resume)
                return
            self.waiting.popleft()
            self.size -= size
            action()


class _Proxy:
    """Sits between a connection and its handler, and implements both interfaces."""

    def __init__(self, faults: Faults, handler: Handler, destination: Destination) -> None:
        self.faults = faults
        self.cut = faults.cut(destination)
        self._destination = destination
        self._handler: Handler | None = handler
        self._connection: Stream | None = None
        self._reading = True
        """True unless the handler has paused reading."""
        self._in = _Direction(self)
        self._out = _Direction(self)

    def changed(self) -> None:
        self.cut = self.faults.cut(self._destination)
        if self._connection is None:
            return
        if self.cut:
            self._connection.pause_reading()
            return
        if self._reading:
            self._connection.resume_reading()
        self._out.resume()
        self._in.resume()
        if self._handler is None and self._connection is not None:
            self._connection.abort()

    # ---- The Handler interface

    def connected(self, connection: Connection) -> None:
        self._connection = cast(Stream, connection)
        self.faults.gates[self] = None
        if self._handler is not None:
            self._handler.connected(self)
        self.changed()

    def _input_delay(self) -> float:
        return 0.0 if self.faults.is_proxy and self._destination != _CLIENT else self.faults.delay

    def received(self, data: bytes) -> None:
        if self.cut or self.faults.delay or self._in.waiting:
            self._in.put(self._input_delay(), partial(self._deliver, data))
        else:
            self._deliver(data)

    def _deliver(self, data: bytes) -> None:
        if self._handler is None or self._connection is None:
            return
        try:
            self._handler.received(data)
        except Exception as error:
            self._connection.failed(error)

    def writing_paused(self) -> None:
        if self._handler is not None:
            self._handler.writing_paused()

    def writing_resumed(self) -> None:
        if self._handler is not None:
            self._handler.writing_resumed()

    def relay_eof(self) -> bool:
        return not self.faults.delay and relay_eof(self._handler)  # The EOF must not overtake delayed data.

    def closed(self, reason: str) -> None:
        if self._connection is None:
            self._end(reason)
        else:
            self._in.put(self._input_delay(), lambda: self._end(reason))

    def _end(self, reason: str) -> None:
        self.faults.gates.pop(self, None)
        self._connection = None
        handler, self._handler = self._handler, None
        if handler is not None:
            handler.closed(reason)

    # ---- The Connection interface

    @property
    def peer(self) -> tuple[str, int]:
        return ("?", 0) if self._connection is None else self._connection.peer

    @property
    def local(self) -> tuple[str, int]:
        return ("?", 0) if self._connection is None else self._connection.local

    @property
    def certificate(self) -> bytes:
        return b"" if self._connection is None else self._connection.certificate

    def _send(self, action: Callable[[Stream], None], size: int = 0) -> None:
        """Queue an outgoing event. Only data to clients is delayed here, because members delay their own input."""

        def send() -> None:
            if self._connection is not None:
                action(self._connection)

        self._out.put(self.faults.delay if self._destination == _CLIENT else 0.0, send, size)

    def write(self, data: bytes) -> None:
        if self.cut or self.faults.delay or self._out.waiting:
            self._send(lambda connection: connection.write(data), len(data))
        elif self._connection is not None:
            self._connection.write(data)

    def send_file(self, file: File, offset: int, length: int) -> None:
        self._send(lambda connection: connection.send_file(file, offset, length), length)

    def write_eof(self) -> None:
        self._send(Stream.write_eof)

    def close(self) -> None:
        self._send(lambda connection: connection.close())

    def abort(self) -> None:
        """Abort the connection. During a cut, the peer notices only after the cut has healed."""
        handler, self._handler = self._handler, None
        if handler is not None:
            self.faults.loop.call_soon(handler.closed, "dropped here")
        if self._connection is not None and not self.cut:
            self._connection.abort()

    def failed(self, error: Exception) -> None:
        if self._connection is not None:
            self._connection.failed(error)

    def pause_reading(self) -> None:
        self._reading = False
        if self._connection is not None:
            self._connection.pause_reading()

    def resume_reading(self) -> None:
        self._reading = True
        if self._connection is not None and not self.cut:
            self._connection.resume_reading()

    def queued(self) -> int:
        return self._out.size + (0 if self._connection is None else self._connection.queued())


class FaultyEnvironment(AsyncioEnvironment):
    """The environment that ``runtime.loop`` uses if the variable ``sd_notify.FAULTS`` is set."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        descriptor, _, state = os.environ.pop(FAULTS).partition(" ")
        channel = socket.socket(fileno=int(descriptor))
        channel.set_inheritable(False)
        self.faults = Faults(self, channel, state.encode())
        self.interception = self.faults.interception

    def wall_ms(self) -> int:
        return super().wall_ms() + self.faults.advanced_ms

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> StreamListener:
        def gated() -> Handler:
            wrap = self.faults.interception.wrappers.get(port)
            return _Proxy(self.faults, accept() if wrap is None else wrap(accept()), _CLIENT)

        return super().listen(host, port, accept if members else gated, backlog, members=members)

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        address = container.address_of(host)
        destination: Destination = address if container.source_for(address) else port
        if self.faults.cut(destination):
            late = f"no connection within {timeout // MILLISECOND} ms"
            self.loop.call_later(timeout / SECOND, handler.closed, late)
        else:
            super().connect(host, port, _Proxy(self.faults, handler, destination), timeout)
