"""The reverse proxy behind ``$WEB``. It tells the search when an HTTP request is open, and what the response was.

The proxy parses the bytes but relays them unchanged, so protocols other than HTTP/1 work too. A connection with such a
protocol counts as one open request without a response.
"""

import hashlib
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final
from weakref import WeakValueDictionary

import h11

from quorate.common.environment import Handler, Listener
from quorate.explore.common import payloads
from quorate.explore.common.data import DataEntry, EntryKind
from quorate.explore.network.networks import HOST, Endpoint, Network
from quorate.faults.forwarder import Address, Forwarder, Rewriter
from quorate.faults.protocols.http import SAFE_METHODS

_BODY_MAX: Final = 4 << 20
"""The number of bytes of a body that are compared."""
_responses: Final[WeakValueDictionary[object, DataEntry]] = WeakValueDictionary()
"""Makes equal responses one object. A large body is then parsed once, and comparing it takes no time."""


@dataclass
class WebExchange:
    """A request of an action, and as much of its response as has arrived."""

    method: str
    target: bytes
    status: int = 502
    """The response's status. It stays 502, as with a real reverse proxy, if the app closes without responding."""
    location: bytes = b""
    body: bytearray = field(default_factory=bytearray)

    def add(self, event: object) -> None:
        """Note an event of the response's parser."""
        if isinstance(event, h11.Response):
            self.status = event.status_code
            self.location = dict(event.headers).get(b"location", b"")
        elif isinstance(event, h11.Data):
            self.body += event.data[: _BODY_MAX - len(self.body)]


def decisive_response(action: str, exchanges: list[WebExchange]) -> DataEntry | None:
    """Return the one response by which an action is judged, or None if it sent no request.

    This is the last server error, or else the response to the last write, or else the last response. Only one is
    compared because another action may legitimately run between two requests of this action. The responses would then
    not all match the same serial run.
    """
    if not exchanges:
        return None
    writes = [exchange for exchange in exchanges if exchange.method not in SAFE_METHODS]
    last_attempts = {(exchange.method, exchange.target): exchange for exchange in exchanges}
    errors = [exchange for exchange in last_attempts.values() if exchange.status >= 500]
    exchange = (errors or writes or exchanges)[-1]
    key = action, exchange.status, exchange.location, hashlib.sha256(exchange.body).digest()
    return _responses.get(key) or _responses.setdefault(key, _parsed(action, exchange))


def _parsed(action: str, exchange: WebExchange) -> DataEntry:
    fields = {"status": str(exchange.status)}
    if exchange.location:
        fields["location"] = payloads.text(exchange.location)
    if exchange.body:
        fields |= payloads.fields("body", bytes(exchange.body))
    return DataEntry(EntryKind.RESPONSE, f"response to {action}", fields)


class ReverseProxy:
    """The ports through which one caller reaches the web apps."""

    def __init__(self) -> None:
        self.exchanges: list[WebExchange] = []
        self._listeners: list[Listener] = []
        self._relays: set[_Relay] = set()

    @property
    def has_open_request(self) -> bool:
        return any(relay.reader.has_open_request for relay in self._relays)

    @property
    def awaits_response(self) -> bool:
        """Like ``has_open_request``, but an unused connection or another protocol than HTTP/1 does not count."""
        return any(relay.reader.awaits_response for relay in self._relays)

    def listen(self, network: Network, app: Callable[[], Endpoint], address: Address = (HOST, 0)) -> Address:
        """Listen in a network, and relay each connection to the endpoint that ``app`` returns at that time."""

        def accept() -> Handler:
            relay = _Relay(app().attach, _Reader(self.exchanges), self._relays.discard)
            self._relays.add(relay)
            return relay

        self._listeners.append(network.listen(*address, accept))
        return self._listeners[-1].address

    def disconnect_clients(self) -> None:
        """Close the clients' connections. Those with an open request stay open towards the app until ``finish``."""
        for relay in list(self._relays):
            relay.disconnect_client()

    def finish(self) -> None:
        for relay in list(self._relays):
            relay.finish()

    def close(self) -> None:
        for listener in self._listeners:
            listener.close()
        for relay in list(self._relays):
            relay.abort()


class _Reader(Rewriter):
    """Parses both directions of one connection. Each message gets a new parser, which also handles pipelining."""

    def __init__(self, exchanges: list[WebExchange]) -> None:
        self._exchanges = exchanges
        self._awaited: deque[WebExchange] = deque()
        self._requests = h11.Connection(h11.SERVER)
        self._responses: h11.Connection | None = None
        self._is_http: bool | None = None

    @property
    def has_open_request(self) -> bool:
        return not self._is_http or bool(self._awaited)

    @property
    def awaits_response(self) -> bool:
        return bool(self._is_http and self._awaited)

    def request(self, data: bytes) -> bytes:
        return self._follow(self._read_requests, data)

    def response(self, data: bytes) -> bytes:
        return self._follow(self._read_responses, data)

    def _follow(self, read: Callable[[bytes], None], data: bytes) -> bytes:
        if self._is_http is not False:
            try:
                read(data)
            except h11.ProtocolError:  # This includes an upgrade to another protocol.
                self._is_http = False
                for exchange in self._awaited:
                    exchange.status = 101
        return data

    def _read_requests(self, data: bytes) -> None:
        self._requests.receive_data(data)
        while (event := self._requests.next_event()) is not h11.NEED_DATA:
            if isinstance(event, h11.Request):
                self._is_http = event.http_version.startswith(b"1")
                if not self._is_http:
                    return
                self._awaited.append(WebExchange(event.method.decode(), event.target))
                self._exchanges.append(self._awaited[-1])
            elif isinstance(event, h11.EndOfMessage):
                rest, self._requests = self._requests.trailing_data[0], h11.Connection(h11.SERVER)
                if rest:
                    self._requests.receive_data(rest)

    def _read_responses(self, data: bytes) -> None:
        while data and self._awaited:
            exchange = self._awaited[0]
            if self._responses is None:
                self._responses = h11.Connection(h11.CLIENT)
                method = "HEAD" if exchange.method == "HEAD" else "GET"
                self._responses.send(h11.Request(method=method, target="/", headers=[("Host", "")]))
            self._responses.receive_data(data)
            while not isinstance(event := self._responses.next_event(), h11.EndOfMessage):
                if event is h11.NEED_DATA:
                    return
                exchange.add(event)
            data, self._responses = self._responses.trailing_data[0], None
            self._awaited.popleft()


class _Relay(Forwarder):
    def __init__(
        self, connect: Callable[[Handler], None], reader: _Reader, on_closed: Callable[[_Relay], None]
    ) -> None:
        super().__init__([connect], reader)
        self.reader = reader
        self._on_closed = on_closed
        self._awaits_last_response = False

    def disconnect_client(self) -> None:
        self._awaits_last_response = self.reader.has_open_request
        if self._client is not None:
            self._client.close()

    def closed(self, reason: str) -> None:
        if not self._awaits_last_response:
            self._on_closed(self)
            super().closed(reason)

    def finish(self) -> None:
        """Close the connection to the app, if it was kept after ``disconnect_client``."""
        if self._awaits_last_response:
            self._awaits_last_response = False
            self.closed("the action has ended")
