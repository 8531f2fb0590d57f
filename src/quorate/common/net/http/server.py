"""A small HTTP/1.1 server (RFC 9112).

All memory that a client can occupy is bounded: the headers, the body, pipelined requests and unread responses. A
connection is dropped if it sends no complete request, or reads none of its responses, within the idle timeout. Unread
responses are reported to a ``Backlog``.

All connections share one budget for unhandled requests. When it is used up, the oldest request is rejected. Pausing
reads instead would let a few clients that never finish their requests block all others.
"""

from quorate.common.net.http.connection import HttpConnection
from quorate.common.net.http.server_state import ServerState


class HttpServer(ServerState):
    """An HTTP server. ``environment.listen(host, port, HttpServer(environment, router).accept)`` starts serving."""

    def accept(self) -> HttpConnection:
        """Return the handler for a new connection."""
        return HttpConnection(self)
