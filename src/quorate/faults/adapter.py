"""The interface through which an interceptor understands the bytes of one connection."""

import struct
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from re import Pattern
from typing import Any, Final, Generic, TypeVar

from quorate.errors import QuorateError
from quorate.faults.capture import CAPTURE_MAX, Capture
from quorate.faults.request import Request, RequestOutcome

MALFORMED: Final = (QuorateError, struct.error, ValueError, LookupError)
"""The errors that an adapter may raise for bytes that it cannot parse. Such bytes pass unchanged."""
_LENGTH: Final = struct.Struct(">I")

R = TypeVar("R", bound=Request)


class Adapter(ABC, Generic[R]):
    """The protocol of one connection. By default, each message starts with its length in four bytes.

    A message is passed whole, with its length or head. Only its start is passed if it is larger than 16 MiB, if the
    server sends a part of it from a file or responds before its end, or if the ``InputBudget`` is used up.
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
    keeps_values = False
    """Set by the interceptor if it will call ``capture`` after each ``parse``."""

    def request_size(self, buffer: bytearray) -> int:
        """Return the size of the message at the start of ``buffer``, or 0 if that is not known yet.

        The size may exceed the buffer. It is then not asked for again. An error makes the connection opaque.
        """
        return 4 + _LENGTH.unpack_from(buffer)[0] if len(buffer) >= 4 else 0

    def interim(self, buffer: bytearray) -> bytes:
        """Return what the client awaits before it sends the rest of a request that the server has not seen yet."""
        return b""

    def response_size(self, buffer: bytearray) -> int:
        """Like ``request_size``, for the other direction."""
        return 4 + _LENGTH.unpack_from(buffer)[0] if len(buffer) >= 4 else 0

    def ends_request(self, buffer: bytearray) -> bool:
        """Return whether output that no complete request awaits is the response to the incomplete one."""
        return False

    def question(self, message: bytes) -> bytes:
        """Return a request whose response the adapter needs in order to parse ``message``, if there is one.

        It is sent on the client's connection, which has the right login, but only while faults are possible. Its id is
        empty, and the client does not get the response.
        """
        return b""

    @abstractmethod
    def parse(self, message: bytes) -> R | None:
        """Return the request, or None if its response, if any, cannot be mistaken for that of a later request."""

    def capture(self, request: R, message: bytes) -> Capture:
        """Return the bytes from which the values of the request that was just parsed can be decoded."""
        return Capture(message[:CAPTURE_MAX])

    def response_id(self, message: bytes) -> bytes | None:
        """Return the ``Request.id`` that a message responds to, or None if it is not a response."""
        return message[4:8]

    def unsolicited(self, response: bytes) -> bytes:
        """Return the notifications within a response. The client gets them even if the response is not for it."""
        return b""

    @abstractmethod
    def outcome(self, request: R, response: bytes) -> RequestOutcome:
        """Return what the server's response says."""

    @abstractmethod
    def no_op(self, request: R) -> bytes:
        """Return a request without effect that has the same id. Its response marks the place for a fault."""

    @abstractmethod
    def error(self, request: R, name: str, response: bytes) -> bytes | None:
        """Return the error that replaces the server's response, or None to close the connection."""

    def end_session(self, session: str, request: R) -> tuple[bytes, bytes]:
        """Return a request that ends one of ``Request.sessions``, and its id. It is sent just before ``request``."""
        raise NotImplementedError

    def can_fail(self, request: R, name: str) -> bool:
        """Return whether the client can be given this error."""
        return True


AnyAdapter = Adapter[Any]
"""An adapter for a caller that only hands it the requests that it has parsed itself."""


@dataclass(frozen=True, kw_only=True)
class Protocol:
    """A service's adapters, and the names that its rules may use."""

    adapters: Callable[[], Callable[[], AnyAdapter]]
    """Returns a factory of adapters. These share what they learn from the servers."""
    operations: Collection[str]
    further_operations: Pattern[str] | None = None
    """The form of the operations that cannot be listed, such as those of a server's modules."""
    errors: Collection[str]
    selectors: Sequence[str]
    selectors_of: Callable[[str], Sequence[str]]
    """Returns the selectors that can match an operation."""
    retriable: Mapping[str, str]
    """By operation, an error after which a client should try again."""
    permanent: Mapping[str, str]
    """By operation, an error after which a client should not try again."""
    refusals: Mapping[str, str] = field(default_factory=dict)
    """By operation, the error of ``kinds.refusal``. Other operations are refused by closing the connection."""
    expirable: Collection[str] = ()
    """The operations at which the action ``expire`` has an effect."""
