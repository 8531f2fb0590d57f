"""A sentinel as a process: its state file, its ports, its scripts and its metrics."""

import asyncio
import errno
import logging
import os
import platform
import resource
import sys
from collections.abc import Callable, Iterator, Sequence

from quorate.common.address import is_loopback
from quorate.common.environment import Listener, Timer
from quorate.common.time_units import SECOND
from quorate.errors import StorageError, UsageError
from quorate.node.ports import open_ports as exposure
from quorate.node.ports.open_ports import OpenPort
from quorate.node.sentinel.state_file import StateFile
from quorate.node.sentinel.tls import RedisTls
from quorate.runtime import loop
from quorate.runtime.disk.atomic_write import replace
from quorate.runtime.net import container, resolver
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process.programs import Programs
from quorate.runtime.process.worker import Worker
from quorate.servers.sentinel.commands import dispatch
from quorate.servers.sentinel.config.directives import LOG_LEVELS
from quorate.servers.sentinel.config.file import ConfigFile
from quorate.servers.sentinel.config.model import SentinelConfig
from quorate.servers.sentinel.monitor.events import DEBUG
from quorate.servers.sentinel.monitor.monitor import Monitor
from quorate.servers.sentinel.monitor.persistence import SaveCallback
from quorate.servers.sentinel.monitor.services import ProcessCallbacks
from quorate.servers.sentinel.server.acl import RuleError
from quorate.servers.sentinel.server.connection import SentinelServer
from quorate.servers.sentinel.server.process import ServerProcess
from quorate.servers.sentinel.server.pubsub import Channels
from quorate.servers.sentinel.server.scripts import ScriptQueue

log = logging.getLogger(__name__)

_ROLE = "sentinel"
_DISK_CHECK_INTERVAL = 5 * SECOND
_IN_USE = os.strerror(errno.EADDRINUSE).lower()
_SIMULATED_FAILURE = 99
"""The exit status of a sentinel that SENTINEL SIMULATE-FAILURE ends."""


def run(file: ConfigFile) -> int:
    """Serve until SIGTERM, SIGINT or SHUTDOWN, and return the exit status. Raises UsageError."""
    return loop.run(lambda env: SentinelProcess(env, file).stop)


class SentinelProcess:
    """The resources of a sentinel process. The constructor starts it."""

    def __init__(self, env: AsyncioEnvironment, file: ConfigFile) -> None:
        self._env = env
        self._config = config = file.config
        self._listeners: list[Listener] = []
        self._worker = Worker(env.loop, "state")
        self._state = StateFile(self._worker, file)
        self._disk_check: Timer | None = None
        self._resolver = _Resolver(env.loop)
        self._channels = Channels()
        tls = config.tls
        self._tls = RedisTls(config, file.main) if tls.port or tls.replication else None
        links = env if self._tls is None or self._tls.connecting is None else env.secured(None, self._tls.connecting)
        callbacks = ProcessCallbacks(
            self._save,
            self._resolver,
            self._publish,
            self._run_script,
            lambda: os._exit(_SIMULATED_FAILURE),
            lambda path: os.access(path, os.X_OK),
        )
        self._monitor = Monitor(links, config, callbacks)
        self._scripts = ScriptQueue(env, Programs(env.loop), self._publish, self._monitor.parameters)
        self._process = _Process(env, file, self._worker, self._scripts)
        self._clients = SentinelServer(env, config, self._monitor, self._channels, self._process, dispatch.run)
        self._events: dict[str, int] = {}
        """The number of times that each event was published, for metrics."""
        try:
            self._start(file)
        except BaseException:
            self.stop(lambda: None)
            raise

    def _start(self, file: ConfigFile) -> None:
        env, config = self._env, self._config
        if config.aclfile:
            self._load_users(config.aclfile)
        if config.port:
            self._listen(env, config.port)
        if config.tls.port and self._tls is not None:
            self._listen(env.secured(self._tls.accepting, None), config.tls.port)
        if config.metrics_port:
            self._serve_metrics(config.metrics_port)
        if not config.my_id:
            config.my_id = os.urandom(20).hex()
            self._state.save_now()
        log.info("Sentinel ID is %s", config.my_id)
        for tls in self._tls.watched if self._tls is not None else ():
            tls.watch(env)
        exposure.warn(open_ports(config, self._clients.users.open))
        self._monitor.start()
        self._schedule_disk_check()
        env.report_role(_ROLE)

    def _schedule_disk_check(self) -> None:
        """Schedule a check that detects a full disk before a failover has to write to it.

        The state is saved once there is room again.
        """
        persistence = self._monitor.persistence

        def checked(error: StorageError | None) -> None:
            if self._disk_check is not None:
                self._schedule_disk_check()
                if error is not None or persistence.failed:
                    persistence.changed()

        due = self._env.next_period(_DISK_CHECK_INTERVAL)
        self._disk_check = self._env.call_at(due, lambda: self._state.check(checked))

    def _load_users(self, path: str) -> None:
        try:
            self._clients.users.load(self._process.read_acl_file())
        except OSError as error:
            raise UsageError(f"the ACL file {path} cannot be read: {(error.strerror or str(error)).lower()}") from None
        except RuleError as error:
            raise UsageError(str(error)) from None

    def _listen(self, env: AsyncioEnvironment, port: int) -> None:
        backlog = self._config.tcp_backlog
        self._listeners += _bound(self._config.bind, lambda host: env.listen(host, port, self._clients.accept, backlog))

    def _serve_metrics(self, port: int) -> None:
        # Imported on demand, to keep start-up fast. The parser is imported here too, because the HTTP server would
        # otherwise import it during a request. That can block the event loop for long enough to cause TILT mode.
        from quorate.common.net.http import parser  # noqa: F401
        from quorate.common.net.http.origin_check import OriginCheck
        from quorate.common.net.http.server import HttpServer
        from quorate.runtime.process.usage import usage
        from quorate.servers.sentinel.server.metrics import Metrics

        metrics = Metrics(self._clients, self._state, self._events, usage)

        def listen(host: str) -> Listener:
            return self._env.listen(
                host, port, HttpServer(self._env, OriginCheck([host], only_browsers=True).protect(metrics)).accept
            )

        self._listeners += _bound(self._config.bind, listen)

    def _publish(self, event: str, text: str, level: int) -> None:
        log.log(level, "%s %s", event, text)
        if level > DEBUG:
            self._events[event] = self._events.get(event, 0) + 1
            self._channels.publish(event, text)

    def _run_script(self, path: str, arguments: Sequence[str]) -> None:
        self._scripts.schedule(path, arguments)

    def _save(self, done: SaveCallback) -> None:
        # SENTINEL CONFIG SET may have changed the log level.
        logging.getLogger().setLevel(LOG_LEVELS[self._config.loglevel])
        self._state.save(done)

    def stop(self, stopped: Callable[[], None]) -> None:
        """Stop serving, and call ``stopped`` once the monitor's state is durable."""
        for listener in self._listeners:
            listener.close()
        self._clients.close()
        self._monitor.persistence.when_durable(lambda _: self._end(stopped))

    def _end(self, stopped: Callable[[], None]) -> None:
        if self._disk_check is not None:
            self._disk_check.cancel()
            self._disk_check = None
        self._monitor.stop()
        self._scripts.stop()
        self._resolver.close()
        self._worker.close()
        for tls in self._tls.watched if self._tls is not None else ():
            tls.close()
        stopped()


def open_ports(config: SentinelConfig, without_login: bool) -> Iterator[OpenPort]:
    """Yield the ports that do not require authentication."""
    tls = config.tls
    outside = [host for host in config.bind if not is_loopback(host.removeprefix("-"))]
    for port in (config.port, tls.port if tls.auth_clients != "yes" else 0):
        if without_login and port and outside and not config.protected_mode:
            yield OpenPort(outside[0], port, "start a failover", "requirepass")
    if config.metrics_port and outside:
        yield OpenPort(outside[0], config.metrics_port, "read metrics", "sentinel metrics-port 0")


def _bound(addresses: Sequence[str], listen: Callable[[str], Listener]) -> list[Listener]:
    """Listen on all addresses of a ``bind`` directive. One that starts with ``-`` is optional. Raises UsageError."""
    hosts = [address.removeprefix("-") for address in addresses]
    if ("*" in hosts and "::*" in hosts) or container.current():  # A container has one address.
        return [listen("")]
    listeners: list[Listener] = []
    for address, host in zip(addresses, hosts, strict=True):
        try:
            listeners.append(listen({"*": "0.0.0.0", "::*": "::"}.get(host, host)))
        except UsageError as error:
            if not address.startswith("-") or _IN_USE in str(error):
                for listener in listeners:
                    listener.close()
                raise
    return listeners


class _Resolver:
    """The monitor's ``Lookup``, implemented with ``runtime.net.resolver``."""

    def __init__(self, loop_: asyncio.AbstractEventLoop) -> None:
        self._loop = loop_
        self._tasks: set[asyncio.Task[None]] = set()

    def __call__(self, host: str, done: Callable[[list[str] | None], None]) -> None:
        task = self._loop.create_task(self._find(host, done))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _find(self, host: str, done: Callable[[list[str] | None], None]) -> None:
        resolved = await resolver.resolve(host)
        done(None if resolved.temporary else resolved.addresses)

    def close(self) -> None:
        for task in self._tasks:
            task.cancel()


class _Process(ServerProcess):
    """The process information and operations that commands use."""

    def __init__(self, env: AsyncioEnvironment, file: ConfigFile, worker: Worker, scripts: ScriptQueue) -> None:
        self._env = env
        self._worker = worker
        self.scripts = scripts
        self._acl_file = os.path.join(file.config.directory, file.config.aclfile) if file.config.aclfile else ""
        self.run_id = os.urandom(20).hex()
        self.pid = os.getpid()
        self.executable = os.path.abspath(sys.argv[0])
        self.config_file = file.main
        system = platform.uname()
        self.system = f"{system.system} {system.release} {system.machine}"

    def cpu_seconds(self) -> tuple[float, float, float, float]:
        own, children = resource.getrusage(resource.RUSAGE_SELF), resource.getrusage(resource.RUSAGE_CHILDREN)
        return own.ru_stime, own.ru_utime, children.ru_stime, children.ru_utime

    def secret(self, size: int) -> bytes:
        return os.urandom(size)

    def shut_down(self) -> None:
        self._env.end(0)

    def read_acl_file(self) -> str:
        if not self._acl_file:
            return super().read_acl_file()
        with open(self._acl_file, encoding="utf-8-sig", errors="surrogateescape") as file:
            return file.read()

    def write_acl_file(self, text: str, done: SaveCallback) -> None:
        if not self._acl_file:
            super().write_acl_file(text, done)
            return

        def write() -> StorageError | None:
            try:
                replace(self._acl_file, text.encode("utf-8", "surrogateescape"))
            except OSError as error:
                return StorageError((error.strerror or str(error)).lower())
            return None

        self._worker.submit(write, done)
