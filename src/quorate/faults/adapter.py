"""The interface through which an interceptor understands the bytes of one connection."""

import struct
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from re import Pattern
from typing import Any, Final

from quorate.errors import QuorateError
from quorate.faults.capture import CAPTURE_MAX, Capture
from quorate.faults.request import Request, RequestOutcome

MALFORMED: Final = (QuorateError, struct.error, ValueError, LookupError)
"""The errors that an adapter may raise for bytes that it cannot parse. Such bytes pass unchanged."""
_LENGTH: Final = struct.Struct(">I")


class Adapter[R: Request](ABC):
    """Parses the protocol of one connection. By default, each message starts with its length in four bytes.

    The methods normally receive a whole message, including its length or header. They receive only its first bytes if:

    - the message is larger than 16 MiB,
    - the server sends a part of the message from a file,
    - the server responds before the request is complete, or
    - the ``InputBudget`` is used up.
    """

    service: str
    opaque = False
    """If True, all further bytes are forwarded without inspection, for example because the peer is another member."""
    unfinished = False
    """Set by ``response_size`` if the response continues in the next message, such as an HTTP chunk."""
    detached_sessions = False
    """Whether sessions exist independently of connections, as in Consul, where most requests name no session."""
    closes_with_session = False
    """Whether the server closes the connection when its session ends, and executes no further request."""
    keeps_values = False
    """Set by the interceptor if it will call ``capture`` after each ``parse``."""

    def request_size(self, buffer: bytearray) -> int:
        """Return the size of the message at the start of ``buffer``, or 0 if that is not known yet.

        The size may be larger than the buffer. Once it is known, this method is not called again for the same message.
        If the method raises one of ``MALFORMED``, the connection becomes ``opaque``.
        """
        return 4 + _LENGTH.unpack_from(buffer)[0] if len(buffer) >= 4 else 0

    def interim(self, buffer: bytearray) -> bytes:
        """Return an interim response, such as ``100 Continue``, if the client needs one to finish its request.

        The server cannot send this response, because the interceptor is still holding the incomplete request.
        """
        return b""

    def response_size(self, buffer: bytearray) -> int:
        """Like ``request_size``, for the other direction."""
        return 4 + _LENGTH.unpack_from(buffer)[0] if len(buffer) >= 4 else 0

    def ends_request(self, buffer: bytearray) -> bool:
        """Return whether ``buffer`` holds the server's final response to a request that is still incomplete."""
        return False

    def question(self, message: bytes) -> bytes:
        """Return a request for information that the adapter needs in order to parse ``message``, or empty bytes.

        For example, a SQL adapter asks which functions can write. The interceptor sends this request on the client's
        connection, which is already logged in, and only while faults are possible. The request's id is empty, and the
        client does not see the response.
        """
        return b""

    def substitute(self, message: bytes) -> bytes:
        """Return what the server gets for the request that was just parsed, if that has no fault."""
        return message

    @abstractmethod
    def parse(self, message: bytes) -> R | None:
        """Parse a request, or return None to let the message pass without tracking it.

        Return None only if a response to the message cannot be mistaken for the response to a later request.
        """

    def capture(self, request: R, message: bytes) -> Capture:
        """Return the bytes from which the values of the request that was just parsed can be decoded."""
        return Capture(message[:CAPTURE_MAX])

    def response_id(self, message: bytes) -> bytes | None:
        """Return the ``Request.id`` that a message responds to, or None if it is not a response."""
        return message[4:8]

    def unsolicited(self, response: bytes) -> bytes:
        """Return the notifications within a response. The client receives them even if the response is discarded."""
        return b""

    @abstractmethod
    def outcome(self, request: R, response: bytes) -> RequestOutcome:
        """Parse the server's response into the outcome of the request."""

    @abstractmethod
    def no_op(self, request: R) -> bytes:
        """Return a harmless request with the same id. The fault is injected when the server responds to it."""

    @abstractmethod
    def error(self, request: R, name: str, response: bytes) -> bytes | None:
        """Return the error that replaces the server's response, or None to close the connection."""

    def end_session(self, session: str, request: R) -> tuple[bytes, bytes]:
        """Return a request that ends one of ``Request.sessions``, and the id of this new request.

        The new request is sent just before ``request``.
        """
        raise NotImplementedError

    def can_fail(self, request: R, name: str) -> bool:
        """Return whether the client can be given this error."""
        return True


AnyAdapter = Adapter[Any]
"""An adapter of any protocol. The caller must pass it only requests that this same adapter has parsed."""


@dataclass(frozen=True, kw_only=True)
class Protocol:
    """A service's adapters, and the names that its rules may use."""

    adapters: Callable[[], Callable[[], AnyAdapter]]
    """Returns a factory of adapters. The adapters of one factory share what they learn from the servers."""
    operations: Collection[str]
    further_operations: Pattern[str] | None = None
    """A pattern for operations that cannot be listed in advance, such as the commands of Redis modules."""
    errors: Collection[str]
    selectors: Sequence[str]
    selectors_of: Callable[[str], Sequence[str]]
    """Returns the selectors that can match an operation."""
    retriable: Mapping[str, str]
    """Maps each operation to an error after which a client should try again."""
    permanent: Mapping[str, str]
    """Maps each operation to an error after which a client should not try again."""
    refusals: Mapping[str, str] = field(default_factory=dict)
    """The error that ``kinds.failure_for`` injects, by operation. For other operations, it closes the connection."""
    expirable: Collection[str] = ()
    """The operations at which the action ``expire`` has an effect."""
