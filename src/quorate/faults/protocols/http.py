"""The calls that an application makes to any HTTP service, as rules see them."""

from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

import h11

from quorate.faults.adapter import Protocol
from quorate.faults.protocols.http_connection import ERRORS, Head, HttpConnection, HttpRequest

SAFE_METHODS: Final = ("GET", "HEAD", "OPTIONS", "TRACE")
"""The methods that change nothing (RFC 9110, section 9.2.1)."""
OPERATIONS: Final = (*SAFE_METHODS, "POST", "PUT", "PATCH", "DELETE")
SELECTORS: Final = ("path", "query", "client")


class HttpAdapter(HttpConnection):
    """One HTTP/1 connection. After an upgrade to another protocol, its bytes are forwarded without inspection."""

    service = "http"

    def read_head(self, data: bytes | bytearray) -> Head | None:
        """Let h11 read the headers, because the clients and the server may use any HTTP implementation."""
        head = super().read_head(data)
        if head is None:
            return None
        parser = h11.Connection(h11.CLIENT if data.startswith(b"HTTP/") else h11.SERVER)
        if parser.our_role is h11.CLIENT:
            parser.send(h11.Request(method="GET", target="/", headers=[("Host", "")]))
        parser.receive_data(bytes(data[: head.size]))
        try:
            event = parser.next_event()
        except h11.RemoteProtocolError as error:  # Also raised for status 101, as this parser requested no upgrade.
            raise ValueError(str(error)) from None
        if not isinstance(event, h11.Request | h11.Response | h11.InformationalResponse):
            raise ValueError("not the head of an HTTP message")
        return head._replace(headers=dict(event.headers))

    def describe(self, head: Head, body: bytes) -> HttpRequest:
        method, target, _ = (word.decode("latin-1") for word in head.words)
        url = urlsplit(target)
        query = [name for name, _ in parse_qsl(url.query, keep_blank_values=True)]
        return HttpRequest(
            method,
            {"path": [unquote(url.path)], "query": query},
            write=method not in SAFE_METHODS,
            client=head.headers.get(b"user-agent", b"").decode("latin-1"),
            blocking=head.headers.get(b"upgrade", b"").lower() == b"websocket",
            head=head,
        )


PROTOCOL: Final = Protocol(
    adapters=lambda: HttpAdapter,
    operations=OPERATIONS,
    errors=ERRORS,
    selectors=SELECTORS,
    selectors_of=lambda _: SELECTORS,
    retriable=dict.fromkeys(OPERATIONS, "503"),
    permanent=dict.fromkeys(OPERATIONS, "400"),
    refusals=dict.fromkeys(OPERATIONS, "503"),
)
