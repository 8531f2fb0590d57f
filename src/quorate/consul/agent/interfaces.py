"""The interfaces between an agent's local state, its HTTP API and its link to the servers."""

from collections.abc import Callable, Iterable
from typing import Protocol

from quorate.net.http.message import Pending, Request, Response
from quorate.registry.state.records import Instance, Node


class Upstream(Protocol):
    """The servers, as an agent sees them. On a server, it is the router in the same process."""

    def __call__(self, request: Request, /) -> Response | Pending:
        """Send a request. A failure becomes a response with status 500. ``Pending.cancel`` abandons the request."""


class SyncSource(Protocol):
    """The local state that anti-entropy copies to the catalog. Records are replaced, never modified."""

    listeners: list[Callable[[str], None]]
    """Called after every change, with the ID of the service, or with an empty string for the node and its checks.

    Changes of only a check's output are reported too. The syncer defers them.
    """

    def node(self) -> Node:
        """Return the node with its ID, addresses, metadata and checks, but without ``serfHealth``."""

    def services(self) -> Iterable[Instance]:
        """Return the services, in any order."""

    def service(self, id_: str) -> Instance | None:
        """Return the service with this ID, or None."""

    def service_token(self, id_: str) -> str:
        """Return the token that registered a service, or an empty string for the default token."""

    def check_token(self, id_: str) -> str:
        """Return the token that registered a node check, or an empty string for the default token."""

    def adopt_tags(self, id_: str, tags: tuple[str, ...]) -> None:
        """Replace the tags of a service that has ``EnableTagOverride`` with those in the catalog."""
