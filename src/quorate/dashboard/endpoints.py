"""The dashboard's HTTP endpoints."""

from collections.abc import Mapping, Sequence
from functools import cache
from importlib import resources
from typing import Final

from quorate.cluster.services.table import Address
from quorate.common.environment import Environment
from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.errors import HttpError
from quorate.dashboard.members import Members
from quorate.dashboard.services import Services
from quorate.net.http.message import Pending, Request, Response, method_not_allowed

_PAGES: Final = ("/", "/ui", "/ui/")
"""The paths of the HTML page. Consul's users expect it at ``/ui``."""
_MEMBERS: Final = "/quorate/page/members"
_SERVICES: Final = "/quorate/page/services"
_HEADERS: Final = (
    (
        "Content-Security-Policy",
        "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; "
        "connect-src 'self'; frame-ancestors 'none'",
    ),
    ("X-Content-Type-Options", "nosniff"),
    ("Referrer-Policy", "no-referrer"),
)


class Page:
    """The dashboard's router. ``members`` has the addresses to probe, by service name."""

    def __init__(self, env: Environment, backend: CatalogBackend, members: Mapping[str, Sequence[Address]]) -> None:
        self._members = Members(env, members)
        self._services = Services(backend)

    def route(self, request: Request) -> Response | Pending | None:
        """Handle a request, or return None if its path does not belong to the dashboard."""
        path = request.path
        if path not in _PAGES and not path.startswith((_MEMBERS, _SERVICES)):
            return None
        if request.method != "GET":
            return method_not_allowed("GET, HEAD")
        if path in _PAGES:
            return Response(200, _html(), "text/html; charset=utf-8", _HEADERS)
        if path == _MEMBERS:
            return self._members.respond()
        try:
            if path == _SERVICES:
                return self._services.all(request)
            if path.startswith(f"{_SERVICES}/"):
                return self._services.one(request, path[len(_SERVICES) + 1 :])
        except HttpError as error:
            return error.response()
        return None


@cache
def _html() -> bytes:
    return resources.files("quorate.dashboard").joinpath("page.html").read_bytes()
