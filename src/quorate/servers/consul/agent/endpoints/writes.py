"""The ACL checks and the responses that the handlers of ``/v1/agent`` share."""

from collections.abc import Callable, Iterable

from quorate.common.net.http.message import Pending, Response
from quorate.servers.consul.acl.resolver import Authorizer
from quorate.servers.consul.agent.journal import Done
from quorate.servers.consul.agent.state import LocalState
from quorate.servers.consul.http.responses import respond_later
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.registry.state.records import Check, Instance


def require_write(authorizer: Authorizer, state: LocalState, instance: Instance | None) -> None:
    """Raise HttpError unless the client may change the service, or the node if ``instance`` is None."""
    if instance is None:
        authorizer.require_write("node", state.node().name)
    else:
        authorizer.require_write("service", instance.service)


def require_check_ids(authorizer: Authorizer, state: LocalState, checks: Iterable[Check]) -> None:
    """Raise HttpError unless the client may replace the existing checks that have the IDs of ``checks``."""
    for check in checks if authorizer.restricted else ():
        if (found := state.locate_check(check.id)) is not None:
            require_write(authorizer, state, found.instance)


def respond_when_done(start: Callable[[Done], None]) -> Pending:
    """Start a write, and respond with its result."""

    def run(callback: Callable[[HttpError | None], None]) -> None:
        start(lambda error: callback(HttpError(500, error) if error else None))

    return respond_later(run, lambda _: Response(200))
