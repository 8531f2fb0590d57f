"""What pages of other people must not do with our ports through the browser of somebody who may reach them.

- *DNS rebinding*: a page's own name comes to mean our address, so that the browser takes us for the page's server. Such a request has the page's name in
  its Host header. So a name counts only if it is known here. An address always counts: nobody can rebind that.
- *Cross-site requests*: a page sends a form or a script's request to us. Browsers say where it comes from (Origin, Sec-Fetch-Site), and whatever changes
  something is refused then. Programs that are no browsers send neither.

Monitoring asks by names that no configuration file of an original has. Only a browser can be misled by a name. So a monitoring port on the network lets
clients that are plainly no browsers read under any name, until the operator lists the names.

Source: RFC 6454, the Fetch standard (forbidden request headers), the Fetch Metadata specification of the W3C.
"""

import logging
import os
from collections.abc import Callable, Iterable
from ipaddress import ip_address
from typing import Final

from quorate.common.address import is_loopback
from quorate.net.http.message import Pending, Request, Response, Router, error_response

log = logging.getLogger(__name__)

HOSTS: Final = "QUORATE_HTTP_HOSTS"
"""In a server's environment: more names for all its HTTP ports, with commas between."""
_LOCAL: Final = "localhost"
_OWN_SITE: Final = ("same-origin", "none")
"""``none``: the user has typed the address."""
_KNOWN_MAX: Final = 1000
_WARNINGS_MAX: Final = 10


def is_mutation(request: Request) -> bool:
    """Whether the request may change something, by its method."""
    return request.method != "GET"


class OriginCheck:
    """``names``: under which clients reach this process, besides the machine's own. Addresses and ``localhost`` need no mention. ``*.example`` stands for a domain."""

    def __init__(self, names: Iterable[str] = (), setting: str = f"{HOSTS} in the server's environment") -> None:
        """``setting``: where a refusal says that a name is to be added."""
        self._listed = os.environ.get(HOSTS, "").replace(",", " ").split()
        self._names = {_name(name) for name in (_LOCAL, f"*.{_LOCAL}", os.uname().nodename, *names, *self._listed)}
        self._domains = tuple(name[1:] for name in self._names if name.startswith("*."))
        self._setting = setting
        self._known: dict[str, bool] = {}
        """By Host header."""
        self._warnings = 0

    def protect(
        self, router: Router, is_mutation: Callable[[Request], bool] = is_mutation, *, monitors: bool = False
    ) -> Router:
        """``router`` without the requests that a browser should not have sent. ``monitors``: other clients may read under any name."""

        def route(request: Request) -> Response | Pending:
            mutation = is_mutation(request)
            host = request.headers.get("host", "")
            if not self._is_ours(host) and (mutation or not monitors or _may_be_browser(request)):
                return self._refuse(_name(host))
            if mutation and _is_foreign(request, host):
                return error_response(403, "a page of another site must not change anything here")
            return router(request)

        return route

    def protect_monitoring(
        self, host: str, router: Router, is_mutation: Callable[[Request], bool] = is_mutation
    ) -> Router:
        """As ``protect``, for a port on ``host`` that monitoring reads."""
        return self.protect(router, is_mutation, monitors=not (self._listed or is_loopback(host)))

    def _refuse(self, name: str) -> Response:
        why = f"unknown name {name[:255]!r} in the Host header, expected an address, localhost or a configured name: add it to {self._setting}"
        if self._warnings < _WARNINGS_MAX:
            self._warnings += 1
            log.warning("a request is refused: %s", why)
        return error_response(403, why)

    def _is_ours(self, host: str) -> bool:
        known = self._known.get(host)
        if known is None:
            known = self._is_trusted(_name(host))
            if len(self._known) >= _KNOWN_MAX:
                self._known.clear()
            self._known[host] = known
        return known

    def _is_trusted(self, name: str) -> bool:
        if not name or name in self._names or name.endswith(self._domains):
            # every browser names a host
            return True
        try:
            ip_address(name.strip("[]").partition("%")[0])
        except ValueError:
            return False
        return True


def _name(host: str) -> str:
    """Of a Host header, without the port."""
    name, separator, port = host.rpartition(":")
    return (name if separator and port.isdigit() else host).lower().rstrip(".")


def _may_be_browser(request: Request) -> bool:
    """A page can change User-Agent, but not Accept-Encoding: there a browser lists several codings, or ``identity`` for a range."""
    headers = request.headers
    return (
        headers.get("accept-encoding", "gzip") != "gzip"
        or "range" in headers
        or "Mozilla" in headers.get("user-agent", "")
    )


def _is_foreign(request: Request, host: str) -> bool:
    site = request.headers.get("sec-fetch-site")
    if site is not None:
        return site not in _OWN_SITE
    origin = request.headers.get("origin")
    return origin is not None and origin.partition("://")[2].lower() != host.lower()
