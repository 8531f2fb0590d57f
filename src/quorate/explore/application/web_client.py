"""Sends a recorded HTTP request to a web app."""

import asyncio
import re
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import closing, suppress
from typing import Final, NamedTuple

import h11

from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.network.networks import HOST, Endpoint

Headers = Sequence[tuple[bytes, bytes]]

READ_BYTES: Final = 64 << 10
HEAD_MAX: Final = 1 << 20
"""The maximum size of the headers. It is large because a browser sends the cookies of all programs on this host."""
_FRAMING: Final = (
    b"connection",
    b"content-length",
    b"expect",
    b"keep-alive",
    b"transfer-encoding",
    b"upgrade",
    b"http2-settings",
)
_LOCAL_PORT: Final = re.compile(rb"(127\.0\.0\.1(?::|%3[Aa]))(\d+)")


class WebRequest(NamedTuple):
    """A request as its client has sent it."""

    app: str
    method: str
    target: bytes
    headers: Headers
    body: bytes

    def header(self, name: bytes) -> bytes:
        """Return the value of a header, whose name is given in lower case. It is empty if the header is absent."""
        return next((value for found, value in self.headers if found.lower() == name), b"")

    def for_replay(self, ports: Mapping[int, int]) -> WebRequest:
        """Return a copy with another runner's ports. It asks for an uncompressed response, which can be compared."""
        headers = [(name, relocate(value, ports)) for name, value in self.headers if name.lower() != b"accept-encoding"]
        return self._replace(target=relocate(self.target, ports), headers=headers, body=relocate(self.body, ports))


def relocate(data: bytes, ports: Mapping[int, int]) -> bytes:
    """Replace the local ports in some text, because each runner has its own ``$WEB`` and ``$HTTP_URL``."""
    return _LOCAL_PORT.sub(lambda found: b"%s%d" % (found[1], ports.get(int(found[2]), int(found[2]))), data)


async def response_to(request: WebRequest, app: Endpoint) -> AsyncIterator[h11.Response | h11.Data]:
    """Send a request on a new connection, and yield its response in pieces. Raises OSError or h11.ProtocolError."""
    headers = [(name, value) for name, value in request.headers if name.lower() not in _FRAMING]
    if request.body or request.header(b"content-length"):
        headers.append((b"Content-Length", b"%d" % len(request.body)))
    if not request.header(b"host"):  # A request in HTTP/1.0 may have no Host header.
        headers.append((b"Host", HOST.encode()))
    parser = h11.Connection(h11.CLIENT, HEAD_MAX)
    reader, writer = await asyncio.open_connection(sock=await app.connect())
    with closing(writer):
        head = h11.Request(method=request.method, target=request.target, headers=headers)
        writer.write(parser.send(head) + parser.send(h11.Data(request.body)))
        while not isinstance(event := parser.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                parser.receive_data(await reader.read(READ_BYTES))
            elif isinstance(event, h11.Response | h11.Data):
                yield event


async def send(request: WebRequest, app: Endpoint) -> WebExchange:
    """Return a request with its response. If the app does not respond, the status is 502."""
    exchange = WebExchange(request.method, request.target)
    with suppress(OSError, h11.ProtocolError):
        async for event in response_to(request, app):
            exchange.add(event)
    return exchange
