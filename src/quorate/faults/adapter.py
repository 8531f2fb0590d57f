"""The interface through which an interceptor understands the bytes of one connection."""

import struct
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from quorate.errors import QuorateError

MALFORMED: Final = (QuorateError, struct.error, ValueError, LookupError)
"""The errors that an adapter may raise for bytes that it cannot parse. Such bytes pass unchanged."""


@dataclass(slots=True)
class Request:
    """A request, as the rules and the log see it."""

    operation: str
    """Empty for a request that gets no faults and is not logged."""
    names: Mapping[str, Sequence[str]]
    """The topics, paths or keys in the request, by selector. They are logged, so they include no values or secrets."""
    id: bytes = b""
    """The ``Adapter.response_id`` of its response. Requests with equal ids get their responses in order."""
    write: bool = False
    client: str = ""
    """The name that the client has given itself."""
    own: bool = False
    """Whether Quorate sent it, and not the application. A ``client`` that equals ``faults.HELPER`` implies this."""
    has_response: bool = True
    partitions: Sequence[tuple[str, str]] = ()
    """The pairs of a topic and a partition, for rules that select both."""
    sessions: Sequence[str] = ()
    """The sessions or group memberships in whose name it is sent. ``Adapter.outcome`` may set those that it began."""
    ends_sessions: bool = False
    """Whether it ends these sessions."""
    detail: Any = None
    """Whatever else the adapter needs for this request."""


class Adapter(ABC):
    """The protocol of one connection. By default, each message starts with its length in four bytes.

    A message is passed whole, with its length or head. Only its start is passed if it is larger than 16 MiB, or if the
    server sends a part of it from a file.
    """

    service: str
    opaque = False
    """Set to let all further bytes pass unseen, for example once the peer turns out to be another member."""
    unfinished = False
    """Set by ``response_size`` if the response continues in the next message, such as an HTTP chunk."""
    detached_sessions = False
    """Whether sessions are independent of connections and processes, and most requests do not name theirs."""
    closes_with_session = False
    """Whether the server closes the connection when its session ends, and executes no further request."""

    def request_size(self, buffer: bytearray) -> int:
        """Return the size of the message at the start of ``buffer``, or 0 if that is not known yet.

        The size may exceed the buffer. It is then not asked for again. An error makes the connection opaque.
        """
        return 4 + int.from_bytes(buffer[:4]) if len(buffer) >= 4 else 0

    def interim(self, buffer: bytearray) -> bytes:
        """Return what the client awaits before it sends the rest of a request that the server has not seen yet."""
        return b""

    def response_size(self, buffer: bytearray) -> int:
        """Like ``request_size``, for the other direction."""
        return Adapter.request_size(self, buffer)

    @abstractmethod
    def parse(self, message: bytes) -> Request | None:
        """Return the request, or None if its response, if any, cannot be mistaken for that of a later request."""

    def response_id(self, message: bytes) -> bytes | None:
        """Return the ``Request.id`` that a message responds to, or None if it is not a response."""
        return message[4:8]

    @abstractmethod
    def outcome(self, request: Request, response: bytes) -> str:
        """Return the name of the error in the server's response, or "" if the request succeeded."""

    @abstractmethod
    def no_op(self, request: Request) -> bytes:
        """Return a request without effect that has the same id. Its response marks the place for a fault."""

    @abstractmethod
    def error(self, request: Request, name: str, response: bytes) -> bytes | None:
        """Return the error that replaces the server's response, or None to close the connection."""

    def end_session(self, session: str, request: Request) -> tuple[bytes, bytes]:
        """Return a request that ends one of ``Request.sessions``, and its id. It is sent just before ``request``."""
        raise NotImplementedError

    def can_fail(self, request: Request, name: str) -> bool:
        """Return whether the client can be given this error."""
        return True
