"""A small synchronous ZooKeeper client on a raw socket. It sends any bytes and returns frames in arrival order."""

import contextlib
import select
import socket
import struct
import time
from typing import NamedTuple

from quorate.common.jute import Reader, pack_buffer, pack_string
from quorate.servers.zookeeper.protocol.constants import NOTIFICATION_XID, PING_XID, Op

NO_PASSWORD = bytes(16)
PING_SECONDS = 1.0
STALL_SECONDS = 3.0
"""Seconds without a handshake response after which an Apache member is considered stalled (see ``_wake``)."""
APACHE_PORTS: set[int] = set()
"""The client ports of Apache members, maintained by ``ensembles``.

The client pings these members after a second without a response, as real clients do. Apache ZooKeeper 3.8.0 needs this:
its CommitProcessor can miss a pending read and then sleeps until the next request arrives. An ensemble of three Apache
members does so once in about 30,000 reads on two cores. Quorate members get no pings, so that a lost read fails the
test.
"""


class Frame(NamedTuple):
    """A response, or a notification (xid -1), as received."""

    xid: int
    zxid: int
    err: int
    body: bytes


class Handshake(NamedTuple):
    timeout: int
    session: int
    password: bytes
    size: int
    """The size of the response in bytes."""


class ServerClosedError(Exception):
    """The server closed the connection."""


class RawClient:
    """One client connection. Methods raise ServerClosedError on a disconnect and TimeoutError on a timeout."""

    def __init__(
        self,
        host: str,
        port: int,
        *,
        timeout_ms: int = 30_000,
        session: int = 0,
        password: bytes = NO_PASSWORD,
        last_zxid: int = 0,
        read_only: bool | None = False,
        timeout: float = 60.0,
    ) -> None:
        self._socket = socket.create_connection((host, port), timeout)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._buffer = b""
        self._needs_pings = port in APACHE_PORTS
        self._pings = 0
        """The number of outstanding internal pings, whose responses are hidden from the caller."""
        # A resumed session starts at a higher xid, so that the xids of one session do not repeat.
        self.xid = 10_000 if session else 0
        body = struct.pack(">iqiq", 0, last_zxid, timeout_ms, session) + pack_buffer(password)
        if read_only is not None:
            body += b"\1" if read_only else b"\0"
        self.send_bytes(pack_buffer(body))
        try:
            may_stall = self._needs_pings and not session and timeout > STALL_SECONDS
            if may_stall and not select.select([self._socket], [], [], STALL_SECONDS)[0]:
                _wake(host, port, timeout)
            response = self.read_bytes()
        except BaseException:
            self._socket.close()
            raise
        reader = Reader(response)
        reader.int32()
        self.handshake = Handshake(reader.int32(), reader.int64(), reader.buffer() or b"", len(response))
        self.read_only = bool(reader.remaining()) and reader.boolean()
        """Whether the server said that it is in read-only mode."""

    def __enter__(self) -> RawClient:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def set_timeout(self, seconds: float) -> None:
        """Set the socket timeout for all further calls."""
        self._socket.settimeout(seconds)

    def close(self) -> None:
        """Close the socket without closing the session."""
        self._socket.close()

    def send_bytes(self, data: bytes) -> None:
        try:
            self._socket.sendall(data)
        except OSError as error:
            raise ServerClosedError(str(error)) from None

    def send(self, op: int, body: bytes = b"", xid: int | None = None) -> int:
        """Send a request and return its xid."""
        if xid is None:
            self.xid += 1
            xid = self.xid
        self.send_bytes(pack_buffer(struct.pack(">ii", xid, op) + body))
        return xid

    def read_bytes(self) -> bytes:
        """Return the next frame without its length prefix."""
        size = struct.unpack(">i", self._take(4))[0]
        return self._take(size)

    def _take(self, size: int) -> bytes:
        while len(self._buffer) < size:
            try:
                data = self._socket.recv(65536)
            except TimeoutError:
                raise
            except OSError as error:
                raise ServerClosedError(str(error)) from None
            if not data:
                raise ServerClosedError("end of stream")
            self._buffer += data
        data, self._buffer = self._buffer[:size], self._buffer[size:]
        return data

    def read(self) -> Frame:
        while True:
            frame = self.read_bytes()
            xid, zxid, err = struct.unpack_from(">iqi", frame)
            if xid != PING_XID or not self._pings:
                return Frame(xid, zxid, err, frame[16:])
            self._pings -= 1

    def read_until(self, xid: int) -> list[Frame]:
        """Return the frames up to and including the response to ``xid``."""
        frames = []
        timeout = self._socket.gettimeout()
        deadline = None if timeout is None else time.monotonic() + timeout
        while True:
            self._await(deadline)
            frames.append(self.read())
            if frames[-1].xid == xid:
                return frames

    def _await(self, deadline: float | None) -> None:
        """Ping an Apache member until data is readable or the deadline passes."""
        while self._needs_pings and not self._buffer:
            left = PING_SECONDS if deadline is None else min(PING_SECONDS, deadline - time.monotonic())
            if left <= 0 or select.select([self._socket], [], [], left)[0]:
                return
            self._pings += 1
            self.send_bytes(pack_buffer(struct.pack(">ii", PING_XID, Op.PING)))

    def call(self, op: int, body: bytes = b"", xid: int | None = None) -> list[Frame]:
        """Send a request and return the notifications that precede its response, followed by the response."""
        return self.read_until(self.send(op, body, xid))

    def ping(self) -> list[Frame]:
        """Send a ping and return all frames up to and including its response."""
        return self.call(Op.PING, xid=PING_XID)


def _wake(host: str, port: int, seconds: float) -> None:
    """Open and close another session, which wakes the CommitProcessor of Apache ZooKeeper 3.8.0.

    The processor can miss the commit of a new session, as it can miss a read (see ``APACHE_PORTS``), and a client
    cannot ping before its handshake completes.
    """
    handshake = struct.pack(">iqiq", 0, 0, 30_000, 0) + pack_buffer(NO_PASSWORD) + b"\0"
    with contextlib.suppress(OSError), socket.create_connection((host, port), seconds) as other:
        other.sendall(pack_buffer(handshake) + pack_buffer(struct.pack(">ii", 1, Op.CLOSE_SESSION)))
        while other.recv(65536):
            pass


def is_event(frame: Frame) -> bool:
    return frame.xid == NOTIFICATION_XID


def pack_acl(entries: list[tuple[int, str, str]]) -> bytes:
    parts = [struct.pack(">i", len(entries))]
    for perms, scheme, id_ in entries:
        parts += (struct.pack(">i", perms), pack_string(scheme), pack_string(id_))
    return b"".join(parts)


OPEN = [(31, "world", "anyone")]


def create_body(
    path: str, data: bytes | None = b"", acl: list[tuple[int, str, str]] | None = None, flags: int = 0
) -> bytes:
    return pack_string(path) + pack_buffer(data) + pack_acl(OPEN if acl is None else acl) + struct.pack(">i", flags)


def path_version_body(path: str, version: int = -1) -> bytes:
    return pack_string(path) + struct.pack(">i", version)


def set_body(path: str, data: bytes | None, version: int = -1) -> bytes:
    return pack_string(path) + pack_buffer(data) + struct.pack(">i", version)


def path_watch_body(path: str, watch: bool = False) -> bytes:
    return pack_string(path) + (b"\1" if watch else b"\0")


def strings_body(strings: list[str]) -> bytes:
    return struct.pack(">i", len(strings)) + b"".join(map(pack_string, strings))


def multi_body(parts: list[tuple[int, bytes]]) -> bytes:
    out = [struct.pack(">i?i", op, False, -1) + body for op, body in parts]
    return b"".join(out) + struct.pack(">i?i", -1, True, -1)
