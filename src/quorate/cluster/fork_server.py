"""The fork server, which starts the supervisors of one test process so that the servers are imported only once.

``testing.fork_client`` starts the fork server, and sends it one message for each supervisor. The message carries four
file descriptors: a socket (the *channel*), the standard error, the working directory and the cluster's description. The
client writes lines to the channel: first a ``Request``, and then the numbers of signals to send to the supervisor. The
supervisor uses the channel as its standard output. The fork server shuts the channel down when the supervisor ends.

The fork server exits when it has neither a client nor a supervisor. If the client dies, the fork server stops the
supervisors. If the fork server dies, the supervisors stop by themselves.
"""

import json
import os
import selectors
import shutil
import signal
import socket
import sys
from contextlib import suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Final, NamedTuple

from quorate.cluster import launcher
from quorate.cluster.data_dir import CONTROL, wait_until_unlocked
from quorate.cluster.services import SERVICES
from quorate.cluster.services.database import DATABASES
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import QuorateError
from quorate.runtime.process import pdeathsig

_PARENT_POLL_INTERVAL: Final = 200 * MILLISECOND
"""The interval for checking whether the client is still alive.

Waiting for its sockets to close is not enough, because a forked child of the client can keep them open. PDEATHSIG is
not suitable either, because it fires as soon as the thread that started the fork server ends.
"""
_UNLOCK_TIMEOUT: Final = 10 * SECOND
_READ_BYTES: Final = 1 << 16
_MODULES: Final = {
    "zookeeper": ("faults.protocols.zookeeper",),
    "kv": ("faults.protocols.kv", "node.store.directory"),
    "kafka": ("faults.protocols.kafka", "node.kafka.directories", "node.maintenance.format_kafka"),
}
"""The modules that a service needs in a test cluster, besides those of its server."""


class Request(NamedTuple):
    """A supervisor to start."""

    modules: list[str]
    """The modules that define the producers. They are imported before the fork, like the servers of ``services``."""
    services: list[str]
    environment: dict[str, str]
    temporary_dir: str
    """The data directory if it is temporary, and otherwise ""."""


def remove_remains(data_dir: str) -> None:
    """Remove the temporary data directory and the sockets of a supervisor that was killed."""
    with suppress(OSError, QuorateError):
        wait_until_unlocked(data_dir, _UNLOCK_TIMEOUT / SECOND)
        shutil.rmtree(os.path.dirname(Path(data_dir, CONTROL).read_text(encoding="utf-8")))
    shutil.rmtree(data_dir, ignore_errors=True)


class _KafkaCodecs:
    """Precompiles the message codecs that earlier brokers used, so that brokers forked later inherit them.

    Compiling every version of every message would take seconds.
    """

    def __init__(self) -> None:
        from quorate.servers.kafka.config import definitions
        from quorate.servers.kafka.protocol import messages

        for table in (definitions.broker(), definitions.topic()):
            list(table.values())  # Each definition is parsed on first use.
        self._compile = messages.compile_ahead
        self._reader, self._writer = os.pipe()
        os.set_blocking(self._reader, False)
        os.set_blocking(self._writer, False)
        launcher.SHARED_DESCRIPTORS.add(self._writer)
        self._server = os.getpid()
        messages.COMPILE_LISTENERS.append(self._report)

    def _report(self, codec: object) -> None:
        if os.getpid() != self._server:
            with suppress(OSError):  # If the pipe is full, a later broker reports the codec again.
                os.write(self._writer, json.dumps(codec).encode() + b"\n")

    def catch_up(self) -> None:
        reports = b""
        with suppress(BlockingIOError):
            while True:
                reports += os.read(self._reader, _READ_BYTES)
        for line in set(reports.splitlines()):
            self._compile(*json.loads(line))


class _Job:
    """A supervisor, from the client's message until its end."""

    def __init__(self, channel: int, errors: int, directory: int, description: int) -> None:
        self.channel = socket.socket(fileno=channel)
        self.errors = errors
        self.directory = directory
        self.description = description
        self.received = b""
        self.process: launcher.Process | None = None
        self.temporary_dir = ""
        self.abandoned = False


class _Server:
    def __init__(self, client: socket.socket, parent: int) -> None:
        self._client = client
        self._parent = parent
        self._accepting = True
        self._jobs: list[_Job] = []
        self._remains: list[str] = []
        """The temporary directories of killed supervisors. Their logs stay readable while the client runs."""
        self._codecs: _KafkaCodecs | None = None
        self._selector = selectors.DefaultSelector()

    def run(self) -> None:
        wake, waker = socket.socketpair()
        with wake, waker:
            waker.setblocking(False)
            signal.signal(signal.SIGCHLD, lambda *_: None)
            signal.set_wakeup_fd(waker.fileno(), warn_on_full_buffer=False)
            signal.pthread_sigmask(signal.SIG_SETMASK, [])  # Unblock any signals that the parent had blocked.
            self._selector.register(wake, selectors.EVENT_READ, partial(wake.recv, _READ_BYTES))
            self._selector.register(self._client, selectors.EVENT_READ, self._accept)
            while self._accepting or self._jobs:
                self._turn()
        for data_dir in self._remains:
            remove_remains(data_dir)

    def _turn(self) -> None:
        for key, _ in self._selector.select(_PARENT_POLL_INTERVAL / SECOND):
            key.data()
        if os.getppid() != self._parent:
            self._accepting = False
            for job in self._jobs:
                self._abandon(job)
        for job in list(self._jobs):
            if job.abandoned if job.process is None else job.process.poll() is not None:
                self._finish(job)

    def _accept(self) -> None:
        message, descriptors, _, _ = socket.recv_fds(self._client, 1, 4)
        if not message:
            self._accepting = False
            self._selector.unregister(self._client)
            return
        job = _Job(*descriptors)
        self._jobs.append(job)
        self._selector.register(job.channel, selectors.EVENT_READ, partial(self._receive, job))

    def _receive(self, job: _Job) -> None:
        data = b""
        with suppress(ConnectionError):
            data = job.channel.recv(_READ_BYTES)
        *lines, job.received = (job.received + data).split(b"\n")
        try:
            for line in lines:
                if job.process is None:
                    self._start(job, Request(*json.loads(line)))
                else:
                    job.process.send_signal(int(line))
        except OSError as error:
            os.write(job.errors, f"{error}\n".encode())
            self._abandon(job)
        if not data:
            self._abandon(job)

    def _start(self, job: _Job, request: Request) -> None:
        for module in request.modules:
            import_module(module)
        self._preload(request.services)
        job.temporary_dir = request.temporary_dir
        command = launcher.python(launcher.SUPERVISOR, str(job.description), str(os.getpid()), str(self._parent))
        output, preexec = (job.channel.fileno(), job.errors), pdeathsig.die_with_parent(signal.SIGTERM)
        os.fchdir(job.directory)
        try:
            job.process = launcher.launch("up", command, output, request.environment, [job.description], preexec)
        finally:
            os.chdir("/")

    def _preload(self, services: list[str]) -> None:
        for name in services:
            if name in (*DATABASES, "http"):
                continue  # This service's processes are not forked, so preloading would not help.
            if launcher.preload(launcher.REDIS_PROXY if name == "redis" else SERVICES[name].command[1]):
                for module in (
                    "runtime.net.faults",
                    "faults.injector",
                    "cluster.uniform.validate_settings",
                    *_MODULES.get(name, ()),
                ):
                    import_module(f"quorate.{module}")
                if name == "kafka":
                    self._codecs = self._codecs or _KafkaCodecs()
                    self._codecs.catch_up()

    def _abandon(self, job: _Job) -> None:
        """Stop listening to a job's client, and stop its supervisor."""
        if not job.abandoned:
            job.abandoned = True
            self._selector.unregister(job.channel)
            if job.process is not None:
                job.process.send_signal(signal.SIGTERM)

    def _finish(self, job: _Job) -> None:
        self._abandon(job)
        self._jobs.remove(job)
        if os.path.exists(job.temporary_dir):
            self._remains.append(job.temporary_dir)
        os.close(job.errors)
        os.close(job.directory)
        os.close(job.description)
        with job.channel:
            job.channel.shutdown(socket.SHUT_RDWR)


if __name__ == "__main__":
    _Server(socket.socket(fileno=int(sys.argv[1])), int(sys.argv[2])).run()
    os._exit(0)  # Exit at once, because the client is waiting and finalizing all the modules is slow.
