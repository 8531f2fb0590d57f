"""Processes in memory, for cores that take an ``Environment``: timers on a given clock, and connections."""

from collections import deque
from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import Final, cast

from quorate.common.environment import Connection, Environment, Handler, Timer, next_multiple
from quorate.common.time_units import MILLISECOND

PORT: Final = 7000
"""The port of every server."""


def address_of(node: int) -> str:
    return f"10.0.0.{node}"


def node_at(address: str) -> int:
    return int(address.rpartition(".")[2])


class _Call:
    def __init__(self, callback: Callable[[], None]) -> None:
        self.callback: Callable[[], None] | None = callback

    def cancel(self) -> None:
        self.callback = None


class Socket:
    """One end of a connection, and the part of ``Connection`` that the cores use.

    Attributes:
        unsent: What this end has written and the other has not received, the oldest first.
        is_held: Whether the first of these waits for the reader.
    """

    certificate = b""
    other: Socket

    def __init__(self, network: Network, node: int, handler: Handler) -> None:
        self.node = node
        self.handler = handler
        self.local = address_of(node), PORT
        self.unsent: deque[bytes] = deque()
        self.is_held = False
        self.is_open = True
        self._network = network

    @property
    def peer(self) -> tuple[str, int]:
        return self.other.local

    def write(self, data: bytes) -> None:
        if self.is_open:
            self.unsent.append(data)
            self._network.soon(self._flow)

    def _flow(self) -> None:
        while self.unsent and not self.is_held:
            self.is_held = self._network.holds(self, self.unsent[0])
            if not self.is_held:
                self._pass_one()

    def _pass_one(self) -> None:
        data = self.unsent.popleft()
        if self.other.is_open and self._network.reaches(self.node, self.other.node):
            self.other.handler.received(data)

    def release(self) -> None:
        """Deliver what the reader has held, and what waits behind it."""
        self.is_held = False
        self._pass_one()
        self._flow()

    def abort(self) -> None:
        self._network.disconnect(self)

    def close(self) -> None:
        self._network.soon(self.abort)

    def queued(self) -> int:
        return 0

    def pause_reading(self) -> None:
        """Do nothing, because the playground's messages are small."""

    resume_reading = pause_reading


class Network:
    """Connects processes. Data arrives at once, unless its link is cut or the reader is to deliver it.

    Args:
        reaches: Whether two nodes run, and their link is not cut.
        accept: Returns the handler for a new connection to a node.
        holds: Gets a sender and its next data. If it returns True, that data waits for ``Socket.release``.
    """

    def __init__(
        self,
        reaches: Callable[[int, int], bool],
        accept: Callable[[int], Handler],
        holds: Callable[[Socket, bytes], bool] = lambda sender, data: False,
    ) -> None:
        self.reaches = reaches
        self.holds = holds
        self.processes: dict[int, Process] = {}
        self._accept = accept
        self._sockets: list[Socket] = []
        self._pending: deque[Callable[[], None]] = deque()

    def soon(self, callback: Callable[[], None]) -> None:
        self._pending.append(callback)

    def start(self, node: int, clock: Callable[[], int]) -> Environment:
        """Return the environment of a node's new process."""
        self.processes[node] = Process(self, node, clock)
        return cast(Environment, self.processes[node])

    def kill(self, node: int) -> None:
        """End a node's process, if it has one, and its connections."""
        self.processes.pop(node, None)
        for socket in [each for each in self._sockets if each.node == node]:
            self._shut(socket)

    def connect(self, node: int, server: int, handler: Handler) -> None:
        ends = Socket(self, server, self._accept(server)), Socket(self, node, handler)
        ends[0].other, ends[1].other = reversed(ends)
        self._sockets += ends
        for end in ends:
            end.handler.connected(cast(Connection, end))

    def _shut(self, socket: Socket) -> None:
        socket.is_open = False
        socket.unsent.clear()
        self._sockets.remove(socket)

    def disconnect(self, socket: Socket) -> None:
        """Close a connection at this end, and at the other one too if that can be reached."""
        for end in (socket, socket.other) if self.reaches(socket.node, socket.other.node) else (socket,):
            if end.is_open:
                self._shut(end)
                self.soon(partial(end.handler.closed, "closed"))

    def reset(self, is_broken: Callable[[int, int], bool]) -> None:
        """Close each end for whose node and remote node ``is_broken`` is true."""
        for socket in [each for each in self._sockets if is_broken(each.node, each.other.node)]:
            self.disconnect(socket)

    def settle(self) -> None:
        """Run until all processes wait for their clocks or for the reader."""
        while self._pending or any(process.fire() for process in self.processes.values()):
            if self._pending:
                self._pending.popleft()()


class Process:
    """The part of ``Environment`` that the cores use."""

    def __init__(self, network: Network, node: int, clock: Callable[[], int]) -> None:
        self.now = clock
        self.random = Random(node)
        self.secret = self.random.randbytes
        self.call_soon = network.soon
        self._network = network
        self._node = node
        self._timers: list[tuple[int, int, _Call]] = []
        self._order = count()

    def wall_ms(self) -> int:
        return self.now() // MILLISECOND

    def next_period(self, period: int, phase: int = 0) -> int:
        return next_multiple(self.now(), period)

    def call_at(self, when: int, callback: Callable[[], None]) -> Timer:
        heappush(self._timers, (when, next(self._order), call := _Call(callback)))
        return call

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        def attempt() -> None:
            if self._network.reaches(self._node, server := node_at(host)):
                self._network.connect(self._node, server, handler)
            else:
                self.call_at(self.now() + timeout, partial(handler.closed, "timed out"))

        self._network.soon(attempt)

    def deadline(self) -> int:
        """Return the time of the next timer. Each core always has one."""
        return self._timers[0][0]

    def fire(self) -> bool:
        """Make the next call if it is due, and return whether it was."""
        if self._timers[0][0] > self.now():
            return False
        if callback := heappop(self._timers)[2].callback:
            callback()
        return True
