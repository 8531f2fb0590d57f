"""Turns the output of a ``login`` command into headers, and tells whether they are still accepted.

A *probe* is a GET request whose response depends on the login. A login works if that response differs from the one
with a misspelled token. So the names of an API's fields do not matter, and the route may also be open without a login.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterator, Sequence, Set
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.explore.application.reverse_proxy import WebExchange
from quorate.explore.application.web_client import Headers, WebRequest
from quorate.explore.common import payloads
from quorate.explore.judge.noise import without_times
from quorate.explore.requests.generation.effects import top_level
from quorate.explore.requests.generation.openapi import Document

_JSON_STRING: Final = re.compile(r'"([^"]*)"\s*:\s*"(?:Bearer )?([\w.~+/=|:-]+)"', re.ASCII)
_TOKEN_NAME: Final = re.compile(r"token|jwt|key", re.IGNORECASE)
_TOKEN_LENGTH: Final = 16
"""The length from which a string may be a token, whatever its name."""
_TOKENS_MAX: Final = 4
_HEADER: Final = re.compile(r"^([\w-]+): *([ -~]+?)\r?$", re.MULTILINE)
_PROBE_TIMEOUT: Final = 5.0
"""The seconds after which a route is taken for a stream."""

Send = Callable[[WebRequest], Awaitable[WebExchange]]
Facts = Set[tuple[str, str]]


def _outline(response: WebExchange) -> Facts:
    """Return the facts that do not depend on the data: the status, the top-level fields, and their codes."""
    fields = {name: value for name, value in top_level(response).items() if value not in (None, "", [], {})}
    codes = {(f"outline.{name}", str(value) if isinstance(value, int) else "") for name, value in fields.items()}
    return {("status", str(response.status)), *((name, without_times(value)) for name, value in codes)}


def _facts(response: WebExchange) -> Facts:
    fields = payloads.fields("body", bytes(response.body))
    return _outline(response) | {(name, without_times(value)) for name, value in fields.items()}


class ApiLogin(NamedTuple):
    """The headers of a login, with its probe."""

    headers: Headers
    probe: WebRequest
    signs: Facts
    """The facts that the probe's response has only with the login."""
    refusal: Facts
    """The facts of the response to a misspelled token."""

    @property
    def refusal_fields(self) -> set[str]:
        """The top-level fields in which a refusal has a number, such as ``code``."""
        return {name.removeprefix("outline.") for name, value in self.refusal if name.startswith("outline.") and value}

    def added_to(self, request: WebRequest) -> WebRequest:
        return _with_headers(request, self.headers)

    async def is_accepted(self, send: Send) -> bool:
        response = await probed(self.added_to(self.probe), send)
        return response is not None and response.status < 300 and not self.signs.isdisjoint(_facts(response))

    def is_refusal(self, response: WebExchange) -> bool:
        """Return whether a response is the one that this login's routes give to strangers."""
        return self.refusal <= _facts(response)


async def verified_login(output: str, document: Document, app: str, send: Send) -> ApiLogin | None:
    """Return the login in a command's output, or None if no route responds differently with it."""
    candidates = list(header_candidates(output, document))
    weaker = None
    for probe in document.plain_reads(app):
        for headers in candidates:
            right, wrong = _with_headers(probe, headers), _with_headers(probe, _misspelled(headers))
            response = await probed(right, send)
            if not response:
                break
            refused = await probed(wrong, send) if response.status < 300 else None
            if not refused or _facts(response) <= _facts(refused):
                continue
            # The repetitions show the values that differ in each response.
            again, refused_again = await probed(right, send), await probed(wrong, send)
            if not again or not refused_again:
                continue
            first, second = _facts(refused), _facts(refused_again)
            signs = (_facts(response) & _facts(again)) - first - second
            if lasting := signs & _outline(response):
                return ApiLogin(headers, probe, lasting, first & second)
            if signs:
                weaker = weaker or ApiLogin(headers, probe, signs, first & second)
    return weaker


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
    forms = [
        ("Authorization", "Bearer "),
        *((name, "") for name in document.token_headers),
        ("Authorization", "Token "),
    ]
    for token in _tokens_in(output):
        for name, scheme in forms:
            yield [
                (name.encode(), f"{scheme}{token}".encode()),
                *(line for line in lines if line[0] != b"Authorization"),
            ]
    if lines:
        yield lines


def _tokens_in(output: str) -> Sequence[str]:
    """Return the strings that may be the token. If the command has printed several responses, the last comes first."""
    fields = [(name, text) for name, text in reversed(_JSON_STRING.findall(output))]
    likely = [(name, text) for name, text in fields if len(text) >= _TOKEN_LENGTH or _TOKEN_NAME.search(name)]
    likely.sort(
        key=lambda field: (
            len(field[1]) < _TOKEN_LENGTH,
            not _TOKEN_NAME.search(field[0]),
            "refresh" in field[0].lower(),
        )
    )
    tokens = [*dict.fromkeys(text for _, text in likely)][:_TOKENS_MAX]
    return tokens or re.findall(r'\A\s*"?([\w.~+/=|-]+)"?\s*\Z', output, re.ASCII)


def _misspelled(headers: Headers) -> Headers:
    """Change the end of each value and cookie. Two characters change, because Base64 ignores bits of the last."""

    def changed(found: re.Match[bytes]) -> bytes:
        return bytes(ord("1") if byte == ord("0") else ord("0") for byte in found[0])

    return [(name, re.sub(rb"[^\W_]{1,2}(?=[\W_]*(;|$))", changed, value)) for name, value in headers]


def _with_headers(request: WebRequest, headers: Headers) -> WebRequest:
    """Add a login's headers. A body keeps its own content type."""
    own = [(name, value) for name, value in request.headers if name.lower() == b"content-type"]
    merged = {name.lower(): (name, value) for name, value in [*request.headers, *headers, *own]}
    return request._replace(headers=[*merged.values()])


async def probed(request: WebRequest, send: Send) -> WebExchange | None:
    """Send a request. Return None if its response does not end."""
    with suppress(TimeoutError):
        async with asyncio.timeout(_PROBE_TIMEOUT):
            return await send(request)
    return None
