"""Builds responses in Consul's form: JSON with the headers of a blocking query."""

import json
import logging
from collections.abc import Callable

from quorate import __version__
from quorate.common.net.http.message import Pending, Request, Response, error_response
from quorate.servers.consul.acl.resolver import token_of
from quorate.servers.consul.protocol.errors import HttpError

log = logging.getLogger(__name__)

DEFAULT_DATACENTER = "dc1"
"""The datacenter's default name. The configured name is the ``datacenter`` attribute of the backends and the router."""
JSON = "application/json"
VERSION = f"1.8.7+quorate{__version__}"
"""The version that clients see. The API follows Consul 1.8.7."""


def json_response(value: object, index: int = 0, leaderless_ms: int = 0, status: int = 200) -> Response:
    """Return ``value`` as a JSON response. See the function ``headers`` for ``index`` and ``leaderless_ms``."""
    body = json.dumps(value, separators=(",", ":")).encode()
    return Response(status, body, JSON, headers(index, leaderless_ms))


def headers(index: int, leaderless_ms: int = 0) -> tuple[tuple[str, str], ...]:
    """Return Consul's index headers, or none if ``index`` is 0.

    ``leaderless_ms`` is how long this member has had no leader. It shows a ``?stale`` reader the age of the data.
    """
    if not index:
        return ()
    return (
        ("X-Consul-Index", str(index)),
        ("X-Consul-KnownLeader", "false" if leaderless_ms else "true"),
        ("X-Consul-LastContact", str(leaderless_ms)),
    )


def learns_of_hidden(request: Request) -> bool:
    """Return whether to tell this client, in a header, that some entries were filtered out by ACLs.

    As in Consul, a client without a token does not learn that. The header is also omitted with ``?filter=``, because it
    would reveal the fields of the hidden entries.
    """
    return bool(token_of(request)) and not request.argument("filter")


def mark_filtered(request: Request, response: Response, hidden: bool) -> Response:
    """Return the response, with Consul's header if ACLs have ``hidden`` some of its entries."""
    if not hidden or not learns_of_hidden(request):
        return response
    marked = (*response.headers, ("X-Consul-Results-Filtered-By-ACLs", "true"))
    return Response(response.status, response.body, response.content_type, marked)


def respond_later[Value](
    start: Callable[[Callable[[Value | HttpError], None]], None], respond: Callable[[Value], Response]
) -> Pending:
    """Call ``start``, and build the response from its result with ``respond``. Either may give an HttpError."""
    pending = Pending()

    # The annotation is quoted, because evaluating it on each request is slow.
    def callback(value: Value | HttpError) -> None:
        try:
            response = value.response() if isinstance(value, HttpError) else respond(value)
        except HttpError as error:
            response = error.response()
        except Exception:
            # A bug fails only this request.
            log.exception("a request failed")
            response = error_response(500)
        pending.respond(response)

    start(callback)
    return pending
