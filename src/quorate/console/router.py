"""Maps the console's URLs to views and static files, and turns errors into pages."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextvars import copy_context
from functools import cache, cached_property
from importlib import import_module, resources
from importlib.resources.abc import Traversable
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import parse_qsl, quote

from quorate.cluster.inspection.errors import AccessDeniedError, NotFoundError
from quorate.cluster.inspection.majority import is_unconfirmed, noting_results
from quorate.common.net.http.message import Pending, Request, Response, error_response, method_not_allowed
from quorate.common.time_units import SECOND
from quorate.console.assets import CONTENT_TYPES
from quorate.console.language import LANGUAGE, _, language_of, translatable
from quorate.console.query import ROOT, Query
from quorate.console.sources import Sources
from quorate.errors import ConfigError, QuorateError, UsageError

if TYPE_CHECKING:
    from quorate.console.forms.handler import FormHandler

log = logging.getLogger(__name__)

_SECURITY: Final = (
    (
        "Content-Security-Policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; font-src 'self'; "
        "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("X-Content-Type-Options", "nosniff"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    # With no-referrer, a browser would send "Origin: null" with the console's own forms.
    ("Referrer-Policy", "same-origin"),
)
_PRIVATE: Final = (*_SECURITY, ("Cache-Control", "no-store"))
_HTML: Final = "text/html; charset=utf-8"
_PING: Final = "ping"
"""A page asks here whether the console responds and accepts its token, before it submits typed text."""
_DEMO_API: Final = "learn/run"
_PLAYGROUND_API: Final = "learn/replay"
_PLAYGROUND: Final = "learn/playground"
_FAULTS_API: Final = ("faults/rules", "faults/wait", "faults/requests")
_FAULT_METHODS: Final = {"": ("POST",), "faults": ("POST",), "faults/rules": ("POST", "DELETE")}
_TOKEN_REQUIRED: Final = translatable("this console requires a token: open the URL that was printed when it started")
_LOCKED: Final = """<!doctype html>
<html lang="{language}">
<title>{title} · Quorate</title>
<link rel="stylesheet" href="{root}static/console.css">
<script src="{root}static/token.js" data-locked></script>
<p class="notice bad locked"><strong>{heading}</strong>{text}</p>
"""
_TIMEOUT: Final = 25 * SECOND
_REQUESTS_MAX: Final = 32
"""The number of pages that may be loading, including those whose browser has left."""

_Responder = Callable[[Request, Query], Awaitable[Response]]


class Section(NamedTuple):
    """An entry of the navigation. It is shown if any of the ``Sources`` attributes named in ``needs`` is set."""

    heading: str
    title: str
    path: str
    icon: str
    needs: tuple[str, ...]
    views: dict[str, str]
    """The view of each path, as ``module.function`` in the package ``views``. Its template has the function's name."""
    forms: tuple[str, ...] = ()
    """The paths of this entry's forms (see the package ``forms``)."""


def _editor(folder: str) -> tuple[str, ...]:
    return f"{folder}/create", f"{folder}/edit", f"{folder}/delete"


_SECTIONS: Final = (
    Section("", "Overview", "", "overview", ("env",), {"": "overview.overview"}),
    Section(
        "", "Learn", "learn", "learn", ("lessons",),
        {"learn": "learn.lessons", "learn/demo": "learn.lesson", "learn/playground": "learn.playground"},
    ),
    Section("", "Faults", "faults", "faults", ("faults",), {"faults": "faults.faults"}),
    Section(
        "Kafka", "Topics", "kafka/topics", "topics", ("kafka",),
        {
            "kafka/topics": "kafka.topics", "kafka/topic": "kafka.records", "kafka/record": "kafka.record",
            "kafka/partitions": "kafka.partitions", "kafka/settings": "kafka.settings",
        },
        ("kafka/produce", "kafka/create", "kafka/extend", "kafka/setting"),
    ),
    Section(
        "Kafka", "Consumer groups", "kafka/groups", "groups", ("kafka",),
        {"kafka/groups": "kafka.groups", "kafka/group": "kafka.group"}, ("kafka/reset",),
    ),
    Section("Kafka", "Brokers", "kafka/brokers", "brokers", ("kafka",), {"kafka/brokers": "kafka.brokers"}),
    Section(
        "ZooKeeper", "Znodes", "zookeeper", "znodes", ("zookeeper",),
        {"zookeeper": "zookeeper.znode"}, _editor("zookeeper"),
    ),
    Section(
        "Consul", "Services", "consul/services", "services", ("catalog",),
        {"consul/services": "consul.services", "consul/service": "consul.service"},
    ),
    Section("Consul", "Health checks", "consul/checks", "checks", ("catalog",), {"consul/checks": "consul.checks"}),
    Section(
        "Consul", "Keys", "consul/keys", "consul-keys", ("consul",),
        {"consul/keys": "consul.consul_keys"}, _editor("consul"),
    ),
    Section("Eureka", "Applications", "eureka", "applications", ("eureka",), {"eureka": "consul.applications"}),
    Section(
        "Sentinel", "Masters", "sentinel/masters", "masters", ("sentinel",),
        {"sentinel/masters": "sentinel.masters", "sentinel/master": "sentinel.master"},
    ),
    Section(
        "Key-value store", "Keys", "kv/keys", "keys", ("kv",),
        {"kv/keys": "kv.keys", "kv/key": "kv.key"}, _editor("kv"),
    ),
    Section(
        "Two-phase commit", "Transactions", "transactions", "transactions", ("kv", "transactions"),
        {"transactions": "transactions.transactions"},
    ),
)  # fmt: skip
_FORMS: Final = {path for section in _SECTIONS for path in section.forms}


class Console:
    """The console's router. It must run on an asyncio loop, behind an ``OriginCheck``."""

    def __init__(self, sources: Sources) -> None:
        self.sources = sources
        self._navigation = [one for one in _SECTIONS if any(getattr(sources, name) for name in one.needs)]
        self._loading: set[asyncio.Task[None]] = set()

    @cached_property
    def _forms(self) -> FormHandler:
        from quorate.console.forms.handler import FormHandler

        return FormHandler(self.sources)

    def route(self, request: Request) -> Response | Pending:
        """Handle a request for ``/``, ``/ui`` or a path below it."""
        return self._route(request, self._respond)

    def route_without_token(self, request: Request) -> Response | Pending:
        """Handle a request that lacks the console's token. It gets only static files and the playgrounds."""
        path = request.path.removeprefix(ROOT)
        if (file := _static_files().get(path)) is not None:
            return file
        if request.method == "GET" and path in (_PLAYGROUND, _PLAYGROUND_API) and self.sources.playgrounds:
            return self._route(request, self._respond if path == _PLAYGROUND_API else self._playground_alone)
        if request.method == "GET" and "text/html" in request.headers.get("accept", ""):
            return Response(403, copy_context().run(_locked_page, request).encode(), _HTML, _PRIVATE)
        return error_response(403, _TOKEN_REQUIRED)

    async def _playground_alone(self, request: Request, query: Query) -> Response:
        """Respond with a playground, in a layout that shows nothing of the cluster."""
        from quorate.console.views import learn

        try:
            context = await learn.playground(self.sources, query) | {"layout": "standalone.html"}
        except QuorateError as error:
            return error_response(_classify(error)[0], str(error))
        return Response(200, await asyncio.to_thread(_render, "playground.html", context), _HTML, _PRIVATE)

    def _route(self, request: Request, respond: _Responder) -> Response | Pending:
        path = "" if request.path in ("/", "/ui") else request.path.removeprefix(ROOT)
        methods = ("POST",) if path in _FORMS else _FAULT_METHODS.get(path, ()) if self.sources.faults else ()
        if path == _DEMO_API and (self.sources.faults or self.sources.writers):
            methods = ("POST",)
        if request.method not in ("GET", *methods):
            return method_not_allowed("GET, HEAD")
        if (file := _static_files().get(path)) is not None:
            return file
        if path == _PING:
            return Response(204, headers=_PRIVATE)
        if len(self._loading) >= _REQUESTS_MAX:
            return error_response(503, "the console is loading too many pages")
        pending = Pending()
        task = asyncio.create_task(self._serve(request, Query(path, request.query), pending, respond))
        self._loading.add(task)
        task.add_done_callback(self._loading.discard)
        return pending

    async def _serve(self, request: Request, query: Query, pending: Pending, respond: _Responder) -> None:
        LANGUAGE.set(language_of(request.headers))
        try:
            with noting_results():
                pending.respond(await respond(request, query))
        except Exception:
            log.exception("the console cannot show %r", request.path)
            pending.respond(error_response(500, _("the console cannot show this page; its log has the reason")))

    async def _respond(self, request: Request, query: Query) -> Response:
        if query.path in _FAULTS_API and self.sources.faults:
            from quorate.console.views.faults import api

            response = await api(self.sources, request, query)
            response.headers = _PRIVATE
            return response
        if query.path in (_DEMO_API, _PLAYGROUND_API) and self.sources.lessons:
            from quorate.console.views import learn

            is_demo = query.path == _DEMO_API
            response = learn.api(self.sources, request, query) if is_demo else await learn.replay(self.sources, query)
            response.headers = _PRIVATE
            return response
        section = next((one for one in self._navigation if query.path in (*one.views, *one.forms)), None)
        try:
            if section is None:
                raise NotFoundError(_("there is no such page, or this console was not given an address of its service"))
            if query.path in section.forms:
                page = await self._forms.respond(query, request.body if request.method == "POST" else None)
                if isinstance(page, str):
                    return _redirect(page, query)
                return await self._page(request, query, section, *page)
            module, name = section.views[query.path].split(".")
            # A view is imported on first use, and off the loop, because a Consul server also serves clients.
            views = await asyncio.to_thread(import_module, f"quorate.console.views.{module}")
            async with asyncio.timeout(_TIMEOUT / SECOND):
                refusal = None
                if request.method == "POST":
                    form = Query(query.path, parse_qsl(request.body.decode("latin-1")))
                    if (refusal := await views.submit(self.sources, form)) is None:
                        return _redirect(query.here(), query)
                view: Callable[[Sources, Query], Awaitable[dict[str, Any] | bytes]] = getattr(views, name)
                found = await view(self.sources, query)
            if isinstance(found, bytes):
                download = ("Content-Disposition", 'attachment; filename="value.bin"')
                return Response(200, found, "application/octet-stream", (download, *_PRIVATE))
            status = 400 if refusal else 200
            found |= refusal or {}
        except (QuorateError, TimeoutError) as error:
            status, heading = _classify(error)
            name, found = (
                "error",
                {
                    "heading": heading,
                    "reason": str(error) or _("no response within {seconds:g} s", seconds=_TIMEOUT / SECOND),
                },
            )
        return await self._page(request, query, section or _SECTIONS[0], status, name, found)

    async def _page(
        self, request: Request, query: Query, section: Section, status: int, name: str, found: dict[str, Any]
    ) -> Response:
        context = {
            "title": _(section.title),
            "section": section,
            "navigation": self._navigation,
            "faults": self.sources.faults,
            "writable": self.sources.writers is not None,
            # On a Consul server, the parameter is an ACL token, which the browser must not store.
            "has_token": bool(query.token) and not self.sources.on_node,
            "on_node": self.sources.on_node,
            "unconfirmed": is_unconfirmed(),
            "query": query,
            "here": query.here,
            # Do not refresh the page that reports a failed form, because that would replace the error message.
            "refreshes": request.method == "GET",
            **found,
        }
        body = await asyncio.to_thread(_render, f"{name}.html", context)
        return Response(status, body, _HTML, _PRIVATE)


def _locked_page(request: Request) -> str:
    LANGUAGE.set(language := language_of(request.headers))
    text = _("{reason}. The browser needs JavaScript.", reason=_(_TOKEN_REQUIRED))
    return _LOCKED.format(
        language=language, root=ROOT, title=_("Token required"), heading=_("Access denied"), text=text
    )


def _redirect(location: str, query: Query) -> Response:
    if query.token:
        location += f"{'&' if '?' in location else '?'}token={quote(query.token, safe='')}"
    return Response(303, headers=(("Location", location), *_PRIVATE))


def _classify(error: Exception) -> tuple[int, str]:
    """Return the HTTP status and the heading for an error of a view."""
    if isinstance(error, AccessDeniedError):
        return 403, _("Access denied")
    if isinstance(error, NotFoundError):
        return 404, _("Not found")
    if isinstance(error, UsageError) and not isinstance(error, ConfigError):
        return 400, _("Invalid request")
    return 502, _("Request failed")


def _render(template: str, context: dict[str, Any]) -> bytes:
    from quorate.console.rendering import render

    return render(template, context)


@cache
def _static_files() -> dict[str, Response]:
    """Return the response for each static file by path. A request's path is never used to open a file."""

    def walk(folder: Traversable, path: str) -> Iterator[tuple[str, Response]]:
        for entry in folder.iterdir():
            if entry.is_dir():
                yield from walk(entry, f"{path}/{entry.name}")
            elif kind := CONTENT_TYPES.get(entry.name.rpartition(".")[2]):
                headers = (*_SECURITY, ("Cache-Control", "private, max-age=600"))
                yield f"{path}/{entry.name}", Response(200, entry.read_bytes(), kind, headers)

    return dict(walk(resources.files("quorate.console") / "static", "static"))
