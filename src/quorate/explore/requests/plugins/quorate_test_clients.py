"""Makes the in-process test clients of Django, Flask, FastAPI and HTTPX send their requests to ``$WEB``.

Each client gets a relay in place of the application. Mocks and overridden settings stay in the test's process, so a
test that depends on them may fail. Its requests are recorded all the same.

A request keeps its host. If Django's ``ALLOWED_HOSTS`` forbid that host, as with ``testserver``, it gets one that they
allow.

Django's tests use the app's database. ``TestCase`` commits its data, and the search restores the data after each test.
"""

from __future__ import annotations

import http.client
import json
import os
import re
from contextlib import closing, suppress
from functools import wraps
from typing import Any, Iterable, NamedTuple
from urllib.parse import quote, urlsplit

import pytest

_WEB = os.environ.get("QUORATE_TRAFFIC_URL", "")
_NOT_RELAYED = ("host", "connection", "content-length", "transfer-encoding", "accept-encoding")
_PATH_CHARACTERS = "/:@!$&'*+,;=()~"
_CSRF_TOKEN = "q" * 32

_relayed: list[str] = []
"""The method of each request so far."""
_allowed_hosts: list[str] = []
"""Django's ALLOWED_HOSTS as the app has them, before the tests add their own."""


class _Response(NamedTuple):
    status: int
    headers: list[tuple[str, str]]
    body: bytes


def _send(
    method: str, target: str, headers: Iterable[tuple[str, str]] = (), body: bytes = b"", host: str = ""
) -> _Response:
    with closing(http.client.HTTPConnection(urlsplit(_WEB).netloc)) as connection:
        connection.putrequest(method, quote(target, safe=_PATH_CHARACTERS + "?%[]"), skip_host=True)
        connection.putheader("Host", host or urlsplit(_WEB).netloc)
        for name, value in headers:
            if value and name.lower() not in _NOT_RELAYED:
                connection.putheader(name, value)
        if body or method not in ("GET", "HEAD"):
            connection.putheader("Content-Length", str(len(body)))
        connection.endheaders(body)
        response = connection.getresponse()
        return _Response(response.status, response.getheaders(), response.read())


def _relay(
    origin: str, method: str, target: str, headers: Iterable[tuple[str, str]], body: bytes, host: str = ""
) -> _Response:
    """Send a request of a test, with the host of ``origin`` unless ``host`` names another.

    In the response, ``origin`` replaces the app's own URL, as the test expects.
    """
    _relayed.append(method)
    host = host or urlsplit(origin).netloc
    status, received, content = _send(method, target, headers, body, host)
    own_url = re.compile(rf"{re.escape(_WEB)}|http://{re.escape(host)}(?![\w.:-])")
    content = own_url.sub(lambda _: origin, content.decode("latin-1")).encode("latin-1")
    kept = [
        (name, own_url.sub(lambda _: origin, value)) for name, value in received if name.lower() not in _NOT_RELAYED
    ]
    return _Response(status, [*kept, ("Content-Length", str(len(content)))], content)


def _target(path: str, query: str) -> str:
    return quote(path, safe=_PATH_CHARACTERS) + (f"?{query}" if query else "")


# ---- Flask, FastAPI and HTTPX


def _wsgi_relay(environ: dict[str, Any], start_response: Any) -> list[bytes]:
    from werkzeug.wrappers import Request

    request = Request(environ)
    target = _target(request.script_root + request.path, request.query_string.decode("latin-1"))
    origin = f"{request.scheme}://{request.host}"
    status, headers, body = _relay(origin, request.method, target, request.headers.items(), request.get_data())
    start_response(f"{status} {http.client.responses.get(status, 'Unknown')}", headers)
    return [body]


class _AsgiRelay:
    """Relays HTTP requests. The lifespan, WebSockets and all attributes remain those of the test's own application."""

    def __init__(self, app: Any) -> None:
        self._app = app

    def __getattr__(self, name: str) -> Any:
        return getattr(self._app, name)

    async def __call__(self, scope: dict[str, Any], receive: Any, send: Any) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        body, message = b"", {"more_body": True}
        while message.get("more_body"):
            message = await receive()
            body += message.get("body") or b""
        headers = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in scope["headers"]]
        origin = f"{scope['scheme']}://{dict(headers).get('host', '')}"
        target = _target(scope["path"], scope["query_string"].decode("latin-1"))
        response = _relay(origin, scope["method"], target, headers, body)
        encoded = [(name.lower().encode("latin-1"), value.encode("latin-1")) for name, value in response.headers]
        await send({"type": "http.response.start", "status": response.status, "headers": encoded})
        await send({"type": "http.response.body", "body": response.body})


def _relay_asgi(client_class: Any) -> None:
    original = client_class.__init__

    @wraps(original)
    def initialize(self: Any, app: Any, *arguments: Any, **options: Any) -> None:
        original(self, _AsgiRelay(app), *arguments, **options)

    client_class.__init__ = initialize


def _relay_clients() -> None:
    with suppress(ImportError, RuntimeError):  # Starlette raises the latter without its HTTP client.
        from starlette.testclient import TestClient

        _relay_asgi(TestClient)
    with suppress(ImportError):
        from httpx import ASGITransport

        _relay_asgi(ASGITransport)
    with suppress(ImportError):
        from werkzeug import test

        original = test.run_wsgi_app
        test.run_wsgi_app = lambda _, *arguments, **options: original(_wsgi_relay, *arguments, **options)


# ---- Django


def django_middleware(_: Any) -> Any:
    """The first middleware, which responds in place of the others."""
    from django.conf import settings
    from django.http import HttpResponse

    def respond(request: Any) -> Any:
        headers = dict(request.headers)
        if settings.CSRF_COOKIE_NAME not in request.COOKIES:  # A browser would have got this cookie from a page.
            cookies = [headers.get("Cookie"), f"{settings.CSRF_COOKIE_NAME}={_CSRF_TOKEN}"]
            headers["Cookie"] = "; ".join(filter(None, cookies))
        csrf_header = settings.CSRF_HEADER_NAME.partition("_")[2].replace("_", "-").title()
        headers.setdefault(csrf_header, request.COOKIES.get(settings.CSRF_COOKIE_NAME, _CSRF_TOKEN))
        host = headers.get("Host") or request.META["SERVER_NAME"]
        origin, target = f"{request.scheme}://{host}", request.get_full_path()
        relayed = _relay(origin, request.method, target, headers.items(), request.read(), _allowed(host))
        response = HttpResponse(relayed.body, status=relayed.status)
        for name, value in relayed.headers:
            if name.lower() == "set-cookie":
                response.cookies.load(value)
            else:
                response[name] = value
        response.url, response.data = response.get("Location"), None
        with suppress(ValueError):
            response.data = json.loads(relayed.body)
        return response

    return respond


def _allowed(host: str) -> str:
    """Return a test's host if the app accepts it, or else one that it accepts. Only tests know ``testserver``."""
    from django.http.request import split_domain_port, validate_host

    own = urlsplit(_WEB).netloc
    for candidate in (host, own, *(pattern.lstrip(".") for pattern in _allowed_hosts)):
        if validate_host(split_domain_port(candidate)[0], _allowed_hosts):
            return candidate
    return own


class _DjangoFixtures:
    @staticmethod
    @pytest.fixture(scope="session")
    def django_db_setup() -> None:
        """Create no test database, because the tests must share the app's."""

    @staticmethod
    @pytest.fixture(scope="session", autouse=True)
    def quorate_commits(django_db_setup: None, django_db_blocker: Any) -> None:
        """Let the tests commit. This follows ``django_db_setup``, with which a project may choose another database."""
        from django.db import connections

        for connection in connections.all():
            with django_db_blocker.unblock():
                _require_temporary_database(connection)
            # TestCase then commits, so that the app sees a test's data, and runs the command flush after each test.
            connection.features.supports_transactions = False


def _relay_django(config: pytest.Config) -> None:
    from django.conf import settings
    from django.core.management.commands import flush

    if not settings.configured:
        return
    _allowed_hosts.extend(settings.ALLOWED_HOSTS or [".localhost", "127.0.0.1"])  # The latter apply with DEBUG.
    # A real flush would also delete the rows of migrations, and the app may have cached their ids.
    flush.Command.handle = _restore
    settings.MIDDLEWARE = [f"{__name__}.django_middleware", *(settings.MIDDLEWARE or ())]
    config.pluginmanager.register(_DjangoFixtures())  # It comes after pytest-django, so its fixture wins.
    if "rest_framework" in settings.INSTALLED_APPS:
        from rest_framework.test import APIClient

        APIClient.force_authenticate = _log_in


def _restore(*_: Any, **__: Any) -> None:
    _send("POST", "/.quorate/restore")


def _require_temporary_database(connection: Any) -> None:
    """Stop the tests unless a statement on this connection arrives at one of the search's servers."""
    _send("POST", "/.quorate/seen")
    if connection.vendor != "sqlite":
        with connection.cursor() as cursor:
            cursor.execute("SELECT 1")
    if _send("POST", "/.quorate/seen").status != http.client.NO_CONTENT:
        pytest.exit(
            f"Django's database {connection.alias!r} ({connection.vendor}) is not one of the search's servers. "
            "Under [env], select settings that use them, or pass pytest the option --ds",
            returncode=pytest.ExitCode.USAGE_ERROR,
        )


def _log_in(client: Any, user: Any = None, token: Any = None) -> None:
    """Replace Django REST framework's ``force_authenticate`` with a session, or with the test's token."""
    client.logout()
    if user is not None:
        client.force_login(user)
    if token is not None:
        client.credentials(HTTP_AUTHORIZATION=f"Token {token}")


# ---- Hooks


def pytest_load_initial_conftests(early_config: pytest.Config, args: list[str]) -> None:
    args.append("--maxfail=0")
    if early_config.pluginmanager.hasplugin("xdist"):
        args.append("--numprocesses=0")  # The tests share one database.


def pytest_sessionstart(session: pytest.Session) -> None:
    if session.config.pluginmanager.hasplugin("django"):
        _relay_django(session.config)


def pytest_sessionfinish(session: pytest.Session, exitstatus: int) -> None:
    expects_failures = bool(_relayed) and exitstatus == pytest.ExitCode.TESTS_FAILED
    if expects_failures:
        session.exitstatus = pytest.ExitCode.OK
    counts = {
        "tests": session.testscollected,
        "failed": session.testsfailed if expects_failures else 0,
        "skipped": len(session.config.pluginmanager.get_plugin("quorate_sampling").skipped),  # type: ignore[union-attr]
    }
    _send("POST", "/.quorate/tests", body=json.dumps(counts).encode())


_relay_clients()  # This must happen before a conftest.py creates its client.
