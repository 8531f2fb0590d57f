"""One request of a client and its answer.

A handler gets a :class:`Request` and answers it once, at once or later, from wherever the answer becomes known. The connection sends answers in the order of the
requests. A handler that raises a :class:`KafkaError` before it answers is a bug: errors are part of each API's answer, in the API's own place.
After any exception the request gets an error response (:meth:`Request.fail`).
"""

from collections.abc import Callable, Sequence
from logging import getLogger
from typing import Protocol

from quorate.common.disk import File
from quorate.kafka.network.error_response import error_response
from quorate.kafka.protocol import ErrorCode, Message, RequestHeader, encode_response
from quorate.kafka.security.authorizer import Authorizer

log = getLogger(__name__)


class FilePart(Protocol):
    """A part of a file within an answer; ``log.Slice`` is one."""

    file: File
    position: int
    length: int


Part = bytes | FilePart


class RequestChannel(Protocol):
    """The client connection of a request, as handlers see it. ``socket_server.ClientConnection`` implements it."""

    listener: str
    principal: str
    host: str
    client_software: tuple[str, str]
    last_active_at: int
    close_callbacks: dict[Callable[[], None], None]

    @property
    def authorizer(self) -> Authorizer | None: ...

    @property
    def open(self) -> bool: ...

    def set_authenticated(self, principal: str) -> None: ...

    def defer(self, rest: Callable[[], None]) -> None: ...

    def mute(self, duration: int) -> None: ...

    def response_ready(self, request: "Request") -> None: ...

    def close(self) -> None: ...


class Request:
    """``message``: the body, decoded by the API's table; {} for Produce and Fetch, whose handlers decode ``frame`` from ``body`` on."""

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
        """Where in ``frame`` the body begins."""
        self.message = message
        self.on_cancel: Callable[[], None] | None = None
        """Called if the client leaves before the answer; set by handlers that may wait for long."""
        self.force_complete: Callable[[], None] | None = None
        """Called once if another request of the client waits behind this one; set by handlers that only wait for more to tell."""
        self.response_hooks: list[Callable[[Message], None]] | None = None
        self.received_at = connection.last_active_at
        """When it came, in nanoseconds."""
        self.kind: int = header.api
        """As what its time is counted (``counters``)."""
        self.responded = False
        self.response_parts: Sequence[Part] = ()
        """What is to be sent; the connection's."""

    @property
    def listener(self) -> str:
        """The name of the listener that the client connected to."""
        return self.connection.listener

    @property
    def principal(self) -> str:
        """``User:NAME``; ``User:ANONYMOUS`` on a port without authentication."""
        return self.connection.principal

    @property
    def host(self) -> str:
        """The client's IP address."""
        return self.connection.host

    def authorize(self, operation: int, type: int, name: str) -> bool:
        """Whether the client may do that with a resource (numbers of ``access.acls``)."""
        authorizer = self.connection.authorizer
        return authorizer is None or authorizer.authorize(self.principal, self.host, operation, type, name)

    def authorize_by_resource_type(self, operation: int, type: int) -> bool:
        """Whether there may be a resource of that type with which the client may do that."""
        authorizer = self.connection.authorizer
        return authorizer is None or authorizer.authorize_by_resource_type(self.principal, self.host, operation, type)

    def add_response_hook(self, change: Callable[[Message], None]) -> None:
        """Have the answer changed before it leaves, after the changes that were wanted before."""
        if self.response_hooks is None:
            self.response_hooks = []
        self.response_hooks.append(change)

    def respond(self, message: Message) -> None:
        """Send the answer, in the order of the requests of its connection. Fields that are missing have their defaults."""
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
        """Log the exception that is being handled as an internal error, and answer UNKNOWN_SERVER_ERROR."""
        log.exception("%s version %d from %s failed", self.header.api.name, self.header.version, self.host)
        self.fail(ErrorCode.UNKNOWN_SERVER_ERROR)

    def fail(self, code: ErrorCode) -> None:
        """Answer with an error for everything in the request, or close the connection if the API cannot say so.

        Does nothing if the request has its answer. What the handler has done so far is not undone.
        """
        if self.responded:
            return
        try:
            message = error_response(self.header, self.frame, self.body_offset, code)
            parts = () if message is None else (encode_response(self.header, message),)
        except Exception:
            log.exception("the error response to %s could not be made", self.header.api.name)
            parts = ()
        if not parts:
            self.connection.close()
        self.send(parts)

    def send(self, parts: Sequence[Part]) -> None:
        """Answer with a whole frame, its length included; no parts: the client expects no answer."""
        if self.responded:
            return
        self.responded = True
        # these refer to the handler's state, which refers to this request
        self.on_cancel = self.force_complete = None
        self.response_parts = parts
        self.connection.response_ready(self)


Handler = Callable[[Request], None]
"""Handles one API. Each part of the broker brings its rows: ``handlers() -> dict[Api, Handler]``."""
