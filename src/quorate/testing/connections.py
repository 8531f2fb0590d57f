"""Finds the connections that this process holds to a cluster, whichever library opened them."""

import contextlib
import os
import socket
import stat


def peer_ports() -> set[int]:
    """Return the remote port of every TCP connection of this process."""
    ports = set()
    for name in os.listdir("/dev/fd"):
        descriptor = int(name)
        # Another thread may close the descriptor at any time.
        with contextlib.suppress(OSError):
            if stat.S_ISSOCK(os.fstat(descriptor).st_mode):
                ports.add(_peer_port(descriptor))
    return ports - {0}


def _peer_port(descriptor: int) -> int:
    """Return the remote port, or 0 for a unix socket. Raises OSError if the socket is not connected."""
    blocking = os.get_blocking(descriptor)
    borrowed = socket.socket(fileno=descriptor)
    try:
        if blocking and socket.getdefaulttimeout() is not None:
            # Restore blocking mode. Creating ``borrowed`` applied the default timeout, which made the descriptor
            # non-blocking for its owner too.
            os.set_blocking(descriptor, True)
        peer = borrowed.getpeername()
    finally:
        borrowed.detach()
    return int(peer[1]) if isinstance(peer, tuple) else 0
