"""A virtual network of TCP connections, with delays, fragmentation, partitions and resets.

TCP's guarantees hold: within a connection nothing is lost, duplicated or reordered, and a broken connection delivers
some prefix of the sent bytes. A lost packet is retransmitted, and delays everything behind it. A blocked direction
holds its data until it opens; both ends consider the connection alive meanwhile. A dying process closes its
connections. A machine that loses power does not, so its peers notice only when it is back.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Protocol

from lab.simulation.engine import trace as kinds
from lab.simulation.engine.machine import Machine, SimulatedEnvironment
from lab.simulation.engine.scheduler import RandomStream, Scheduler
from lab.simulation.engine.trace import Trace
from quorate.common.disk import File
from quorate.common.environment import Handler
from quorate.common.time_units import MICROSECOND, MILLISECOND, SECOND
from quorate.errors import RemoteProtocolError, StorageError, UnavailableError, UsageError

HIGH_WATER = 1 << 20
LOW_WATER = 1 << 18
KERNEL_BUFFER = 1 << 17
"""The bytes that the kernel accepts before further bytes count as queued."""
LINGER_TIMEOUT = 30 * SECOND
"""A closing connection is aborted when its peer has read nothing for this long."""
_SYN_RETRY = SECOND
_RETRANSMISSION = 200 * MILLISECOND
"""The typical delay until a lost packet is sent again."""


class TraceFormatter(Protocol):
    """Turns the bytes of one direction of a connection into text for the trace."""

    def feed(self, data: bytes) -> str: ...


class NetworkConditions:
    """The quality of the network.

    Attributes:
        delay: the typical one-way delay, in nanoseconds.
        slowdown: a factor on the delay.
        split: the probability that a write arrives in two pieces.
        loss: the probability that a packet is lost.
    """

    def __init__(self, delay: int, split: float, loss: float) -> None:
        self.delay = delay
        self.slowdown = 1
        self.split = split
        self.loss = loss


class Network:
    """The network between all machines of a run."""

    def __init__(self, scheduler: Scheduler, stream: RandomStream, conditions: NetworkConditions, trace: Trace) -> None:
        self.scheduler = scheduler
        self.conditions = conditions
        self.trace = trace
        self.ends: list[ConnectionEnd] = []
        """The ends of all unfinished connections, oldest first."""
        self.formatters: dict[int, Callable[[], tuple[TraceFormatter, TraceFormatter]]] = {}
        """For each listening port, creates a traced connection's formatters: toward the listener, and back."""
        self.on_connection: Callable[[ConnectionEnd, ConnectionEnd], None] | None = None
        """Called for each new connection with its connecting end and its accepting end."""
        self._stream = stream
        self._machines: dict[str, Machine] = {}
        self._listeners: dict[tuple[str, int], _Listener] = {}
        self._blocked: dict[tuple[Machine, Machine], int] = {}
        self._ports = 40_000

    def attach(self, machine: Machine) -> None:
        self._machines[machine.address] = machine

    # ---- calls from processes

    def listen(self, environment: SimulatedEnvironment, port: int, accept: Callable[[], Handler]) -> _Listener:
        host = environment.machine.address
        if not 0 <= port <= 65535:
            raise UsageError(f"cannot listen on {host}:{port}: a port is a number from 0 to 65535")
        if port == 0:
            self._ports = port = self._ports + 1
        key = (host, port)
        if key in self._listeners:
            raise UnavailableError(f"cannot listen on {host}:{port}: address already in use")
        listener = self._listeners[key] = _Listener(self, environment, port, accept)
        return listener

    def connect(self, environment: SimulatedEnvironment, host: str, port: int, handler: Handler, timeout: int) -> None:
        attempt = _Attempt(self, environment, host, port, handler)
        self.scheduler.after(self.delay(), attempt.arrive)
        self.scheduler.after(timeout, attempt.fail, f"no connection within {timeout // MILLISECOND} ms")

    # ---- delays and faults

    def delay(self) -> int:
        conditions = self.conditions
        delay = (MICROSECOND + self._stream.around(conditions.delay)) * conditions.slowdown
        if conditions.loss and self._stream.chance(conditions.loss):
            delay += self._stream.around(_RETRANSMISSION)
        return delay

    def block(self, source: Machine, target: Machine) -> None:
        """Block all traffic from ``source`` to ``target``. Blocks nest: each needs its own ``unblock``."""
        self._blocked[source, target] = self._blocked.get((source, target), 0) + 1

    def unblock(self, source: Machine, target: Machine) -> None:
        count = self._blocked.get((source, target), 0)
        if count > 1:
            self._blocked[source, target] = count - 1
        elif count:
            del self._blocked[source, target]
            self._release(source, target)

    def heal(self) -> None:
        """Remove all blocks, slowdown and packet loss."""
        blocked = list(self._blocked)
        self._blocked.clear()
        self.conditions.slowdown = 1
        self.conditions.loss = 0.0
        for source, target in blocked:
            self._release(source, target)

    def is_blocked(self, source: Machine, target: Machine) -> bool:
        return bool(self._blocked) and (source, target) in self._blocked

    def _release(self, source: Machine, target: Machine) -> None:
        for end in self.ends:
            if end.machine is target and end.other.machine is source and end.held:
                self.scheduler.after(self.delay(), end.release_held)

    def reset(self, end: ConnectionEnd) -> None:
        """Reset a connection. Data in flight may be cut at any byte."""
        end.sever("connection reset by peer")
        end.other.sever("connection reset by peer")

    def ended(self, machine: Machine, powered: bool) -> None:
        """Close the listeners and connections of a dead process. Peers are notified only if ``powered``."""
        for key in [key for key, listener in self._listeners.items() if listener.environment.machine is machine]:
            del self._listeners[key]
        for end in [end for end in self.ends if end.machine is machine and end.connected]:
            end.open = False
            end.process_dead = True
            if powered:
                end.other.sever("closed by the peer", whole=self._stream.chance(0.5))

    def pair(self, attempt: _Attempt, listener: _Listener) -> tuple[ConnectionEnd, ConnectionEnd]:
        self._ports += 1
        here = (attempt.environment.machine.address, self._ports)
        there = (listener.environment.machine.address, listener.port)
        client = ConnectionEnd(self, attempt.environment, attempt.handler, here, there)
        server = ConnectionEnd(self, listener.environment, None, there, here)
        client.other, server.other = server, client
        if self.trace.events is not None and listener.port in self.formatters:
            client.formatter, server.formatter = self.formatters[listener.port]()
        if self.on_connection is not None:
            self.on_connection(client, server)
        self.ends += (client, server)
        return client, server

    def forget(self, end: ConnectionEnd) -> None:
        if end.finished and end.other.finished:
            self.ends = [other for other in self.ends if other is not end and other is not end.other]


class _Listener:
    def __init__(
        self, network: Network, environment: SimulatedEnvironment, port: int, accept: Callable[[], Handler]
    ) -> None:
        self._network = network
        self.environment = environment
        self.port = port
        self.accept = accept

    @property
    def address(self) -> tuple[str, int]:
        return self.environment.machine.address, self.port

    def close(self) -> None:
        if self._network._listeners.get(self.address) is self:
            del self._network._listeners[self.address]


class _Attempt:
    """A connection attempt."""

    def __init__(
        self, network: Network, environment: SimulatedEnvironment, host: str, port: int, handler: Handler
    ) -> None:
        self._network = network
        self._finished = False
        self.environment = environment
        self.host = host
        self.port = port
        self.handler = handler

    def arrive(self) -> None:
        if self._finished or not self.environment.alive:
            return
        network = self._network
        source = self.environment.machine
        target = network._machines.get(self.host)
        if (
            target is None
            or not target.powered
            or network.is_blocked(source, target)
            or network.is_blocked(target, source)
        ):
            network.scheduler.after(_SYN_RETRY, self.arrive)
            return
        listener = network._listeners.get((self.host, self.port))
        if listener is None:
            network.scheduler.after(network.delay(), self.fail, "connection refused")
            return
        self._finished = True
        _, server = network.pair(self, listener)
        network.trace.note(network.scheduler.now, kinds.CONNECT, source.name, target.name, str(self.port))
        server.transmit(_CONNECTED)
        target.enter(listener.environment, server.accepted, listener.accept)

    def fail(self, reason: str) -> None:
        if not self._finished:
            self._finished = True
            self.environment.machine.enter(self.environment, self.handler.closed, reason)


_CONNECTED = b"connected"
"""The first message to the connecting end. It is recognized by identity."""
_FIN = b"fin"


class ConnectionEnd:
    """One end of a connection. It implements ``common.environment.Connection`` for its process."""

    other: ConnectionEnd

    def __init__(
        self,
        network: Network,
        environment: SimulatedEnvironment,
        handler: Handler | None,
        local: tuple[str, int],
        peer: tuple[str, int],
    ) -> None:
        self.environment = environment
        self.machine = environment.machine
        self.local = local
        self.peer = peer
        self.open = True
        """True until this end closes the connection or learns that it is closed."""
        self.connected = handler is None
        """Whether this end knows that the connection is established. The connecting end learns it later."""
        self.process_dead = False
        self.finished = False
        self.held: deque[bytes] = deque()
        """The data that a blocked direction holds back from this end, in order."""
        self.formatter: TraceFormatter | None = None
        self.forge: Callable[[bytes], bytes] | None = None
        """Transforms the bytes that this end writes before they are sent."""
        self._network = network
        self._handler = handler
        self._in_flight: deque[tuple[bytes, int]] = deque()
        """The data in flight to this end, each with its message number in the trace."""
        self._last_arrival = 0
        """The latest scheduled arrival. Later data cannot arrive before it."""
        self._outstanding = 0
        """The bytes written here that the peer's process has not read yet."""
        self._is_severed = False
        """If True, no newly sent data reaches this end."""
        self._draining = False
        """True while this end is closed and waits for its queued data to drain."""
        self._reason = ""
        """The reason why this end closed the connection, or ""."""
        self._reading = True
        self._writing = True
        self._sending: deque[bytes | tuple[File, int, int]] = deque()
        """A file range (file, offset, length) that is being read, and everything written after it."""
        self._inbox: deque[bytes] = deque()

    # ---- Connection

    certificate = b""

    def write(self, data: bytes) -> None:
        if not self.open or not data:
            return
        self._queue(len(data))
        if self._sending:
            self._sending.append(data)
        else:
            self._send(data)
        self._pause_writing()

    def send_file(self, file: File, offset: int, length: int) -> None:
        if not self.open or not length:
            return
        self._queue(length)
        self._sending.append((file, offset, length))
        if len(self._sending) == 1:
            self._send_pending()
        self._pause_writing()

    def _send_pending(self) -> None:
        while self._sending:
            item = self._sending[0]
            if not isinstance(item, bytes):
                file, offset, length = item
                file.read(offset, length, partial(self._file_read, length))
                return
            self._sending.popleft()
            (self.transmit if item is _FIN else self._send)(item)

    def _file_read(self, length: int, data: bytes | StorageError) -> None:
        if not self._sending:
            return  # The connection is closed.
        if isinstance(data, StorageError) or len(data) < length:
            self._sending.clear()
            self.other.sever("connection reset by peer")
            self.abort()
            return
        self._sending.popleft()
        self._send(data)
        self._send_pending()

    def _queue(self, size: int) -> None:
        self.machine.effect()
        self._outstanding += size

    def _pause_writing(self) -> None:
        if self._writing and self._outstanding > HIGH_WATER + KERNEL_BUFFER:
            self._writing = False
            assert self._handler is not None
            self._guarded(self._handler.writing_paused)

    def _resume_writing(self) -> None:
        if not self._writing and self.queued() <= LOW_WATER and self.open and self._handler is not None:
            self._writing = True
            self._guarded(self._handler.writing_resumed)

    def _send(self, data: bytes) -> None:
        network = self._network
        if self.forge is not None:
            written, data = len(data), self.forge(data)
            self._outstanding += len(data) - written
            if not data:
                return
        if network.conditions.split and len(data) > 1 and network._stream.chance(network.conditions.split):
            cut = network._stream.between(1, len(data) - 1)
            self.transmit(data[:cut])
            self.transmit(data[cut:])
        else:
            self.transmit(data)

    def close(self) -> None:
        if self.open:
            self.machine.effect()
            self.open = False
            if self._sending:
                self._sending.append(_FIN)
            else:
                self.transmit(_FIN)
            self._reason = "closed here"
            if self.queued():
                self._draining = True
                self._linger(self.queued() + 1)
            else:
                self.environment.call_soon(self._closed_here)

    def _linger(self, queued_before: int) -> None:
        if self._draining and self.queued() < queued_before:
            self.environment.call_at(self.environment.now() + LINGER_TIMEOUT, partial(self._linger, self.queued()))
        else:
            self.abort()

    def abort(self) -> None:
        if self.open or self._draining:
            self.machine.effect()
            self.open = self._draining = False
            self._reason = self._reason or "dropped here"
            self._sending.clear()
            self.other.sever("connection reset by peer")
            self.environment.call_soon(self._closed_here)

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        if not self._reading:
            self._reading = True
            if self._inbox:
                self.environment.call_soon(self._read_inbox)

    def queued(self) -> int:
        return max(self._outstanding - KERNEL_BUFFER, 0)

    # ---- transmission

    def transmit(self, data: bytes) -> None:
        """Schedule the arrival of ``data`` at the other end."""
        network = self._network
        other = self.other
        if other._is_severed:
            return
        arrival = network.scheduler.now + network.delay()
        if arrival < other._last_arrival:
            arrival = other._last_arrival
        other._last_arrival = arrival
        link = 0
        if self.formatter is not None and data is not _CONNECTED and data is not _FIN:
            link = network.trace.next_link()
            network.trace.show(
                network.scheduler.now,
                kinds.SEND,
                self.machine.name,
                other.machine.name,
                self.formatter.feed(data),
                link,
            )
        other._in_flight.append((data, link))
        network.scheduler.at(arrival, other._arrive)

    def delay_until(self, when: int) -> None:
        """Let no further data arrive at this end before ``when``. It may then arrive although its sender has left."""
        self._last_arrival = max(self._last_arrival, when)

    def _arrive(self) -> None:
        if not self._in_flight:
            return  # The data was lost when the connection broke.
        data, link = self._in_flight.popleft()
        network = self._network
        if self.held or network.is_blocked(self.other.machine, self.machine):
            self.held.append(data)
            return
        if link:
            network.trace.show(
                network.scheduler.now, kinds.DELIVER, self.machine.name, self.other.machine.name, "", link
            )
        self._deliver(data)

    def release_held(self) -> None:
        if self._network.is_blocked(self.other.machine, self.machine):
            return
        while self.held:
            self._deliver(self.held.popleft())

    def _deliver(self, data: bytes) -> None:
        if self.process_dead or not self.environment.alive:
            # This machine does not know the connection. If it is powered, its kernel sends a reset.
            if self.machine.powered and data is not _FIN:
                self.other.sever("connection reset by peer")
            self.finished = True
            self._network.forget(self)
            return
        self.machine.enter(self.environment, self._on_data, data)

    def _on_data(self, data: bytes) -> None:
        """Handle arriving data inside the process."""
        if data is _CONNECTED:
            self.connected = True
            if self._handler is not None:
                self._guarded(self._handler.connected, self)
            return
        if not self.open:
            if data is not _FIN:
                self.other._on_consumed(len(data))
            elif self._draining:
                self._closed_here()
            else:
                self._finish()
        elif self._inbox or not self._reading:
            self._inbox.append(data)
        else:
            self._received(data)

    def _received(self, data: bytes) -> None:
        if data is _FIN:
            self._lost("closed by the peer")
            return
        network = self._network
        network.trace.add_to_digest(data, network.scheduler.now)
        self.other._on_consumed(len(data))
        assert self._handler is not None
        try:  # This is ``_guarded``, inlined for the most frequent call.
            self._handler.received(data)
        except RemoteProtocolError as error:
            self._reject(error)

    def _read_inbox(self) -> None:
        while self._inbox and self._reading and self.open:
            self._received(self._inbox.popleft())

    def _on_consumed(self, count: int) -> None:
        """Record that the peer's process has read ``count`` bytes."""
        self._outstanding -= count
        if self._draining:
            if not self.queued():
                self._network.scheduler.after(0, self.machine.enter, self.environment, self._closed_here)
        elif not self._writing and self.queued() <= LOW_WATER:
            self._network.scheduler.after(0, self.machine.enter, self.environment, self._resume_writing)

    # ---- accepting and closing

    def accepted(self, accept: Callable[[], Handler]) -> None:
        """Accept the connection inside the listening process."""
        self._handler = handler = accept()
        self._guarded(handler.connected, self)

    def sever(self, reason: str, whole: bool = False) -> None:
        """Break the connection toward this end, and then notify it.

        A random prefix of the bytes in flight still arrives, or all of them if ``whole``.
        """
        network = self._network
        if self.process_dead or self.finished:
            self.finished = True
            network.forget(self)
            return
        if self._is_severed:
            return
        self._is_severed = True
        in_flight = self._in_flight
        if not whole:
            was_held = bool(self.held)
            self.held.clear()
            stream = network._stream
            keep = stream.between(0, len(in_flight))
            while len(in_flight) > keep + 1:
                in_flight.pop()
            if len(in_flight) > keep:
                data, link = in_flight.pop()
                if len(data) > 1 and data is not _FIN and data is not _CONNECTED and stream.chance(0.5):
                    in_flight.append((data[: stream.between(1, len(data) - 1)], link))
            if was_held:
                in_flight.clear()  # This data follows the lost data.
        self._last_arrival = max(self._last_arrival, network.scheduler.now + network.delay())
        network.scheduler.at(self._last_arrival, self._severed, reason)

    def _severed(self, reason: str) -> None:
        if self.held and self.open:
            # A blocked direction holds earlier data. The process finds out by heartbeats, or when it opens.
            self._network.scheduler.after(_SYN_RETRY, self._severed, reason)
            return
        self.machine.enter(self.environment, self._broken, reason)

    def _broken(self, reason: str) -> None:
        if self.open:
            self._lost(reason)
        elif self._draining:
            self._closed_here()

    def _lost(self, reason: str) -> None:
        """Handle the loss of the other end."""
        self.open = False
        self._sending.clear()
        network = self._network
        network.trace.note(network.scheduler.now, kinds.CLOSE, self.machine.name, self.other.machine.name, reason)
        self._finish()
        if self._handler is not None:
            handler = self._handler
            self._handler = None
            handler.closed(reason)
        if not self.other.finished and not self.other.process_dead:
            # Half-open connections are not kept: the other end is always notified.
            self.other.sever("closed by the peer", whole=True)

    def _closed_here(self) -> None:
        self._draining = False
        if self._inbox:
            # Closing a socket with unread data resets the connection (RFC 2525, section 2.17).
            self._inbox.clear()
            self.other.sever("connection reset by peer")
        handler = self._handler
        if handler is not None:
            self._handler = None
            handler.closed(self._reason)
        self._finish()

    def _finish(self) -> None:
        self.finished = True
        self._network.forget(self)

    def _guarded(self, call: Callable[..., None], *args: object) -> None:
        """Call the handler. A RemoteProtocolError aborts only this connection."""
        try:
            call(*args)
        except RemoteProtocolError as error:
            self._reject(error)

    def _reject(self, error: RemoteProtocolError) -> None:
        network, reason = self._network, f"broke the protocol: {error}"
        network.trace.note(network.scheduler.now, kinds.CLOSE, self.machine.name, self.other.machine.name, reason)
        self._reason = self._reason or reason
        self.abort()
