"""What pages of other people must not do with our ports through the browser of somebody who may reach them.

- *DNS rebinding*: a page's own name comes to mean our address, so that the browser takes us for the page's server. Such a request has the page's name in
  its Host header. So a name counts only if it is known here. An address always counts: nobody can rebind that.
- *Cross-site requests*: a page sends a form or a script's request to us. Browsers say where it comes from (Origin, Sec-Fetch-Site), and whatever changes
  something is refused then. Programs that are no browsers send neither.

Source: RFC 6454, the Fetch Metadata specification of the W3C.
"""

import logging
import socket
from collections.abc import Callable, Iterable
from ipaddress import ip_address
from typing import Final

from quorate.runtime.addresses import is_loopback
from quorate.runtime.http import Pending, Request, Response, Router, error_response

log = logging.getLogger(__name__)

_LOCAL: Final = "localhost"
_OWN_SITE: Final = ("same-origin", "none")
"""``none``: the user has typed the address."""
_KNOWN_MAX: Final = 1000
_COMPLAINTS_MAX: Final = 10


def changes(request: Request) -> bool:
    """Whether the request may change something, by its method."""
    return request.method != "GET"


class Browsers:
    """``names``: under which clients reach this process, besides the machine's own. Addresses and ``localhost`` need no mention."""

    def __init__(self, names: Iterable[str] = ()) -> None:
        self._names = {name.lower().rstrip(".") for name in (socket.gethostname(), *names)}
        self._known: dict[str, bool] = {}
        """By Host header."""
        self._complaints = 0

    def shield(self, router: Router, changes: Callable[[Request], bool] = changes, *, reads: bool = True) -> Router:
        """``router`` without the requests that a browser should not have sent. ``reads``: a name that is not known may not read, either."""

        def route(request: Request) -> Response | Pending:
            changing = changes(request)
            host = request.headers.get("host", "")
            if (changing or reads) and not self._is_ours(host):
                return error_response(
                    403,
                    f"the name {_name(host)!r} is not known here: expected an address, localhost or a configured name",
                )
            if changing and _is_foreign(request, host):
                return error_response(403, "a page of another site must not change anything here")
            return router(request)

        return route

    def monitored(self, host: str, router: Router, changes: Callable[[Request], bool] = changes) -> Router:
        """As ``shield``, for a port on ``host`` that monitoring reads. Where it is open to the network, monitoring may use any name, as with the originals."""
        return self.shield(router, changes, reads=is_loopback(host))

    def _is_ours(self, host: str) -> bool:
        known = self._known.get(host)
        if known is None:
            known = self._look(_name(host))
            if len(self._known) >= _KNOWN_MAX:
                self._known.clear()
            self._known[host] = known
            if not known and self._complaints < _COMPLAINTS_MAX:
                self._complaints += 1
                log.warning("a request for the name %r is refused: it is not known here", _name(host))
        return known

    def _look(self, name: str) -> bool:
        if not name or name == _LOCAL or name.endswith(f".{_LOCAL}") or name in self._names:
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


def _is_foreign(request: Request, host: str) -> bool:
    site = request.headers.get("sec-fetch-site")
    if site is not None:
        return site not in _OWN_SITE
    origin = request.headers.get("origin")
    return origin is not None and origin.partition("://")[2].lower() != host.lower()
