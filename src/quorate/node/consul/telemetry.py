"""The endpoints that describe an agent's process and host: ``/v1/agent/metrics``, ``host`` and ``monitor``."""

import gc
import logging
import os
import sys
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final

from quorate.common import metrics
from quorate.common.net.http.message import Request, Response, StreamingResponse
from quorate.node.consul.log_output import format_line
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process import syscalls
from quorate.runtime.process.usage import host_memory, usage
from quorate.servers.consul.acl.rights import OPERATOR, Right
from quorate.servers.consul.http.parameters import has
from quorate.servers.consul.http.responses import json_response
from quorate.servers.consul.http.router import Endpoint
from quorate.servers.consul.protocol.errors import HttpError

_LEVELS: Final = {
    **dict.fromkeys(("TRACE", "DEBUG"), logging.DEBUG),
    "INFO": logging.INFO,
    "WARN": logging.WARNING,
    **dict.fromkeys(("ERR", "ERROR"), logging.ERROR),
}

Gauge = tuple[str, str, float]
"""A gauge's name, help text and value. The name is dotted, and omits the prefix ``consul``."""


class LogMonitor(logging.Handler):
    """Streams the log to the clients of ``/v1/agent/monitor``, each at its own level, and owns the log's level."""

    def __init__(self, env: AsyncioEnvironment, level: str) -> None:
        super().__init__()
        self._loop = env.loop
        self._clients: dict[Callable[[bytes], None], tuple[int, bool]] = {}
        """The level of each client, and whether it wants JSON."""
        self.set_log_level(level)

    def set_log_level(self, level: str) -> None:
        """Set the level of the process's own log."""
        self._log_level: int = logging.getLevelNamesMapping()[level.upper()]
        self._apply_levels()

    def _apply_levels(self) -> None:
        root = logging.getLogger()
        root.removeHandler(self)
        for handler in root.handlers:
            handler.setLevel(self._log_level)
        root.setLevel(min([self._log_level, *(level for level, _ in self._clients.values())]))
        if self._clients:
            root.addHandler(self)

    def stream(self, level: int, as_json: bool) -> StreamingResponse:
        """Return a response that streams the records of ``level`` and above."""

        def start(send: Callable[[bytes], None]) -> Callable[[], None]:
            def stop() -> None:
                del self._clients[send]
                self._apply_levels()

            self._clients[send] = level, as_json
            self._apply_levels()
            return stop

        return StreamingResponse(start)

    def emit(self, record: logging.LogRecord) -> None:
        """Pass a record to the event loop, because the disk's threads log too."""
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._send, record, self.format(record))

    def _send(self, record: logging.LogRecord, message: str) -> None:
        for send, (level, as_json) in list(self._clients.items()):
            if record.levelno >= level:
                line = format_line(record, message, as_json)
                send(f"{line}\n".encode(errors="replace"))


class Telemetry:
    """The handlers, which may raise HttpError. ``gauges`` returns the agent's own figures."""

    def __init__(
        self, env: AsyncioEnvironment, node: str, data_dir: str, monitor: LogMonitor, gauges: Callable[[], list[Gauge]]
    ) -> None:
        self._env = env
        self._node = node
        self._data_dir = data_dir
        self._monitor = monitor
        self._gauges = gauges

    def endpoints(self) -> dict[str, Endpoint]:
        """Return the endpoints by path."""
        return {
            "/v1/agent/metrics": Endpoint("GET", self._metrics, Right("agent", self._node)),
            "/v1/agent/host": Endpoint("GET", self._host, OPERATOR),
            "/v1/agent/monitor": Endpoint("GET", self._stream_log, Right("agent", self._node)),
        }

    def _stream_log(self, request: Request, rest: str) -> Response:
        level = request.argument("loglevel") or "INFO"
        if level.upper() not in _LEVELS:
            raise HttpError(400, f"Bad request: Unknown log level: {level}")
        return self._monitor.stream(_LEVELS[level.upper()], has(request, "logjson"))

    def _metrics(self, request: Request, rest: str) -> Response:
        used = usage()
        gauges = [
            *self._gauges(),
            ("runtime.alloc_bytes", "Resident memory in bytes.", used.resident_bytes),
            ("runtime.heap_objects", "Memory blocks that the interpreter has allocated.", sys.getallocatedblocks()),
            ("runtime.sys_bytes", "Virtual memory in bytes.", used.virtual_bytes),
            ("runtime.total_gc_runs", "Garbage collections.", sum(one["collections"] for one in gc.get_stats())),
        ]
        if request.argument("format") == "prometheus" or "openmetrics-text" in request.headers.get("accept", ""):
            families = [metrics.gauge(f"consul_{name.replace('.', '_')}", text, value) for name, text, value in gauges]
            return Response(200, metrics.encode([*families, *metrics.process_families(used)]), metrics.CONTENT_TYPE)
        # Report these gauges under both names: Consul 1.8.7 omits the host name, and current versions include it.
        gauges += [(f"{os.uname().nodename}.{one[0]}", *one[1:]) for one in gauges if one[0].startswith("runtime.")]
        return json_response(
            {
                "Timestamp": f"{datetime.fromtimestamp(self._env.wall_ms() // 1000, UTC):%Y-%m-%d %H:%M:%S} +0000 UTC",
                "Gauges": [
                    {"Name": f"consul.{name}", "Value": value, "Labels": {}} for name, _, value in sorted(gauges)
                ],
                "Points": [],
                "Counters": [],
                "Samples": [],
            }
        )

    def _host(self, request: Request, rest: str) -> Response:
        system, path = os.uname(), self._data_dir or "/"
        disk = os.statvfs(path)
        total, available = host_memory()
        return json_response(
            {
                "Memory": {"total": total, "available": available, "used": total - available},
                "CPU": [{"cpu": number, "cores": 1} for number in range(syscalls.cpu_count())],
                "Host": {
                    "hostname": system.nodename,
                    "os": system.sysname.lower(),
                    "kernelVersion": system.release,
                    "kernelArch": system.machine,
                },
                "Disk": {
                    "path": path,
                    "total": disk.f_blocks * disk.f_frsize,
                    "free": disk.f_bavail * disk.f_frsize,
                    "used": (disk.f_blocks - disk.f_bfree) * disk.f_frsize,
                },
                "CollectionTime": self._env.wall_ms() * 1_000_000,
                "Errors": None,
            }
        )
