"""Protection of HTTP ports against attacks through the browser of a user who can reach them.

- *DNS rebinding*: a malicious page makes its own host name resolve to this server, so that the browser treats the
  server as the page's origin. Such a request has the page's name in its Host header. Therefore only known names are
  accepted. IP addresses are always accepted, because they cannot be rebound.
- *Cross-site requests*: a page submits a form or sends a script's request to this server. Browsers identify the source
  (Origin, Sec-Fetch-Site), and mutations from other sites are rejected. Other clients send neither header.

Only browsers can be misled by a name. So on the ports that the originals have too, and on monitoring ports, other
clients may use any name.

Sources: RFC 6454, the Fetch standard (forbidden request headers), and the W3C's Fetch Metadata specification.
"""

import logging
import os
from collections.abc import Callable, Iterable
from ipaddress import ip_address
from typing import Final

from quorate.common.net.http.message import Pending, Request, Response, Router, error_response

log = logging.getLogger(__name__)

HOSTS: Final = "QUORATE_HTTP_HOSTS"
"""The environment variable with additional host names for all HTTP ports of a server, separated by commas."""
_LOCAL: Final = "localhost"
_OWN_SITE: Final = ("same-origin", "none")
"""The Sec-Fetch-Site values that are not cross-site. ``none`` means that the user typed the address."""
_KNOWN_MAX: Final = 1000
_WARNINGS_MAX: Final = 10


def is_mutation(request: Request) -> bool:
    """Return whether the request's method may change state."""
    return request.method != "GET"


class OriginCheck:
    """Checks the Host, Origin and Sec-Fetch-Site headers of requests."""

    def __init__(
        self,
        names: Iterable[str] = (),
        setting: str = f"{HOSTS} in the server's environment",
        current_names: Callable[[], Iterable[str]] = tuple,
        *,
        short_names: bool = False,
        only_browsers: bool = False,
    ) -> None:
        """Create a check for one process.

        Args:
            names: The host names by which clients reach the process. IP addresses, ``localhost`` and the machine's own
                name are always accepted. ``*.example`` matches a whole domain.
            setting: The setting to which the error message asks the user to add a name.
            current_names: Returns further host names, which may change while the process runs.
            short_names: Accepts every name without a dot, such as a container's. Public DNS has no such names, so a
                web site cannot have one.
            only_browsers: Accepts every name from a client that sends none of a browser's headers.
        """
        listed = os.environ.get(HOSTS, "").replace(",", " ").split()
        self._names = {_name(name) for name in (_LOCAL, f"*.{_LOCAL}", os.uname().nodename, *names, *listed)}
        self._domains = tuple(name[1:] for name in self._names if name.startswith("*."))
        self._setting = setting
        self._short_names = short_names
        self._only_browsers = only_browsers
        self._current_names = current_names
        self._known: dict[str, bool] = {}
        """Cached results by Host header."""
        self._warnings = 0

    def protect(self, router: Router, is_mutation: Callable[[Request], bool] = is_mutation) -> Router:
        """Wrap ``router`` with the checks."""

        def route(request: Request) -> Response | Pending:
            host = request.headers.get("host", "")
            if not self._is_ours(host) and (not self._only_browsers or _has_browser_headers(request)):
                return self._refuse(_name(host))
            if is_mutation(request) and _is_foreign(request, host):
                return error_response(403, "cross-site requests must not change state")
            return router(request)

        return route

    def _refuse(self, name: str) -> Response:
        why = (
            f"unknown name {name[:255]!r} in the Host header, expected an address, localhost or a configured name: "
            f"add it to {self._setting}"
        )
        if self._warnings < _WARNINGS_MAX:
            self._warnings += 1
            log.warning("request rejected: %s", why)
        return error_response(403, why)

    def _is_ours(self, host: str) -> bool:
        known = self._known.get(host)
        if known is None:
            known = self._is_trusted(_name(host))
            if len(self._known) >= _KNOWN_MAX:
                self._known.clear()
            self._known[host] = known
        return known or _name(host) in map(_name, self._current_names())

    def _is_trusted(self, name: str) -> bool:
        if not name or name in self._names or name.endswith(self._domains):
            # Browsers always send a host name.
            return True
        try:
            ip_address(name.strip("[]").partition("%")[0])
        except ValueError:
            return self._short_names and "." not in name
        return True


def _name(host: str) -> str:
    """Return the normalized name in a Host header, without the port."""
    name, separator, port = host.rpartition(":")
    return (name if separator and port.isdigit() else host).lower().rstrip(".")


def _has_browser_headers(request: Request) -> bool:
    """Return whether the request has a header by which browsers differ from HTTP libraries.

    A browser sends Origin with each request other than GET and HEAD. It adds Accept-Language to every request. A page
    can change the value of that header, and User-Agent, but the Fetch standard gives it no way to omit the header.
    """
    headers = request.headers
    if "origin" in headers or "sec-fetch-site" in headers or "Mozilla" in headers.get("user-agent", ""):
        return True
    # Node's fetch sends Accept-Language too. Unlike a browser, it sends Sec-Fetch-Mode without Sec-Fetch-Site.
    return "accept-language" in headers and "sec-fetch-mode" not in headers


def _is_foreign(request: Request, host: str) -> bool:
    site = request.headers.get("sec-fetch-site")
    if site is not None:
        return site not in _OWN_SITE
    origin = request.headers.get("origin")
    return origin is not None and origin.partition("://")[2].lower() != host.lower()
