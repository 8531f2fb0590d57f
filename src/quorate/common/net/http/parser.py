"""The h11-based parser for requests that ``fast_parser`` cannot handle: partial, chunked or malformed ones."""

from enum import Enum, auto

import h11

from quorate.common.environment import Connection
from quorate.common.net.http.fast_parser import target
from quorate.common.net.http.message import OversizeHandler, Request, Response, error_response

MAX_HEADER_BYTES = 16 << 10
_CHUNKS = 64
"""The number of body chunks that are parsed between two time slice checks."""


class Pause(Enum):
    """The reason why the parser has not returned a request yet."""

    MORE = auto()
    """More input is needed."""
    CHUNKS = auto()
    """Many chunks have been parsed, so the caller should check its time slice."""


class InvalidRequestError(Exception):
    """The request is rejected with ``response``, and the connection is closed.

    ``sending`` is True if the client is still sending the body.
    """

    def __init__(self, response: Response, *, sending: bool = False) -> None:
        super().__init__(response.status)
        self.response = response
        self.sending = sending


class RequestParser:
    """The parser of one connection.

    It rejects a body of more than ``max_body`` bytes unless ``on_oversize`` accepts it.
    """

    def __init__(self, connection: Connection, max_body: int, on_oversize: OversizeHandler | None) -> None:
        self._connection = connection
        self._max_body = max_body
        self._on_oversize = on_oversize
        self._h11 = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEADER_BYTES)
        self._request: h11.Request | None = None
        """The request that is being read or handled."""
        self._body = bytearray()
        self._chunks = 0

    def feed(self, data: bytes) -> None:
        self._h11.receive_data(data)

    @property
    def held(self) -> int:
        """The number of buffered bytes that have not been handled."""
        return len(self._body) + len(self._h11.trailing_data[0])

    @property
    def idle(self) -> bool:
        return self._h11.their_state is h11.IDLE and not self.held

    @property
    def head_only(self) -> bool:
        return self._request is not None and self._request.method == b"HEAD"

    @property
    def may_respond(self) -> bool:
        return self._h11.our_state in (h11.IDLE, h11.SEND_RESPONSE)

    def read(self) -> Request | Pause:
        """Parse the next request from the buffer. Raises InvalidRequestError."""
        while True:
            try:
                event = self._h11.next_event()
            except h11.RemoteProtocolError as error:
                raise InvalidRequestError(error_response(error.error_status_hint, str(error))) from None
            if isinstance(event, h11.Request):
                self._request = event
                self._chunks = 0
                self._check(event)
            elif isinstance(event, h11.Data):
                self._check_size(len(self._body) + len(event.data))
                self._body += event.data
                self._chunks += 1
                if not self._chunks % _CHUNKS:
                    return Pause.CHUNKS
            elif isinstance(event, h11.EndOfMessage):
                assert self._request is not None, "end of a body without a request"
                body, self._body = bytes(self._body), bytearray()
                return _decode(self._request, body, self._connection)
            else:
                return Pause.MORE

    def continue_response(self) -> bytes:
        """Return ``100 Continue`` if the client is waiting for it, otherwise ``b""``."""
        if not self._h11.they_are_waiting_for_100_continue:
            return b""
        return self._h11.send(h11.InformationalResponse(status_code=100, headers=[])) or b""

    def _check(self, request: h11.Request) -> None:
        """Reject other HTTP versions, and an oversized Content-Length before any of the body is sent."""
        if not request.http_version.startswith(b"1."):
            raise InvalidRequestError(error_response(505))
        for name, value in request.headers:
            if name == b"content-length":
                # A number with that many digits is not worth converting.
                self._check_size(int(value) if len(value) <= 18 else 10**18)

    def _check_size(self, size: int) -> None:
        """Reject a body of ``size`` bytes if the server does not accept it."""
        if size <= self._max_body:
            return
        assert self._request is not None, "body data without a request"
        rejection: Response | None = error_response(
            413, f"request body too large: expected at most {self._max_body} bytes"
        )
        if self._on_oversize is not None:
            rejection = self._on_oversize(_decode(self._request, b"", self._connection), size)
        if rejection is not None:
            raise InvalidRequestError(rejection, sending=not self._h11.they_are_waiting_for_100_continue)

    def response_sent(self, response: Response, body: bytes) -> bytes:
        """Report a response to h11. Return a ``Connection: close`` header if one must be added, otherwise ``b""``."""
        if self._request is None:
            return b""
        self._request = None
        parser = self._h11
        size = [] if response.bodiless else [("Content-Length", str(len(response.body)))]
        parser.send(h11.Response(status_code=response.status, headers=[*response.headers, *size]))
        if body:
            parser.send(h11.Data(data=body))
        parser.send(h11.EndOfMessage())
        has_header = any(name.lower() == "connection" for name, _ in response.headers)
        return b"Connection: close\r\n" if parser.our_state is h11.MUST_CLOSE and not has_header else b""

    def start_next_cycle(self) -> bool:
        """Prepare for the next request after a response. Return False if the connection must be closed."""
        if self._h11.our_state is h11.MUST_CLOSE:
            return False
        if self._h11.our_state is h11.DONE:
            self._h11.start_next_cycle()
        return True


def _decode(request: h11.Request, body: bytes, connection: Connection) -> Request:
    """Convert an h11 request. Raises InvalidRequestError if the target is not a UTF-8 path."""
    method = request.method.decode("ascii")
    if not request.target.startswith(b"/"):
        raise InvalidRequestError(error_response(400, "invalid request target: expected a path that begins with /"))
    headers: dict[str, str] = {}
    try:
        path, query = target(request.target)
    except ValueError:
        expected = "percent-encoded UTF-8 with at most 100 parameters"
        raise InvalidRequestError(error_response(400, f"invalid request target: expected {expected}")) from None
    for name, value in request.headers:
        key, text = name.decode("ascii"), value.decode("latin-1")
        headers[key] = f"{headers[key]}, {text}" if key in headers else text
    return Request(
        "GET" if method == "HEAD" else method, path, query, headers, body, connection.peer, connection.certificate
    )
