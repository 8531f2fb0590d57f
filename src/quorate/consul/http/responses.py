"""Answers as Consul gives them: JSON with the headers of an index, and refusals in plain text."""

import json
import logging
from collections.abc import Callable
from typing import TypeVar

from quorate import __version__
from quorate.consul.errors import HttpError
from quorate.net.http.message import Pending, Response, error_response

log = logging.getLogger(__name__)

DATACENTER = "dc1"
JSON = "application/json"
VERSION = f"1.8.7+quorate{__version__}"
"""The version that clients see. The API follows Consul 1.8.7."""
Value = TypeVar("Value")


def json_response(value: object, index: int = 0, leaderless_ms: int = 0, status: int = 200) -> Response:
    """``index``, ``leaderless_ms``: as ``headers`` takes them."""
    body = json.dumps(value, separators=(",", ":")).encode()
    return Response(status, body, JSON, headers(index, leaderless_ms))


def headers(index: int, leaderless_ms: int = 0) -> tuple[tuple[str, str], ...]:
    """``index``: 0 for none. ``leaderless_ms``: for how long this member has known of no leader; clients that read ``?stale`` judge an answer's age by it."""
    if not index:
        return ()
    return (
        ("X-Consul-Index", str(index)),
        ("X-Consul-KnownLeader", "false" if leaderless_ms else "true"),
        ("X-Consul-LastContact", str(leaderless_ms)),
    )


def respond_later(
    start: Callable[[Callable[[Value | HttpError], None]], None], respond: Callable[[Value], Response]
) -> Pending:
    """Answer with ``respond`` of what ``start`` tells, or with the refusal that either of them gives."""
    pending = Pending()

    def callback(value: Value | HttpError) -> None:
        try:
            response = value.response() if isinstance(value, HttpError) else respond(value)
        except HttpError as error:
            response = error.response()
        except Exception:
            # a bug of ours ends this request, and nothing else
            log.exception("a request failed")
            response = error_response(500)
        pending.respond(response)

    start(callback)
    return pending
