"""How the fuzzer's inputs reach a port: in waves of connections, plain or by TLS.

An input is what one connection says, or one datagram. A member that wakes once for a wave needs much less CPU time than one that wakes for each input.
A port gets its next wave only when it has taken the last one. So no queue of the kernel overflows, which would lose inputs and cost a second each time.
"""

import contextlib
import socket
import ssl
import struct
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Sequence
from random import Random
from typing import NamedTuple

from tests.faults.fuzz.frames import mutated
from tests.faults.fuzz.recording import PATIENCE

from quorate.runtime.net import unix_socket

WAVE = 24
"""Inputs. Kafka's port for metrics takes 32 connections."""
HELD = 24
"""Waves that are open at the same time; the oldest is hung up on."""
_HUNG_UP = (ConnectionResetError, BrokenPipeError, ssl.SSLEOFError, ssl.SSLZeroReturnError)
"""A refused connection is an error: a member that changes its role listens on."""
_BIND_ADDRESS_NO_PORT = 24
_QUESTION = b"\0\1\0\0\0\1\0\0\0\0\0\0\6consul\0\0\6\0\1"

Steps = Generator[None, None, bytes]
"""Yields before it waits for the member, so that the rest of its wave goes on."""


class Line:
    """A connection. ``number``: its place in the wave."""

    def __init__(self, sock: socket.socket, number: int) -> None:
        self.sock = sock
        self.number = number
        self._tls: ssl.SSLObject | None = None

    def sealed(self, data: bytes) -> bytes:
        """As it goes over the wire."""
        if self._tls is None:
            return data
        self._tls.write(data)
        return self._outgoing.read()

    def ask(self, data: bytes) -> Steps:
        """Gives the next bytes that the member says."""
        self.sock.sendall(self.sealed(data))
        yield
        if self._tls is None:
            return self._receive()
        while True:
            try:
                return _some(self._tls.read(1 << 16))
            except ssl.SSLWantReadError:
                self._incoming.write(self._receive())

    def _receive(self) -> bytes:
        return _some(self.sock.recv(1 << 16))

    def shake_hands(self, context: ssl.SSLContext, flights: int = -1) -> Steps:
        """Stops when it has sent so many ``flights``, and gives the next one."""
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


def _some(data: bytes) -> bytes:
    if not data:
        raise ConnectionResetError
    return data


Talk = Callable[[Random, Line], Steps]
"""Greets, where a port wants that, and gives the input."""


class Target(NamedTuple):
    """A port of one member. ``address``: its number, or the path of a unix socket."""

    name: str
    address: int | str
    talk: Talk
    tls: Sequence[ssl.SSLContext] = ()
    kind: socket.SocketKind = socket.SOCK_STREAM

    def connect(self, number: int) -> socket.socket:
        if isinstance(self.address, str):
            return unix_socket.connect(self.address, PATIENCE)
        sock = socket.socket(socket.AF_INET, self.kind)
        try:
            sock.settimeout(PATIENCE)
            if self.tls:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self.name in ("zookeeper/election", "zookeeper/quorum"):
                # of more than 8 strangers from one address, the oldest would be hung up on unread
                sock.setsockopt(socket.IPPROTO_IP, _BIND_ADDRESS_NO_PORT, 1)
                sock.bind((f"127.0.0.{1 + number // 4}", 0))
            sock.connect(("127.0.0.1", self.address))
        except OSError:
            sock.close()
            raise
        return sock


class Waves:
    """``sent``: inputs by the name of their port. A connection that was lost before its input does not count."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._open: dict[Target, list[socket.socket]] = {}
        self._going: dict[Target, Iterator[bool]] = {}
        """Waves that still greet. Each takes one step for each new wave, so their answers are seldom waited for."""
        self.sent: Counter[str] = Counter()

    def send(self, target: Target) -> None:
        if target in self._open:
            self._end(target)
        elif len(self._open) >= HELD:
            self._end(next(iter(self._open)))
        self._going[target] = self._wave(target)
        self._going = {each: wave for each, wave in self._going.items() if next(wave, False)}

    def reaches(self, target: Target) -> bool:
        """Whether this kind of port has got an input. Tries once more if not: on a busy machine, greetings time out."""
        if not self.sent[target.name]:
            self.send(target)
            self._end(target)
        return bool(self.sent[target.name])

    def _wave(self, target: Target) -> Iterator[bool]:
        # the lengths in a handshake differ from run to run: they must not change the later waves
        random = Random(self._random.getrandbits(64))
        # a handshake costs as much as ten inputs
        size = WAVE // 8 if target.tls else WAVE
        socks = self._open[target] = [target.connect(number) for number in range(size)]
        running = {sock: _input(random, target, Line(sock, number)) for number, sock in enumerate(socks)}
        while running := self._step(target, running):
            yield True
        # the member has come to the end of the wave when it answers this one, or hangs up on it
        socks.append(last := target.connect(size))
        with contextlib.suppress(OSError):
            if target.kind == socket.SOCK_DGRAM:
                last.send(_QUESTION)
            else:
                last.shutdown(socket.SHUT_WR)

    def _step(self, target: Target, running: dict[socket.socket, Steps]) -> dict[socket.socket, Steps]:
        """Gives the connections that wait for the member."""
        waiting, inputs = {}, {}
        for sock, steps in running.items():
            try:
                next(steps)
                waiting[sock] = steps
            except StopIteration as end:
                inputs[sock] = end.value
            except _HUNG_UP:
                pass
        for sock, data in inputs.items():
            with contextlib.suppress(*_HUNG_UP):
                sock.sendall(data)
                self.sent[target.name] += 1
        return waiting

    def _end(self, target: Target) -> None:
        for _ in self._going.pop(target, ()):
            pass
        socks = self._open.pop(target)
        try:
            with contextlib.suppress(*_HUNG_UP):
                socks[-1].recv(1)
        except TimeoutError:
            raise AssertionError(f"{target.name} at {target.address} is silent for {PATIENCE:g} s") from None
        finally:
            for sock in socks:
                if self._random.random() < 0.2:
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                sock.close()

    def close(self) -> None:
        with contextlib.ExitStack() as ending:
            for target in self._open:
                ending.callback(self._end, target)


def _input(random: Random, target: Target, line: Line) -> Steps:
    """With TLS, the damage is in the handshake, in the frames inside, or also in the records around them."""
    if target.tls:
        context = random.choice(target.tls)
        if random.random() < 0.35:
            return mutated(random, (yield from line.shake_hands(context, random.choice((0, 0, 1)))))
        yield from line.shake_hands(context)
    data = line.sealed((yield from target.talk(random, line)))
    if target.tls and random.random() < 0.1:
        return mutated(random, data)
    return data[: random.randrange(len(data) + 1)] if random.random() < 0.1 else data
