"""Turns the output of the scenario's ``login`` into headers, and tells whether they are still accepted.

A *probe* is a GET request whose outcome depends on the login. It shows which header the API expects, which ``code``
means success, and whether another request has ended the login.
"""

import asyncio
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.application.web_client import Headers, WebRequest
from quorate.explore.common import payloads
from quorate.explore.judge.comparison import STATUS_FIELDS
from quorate.explore.requests.openapi import Document

_TOKEN: Final = re.compile(r'"(?:access_?token|auth_?token|token|jwt|key)"\s*:\s*"(?:Bearer )?([^"\s]+)"', re.I)
_HEADER: Final = re.compile(r"^([\w-]+): *([ -~]+?)\r?$", re.MULTILINE)
_SUCCESS_CODE: Final = re.compile(r"0+|200|20000|true|ok|success", re.IGNORECASE)
_PROBE_TIMEOUT: Final = 5.0
"""The seconds after which a route is taken for a stream."""

Send = Callable[[WebRequest], Awaitable[WebExchange]]


class ResponseCode(NamedTuple):
    """A response's status, and the fields with which some APIs report an error despite status 200."""

    status: int
    fields: frozenset[tuple[str, str]]

    @classmethod
    def of(cls, exchange: WebExchange) -> "ResponseCode":
        fields = payloads.fields("body", bytes(exchange.body))
        return cls(exchange.status, frozenset(item for item in fields.items() if item[0] in STATUS_FIELDS))


class ApiLogin(NamedTuple):
    """The headers of a login, with its probe and the probe's response."""

    headers: Headers
    probe: WebRequest
    success: ResponseCode

    def added_to(self, request: WebRequest) -> WebRequest:
        return _with_headers(request, self.headers)

    async def is_accepted(self, send: Send) -> bool:
        return await code_of(self.added_to(self.probe), send) == self.success

    def is_error(self, response: WebExchange) -> bool:
        """Return whether a response has the same status fields as the probe's, but with other values."""
        expected = dict(self.success.fields)
        return any(expected.get(name, value) != value for name, value in ResponseCode.of(response).fields)


async def verified_login(output: str, document: Document, app: str, send: Send) -> ApiLogin | None:
    """Return the login in a command's output, or None if no route responds differently with it.

    A route may accept the login and still report an error in its body. So if no response has a usual code for success,
    the code that most routes return is taken for it.
    """
    candidates = list(header_candidates(output, document))
    unusual: list[ApiLogin] = []
    for probe in document.plain_reads(app) if candidates else ():
        anonymous = await code_of(probe, send)
        was_refused = anonymous is None or anonymous.status != 200
        for headers in candidates:
            code = await code_of(_with_headers(probe, headers), send)
            if not code or code.status != 200 or code == anonymous:
                continue
            values = [value for _, value in code.fields]
            # Code 1 means success in some APIs and an error in others, so it cannot overrule an earlier route.
            may_be_success = "1" in values or (was_refused and not values)
            if any(map(_SUCCESS_CODE.fullmatch, values)) or (may_be_success and not unusual):
                return ApiLogin(headers, probe, code)
            if was_refused and values:
                unusual.append(ApiLogin(headers, probe, code))
    counts = Counter(login.success for login in unusual)
    return max(unusual, key=lambda login: counts[login.success], default=None)


def header_candidates(output: str, document: Document) -> Iterator[Headers]:
    """Yield the ways to send what ``login`` has printed: a response, a token alone, or header lines."""
    lines = [(name.encode(), value.encode()) for name, value in _HEADER.findall(output)]
    is_response = re.search(r"^HTTP/\d", output, re.MULTILINE)
    if is_response:
        cookies = dict(
            value.partition(b";")[0].partition(b"=")[::2] for name, value in lines if name.lower() == b"set-cookie"
        )
        lines = [(name, value) for name, value in lines if name.lower() == b"authorization"]
        lines += [(b"Cookie", b"; ".join(map(b"=".join, cookies.items())))] if cookies else []
    for token in _TOKEN.findall(output)[-1:] or re.findall(r"\A\s*([\w.~+/=-]+)\s*\Z", output):
        forms = [
            ("Authorization", "Bearer "),
            *((name, "") for name in document.token_headers),
            ("Authorization", "Token "),
        ]
        for name, scheme in forms:
            yield [
                (name.encode(), f"{scheme}{token}".encode()),
                *(line for line in lines if line[0] != b"Authorization"),
            ]
    if lines:
        yield lines


def _with_headers(request: WebRequest, headers: Headers) -> WebRequest:
    names = {name.lower() for name, _ in headers}
    return request._replace(headers=[*(each for each in request.headers if each[0].lower() not in names), *headers])


async def code_of(request: WebRequest, send: Send) -> ResponseCode | None:
    response = await probed(request, send)
    return ResponseCode.of(response) if response else None


async def probed(request: WebRequest, send: Send) -> WebExchange | None:
    """Send a request. Return None if its response does not end."""
    with suppress(TimeoutError):
        async with asyncio.timeout(_PROBE_TIMEOUT):
            return await send(request)
    return None
