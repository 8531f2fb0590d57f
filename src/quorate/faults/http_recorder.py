"""An HTTP service that records its calls.

It stands in for a payment provider, a webhook or any other outside service.
"""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

import h11

from quorate.faults import NO_OP_PATH
from quorate.faults.forwarder import Address
from quorate.faults.protocols.http import SAFE_METHODS

_BODY_MAX: Final = 64 << 20
_READ_BYTES: Final = 64 << 10
_HOP_BY_HOP: Final = (b"connection", b"content-length", b"expect", b"keep-alive", b"transfer-encoding", b"upgrade")
_Headers = Sequence[tuple[bytes, bytes]]


class HttpCall(NamedTuple):
    """A request that has reached the service."""

    method: str
    """The method, such as ``POST``."""
    path: str
    """The path with its query."""
    idempotency_key: str
    """The value of the header whose name ends with ``Idempotency-Key``, or ""."""
    body: bytes
    """The body of the request."""
    status: int
    """The status of the service's response. If a fault was injected, the client may not have received it."""

    @property
    def write(self) -> bool:
        """Whether its method may change something."""
        return self.method not in SAFE_METHODS


class HttpResponse(NamedTuple):
    """A response that the service gives. Its content type is JSON, unless ``headers`` has another."""

    status: int = 200
    body: bytes = b"{}"
    headers: Mapping[str, str] = {}


class _Reply(NamedTuple):
    status: int
    headers: _Headers
    body: bytes


class HttpRecorder:
    """An HTTP server on loopback that records its calls.

    A call gets the response that was set with ``respond``. If there is none, the call is forwarded to the server at
    ``fake``. Without such a server, the response is ``{}``.
    """

    def __init__(self, fake: Address | None = None) -> None:
        self.calls: list[HttpCall] = []
        """The recorded calls. Each call is added before its response is sent."""
        self._fake = fake
        self._replies: list[tuple[str, str, _Reply]] = []
        self._server: asyncio.Server | None = None
        self._writers: set[asyncio.StreamWriter] = set()

    def respond(self, method: str, path: str, response: HttpResponse) -> None:
        """Set the response for the calls that match two shell patterns. The latest setting that matches applies."""
        self._replies.append((method.upper(), path, _reply(response)))

    async def start(self) -> Address:
        """Listen on a free port, and return the address."""
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        host, port = self._server.sockets[0].getsockname()
        return host, port

    def close(self) -> None:
        """Stop listening, and end all connections."""
        if self._server is not None:
            self._server.close()
        for writer in self._writers:
            writer.transport.abort()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client = _Peer(h11.Connection(h11.SERVER), reader, writer)
        self._writers.add(writer)
        with closing(writer), suppress(OSError, h11.ProtocolError):
            while True:
                request, body = await client.receive()
                assert isinstance(request, h11.Request)
                reply = await self._call(request, body)
                content = b"" if reply.status in (204, 304) else reply.body
                head = h11.Response(status_code=reply.status, headers=_framed(reply.headers, content))
                await client.send(head, b"" if request.method == b"HEAD" else content)
                client.parser.start_next_cycle()  # This raises if the connection cannot be used again.
        self._writers.discard(writer)

    async def _call(self, request: h11.Request, body: bytes) -> _Reply:
        if request.target == NO_OP_PATH:
            return _reply(HttpResponse(404))
        method, target = request.method.decode(), request.target.decode()
        reply = self._set_reply(method, target.partition("?")[0])
        if reply is None:
            reply = _reply(HttpResponse()) if self._fake is None else await _forward(self._fake, request, body)
        key = next((value for name, value in request.headers if name.endswith(b"idempotency-key")), b"")
        self.calls.append(HttpCall(method, target, key.decode("latin-1"), body, reply.status))
        return reply

    def _set_reply(self, method: str, path: str) -> _Reply | None:
        for methods, paths, reply in reversed(self._replies):
            if fnmatchcase(method, methods) and fnmatchcase(path, paths):
                return reply
        return None


class _Peer(NamedTuple):
    """A connection that exchanges whole messages. Its methods raise OSError and ``h11.ProtocolError``."""

    parser: h11.Connection
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def receive(self) -> tuple[h11.Request | h11.Response, bytes]:
        body = bytearray()
        while len(body) <= _BODY_MAX:
            event = self.parser.next_event()
            if event is h11.NEED_DATA:
                if self.parser.they_are_waiting_for_100_continue:
                    self.writer.write(self.parser.send(h11.InformationalResponse(status_code=100, headers=[])))
                self.parser.receive_data(await self.reader.read(_READ_BYTES))
            elif isinstance(event, h11.Request | h11.Response):
                head = event
            elif isinstance(event, h11.Data):
                body += event.data
            elif isinstance(event, h11.EndOfMessage):
                return head, bytes(body)
            elif not isinstance(event, h11.InformationalResponse):
                raise ConnectionError("the connection was closed")
        raise ConnectionError(f"a body has more than {_BODY_MAX} bytes")

    async def send(self, head: h11.Request | h11.Response, body: bytes) -> None:
        events = head, h11.Data(body), h11.EndOfMessage()
        self.writer.write(b"".join(self.parser.send(event) or b"" for event in events))
        await self.writer.drain()


async def _forward(fake: Address, request: h11.Request, body: bytes) -> _Reply:
    try:
        server = _Peer(h11.Connection(h11.CLIENT), *await asyncio.open_connection(*fake))
        with closing(server.writer):
            headers = _framed(request.headers, body)
            await server.send(h11.Request(method=request.method, target=request.target, headers=headers), body)
            response, content = await server.receive()
    except (OSError, h11.ProtocolError) as error:
        return _Reply(502, [], f"the fake service at {fake[0]}:{fake[1]} has not responded: {error}".encode())
    assert isinstance(response, h11.Response)
    return _Reply(response.status_code, response.headers, content)


def _reply(response: HttpResponse) -> _Reply:
    headers = {name.lower().encode(): value.encode() for name, value in response.headers.items()}
    headers.setdefault(b"content-type", b"application/json")
    return _Reply(response.status, list(headers.items()), response.body)


def _framed(headers: _Headers, body: bytes) -> list[tuple[bytes, bytes]]:
    """Return the headers for sending a whole body on another connection."""
    kept = [(name, value) for name, value in headers if name not in _HOP_BY_HOP]
    return [*kept, (b"content-length", b"%d" % len(body))]
