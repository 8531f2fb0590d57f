"""Converts the socket addresses in the memory of a process whose system call is trapped. See sockaddr(3type)."""

import socket
import struct
import sys
from typing import Final

from quorate.explore.network.seccomp import SystemCall
from quorate.faults.forwarder import Address

MAPPED: Final = "::ffff:"
"""The prefix with which an IPv6 socket uses an IPv4 address."""
_SIZE_MAX: Final = 128


def read_address(call: SystemCall, pointer: int, size: int) -> Address | bytes | None:
    """Return a host and a port, or the name of a Unix socket. The result is None for other families."""
    data = call.read(pointer, min(size & 0xFFFFFFFF, _SIZE_MAX))
    family = int.from_bytes(data[:2], sys.byteorder)
    if family == socket.AF_UNIX:
        is_abstract = data[2:3] == b"\0"
        return data[2:] if is_abstract else data[2:].partition(b"\0")[0]
    if family in (socket.AF_INET, socket.AF_INET6):
        port, host = struct.unpack_from(">2xH4s" if family == socket.AF_INET else ">2xH4x16s", data)
        return socket.inet_ntop(family, host).removeprefix(MAPPED), port
    return None


def encode(family: int, address: Address) -> bytes:
    """Return an address as a socket of this family reports it."""
    host, port = address
    start = struct.pack("=H", family) + struct.pack(">H", port)
    if family == socket.AF_INET:
        return start + socket.inet_pton(family, host) + bytes(8)
    return start + bytes(4) + socket.inet_pton(family, host if ":" in host else MAPPED + host) + bytes(4)


def write_address(call: SystemCall, pointer: int, size_pointer: int, encoded: bytes) -> None:
    """Return an address to the caller, as getsockname(2) does."""
    (room,) = struct.unpack("=I", call.read(size_pointer, 4))
    call.write(pointer, encoded[:room])
    call.write(size_pointer, struct.pack("=I", len(encoded)))
