"""The interface through which an interceptor asks what to do with each request.

The supervisor's rules are one policy (``injector``), and the search for bugs is another::

    proxy = Proxy(AsyncioEnvironment(...), policy)
    host, port = proxy.listen("postgres", [("127.0.0.1", 5432)])

Each ``arrived`` is followed by exactly one ``responded`` or ``abandoned``. The faults are in ``kinds``.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from quorate.faults.adapter import AnyAdapter
from quorate.faults.clients import Sender, Sessions
from quorate.faults.request import Request, RequestOutcome


@dataclass(slots=True, eq=False)
class Exchange:
    """A request on its way to the server and back. It is hashed by identity."""

    service: str
    request: Request
    sender: Sender
    """The client's connection. It is the same object for all requests on that connection."""
    can_fault: bool = True
    """False if a fault would be ignored now: the request is too large, or its connection is already being closed."""
    number: int = 0
    """For the policy: the request's number in its log."""
    action: str = ""
    """The name of the fault that was injected into the request. Only the policy uses this field."""
    marked: bool = False
    """Whether a no-op was sent for this request. The response to the no-op then completes the exchange."""
    stopped_by: Fault | None = None
    """The fault that replaced the request with a no-op. It is injected when the server responds to the no-op."""
    then: Callable[[], None] | None = None
    """The interceptor's next step after the response."""


class Link(Protocol):
    """The steps that a fault can take on a connection. ``interceptor.Interceptor`` implements and explains them."""

    loop: asyncio.AbstractEventLoop
    adapter: AnyAdapter

    def wait(self) -> None: ...
    def stop_reading(self) -> None: ...
    def proceed(self, first: bytes = b"") -> None: ...
    def mark(self, exchange: Exchange) -> bytes: ...
    def end_sessions(self, sessions: Sessions, then: Callable[[], None]) -> bytes: ...
    def replace_response(self, exchange: Exchange, error: str, response: bytes) -> None: ...
    def hold_output(self) -> bool: ...
    def release_output(self) -> None: ...
    def silence(self) -> None: ...
    def drain(self) -> None: ...
    def close(self) -> None: ...
    def abort(self) -> None: ...


class Fault:
    """A fault for one request."""

    def before(self, link: Link, exchange: Exchange, message: bytes) -> bytes:
        """Act on a request, and return the bytes that the server gets now."""
        raise TypeError(f"{type(self).__name__} acts only on a response")

    def after(self, link: Link, exchange: Exchange, response: bytes) -> None:
        """Inject the fault at a response. The client receives the response unless this method prevents that."""
        raise TypeError(f"{type(self).__name__} acts only on a request")


class FaultPolicy:
    """The base class of policies, which injects no faults. Its methods run in the event loop, and must not block."""

    armed = True
    """False while no request can get a fault. The server then gets each part of a request as soon as it arrives."""
    keeps_values = False
    """Whether each request gets a ``capture``, which may contain secrets."""
    only_client = ""
    """The name of the process that opens all connections, or "" if there may be several."""

    def arrived(self, exchange: Exchange) -> Fault | None:
        """Return the fault to inject before the server receives the request, or None."""
        return None

    def responded(self, exchange: Exchange, outcome: RequestOutcome) -> Fault | None:
        """Return the fault to inject after the request is executed, but before the client gets the response.

        A request that has no response, such as Produce with acks=0, counts as answered when it is passed on. It can
        get a fault here only if ``arrived`` has returned ``AwaitResponse``.
        """
        return None

    def abandoned(self, exchange: Exchange) -> None:
        """Note that the server's response will never be seen: a fault refused the request, or the connection ended."""

    def delivered(self, exchange: Exchange, error: str) -> None:
        """Note that the client is about to get a response, with the name of its error or ""."""

    def flush(self) -> None:
        """Make the logged requests visible to other processes. This is called before any bytes are forwarded."""

    def was_killed(self, sender: Sender) -> bool:
        """Return whether the client of a closing connection was killed. Its sessions and memberships are then ended."""
        return False
