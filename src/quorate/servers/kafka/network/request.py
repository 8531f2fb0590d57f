"""A client's request, and the means to respond to it (Kafka's ``RequestChannel.Request``).

A handler gets a :class:`Request` and responds exactly once, immediately or from a later callback. The connection sends
responses in request order. A handler must not raise :class:`KafkaError`: each API has its own fields for errors in the
response. After any exception, the request gets an error response (:meth:`Request.fail`).
"""

from collections.abc import Callable, Sequence
from logging import getLogger
from typing import Protocol

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.metadata.interfaces import ClientIdentity
from quorate.servers.kafka.protocol import ErrorCode, Message, RequestHeader, encode_response
from quorate.servers.kafka.protocol.error_response import error_response
from quorate.servers.kafka.protocol.fetch.response import FilePart
from quorate.servers.kafka.security.authorizer import Authorizer

log = getLogger(__name__)

Part = bytes | FilePart


class RequestChannel(Protocol):
    """The client connection of a request, as handlers see it. ``socket_server.ClientConnection`` implements it."""

    listener: str
    principal: str
    host: str
    client_software: tuple[str, str]
    last_active_at: int
    close_callbacks: dict[Callable[[], None], None]
    token_handler: Callable[[bytes], bytes | None] | None

    @property
    def authorizer(self) -> Authorizer | None: ...

    @property
    def open(self) -> bool: ...

    def set_authenticated(self, principal: str) -> None: ...

    def defer(self, deferred: Callable[[], None]) -> None: ...

    def mute(self, duration: int) -> None: ...

    def response_ready(self, request: Request) -> None: ...

    def close(self) -> None: ...


class Request:
    """One request that is being handled.

    ``message`` is the body, decoded with the API's schema. It is empty for Produce and Fetch, whose handlers decode
    ``frame`` themselves, starting at ``body_offset``.
    """

    __slots__ = (
        "body_offset",
        "connection",
        "force_complete",
        "frame",
        "header",
        "kind",
        "message",
        "on_cancel",
        "received_at",
        "responded",
        "response_hooks",
        "response_parts",
    )

    def __init__(
        self, connection: RequestChannel, header: RequestHeader, frame: bytes, body: int, message: Message
    ) -> None:
        self.connection = connection
        self.header = header
        self.frame = frame
        self.body_offset = body
        """The position of the body in ``frame``."""
        self.message = message
        self.on_cancel: Callable[[], None] | None = None
        """Called if the client disconnects before the response. Handlers that may wait for a long time set it."""
        self.force_complete: Callable[[], None] | None = None
        """Ends the wait and responds with the data found so far. Handlers that only wait for more data set it."""
        self.response_hooks: list[Callable[[Message], None]] | None = None
        self.received_at = connection.last_active_at
        """The arrival time, in nanoseconds."""
        self.kind: int = header.api
        """The key under which the request's latency is counted (see ``counters``)."""
        self.responded = False
        self.response_parts: Sequence[Part] = ()
        """The encoded response, which the connection sends and then clears."""

    @property
    def listener(self) -> str:
        """The name of the listener that the client connected to."""
        return self.connection.listener

    @property
    def principal(self) -> str:
        """The client's principal, ``User:NAME``. It is ``User:ANONYMOUS`` on a listener without authentication."""
        return self.connection.principal

    @property
    def host(self) -> str:
        """The client's IP address."""
        return self.connection.host

    @property
    def identity(self) -> ClientIdentity | None:
        """The identity with which the request is forwarded, or None if there is no authorizer."""
        return None if self.connection.authorizer is None else ClientIdentity(self.principal, self.host)

    @property
    def has_rights(self) -> bool:
        """False if the client is denied everything. A handler then need not check individual resources."""
        authorizer = self.connection.authorizer
        return authorizer is None or authorizer.has_rights(self.principal)

    def authorize(self, operation: int, type: int, name: str) -> bool:
        """Return whether the client may perform the operation on a resource. The codes are in ``metadata.acls``."""
        authorizer = self.connection.authorizer
        return authorizer is None or authorizer.authorize(self.principal, self.host, operation, type, name)

    def authorize_by_resource_type(self, operation: int, type: int) -> bool:
        """Return whether the client may perform the operation on at least one possible resource of this type."""
        authorizer = self.connection.authorizer
        return authorizer is None or authorizer.authorize_by_resource_type(self.principal, self.host, operation, type)

    def add_response_hook(self, change: Callable[[Message], None]) -> None:
        """Register a function that modifies the response before it is encoded. Hooks run in registration order."""
        if self.response_hooks is None:
            self.response_hooks = []
        self.response_hooks.append(change)

    def respond(self, message: Message) -> None:
        """Encode the response and send it in request order. Missing fields get their defaults."""
        try:
            if self.response_hooks is not None:
                message = dict(message)
                for change in self.response_hooks:
                    change(message)
            frame = encode_response(self.header, message)
        except Exception:
            self.fail_internally()
        else:
            self.send((frame,))

    def fail_internally(self) -> None:
        """Log the current exception as an internal error, and respond with UNKNOWN_SERVER_ERROR."""
        log.exception("%s version %d from %s failed", self.header.api.name, self.header.version, self.host)
        self.fail(ErrorCode.UNKNOWN_SERVER_ERROR)

    def fail(self, code: ErrorCode) -> None:
        """Respond with an error for every item of the request, or close the connection if the API cannot report one.

        This does nothing if the request already has a response. The handler's effects so far are not undone.
        """
        if self.responded:
            return
        try:
            message = error_response(self.header, self.frame, self.body_offset, code)
            parts = () if message is None else (encode_response(self.header, message),)
        except RemoteProtocolError as error:
            # The handler refused the request before it had decoded all of it.
            log.warning("disconnecting client %s on %s: %s", self.host, self.listener, error)
            parts = ()
        except Exception:
            log.exception("cannot build the error response to %s", self.header.api.name)
            parts = ()
        if not parts:
            self.connection.close()
        self.send(parts)

    def send(self, parts: Sequence[Part]) -> None:
        """Respond with a complete frame, including its length. Pass no parts if the client expects no response."""
        if self.responded:
            return
        self.responded = True
        # Break the reference cycle: these refer to the handler's state, which refers to this request.
        self.on_cancel = self.force_complete = None
        self.response_parts = parts
        self.connection.response_ready(self)


class ForwardedRequest(Request):
    """A request that came in an Envelope. It has the identity of the original client, not of the forwarding broker."""

    __slots__ = ("_envelope", "_host", "_principal")

    def __init__(
        self, envelope: Request, header: RequestHeader, frame: bytes, body: int, principal: str, host: str
    ) -> None:
        super().__init__(envelope.connection, header, frame, body, {})
        self._envelope = envelope
        self._principal = principal
        self._host = host

    @property
    def principal(self) -> str:
        return self._principal

    @property
    def host(self) -> str:
        return self._host

    def send(self, parts: Sequence[Part]) -> None:
        self.responded = True
        frame = b"".join([part for part in parts if isinstance(part, bytes)])  # Only Fetch sends files.
        self._envelope.respond({"response_data": frame[4:]})


Handler = Callable[[Request], None]
"""The handler of one API. Each component of the broker provides ``handlers() -> dict[Api, Handler]``."""
