"""Runs HTTP, TCP, gRPC and script checks, as a Consul agent does, for the records that this member owns."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from typing import Any, Final, Protocol
from urllib.parse import urljoin, urlsplit

from quorate.common.environment import MILLISECOND, BaseHandler, Connection, Environment, Timer
from quorate.common.go_duration import format_duration
from quorate.net.http.client import Exchange
from quorate.registry.catalog.records import CRITICAL, GRPC, HTTP, PASSING, SCRIPT, TCP, WARNING, Check, Key
from quorate.registry.health.grpc import ALPN, GrpcCheck

KINDS: Final = (HTTP, TCP, GRPC, SCRIPT)
_START_JITTER: Final = 1000 * MILLISECOND
"""The first run has a random delay of up to this time, because many checks may be registered at once."""
_INTERVAL_MIN_MS: Final = 100
_TIMEOUT_MS: Final = 10_000
_REDIRECTS_MAX: Final = 10
_REDIRECTS: Final = (301, 302, 303, 307, 308)
_PHRASES: Final = {status.value: status.phrase for status in HTTPStatus}
_HEADERS: Final = {"User-Agent": "Quorate Health Check", "Accept": "text/plain, text/*, */*"}

Secured = Callable[[Mapping[str, Any], str], Environment]
"""Returns an environment that connects over TLS.

It receives a check's ``definition`` (for ``skip_verify`` and ``server_name``), and the ALPN protocol or "".
"""
Report = Callable[[Key, str, str, str], None]
"""Receives the record's key, and the check's ID, status and output."""


class _Running(Protocol):
    def cancel(self) -> None: ...


RunScript = Callable[[Sequence[str], int, int, Callable[[int | None, bytes, int], None]], _Running]
"""Starts a program, given its arguments, a timeout in milliseconds, an output limit in bytes, and a callback.

The callback receives the exit status (None after a timeout), the end of the output, and the output's total size.
"""
_BY_STATUS: Final = {0: PASSING, 1: WARNING}
"""The check status for each exit status of a script. Any other exit status is critical."""
OUTPUT_MAX: Final = 4096


class _TcpCheck(BaseHandler):
    """Opens a TCP connection and closes it at once."""

    def __init__(
        self, env: Environment, address: tuple[str, int], timeout_ms: int, callback: Callable[[str], None]
    ) -> None:
        self._callback: Callable[[str], None] | None = callback
        env.connect(*address, self, timeout_ms)

    def cancel(self) -> None:
        self._callback = None

    def connected(self, connection: Connection) -> None:
        connection.abort()
        self._end("")

    def received(self, data: bytes) -> None:
        """Ignore the server's data."""

    def closed(self, reason: str) -> None:
        self._end(reason)

    def _end(self, error: str) -> None:
        callback, self._callback = self._callback, None
        if callback is not None:
            callback(error)


class CheckRunner:
    """Runs checks periodically. ``report`` receives the results, and ``script`` is None if scripts are disabled."""

    def __init__(self, env: Environment, secured: Secured, report: Report, script: RunScript | None = None) -> None:
        self.env = env
        self.script = script
        self.secured = secured
        self.report = report
        self._probes: dict[Key, dict[str, _Probe]] = {}

    def set(self, key: Key, checks: list[Check]) -> None:
        """Run exactly these checks for the record. Unchanged checks keep their schedule."""
        old = self._probes.pop(key, {})
        new = {}
        for check in checks:
            settings = check._replace(status="", output="")
            probe = old.get(check.id)
            if probe is not None and probe.check == settings:
                del old[check.id]
            else:
                probe = _Probe(self, key, settings)
            new[check.id] = probe
        for probe in old.values():
            probe.stop()
        if new:
            self._probes[key] = new

    def stop(self) -> None:
        """Stop all checks."""
        for key in list(self._probes):
            self.set(key, [])


class _Probe:
    def __init__(self, probes: CheckRunner, key: Key, check: Check) -> None:
        self.check = check
        self._probes = probes
        self._key = key
        self._successes = 0
        """The number of consecutive successes."""
        self._failures = 0
        self._running: _Running | None = None
        env = probes.env
        self._timer: Timer = env.call_at(env.now() + env.random.randrange(_START_JITTER), self._run)

    def stop(self) -> None:
        self._timer.cancel()
        if self._running is not None:
            self._running.cancel()
            self._running = None

    def _run(self) -> None:
        env, check = self._probes.env, self.check
        self._timer = env.call_at(env.now() + max(check.interval_ms, _INTERVAL_MIN_MS) * MILLISECOND, self._run)
        if self._running is not None:
            return
        try:
            if check.kind == SCRIPT:
                self._script()
            elif check.kind == HTTP:
                self._http(check.target, check.definition.get("method") or "GET", 0)
            elif check.kind == TCP:
                target = _address(f"//{check.target}", 0)
                self._running = _TcpCheck(env, target, self._timeout, partial(self._connected, "TCP connect"))
            else:
                tls = bool(check.definition.get("tls"))
                address, _, service = check.target.partition("/")
                secured = self._probes.secured(check.definition, ALPN) if tls else env
                callback = partial(self._connected, "gRPC check")
                self._running = GrpcCheck(
                    secured, _address(f"//{address}", 0), service, "https" if tls else "http", self._timeout, callback
                )
        except ValueError as error:
            self._result(CRITICAL, f"{check.target}: {error}")

    @property
    def _timeout(self) -> int:
        return self.check.timeout_ms or _TIMEOUT_MS

    def _connected(self, what: str, error: str) -> None:
        self._result(CRITICAL if error else PASSING, f"{what} {self.check.target}: {error or 'Success'}")

    def _script(self) -> None:
        """Start a script check. Raises ValueError."""
        if self._probes.script is None:
            raise ValueError(
                "script checks are disabled on the member that owns this check, expected enable_script_checks"
            )
        definition = self.check.definition
        limit = int(definition.get("output_max") or OUTPUT_MAX)

        args = definition.get("args")
        if not isinstance(args, list) or not args:
            raise ValueError("expected a program")

        def callback(status: int | None, output: bytes, size: int) -> None:
            text = output.decode("utf-8", "replace")
            if size > len(output):
                text = f"Captured {len(output)} of {size} bytes\n...\n{text}"
            if status is None:
                late = f"Timed out ({format_duration(self._timeout * MILLISECOND)}) running check"
                text = f"{late}\n\n{text}" if text else late
            self._result(CRITICAL if status is None else _BY_STATUS.get(status, CRITICAL), text)

        self._running = self._probes.script([str(word) for word in args], self._timeout, limit, callback)

    def _http(self, url: str, method: str, redirects: int) -> None:
        """Start an HTTP check, or follow a redirect. Raises ValueError."""
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https"):
            raise ValueError("expected a URL that begins with http:// or https://")
        secure = parts.scheme == "https"
        definition = self.check.definition
        env = self._probes.secured(definition, "") if secure else self._probes.env
        given = {name: ",".join(values) for name, values in definition.get("header", {}).items()}
        headers = {**{name: value for name, value in _HEADERS.items() if name not in given}, **given}
        target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")

        def callback(status: int, body: bytes) -> None:
            location = exchange.location
            if status in _REDIRECTS and location and redirects < _REDIRECTS_MAX:
                try:
                    self._http(urljoin(url, location), method if status in (307, 308) else "GET", redirects + 1)
                except ValueError as error:
                    self._result(CRITICAL, f"{location}: {error}")
                return
            text = body.decode("utf-8", "replace")
            if not status:
                self._result(CRITICAL, f"HTTP {method} {url}: {text}")
                return
            result = PASSING if 200 <= status < 300 else WARNING if status == 429 else CRITICAL
            self._result(result, f"HTTP {method} {url}: {status} {_PHRASES.get(status, '')} Output: {text}")

        address = _address(url, 443 if secure else 80)
        body = str(definition.get("body") or "").encode()
        exchange = Exchange(env, address, method, target, list(headers.items()), body, self._timeout, callback)
        self._running = exchange

    def _result(self, status: str, output: str) -> None:
        """Report a result once it has occurred as many consecutive times as the check requires."""
        self._running = None
        if status == CRITICAL:
            self._successes, self._failures = 0, self._failures + 1
            counts = self._failures >= self.check.critical_after
        else:
            self._successes, self._failures = self._successes + 1, 0
            counts = self._successes >= self.check.passing_after
        if counts:
            self._probes.report(self._key, self.check.id, status, output)


def _address(url: str, port: int) -> tuple[str, int]:
    """Return the URL's host and port, with ``port`` as the default. Raises ValueError."""
    parts = urlsplit(url)
    found = parts.port or port
    if not parts.hostname or not found:
        raise ValueError('expected "host:port"')
    return parts.hostname, found
