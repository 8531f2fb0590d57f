"""A request and its outcome, in terms that all protocols share."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from quorate.faults.capture import Capture


class Publication(NamedTuple):
    """A message for a channel of Redis. The server does not store it, so only a proxy can see it."""

    channel: str
    message: bytes


@dataclass(slots=True)
class Request:
    """A request, as policies see it. An adapter that needs to remember more uses a subclass."""

    operation: str
    """The name of the operation, such as ``Produce``. If it is empty, the request is not shown to the policy."""
    names: Mapping[str, Sequence[str]]
    """The topics, tables, paths or keys, by selector. They are logged, so they include no values or secrets."""
    id: bytes = b""
    """The ``Adapter.response_id`` of its response. Requests with equal ids get their responses in order."""
    write: bool = False
    """Whether the request may make a change visible to other clients. In a transaction, only the commit does."""
    client: str = ""
    """The name that the client has given itself."""
    own: bool = False
    """Whether the request comes from Quorate itself. This is always so if ``client`` is ``faults.HELPER``."""
    has_response: bool = True
    partitions: Sequence[tuple[str, str]] = ()
    """The pairs of a topic and a partition, for rules that select both."""
    sessions: Sequence[str] = ()
    """The sessions or group memberships that the request uses. ``Adapter.outcome`` may set newly created ones."""
    ends_sessions: bool = False
    """Whether the request ends its ``sessions``."""
    blocking: bool = False
    """Whether the server may delay the response until it has something to return, as with a long poll."""
    streams: bool = False
    """Whether the client sends more before it gets the response, as after ``COPY FROM STDIN``."""
    statement: str = ""
    """The request's SQL, with placeholders instead of values."""
    publications: Sequence[Publication] = ()
    also: Sequence[str] = ()
    """The operations of all statements in a SQL batch. A rule for any of them matches the request."""
    capture: Capture | None = None
    """The bytes of the request and its response, if the policy has ``keeps_values`` set."""
    injected_error: str = ""
    """The error that is injected instead of executing the request. ``Adapter.no_op`` may imitate its side effects."""

    @property
    def text(self) -> str:
        """One line for reports."""
        names = [",".join(some) for some in self.names.values() if some]
        return self.statement or " ".join([self.operation, *names])


class RequestOutcome(NamedTuple):
    """The result of a request that the server has executed or rejected."""

    error: str = ""
    """The name of the error, or "" for success."""
    effect: bool = False
    """Whether a write may have changed something. False for an empty pop, ``UPDATE 0`` and an empty COMMIT."""
    shape: str = ""
    """The form of the response without its values. It shows, for example, whether a poll has found anything."""


SUCCESS: Final = {effect: RequestOutcome(effect=effect) for effect in (False, True)}
"""The two successful outcomes, by ``effect``. They are shared, so that a request need not build its own."""
