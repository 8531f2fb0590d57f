"""The parts that the protocols share to show their messages in a trace. Nothing here affects the digest."""

import re
from collections.abc import Callable, Iterable
from typing import Final

from lab.simulation.engine import trace as kinds
from lab.simulation.engine.world import World

SEPARATOR: Final = "; "
"""The separator between the messages of one chunk. Each message's text starts with its name."""
_REASON_MAX: Final = 160
_HTTP_START: Final = re.compile(rb"((?:GET|PUT|POST|DELETE) \S+) HTTP/1\.1\r\n|(HTTP/1\.1 \d+[^\r]*)\r\n")


class StreamFormatter:
    """Formats one direction of one connection. It never fails: after a decoding error, it shows only sizes.

    Args:
        read: takes the next chunk, and describes each message that the chunk completes.
    """

    def __init__(self, read: Callable[[bytes], Iterable[str]]) -> None:
        self._read = read
        self._broken = False

    def feed(self, data: bytes) -> str:
        if self._broken:
            return f"garbage {len(data)} bytes"
        try:
            return SEPARATOR.join(self._read(data)) or f"partial frame, {len(data)} bytes"
        except Exception as error:  # No decoder error may end the run that is being traced.
            self._broken = True
            reason = " ".join(str(error).split())[:_REASON_MAX] or type(error).__name__
            return f"garbage {len(data)} bytes: {reason}"


Formatters = tuple[StreamFormatter, StreamFormatter]
"""The formatters of one connection: toward the listener, and back."""


class _HttpReader:
    def __init__(self) -> None:
        self._buffer = b""

    def read(self, data: bytes) -> list[str]:
        self._buffer += data
        found = list(_HTTP_START.finditer(self._buffer))
        if found:
            self._buffer = self._buffer[found[-1].end() :]
        return [(line[1] or line[2]).decode(errors="replace") for line in found]


def http_formatters() -> Formatters:
    """Return formatters that show the first line of each HTTP request and response."""
    return StreamFormatter(_HttpReader().read), StreamFormatter(_HttpReader().read)


class Exchange:
    """Shows a request and its response that are direct calls, not bytes on the network. Creating it sends the request.

    The other steps follow in the order of the methods. A message whose arrival is not reported is shown as lost.
    """

    def __init__(self, world: World, client: str, server: str, request: str) -> None:
        self.request = request
        self._world = world
        self._client = client
        self._server = server
        self._request_link = world.trace.next_link()
        self._response_link = 0
        self._show(kinds.SEND, client, server, request, self._request_link)

    def request_arrived(self) -> None:
        self._show(kinds.DELIVER, self._server, self._client, "", self._request_link)

    def respond(self, response: str) -> None:
        self._response_link = self._world.trace.next_link()
        self._show(kinds.SEND, self._server, self._client, response, self._response_link)

    def response_arrived(self) -> None:
        if self._response_link:
            self._show(kinds.DELIVER, self._client, self._server, "", self._response_link)

    def _show(self, kind: str, where: str, other: str, text: str, link: int) -> None:
        self._world.trace.show(self._world.scheduler.now, kind, where, other, text, link)
