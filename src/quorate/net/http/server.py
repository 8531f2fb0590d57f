"""A small HTTP/1.1 server (RFC 9112): what its connections share.

Everything a client can make us keep is bounded: the header section, the body, what it sends ahead while an answer is
pending, and the answers it does not read. A connection on which no whole request arrives in the idle time, or that
leaves its answers unread that long, is dropped. A ``backlog`` hears of what clients leave unread.

All connections share one budget for requests that are not handled yet. When it is used up, the oldest of them is refused. To stop
reading instead would let a few clients that never finish keep all others waiting.
"""

from quorate.net.http.connection import HttpConnection
from quorate.net.http.server_state import ServerState


class HttpServer(ServerState):
    """An HTTP server. ``environment.listen(host, port, HttpServer(environment, router).accept)`` starts serving."""

    __slots__ = ()

    def accept(self) -> HttpConnection:
        """Return the handler for a new connection."""
        return HttpConnection(self)
