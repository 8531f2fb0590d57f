"""Sends and receives on behalf of a process's UDP socket.

Without root, the search cannot listen on port 53. A resolver accepts a response only from the address that it has
asked, so the search must replace the addresses in both directions.
"""

import errno
import os
import socket
import struct
from typing import Final, NamedTuple

from quorate.explore.network.seccomp import SystemCall, refusal
from quorate.explore.network.socket_addresses import write_address

_HEADER: Final = struct.Struct("=QI4xQQ")
"""The start of ``struct msghdr``: the address, its size, the buffers and their count."""
_ADDRESS_SIZE_AT, _CONTROL_SIZE_AT, _LENGTH_AT = 8, 40, 56
"""The offsets of msg_namelen, of msg_controllen with msg_flags after it, and of msg_len in ``struct mmsghdr``."""
_BUFFER: Final = struct.Struct("=QQ")
_BUFFERS_MAX: Final = 1024
_DATAGRAM_MAX: Final = 1 << 16


class Message(NamedTuple):
    """The arguments of a call that sends or receives one datagram. Of several, only the first is transferred."""

    buffers: list[tuple[int, int]]
    address: int
    address_size: int
    """The size of the address when sending, and a pointer to that size when receiving."""
    flags: int
    header: int = 0
    """The pointer to ``struct msghdr``, if the call has one."""
    is_batch: bool = False

    @classmethod
    def of(cls, call: SystemCall, name: str) -> Message:
        if name in ("sendto", "recvfrom"):
            _, buffer, size, flags, address, address_size = call.arguments
            return cls([(buffer, size)], address, address_size, flags)
        header, is_batch = call.arguments[1], name.endswith("mmsg")
        address, address_size, array, count = _HEADER.unpack(call.read(header, _HEADER.size))
        buffers = list(_BUFFER.iter_unpack(call.read(array, min(count, _BUFFERS_MAX) * _BUFFER.size)))
        address_size = address_size if name.startswith("send") else header + _ADDRESS_SIZE_AT
        return cls(buffers, address, address_size, call.arguments[3 if is_batch else 2], header, is_batch)

    def send(self, call: SystemCall, sender: socket.socket, destination: tuple[str, int]) -> int:
        data = b"".join(call.read(buffer, min(size, _DATAGRAM_MAX)) for buffer, size in self.buffers)
        return self._result(call, sender.sendto(data, socket.MSG_DONTWAIT, destination))

    def receive(self, call: SystemCall, receiver: socket.socket, source: bytes) -> int | None:
        """Receive a datagram that seems to come from ``source``. Return None if the caller must wait for one."""
        room = min(sum(size for _, size in self.buffers), _DATAGRAM_MAX)
        try:
            data, _, flags, _ = receiver.recvmsg(room, 0, self.flags & socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except BlockingIOError:
            if os.get_blocking(receiver.fileno()) and not self.flags & socket.MSG_DONTWAIT:
                return None
            raise refusal(errno.EAGAIN) from None
        rest = data
        for buffer, size in self.buffers:
            call.write(buffer, rest[:size])
            rest = rest[size:]
        if self.address:
            write_address(call, self.address, self.address_size, source)
        if self.header:
            call.write(self.header + _CONTROL_SIZE_AT, struct.pack("=Qi", 0, flags))
        return self._result(call, len(data))

    def _result(self, call: SystemCall, length: int) -> int:
        if not self.is_batch:
            return length
        call.write(self.header + _LENGTH_AT, struct.pack("=I", length))
        return 1
