"""Delivers the fuzzer's inputs to a port in waves (batches) of connections, with or without TLS.

An input is the data of one connection or one datagram. A member that wakes once per wave uses much less CPU time than
one that wakes for each input. A port gets its next wave only after it has consumed the last one. Kernel queues
therefore never overflow, which would lose inputs and cost a second each time.
"""

import contextlib
import socket
import ssl
import struct
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Sequence
from random import Random
from typing import NamedTuple

from tests.servers.faults.fuzz.frames import mutated

from quorate.runtime.net import unix_socket

WAVE = 24
"""The number of inputs per wave. Kafka's metrics port accepts 32 connections."""
SILENCE_MAX_S = 30.0
"""A port that is silent for longer counts as hung."""
OPEN_WAVES = 24
"""The number of waves that stay open at once. The oldest is closed first."""
_DISCONNECTED = (ConnectionResetError, BrokenPipeError, ssl.SSLEOFError, ssl.SSLZeroReturnError)
"""A refused connection is not among these errors, because a member keeps listening when its role changes."""
_BIND_ADDRESS_NO_PORT = 24
_QUESTION = b"\0\1\0\0\0\1\0\0\0\0\0\0\6consul\0\0\6\0\1"

Steps = Generator[None, None, bytes]
"""A generator that yields before it waits for the member, so that the rest of its wave can proceed."""


class Connection:
    """A connection. ``number`` is its position in the wave."""

    def __init__(self, sock: socket.socket, number: int) -> None:
        self.sock = sock
        self.number = number
        self._tls: ssl.SSLObject | None = None

    def encrypt(self, data: bytes) -> bytes:
        """Return the data as it goes over the wire, encrypted if the connection uses TLS."""
        if self._tls is None:
            return data
        self._tls.write(data)
        return self._outgoing.read()

    def exchange(self, data: bytes) -> Steps:
        """Send the data and return the next bytes from the member."""
        self.sock.sendall(self.encrypt(data))
        yield
        if self._tls is None:
            return self._receive()
        while True:
            try:
                return _require_data(self._tls.read(1 << 16))
            except ssl.SSLWantReadError:
                self._incoming.write(self._receive())

    def _receive(self) -> bytes:
        return _require_data(self.sock.recv(1 << 16))

    def handshake(self, context: ssl.SSLContext, flights: int = -1) -> Steps:
        """Run the TLS handshake. Stop after sending ``flights`` flights, and return the next flight unsent."""
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname="localhost")
        while True:
            with contextlib.suppress(ssl.SSLWantReadError):
                self._tls.do_handshake()
                return b"" if flights else self._outgoing.read()
            if flight := self._outgoing.read():
                if not flights:
                    return flight
                flights -= 1
                self.sock.sendall(flight)
                yield
            self._incoming.write(self._receive())


def _require_data(data: bytes) -> bytes:
    if not data:
        raise ConnectionResetError
    return data


Talk = Callable[[Random, Connection], Steps]
"""A function that runs the port's handshake, if it has one, and returns the input."""


class Target(NamedTuple):
    """A port of one member. ``address`` is the port number or the path of a Unix socket."""

    name: str
    address: int | str
    talk: Talk
    tls: Sequence[ssl.SSLContext] = ()
    kind: socket.SocketKind = socket.SOCK_STREAM

    def connect(self, number: int) -> socket.socket:
        if isinstance(self.address, str):
            return unix_socket.connect(self.address, SILENCE_MAX_S)
        sock = socket.socket(socket.AF_INET, self.kind)
        try:
            sock.settimeout(SILENCE_MAX_S)
            if self.tls:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self.name in ("zookeeper/election", "zookeeper/quorum"):
                # With more than 8 unknown peers from one address, the member would close the oldest without reading it.
                sock.setsockopt(socket.IPPROTO_IP, _BIND_ADDRESS_NO_PORT, 1)
                sock.bind((f"127.0.0.{1 + number // 4}", 0))
            sock.connect(("127.0.0.1", self.address))
        except OSError:
            sock.close()
            raise
        return sock


class Waves:
    """Sends waves. ``sent`` counts inputs by port name, without connections that closed before their input."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._open: dict[Target, list[socket.socket]] = {}
        self._in_progress: dict[Target, Iterator[bool]] = {}
        """The waves that are still in a handshake. Each advances one step per new wave, so it rarely has to wait."""
        self.sent: Counter[str] = Counter()

    def send(self, target: Target) -> None:
        if target in self._open:
            self._end(target)
        elif len(self._open) >= OPEN_WAVES:
            self._end(next(iter(self._open)))
        self._in_progress[target] = self._wave(target)
        self._in_progress = {each: wave for each, wave in self._in_progress.items() if next(wave, False)}

    def reaches(self, target: Target) -> bool:
        """Return whether this kind of port has received an input. If not, retry once: handshakes time out under
        load.
        """
        if not self.sent[target.name]:
            self.send(target)
            self._end(target)
        return bool(self.sent[target.name])

    def _wave(self, target: Target) -> Iterator[bool]:
        # Handshake lengths differ between runs, and must not affect the random numbers of later waves.
        random = Random(self._random.getrandbits(64))
        # A TLS handshake costs as much as ten inputs.
        size = WAVE // 8 if target.tls else WAVE
        socks = self._open[target] = [target.connect(number) for number in range(size)]
        running = {sock: _input(random, target, Connection(sock, number)) for number, sock in enumerate(socks)}
        while running := self._step(target, running):
            yield True
        # The member has consumed the wave once it responds on this last connection or closes it.
        socks.append(last := target.connect(size))
        with contextlib.suppress(OSError):
            if target.kind == socket.SOCK_DGRAM:
                last.send(_QUESTION)
            else:
                last.shutdown(socket.SHUT_WR)

    def _step(self, target: Target, running: dict[socket.socket, Steps]) -> dict[socket.socket, Steps]:
        """Advance each connection by one step, and return those that still wait for the member."""
        waiting, inputs = {}, {}
        for sock, steps in running.items():
            try:
                next(steps)
                waiting[sock] = steps
            except StopIteration as end:
                inputs[sock] = end.value
            except _DISCONNECTED:
                pass
        for sock, data in inputs.items():
            with contextlib.suppress(*_DISCONNECTED):
                sock.sendall(data)
                self.sent[target.name] += 1
        return waiting

    def _end(self, target: Target) -> None:
        for _ in self._in_progress.pop(target, ()):
            pass
        socks = self._open.pop(target)
        try:
            with contextlib.suppress(*_DISCONNECTED):
                socks[-1].recv(1)
        except TimeoutError:
            raise AssertionError(f"{target.name} at {target.address} is silent for {SILENCE_MAX_S:g} s") from None
        finally:
            for sock in socks:
                if self._random.random() < 0.2:
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                sock.close()

    def close(self) -> None:
        with contextlib.ExitStack() as ending:
            for target in self._open:
                ending.callback(self._end, target)


def _input(random: Random, target: Target, connection: Connection) -> Steps:
    """Return one input. With TLS, the mutation hits the handshake, the frames inside, or also the TLS records."""
    if target.tls:
        context = random.choice(target.tls)
        if random.random() < 0.35:
            return mutated(random, (yield from connection.handshake(context, random.choice((0, 0, 1)))))
        yield from connection.handshake(context)
    data = connection.encrypt((yield from target.talk(random, connection)))
    if target.tls and random.random() < 0.1:
        return mutated(random, data)
    return data[: random.randrange(len(data) + 1)] if random.random() < 0.1 else data
