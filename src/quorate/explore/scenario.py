"""A scenario: the TOML file that says how to start an application, and what its users do.

``ScenarioFile`` explains every key. All commands run in a shell, in the folder of the file.
"""

import difflib
import math
import os
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final, NamedTuple, TypedDict

from quorate.common import user_files
from quorate.errors import UsageError
from quorate.explore.services import SERVICES

LATER_MAX: Final = 1000 * 24 * 3600
_DEFAULT_LATER: Final = 25 * 3600
"""After 25 hours, daily jobs are due, but job queues have not yet deleted their unfinished jobs."""
_NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9_-]*")
_PORT: Final = re.compile(r"\$PORT\b|\$\{PORT\b")
_ROUTE: Final = re.compile(r"([A-Z]+|\*) +(/\S*)")
_TOPIC: Final = re.compile(r"([\w.-]{1,249})(?::([1-9][0-9]{0,3}))?", re.ASCII)
_TAKEN_VARIABLES: Final = (
    "PATH",
    "HOME",
    "PORT",
    "USER",
    "SHELL",
    "DATABASE_URL",
    "REDIS_URL",
    "HTTP_URL",
    "SCRATCH",
    "BUILD",
)

TEMPLATE: Final = """\
# A scenario for `quorate explore`. Commands run in a shell, in the folder of this file. They have a private network,
# in which the usual ports lead to temporary servers that accept any login. They also get DATABASE_URL, libpq's
# variables, KAFKA_BOOTSTRAP_SERVERS, REDIS_URL, HTTP_URL, SMTP_HOST and SMTP_PORT.
# SCRATCH names a private folder for files such as PID files and cookies.

# Also mysql, mariadb, kafka, redis, sentinel, zookeeper, consul and eureka. "mysql:13306" adds a port.
services = ["postgres"]
# compose = "compose.yaml"  # take the servers from this file instead
# topics = ["orders", "payments:3"]
# budget = "10m"  # begin no run after this time

# build = "go build -o $BUILD/server ."  # runs once; it reaches the internet, but no database
schema = "python manage.py migrate"  # runs before the apps start
traffic = "pytest tests/api"  # any command that sends HTTP requests to $WEB; or pass --record, and use a browser
# openapi = "/openapi.json"  # generate requests from this file, or from this path of the web app
# login = "curl -fsS $WEB/login -d user=admin -d password=example"  # prints a token; a list has several users
# har = "session.har"  # repeat the requests that a browser has exported
# skip = ["POST /login", "* /admin/*"]  # the recorded requests that are not searched
# setup = "curl -fsS -XPOST $WEB/orders"  # runs after that; each run starts from its data
# check = "python invariants.py"  # your own invariant: any exit status but 0 is a finding

# retry = ["POST /orders"]  # the routes or actions that a caller repeats after a failure, or true for all
# unordered = ["POST /webhooks/*"]  # the routes or actions whose sender may deliver them late or twice
# replicas = ["db-replica", "localhost:5433"]  # the addresses at which the apps expect a read replica
# races = false  # do not run two actions, or two copies of a worker, at once
# one_copy = ["worker"]  # the apps of which production runs only one copy, or true for all
# later = true  # let time pass, for leases and due jobs; a number gives the seconds (default: 25 hours)
# quiet = 1.5  # the longest sleep of the apps during their work, in seconds (default: measured)
# timeout = 120  # the seconds that a start or a command may take
# ignore = ["audit_log", "jobs.attempts"]  # tables, columns and keys that are not compared
# accept = []  # harmless differences; each finding and each doubt prints its line
# outside = ["*:9200"]  # other servers that the apps may use; their data is neither restored nor compared

# The search starts, kills and restarts these. A command containing $PORT is a web app: $WEB is the URL of `web`.
[apps]
web = "gunicorn shop.wsgi -b 127.0.0.1:$PORT"
# api = "PORT=$PORT npm start"  # a web app that reads its port from the environment
# admin = { command = "./admin", port = 8080 }  # a web app with a fixed port
# worker = "celery -A shop worker"

# Instead of traffic, or beside it: requests that you write yourself. Each must exit with status 0 when it runs alone.
# [actions]
# pay = "curl -fsS -XPOST $WEB/orders/1/pay"
# cancel = "curl -fsS -XPOST $WEB/orders/1/cancel"

# Further variables for all commands.
# [env]
# CELERY_BROKER_URL = "$REDIS_URL"
# PAYMENTS_API = "$HTTP_URL/v1"

# HTTP_URL records the calls to other services, and responds with status 200 by default.
# [http]
# "POST /v1/charges*" = { status = 201, body = '{"paid": true}' }
# fake = "python fake_payments.py $PORT"  # or let your own program respond
"""


class ScenarioFile(TypedDict, total=False):
    """The keys of a scenario file. Their docstrings become docs/reference/scenario.md."""

    services: list[str]
    """The servers to start: ``postgres``, ``mysql`` or ``mariadb``, ``kafka``, ``redis``, ``sentinel``, ``zookeeper``,
    ``consul`` and ``eureka``. ``"mysql:13306"`` adds a port. The master of ``sentinel`` is named ``mymaster``; for
    another name, use a compose file."""
    compose: str
    """A compose file whose servers replace ``services``. If it has PostgreSQL, the search needs ``--compose-allow
    programs``. See docs/testing/compose.md."""
    topics: list[str]
    """The Kafka topics to create, each as ``"orders"`` or with its number of partitions, as ``"orders:3"``. The search
    may reorder a topic's records as if it had several partitions, unless it is listed as ``"orders:1"``."""
    build: str
    """A command that runs once before the search, with access to the internet. It may put its results into
    ``$BUILD``."""
    schema: str
    """The command that creates your tables before the apps start. See docs/search/scenario.md#a-slow-schema."""
    setup: str
    """A command that creates test data after the apps have started. Every run begins with this data."""
    check: str
    """A command that checks your own invariant. Any exit status but 0 is a finding."""
    retry: list[str] | bool
    """The actions or routes that callers repeat after a failure, or ``true`` for all. See
    docs/search/method.md#retries."""
    races: bool
    """``false`` turns off races."""
    later: int | bool
    """How many seconds the search advances the clock to trigger scheduled work. The default is 25 hours, and ``false``
    keeps the clocks unchanged. See docs/search/method.md#time-and-timers."""
    quiet: float
    """The longest time that an app sleeps in the middle of its work, in seconds. By default, the search measures this
    time."""
    timeout: float
    """How many seconds an app may take to start, or a command to finish. The default is 120."""
    ignore: list[str]
    """Shell patterns for the tables, columns and keys that are not compared, such as ``"jobs.attempts"``. It can also
    name SQLite files that the apps may change."""
    accept: list[str]
    """The harmless findings, doubts and gaps, as the lines that the report prints for them. See
    docs/search/scenario.md#harmless-differences."""
    outside: list[str]
    """Other servers that the apps may use, such as ``"*:9200"`` or the path of a Unix socket. Their data is neither
    restored nor compared."""
    one_copy: list[str] | bool
    """The apps that have only one instance in production, or ``true`` for all. See
    docs/search/scenario.md#the-second-copy."""
    traffic: str
    """A command whose HTTP requests to ``$WEB`` are recorded and searched. See docs/search/requests.md."""
    skip: list[str] | bool
    """Shell patterns for the routes to leave out, such as ``"POST /imports/*"``. ``traffic`` still sends them, but
    they are not searched. No request is generated for them, not even to verify ``login``."""
    apps: dict[str, str | dict[str, str | int]]
    """The command of each long-running process, by its name. The search injects faults into their requests, and
    restarts them if they die. A command that contains ``$PORT`` is a web app. So is a table with a ``command`` and a
    fixed ``port``, as in ``web = { command = "./server", port = 8080 }``."""
    actions: dict[str, str]
    """Requests that you write yourself, each as a name and a command. Each command must exit with status 0 when it runs
    alone."""
    env: dict[str, str]
    """Further environment variables, such as ``CELERY_BROKER_URL = "$REDIS_URL"``."""
    http: dict[str, str | dict[str, str | int]]
    """The responses of the server at ``$HTTP_URL``, whose default is status 200. Each has a ``status`` and a ``body``,
    as in ``"POST /charges" = { status = 201, body = "{}" }``. The path is a shell pattern. To use your own server
    instead, set ``fake`` to a command that starts it on ``$PORT``."""
    openapi: str
    """The OpenAPI document from which requests are generated: a file, or a path that the first web app serves. A file
    may refer to other files with ``$ref``, but a served document must be complete. See
    docs/search/requests.md#an-openapi-document."""
    login: str | list[str]
    """A command that logs in for the generated requests, or a list with one command for each role. It may print a JSON
    response with a token, a token alone, a whole response with its cookies from ``curl -i``, or header lines such as
    ``X-Api-Key: …``. To verify a login, the search needs a GET route without an id that responds differently with that
    login than with a misspelled one."""
    har: str
    """A HAR file whose requests are repeated. See docs/search/requests.md#a-har-file."""
    har_base: str
    """The application's URL in the HAR file, such as ``"http://localhost:5173/dev-api"``. It is needed only if a proxy
    has added a prefix, or if the file has several hosts."""
    budget: str
    """The default of ``--budget``, such as ``"10m"``. See docs/search/ci.md#budgets-and-shards."""
    replicas: list[str]
    """The addresses at which the apps expect a read replica: ``"db-replica"``, or ``"localhost:5433"`` together with
    the service ``"postgres:5433"``. See docs/search/method.md#broken-assumptions."""
    unordered: list[str] | bool
    """The actions or routes whose sender may deliver them late or twice, such as webhooks. The right order is that of
    the recorded requests, or of the lines in ``[actions]``. See docs/search/method.md#broken-assumptions."""


class App(NamedTuple):
    """A long-running process of the application."""

    name: str
    command: str
    is_web_app: bool
    """Whether the app listens on ``$PORT``."""
    one_copy: bool = False
    """Whether the search must never run two copies of the app."""
    port: int = 0
    """The web app's port if it is fixed, or 0 if the search chooses it."""

    @property
    def variable(self) -> str:
        """The name of the environment variable that holds this app's URL, such as ``WEB``."""
        return self.name.upper().replace("-", "_")


class Route(NamedTuple):
    """A configured response to outgoing HTTP calls. The shell patterns ``method`` and ``path`` select the calls."""

    method: str
    path: str
    status: int
    body: str


@dataclass(frozen=True)
class Scenario:
    """The validated content of a scenario file. A command that the file does not set is an empty string."""

    path: Path
    services: Sequence[str]
    wants_mariadb: bool
    """Whether the service ``mysql`` is MariaDB."""
    service_ports: Mapping[int, str]
    """The service of each port that the application uses instead of the usual one."""
    compose: str
    topics: Mapping[str, int]
    """The number of partitions of each topic."""
    ordered_topics: Collection[str]
    """The topics of which the scenario says that they have exactly one partition."""
    replicas: Sequence[str]
    """The host of each read replica, with its port if the primary has the same host."""
    unordered: Sequence[str]
    build: str
    schema: str
    setup: str
    check: str
    apps: Sequence[App]
    actions: Mapping[str, str]
    traffic: str
    openapi: str
    """The file of an OpenAPI document, or its path on the first web app."""
    logins: Sequence[str]
    """The commands that log in for the generated requests."""
    har: str
    har_base: str
    """The URL in the HAR file that stands for the first web app, or an empty string."""
    budget: str
    skip: Sequence[str]
    retry: Collection[str]
    races: bool
    later: int
    """The seconds that pass before the search looks for work that has become due. With 0, time never passes."""
    quiet: float | None
    timeout: float
    ignore: Sequence[str]
    accept: Sequence[str]
    """The lines of the harmless findings and doubts: see ``explain.known_findings``."""
    outside: Sequence[tuple[str, int]]
    """A shell pattern for the host, and the port, of each further server that the apps may use."""
    outside_sockets: Sequence[str]
    """Shell patterns for the paths of the Unix sockets that the commands may use."""
    env: Mapping[str, str]
    routes: Sequence[Route]
    fake: str

    @property
    def folder(self) -> Path:
        return self.path.absolute().parent

    @property
    def has_sources(self) -> bool:
        """Whether the scenario has a source of requests to record."""
        return bool(self.traffic or self.openapi or self.har)

    def skips(self, route: str) -> bool:
        return _matches(route, self.skip)

    def retries(self, name: str) -> bool:
        """Return whether the caller of an action or a route repeats it after a failure."""
        return _matches(name, self.retry)

    def sender_of(self, name: str) -> str:
        """Return the item of ``unordered`` that matches an action or a route, or an empty string."""
        return next((pattern for pattern in self.unordered if _matches(name, [pattern])), "")

    def settings_in_use(self, routes: Collection[str]) -> set[str]:
        """Return the settings without which a search of some routes would try less, or notice less."""
        settings = {
            "races": self.races,
            "later": self.later,
            "check": self.check,
            "replicas": self.replicas,
            "retry": any(map(self.retries, routes)),
            "unordered": any(map(self.sender_of, routes)),
            **{f"two copies of {app.name}": not app.one_copy for app in self.apps},
        }
        return {name for name, value in settings.items() if value}


def _matches(name: str, patterns: Collection[str]) -> bool:
    return any(fnmatchcase(name.replace("*", "{id}"), pattern) for pattern in patterns)


class _Table:
    """A TOML table whose errors name the file and the key."""

    def __init__(self, where: str, values: Mapping[str, object]) -> None:
        self.values = values
        self._where = where

    def error(self, key: str, expected: str, found: object = None) -> UsageError:
        found = self.values.get(key) if found is None else found
        shown = "nothing" if found is None else repr(found)
        return UsageError(f"{self._where}{key}: expected {expected}, found {shown}")

    def allow_only(self, known: Collection[str]) -> None:
        for key in self.values:
            if key not in known:
                expected = difflib.get_close_matches(key, known, 1) or known
                raise UsageError(f"{self._where}{key}: unknown key, expected {', '.join(expected)}")

    def table(self, key: str) -> _Table:
        value = self.values.get(key, {})
        if not isinstance(value, dict):
            raise self.error(key, "a table")
        return _Table(f"{self._where}{key}.", value)

    def text(self, key: str, expected: str = "a shell command in a string") -> str:
        value = self.values.get(key, "")
        if not isinstance(value, str) or "\0" in value:
            raise self.error(key, expected)
        return value

    def texts(self, key: str) -> list[str]:
        value = self.values.get(key, [])
        if not isinstance(value, list) or not all(isinstance(item, str) and "\0" not in item for item in value):
            raise self.error(key, "a list of strings")
        return list(dict.fromkeys(value))

    def choices(self, key: str, known: Collection[str]) -> list[str]:
        chosen = self.texts(key)
        for name in chosen:
            if name not in known:
                raise self.error(key, f"some of {', '.join(known)}", name)
        return chosen

    def selection(self, key: str, known: Collection[str]) -> list[str]:
        """Return the names in a list, or all known names for ``true``."""
        if isinstance(self.values.get(key), bool):
            return list(known) if self.flag(key) else []
        return self.choices(key, known)

    def flag(self, key: str) -> bool | None:
        value = self.values.get(key)
        if value is not None and not isinstance(value, bool):
            raise self.error(key, "true or false")
        return value

    def seconds(self, key: str) -> float | None:
        value = self.values.get(key)
        if value is None:
            return None
        if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value < math.inf:
            raise self.error(key, "a positive number of seconds")
        return float(value)


_KEYS: Final = tuple(ScenarioFile.__annotations__)


def load(path: Path, *, has_recording: bool = False, compose: str = "") -> Scenario:
    """Read a scenario. Raises UsageError, which names the key and what was expected.

    With ``has_recording``, the requests come from a browser or from a file, so the scenario need not have any.
    ``compose`` names a compose file that replaces the scenario's own servers.
    """
    if not os.path.exists(path):
        raise UsageError(f"{path}: No such file or directory; `quorate explore --init` writes a scenario")
    top = _Table(f"{path}: ", user_files.read_toml(path))
    top.allow_only(_KEYS)
    services, service_ports = ([], {}) if compose else _services(top)
    if "mysql" in services and "mariadb" in services:
        raise top.error("services", "either mysql or mariadb; a compose file can start both")
    compose = compose or top.text("compose", "the path of a Compose file")
    if bool(services) == bool(compose):
        raise top.error("services", f"either some of {', '.join(SERVICES)}, or the key compose")
    if top.texts("topics") and services and "kafka" not in services:
        raise top.error("services", "kafka, because there are topics")
    apps, actions = _apps(top), _commands(top, "actions")
    has_traffic = has_recording or any(top.text(key, "a string").strip() for key in ("traffic", "openapi", "har"))
    if not has_traffic and not actions:
        expected = "a command that sends requests to $WEB; or else openapi, har, [actions] or the option --record"
        raise top.error("traffic", expected)
    logins = top.texts("login") if isinstance(top.values.get("login"), list) else [top.text("login")]
    for key, needed in ("login", "openapi"), ("har_base", "har"):
        if top.values.get(key) and not top.text(needed):
            raise top.error(needed, f"a value, because {key} has no effect without it")
    if has_traffic and not any(app.is_web_app for app in apps):
        raise top.error(
            "apps", "a web app for the traffic, whose command contains $PORT", list(top.table("apps").values)
        )
    http = top.table("http")
    if (fake := http.text("fake")) and not _PORT.search(fake):
        raise http.error("fake", "a command that listens on $PORT")
    return Scenario(
        path=path,
        services=tuple("mysql" if name == "mariadb" else name for name in services),
        wants_mariadb="mariadb" in services,
        service_ports=service_ports,
        compose=compose,
        topics=_topics(top),
        ordered_topics=[text.removesuffix(":1") for text in top.texts("topics") if text.endswith(":1")],
        replicas=_replicas(top),
        unordered=_requests(top, "unordered", actions, has_traffic=has_traffic),
        build=top.text("build"),
        schema=top.text("schema"),
        setup=top.text("setup"),
        check=top.text("check"),
        apps=apps,
        actions=actions,
        traffic=top.text("traffic"),
        openapi=top.text("openapi"),
        logins=[command for command in logins if command],
        har=top.text("har"),
        har_base=top.text("har_base", "a string"),
        budget=top.text("budget", 'a duration such as "10m"'),
        skip=_requests(top, "skip", (), has_traffic=has_traffic),
        retry=_requests(top, "retry", actions, has_traffic=has_traffic),
        races=top.flag("races") is not False,
        later=_later(top),
        quiet=top.seconds("quiet"),
        timeout=top.seconds("timeout") or 120.0,
        ignore=top.texts("ignore"),
        accept=_accepted(top),
        outside=_outside(top),
        outside_sockets=[text for text in top.texts("outside") if text.startswith("/")],
        env=_variables(top.table("env")),
        routes=[_route(http, key) for key in http.values if key != "fake"],
        fake=fake,
    )


def _services(top: _Table) -> tuple[list[str], dict[int, str]]:
    """Return the services, and the service of each port that is given with one, as in ``mysql:13306``."""
    services, ports = [], {}
    for text in top.texts("services"):
        name, _, port = text.partition(":")
        if name not in (*SERVICES, "mariadb") or (port and not _is_port(port)):
            raise top.error("services", f"some of {', '.join(SERVICES)}, mariadb, each with an optional :PORT", text)
        services.append(name)
        if port:
            ports[int(port)] = "mysql" if name == "mariadb" else name
    return list(dict.fromkeys(services + ["redis"] * ("sentinel" in services))), ports


def _is_port(text: str) -> bool:
    return text.isascii() and text.isdigit() and 0 < int(text[:6]) < 1 << 16


def _accepted(top: _Table) -> Sequence[str]:
    for line in top.texts("accept"):
        if not re.fullmatch(r"rank [1-4] .*#[0-9a-f]{6}( \| .+)?|(doubt|gap|assume) \| \w+ \| .+", line):
            expected = 'a line that the report prints, such as "rank 2 at INSERT logs #5f0c1e | extra logs"'
            raise top.error("accept", expected, line)
    return top.texts("accept")


def _replicas(top: _Table) -> list[str]:
    for text in top.texts("replicas"):
        host, colon, port = text.partition(":")
        needs_port = colon or host.lower() in ("localhost", "127.0.0.1")
        if not re.fullmatch(r"[\w.-]+", host, re.ASCII) or (needs_port and not _is_port(port)):
            raise top.error("replicas", 'a host such as "db-replica", or an address such as "localhost:5433"', text)
    return top.texts("replicas")


def _outside(top: _Table) -> list[tuple[str, int]]:
    servers = []
    for text in [text for text in top.texts("outside") if not text.startswith("/")]:
        host, _, port = text.rpartition(":")
        if not host or not _is_port(port):
            raise top.error("outside", 'a host and a port number, such as "*:9200", or the path of a socket', text)
        servers.append((host, int(port)))
    return servers


def _requests(top: _Table, key: str, actions: Collection[str], *, has_traffic: bool) -> list[str]:
    """Return a list of actions, and of patterns for the routes of recorded requests."""
    if isinstance(top.values.get(key), bool):
        return ["*"] if top.flag(key) else []
    for name in top.texts(key):
        if name not in actions and not (has_traffic and _ROUTE.match(name)):
            expected = f"some of {', '.join(actions)}" if actions else 'routes of the traffic, such as "POST /orders/*"'
            raise top.error(key, expected, name)
    return top.texts(key)


def _later(top: _Table) -> int:
    value = top.values.get("later", True)
    if isinstance(value, bool):
        return _DEFAULT_LATER if value else 0
    if not isinstance(value, int) or not 0 < value <= LATER_MAX:
        raise top.error("later", f"true, false, or a number of seconds up to {LATER_MAX}")
    return value


def _commands(top: _Table, key: str) -> dict[str, str]:
    table = top.table(key)
    if not table.values and key == "apps":
        raise top.error(key, 'a table with at least one line such as name = "command"')
    for name, value in table.values.items():
        # Catch a common mistake: in TOML, a top-level key that is appended to the file becomes part of the last table.
        if name in ("schema", "setup", "check", "traffic", "openapi", "har", "budget") or (
            name in _KEYS and not isinstance(value, str)
        ):
            raise table.error(name, "this key above the first table, or another name")
        if not _NAME.fullmatch(name):
            raise table.error(name, "a name of letters, digits, _ and -", name)
    return {name: _command(table, name, may_have_port=key == "apps") for name in table.values}


def _command(table: _Table, name: str, *, may_have_port: bool) -> str:
    if may_have_port and isinstance(table.values[name], dict):
        table, name = table.table(name), "command"
        table.allow_only(("command", "port"))
    if not table.text(name).strip():
        raise table.error(name, "a shell command")
    return table.text(name)


def _fixed_port(apps: _Table, name: str) -> int:
    if not isinstance(apps.values[name], dict):
        return 0
    port = apps.table(name).values.get("port")
    if not isinstance(port, int) or not _is_port(str(port)):
        raise apps.table(name).error("port", "the number of the port on which the app listens")
    return port


def _apps(top: _Table) -> list[App]:
    commands = _commands(top, "apps")
    one_copy = top.selection("one_copy", commands)
    apps = []
    for name, command in commands.items():
        port = _fixed_port(top.table("apps"), name)
        apps.append(App(name, command, bool(port or _PORT.search(command)), name in one_copy, port))
    for app in apps:
        if app.is_web_app and app.variable in _TAKEN_VARIABLES:
            raise top.table("apps").error(app.name, f"a name that does not replace ${app.variable}", app.name)
        if not app.is_web_app and _needs_url(top, app):
            expected = f"a command with $PORT, such as PORT=$PORT …, because an action uses ${app.variable}"
            raise top.table("apps").error(app.name, expected)
    return apps


def _needs_url(top: _Table, app: App) -> bool:
    """Return whether an action uses the app's variable as a URL, although the user has not set that variable."""
    is_set = app.variable in os.environ or app.variable in top.table("env").values
    use = re.compile(rf"\$\{{?{app.variable}\}}?/")
    return not is_set and any(map(use.search, _commands(top, "actions").values()))


def _topics(top: _Table) -> dict[str, int]:
    topics = {}
    for text in top.texts("topics"):
        if (match := _TOPIC.fullmatch(text)) is None:
            raise top.error("topics", "NAME or NAME:PARTITIONS", text)
        topics[match[1]] = int(match[2] or 1)
    return topics


def _variables(table: _Table) -> dict[str, str]:
    for name in table.values:
        if not name.isidentifier():
            raise table.error(name, "the name of an environment variable", name)
    return {name: table.text(name, "a string") for name in table.values}


def _route(http: _Table, key: str) -> Route:
    if (match := _ROUTE.fullmatch(key)) is None:
        raise http.error(key, 'the key fake, or a method and a path such as "POST /charges"', key)
    response = http.table(key)
    response.allow_only(("status", "body"))
    status = response.values.get("status", 200)
    if not isinstance(status, int) or not 200 <= status <= 599:
        raise response.error("status", "a number from 200 to 599")
    return Route(match[1], match[2], status, response.text("body", "a string"))
