"""The HTTP health check: one request and its redirects, by the rules of Go's ``net/http``, which Consul uses."""

import re
from base64 import b64encode
from collections.abc import Callable, Mapping
from string import punctuation
from typing import Any, Final
from urllib.parse import quote, unquote_to_bytes, urljoin, urlsplit

from quorate.common.environment import Environment
from quorate.common.net.http.client import Exchange
from quorate.common.time_units import MILLISECOND
from quorate.servers.registry.state.records import CRITICAL, PASSING, WARNING

_REQUESTS_MAX: Final = 10
_REDIRECTS: Final = (301, 302, 303, 307, 308)
_REPEATING_REDIRECTS: Final = (307, 308)
"""The redirects that keep the method and the body."""
_BODY_MAX: Final = 256 << 10
"""The check reads this many bytes of a response body at most, and shows the last of them."""
_DEFAULT_HEADERS: Final = (("User-Agent", "Consul Health Check"), ("Accept", "text/plain, text/*, */*"))
"""Services recognize checks by Consul's user agent, for example to keep them out of access logs."""
_FRAMING_HEADERS: Final = ("content-length", "transfer-encoding", "connection")
_SECRET_HEADERS: Final = ("authorization", "www-authenticate", "cookie", "cookie2")
_USERINFO: Final = re.compile(r"([A-Za-z]+://)([^/?#]*)@")
_PORTS: Final = {"http": 80, "https": 443}


def split_credentials(url: str) -> tuple[str, str]:
    """Return the URL without ``user:password@``, and the value of the Authorization header for them, or ""."""
    found = _USERINFO.match(url)
    if found is None:
        return url, ""
    user, _, password = found[2].partition(":")
    return found[1] + url[found.end() :], "Basic " + b64encode(unquote_to_bytes(f"{user}:{password}")).decode()


class HttpCheck:
    """One run of an HTTP check.

    Args:
        env: Opens plain connections.
        secured: Returns the environment that opens TLS connections.
        url: The URL to request. Its credentials never appear in the output.
        definition: The check's ``method``, ``header``, ``body`` and ``disable_redirects``.
        timeout: The timeout of all requests together.
        output_max: How many bytes from the end of the response body the output shows.
        callback: Called once, with the check's status and output. ``start`` may call it at once.
    """

    def __init__(
        self,
        env: Environment,
        secured: Callable[[], Environment],
        url: str,
        definition: Mapping[str, Any],
        timeout: int,
        output_max: int,
        callback: Callable[[str, str], None],
    ) -> None:
        self._env = env
        self._secured = secured
        self._url = url
        self._method: str = definition.get("method") or "GET"
        self._body = str(definition.get("body") or "").encode()
        self._headers = [
            (name, value.strip())
            for name, values in definition.get("header", {}).items()
            for value in values
            if name.lower() not in _FRAMING_HEADERS
        ]
        self._follow = not definition.get("disable_redirects")
        self._deadline = env.now() + timeout
        self._output_max = output_max
        self._callback = callback
        self._title = f"HTTP {self._method} {split_credentials(url)[0]}"
        self._requests = 0
        self._exchange: Exchange | None = None

    def start(self) -> None:
        """Send the request for the current URL."""
        url, authorization = split_credentials(self._url)
        try:
            parts = urlsplit(url)
            address = parts.hostname or "", parts.port or _PORTS[parts.scheme]
        except ValueError, KeyError:
            address = "", 0
        if not address[0] or parts.scheme not in _PORTS:
            # The output omits the URL, because a password cannot be found reliably in an invalid one.
            self._callback(CRITICAL, "invalid URL, expected http://host[:port]/path or https://host[:port]/path")
            return
        configured = {name.lower() for name, value in self._headers if value}
        defaults = [("Host", parts.netloc), *_DEFAULT_HEADERS, ("Authorization", authorization)]
        missing = {name.lower(): (name, value) for name, value in defaults if value and name.lower() not in configured}
        headers = [*missing.values(), *[header for header in self._headers if header[0].lower() not in missing]]
        target = quote((parts.path or "/") + (f"?{parts.query}" if parts.query else ""), safe=punctuation)
        env = self._secured() if parts.scheme == "https" else self._env
        timeout = max(self._deadline - env.now(), MILLISECOND)
        self._requests += 1
        try:
            self._exchange = Exchange(
                env, address, self._method, target, headers, self._body, timeout, self._on_response, _BODY_MAX
            )
        except ValueError as error:
            self._callback(CRITICAL, f"{self._title}: {error}")

    def cancel(self) -> None:
        """Abort the check without calling the callback."""
        if self._exchange is not None:
            self._exchange.cancel()

    def _on_response(self, _: int, error: bytes) -> None:
        assert self._exchange is not None
        # The status decides even if the body is incomplete at the timeout.
        response = self._exchange.response
        status, location = response.status, response.header(b"location").decode(errors="replace")
        if not status:
            self._callback(CRITICAL, f"{self._title}: {error.decode(errors='replace')}")
        elif status in _REDIRECTS and location and self._follow:
            self._redirect(status, location)
        else:
            status_line = f"{status} {response.reason.decode(errors='replace')}"
            text = response.body[-self._output_max :].decode(errors="replace")
            result = PASSING if 200 <= status < 300 else WARNING if status == 429 else CRITICAL
            self._callback(result, f"{self._title}: {status_line} Output: {text}")

    def _redirect(self, status: int, location: str) -> None:
        if self._requests >= _REQUESTS_MAX:
            self._callback(CRITICAL, f"{self._title}: stopped after {_REQUESTS_MAX} redirects")
            return
        try:
            url = urljoin(self._url, location)
            before, after, absolute = urlsplit(self._url), urlsplit(url), bool(urlsplit(location).netloc)
        except ValueError:
            self._callback(CRITICAL, f"{self._title}: the Location header is not a valid URL")
            return
        dropped = ["host"] if absolute else []
        if not f".{after.hostname}".endswith(f".{before.hostname}"):
            dropped += _SECRET_HEADERS
        self._headers = [header for header in self._headers if header[0].lower() not in dropped]
        if status not in _REPEATING_REDIRECTS:
            self._method, self._body = "HEAD" if self._method == "HEAD" else "GET", b""
        self._url = url
        self.start()
