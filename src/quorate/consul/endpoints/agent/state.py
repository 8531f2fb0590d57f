"""The interface between the handlers of ``/v1/agent`` and the services and checks of one node.

``agent.state`` implements it. The handlers parse requests and check ACLs; the agent stores records and runs checks.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, Protocol

from quorate.consul.acl.resolver import Authorizer
from quorate.consul.errors import HttpError
from quorate.consul.http.responses import respond_later
from quorate.net.http.message import Pending, Response
from quorate.registry.state.records import Check, Instance, Node

Done = Callable[[str], None]
"""Receives an empty string once a write is durable and visible to reads, or else the text of a 500 response."""


class CheckLocation(NamedTuple):
    """A check and its service, which is None for a node check."""

    instance: Instance | None
    check: Check


class AgentState(Protocol):
    """One node's services and checks.

    Service IDs are unique on the node, and so are check IDs. An ``instance`` argument is a record that a read has just
    returned, except in ``add_service``; None stands for the node. ``token`` is the ACL token of the request, with which
    an agent writes the record to the catalog. It is empty if the request has none. Removals are idempotent.
    """

    def node(self) -> Node:
        """Return the node with its own checks. They include ``_node_maintenance`` but not ``serfHealth``."""

    def services(self) -> Iterable[Instance]:
        """Return the services, in any order."""

    def service(self, id_: str) -> Instance | None:
        """Return the service with this ID, or None."""

    def locate_check(self, id_: str) -> CheckLocation | None:
        """Return the check with this ID, of the node or of any service, or None."""

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        """Call ``changed`` at the next change of a service, or at each. Return a function that cancels the watch."""

    def validate_checks(self, checks: Sequence[Check]) -> None:
        """Raise HttpError if one of the checks may not be registered over HTTP, such as a disabled script."""

    def add_service(self, instance: Instance, keep_checks: bool, token: str, done: Done) -> None:
        """Add a service, or replace the one with its ID. Its maintenance mode is kept.

        A check with an empty status keeps its status and output, and is critical if it is new. A node check with the
        ID of one of the checks is removed. With ``keep_checks``, existing checks that ``instance`` lacks are kept.
        """

    def remove_service(self, instance: Instance, done: Done) -> None:
        """Remove a service and its checks."""

    def set_maintenance(self, instance: Instance, enable: bool, reason: str, token: str, done: Done) -> None:
        """Set or clear a service's maintenance mode: ``override`` is ``OUT_OF_SERVICE``, with ``reason``."""

    def add_check(self, instance: Instance | None, check: Check, token: str, done: Done) -> None:
        """Add a check, or replace the one with its ID, whose status and output are kept.

        A service's check also replaces a node check with its ID. The node's maintenance mode is a check without a kind.
        """

    def remove_check(self, instance: Instance | None, id_: str, done: Done) -> None:
        """Remove a check."""

    def heartbeat(self, instance: Instance | None, id_: str, status: str, output: str, done: Done) -> None:
        """Set a TTL check's status and output, and restart its TTL."""


def require_write(authorizer: Authorizer, state: AgentState, instance: Instance | None) -> None:
    """Raise HttpError unless the client may change the service, or the node if ``instance`` is None."""
    if instance is None:
        authorizer.require_write("node", state.node().name)
    else:
        authorizer.require_write("service", instance.service)


def require_check_ids(authorizer: Authorizer, state: AgentState, checks: Iterable[Check]) -> None:
    """Raise HttpError unless the client may replace the existing checks that have the IDs of ``checks``."""
    for check in checks if authorizer.restricted else ():
        if (found := state.locate_check(check.id)) is not None:
            require_write(authorizer, state, found.instance)


def respond_when_done(start: Callable[[Done], None]) -> Pending:
    """Start a write, and respond with its result."""

    def run(callback: Callable[[str | HttpError], None]) -> None:
        start(lambda error: callback(HttpError(500, error) if error else error))

    return respond_later(run, lambda _: Response(200))
