"""Runs HTTP, TCP, gRPC, HTTP/2 ping and script checks, as a Consul agent does."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, Protocol
from urllib.parse import urlsplit

from quorate.common.environment import BaseHandler, Connection, Environment, Timer
from quorate.common.go_duration import format_duration
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.registry.health.grpc import ALPN, GrpcCheck, PingCheck
from quorate.servers.registry.health.http import HttpCheck
from quorate.servers.registry.state.records import (
    CRITICAL,
    GRPC,
    H2PING,
    HTTP,
    PASSING,
    SCRIPT,
    TCP,
    WARNING,
    Check,
    Key,
)
from quorate.servers.registry.timings import CHECK_TIMEOUT

KINDS: Final = (HTTP, TCP, GRPC, H2PING, SCRIPT)
_START_JITTER: Final = 1 * SECOND
"""The first run has a random delay of up to this time, because many checks may be registered at once."""
_INTERVAL_MIN: Final = 100 * MILLISECOND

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


def output_limit(check: Check) -> int:
    """Return how many bytes of output the check keeps."""
    return int(check.definition.get("output_max") or OUTPUT_MAX)


class _TcpCheck(BaseHandler):
    """Opens a TCP connection and closes it at once."""

    def __init__(
        self, env: Environment, address: tuple[str, int], timeout: int, callback: Callable[[str | None], None]
    ) -> None:
        self._callback: Callable[[str | None], None] | None = callback
        env.connect(*address, self, timeout)

    def cancel(self) -> None:
        self._callback = None

    def connected(self, connection: Connection) -> None:
        connection.close()
        self._end(None)

    def received(self, data: bytes) -> None:
        """Ignore the server's data."""

    def closed(self, reason: str) -> None:
        self._end(reason)

    def _end(self, error: str | None) -> None:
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
                probe = _Probe(self, key, settings, first=not check.output)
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
    def __init__(self, probes: CheckRunner, key: Key, check: Check, first: bool) -> None:
        """With ``first``, the check has no result yet. Its first result then counts at once, as in Consul."""
        self.check = check
        self._probes = probes
        self._key = key
        self._successes = check.passing_after if first else 0
        """The number of consecutive successes."""
        self._failures = check.critical_after if first else 0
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
        self._timer = env.call_at(env.now() + max(check.interval_ms * MILLISECOND, _INTERVAL_MIN), self._run)
        if self._running is not None:
            return
        try:
            if check.kind == SCRIPT:
                self._script()
            elif check.kind == HTTP:
                secured = partial(self._probes.secured, check.definition, "")
                self._running = http = HttpCheck(
                    env, secured, check.target, check.definition, self._timeout, output_limit(check), self._result
                )
                http.start()
            else:
                self._connect()
        except ValueError as error:
            self._result(CRITICAL, f"{check.target}: {error}")

    @property
    def _timeout(self) -> int:
        return self.check.timeout_ms * MILLISECOND or CHECK_TIMEOUT

    def _connect(self) -> None:
        """Start a TCP, gRPC or HTTP/2 ping check. Raises ValueError."""
        check, tls = self.check, bool(self.check.definition.get("tls"))
        env = self._probes.secured(check.definition, "" if check.kind == TCP else ALPN) if tls else self._probes.env
        target, _, service = check.target.partition("/")
        address = _address(target)

        def callback(what: str, success: str, error: str | None) -> None:
            self._result(CRITICAL if error else PASSING, f"{what} {check.target}: {error or success}")

        if check.kind == TCP:
            self._running = _TcpCheck(env, address, self._timeout, partial(callback, "TCP connect", "Success"))
        elif check.kind == H2PING:
            self._running = PingCheck(env, address, self._timeout, partial(callback, "HTTP2 ping", "success"))
        else:
            scheme, done = "https" if tls else "http", partial(callback, "gRPC check", "success")
            self._running = GrpcCheck(env, address, service, scheme, self._timeout, done)

    def _script(self) -> None:
        """Start a script check. Raises ValueError."""
        if self._probes.script is None:
            raise ValueError("script checks are disabled on this agent, expected enable_script_checks")
        args = self.check.definition.get("args")
        if not isinstance(args, list) or not args:
            raise ValueError("expected a program")

        def callback(status: int | None, output: bytes, size: int) -> None:
            text = output.decode("utf-8", "replace")
            if size > len(output):
                text = f"Captured {len(output)} of {size} bytes\n...\n{text}"
            if status is None:
                late = f"Timed out ({format_duration(self._timeout)}) running check"
                text = f"{late}\n\n{text}" if text else late
            self._result(CRITICAL if status is None else _BY_STATUS.get(status, CRITICAL), text)

        self._running = self._probes.script(
            [str(word) for word in args], self._timeout // MILLISECOND, output_limit(self.check), callback
        )

    def _result(self, status: str, output: str) -> None:
        """Report a result once it has occurred as many consecutive times as the check requires."""
        self._running = None
        if status == CRITICAL:
            self._successes, self._failures = 0, self._failures + 1
            counts = self._failures >= self.check.critical_after
            if not counts and 0 < self.check.definition.get("warning_after", 0) <= self._failures:
                status, counts = WARNING, True
        else:
            self._successes, self._failures = self._successes + 1, 0
            counts = self._successes >= self.check.passing_after
        if counts:
            self._probes.report(self._key, self.check.id, status, output)


def _address(target: str) -> tuple[str, int]:
    """Return the host and port of "host:port". Raises ValueError."""
    parts = urlsplit(f"//{target}")
    if not parts.hostname or not parts.port:
        raise ValueError('expected "host:port"')
    return parts.hostname, parts.port
