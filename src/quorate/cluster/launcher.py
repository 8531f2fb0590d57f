"""Starts the children of the supervisor and of the fork server, by forking Quorate's programs where that is safe.

Importing a server takes most of its start time. So the supervisor imports it once, and forks each member without exec.
The member is then reset to the state that exec would give it: its own process group, standard streams, signal handlers
and name in ``ps``, and only the descriptors that it is meant to have. ``random`` and OpenSSL reseed after a fork.

Importing a server's modules must therefore not start a thread, open a file or a socket, read the environment, or draw a
random value. The same holds for the supervisor and the producers, because ``fork_server`` forks them too.

Other programs are started with exec. Quorate's servers are also started with exec if the supervisor has threads, or if
the system has no procfs. This covers macOS, whose system libraries do not support a fork without exec.
"""

import contextlib
import gc
import os
import runpy
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from typing import NoReturn, Protocol

from quorate.runtime.process import file_limits, interpreter, syscalls

REDIS_PROXY = "quorate.faults.redis_proxy"
SUPERVISOR = "quorate.cluster.owned_supervisor"
SHARED_DESCRIPTORS: set[int] = set()
"""The descriptors that stay open in all forked descendants of this process."""
_SERVERS = {
    SUPERVISOR: (),
    REDIS_PROXY: ("faults.injector", "faults.protocols.redis", "runtime.net.faults"),
    "zookeeper": ("node.zookeeper.process",),
    "sentinel": ("node.sentinel.process",),
    "eureka": ("node.eureka",),
    "serve": ("node.store.process",),
    "consul": (
        *(f"node.consul.{name}" for name in ("process", "server", "log_output")),
        *(
            "servers.consul.config.definitions",
            "faults.protocols.consul",
            "common.net.http.parser",
            "servers.registry.curator.bridge",
        ),
    ),
    "kafka": (
        "node.kafka.process",
        "servers.kafka.config.broker_table",
        "servers.kafka.config.topic_table",
        "servers.kafka.metrics.endpoint",
        *(
            f"servers.kafka.protocol.schemas.{name}"
            for name in ("brokers", "cluster", "groups", "metadata", "records", "security", "topics", "transactions")
        ),
    ),
}
"""For each module or subcommand that can be forked, the modules that it imports at start-up."""
_CODECS = ("encodings.idna", "encodings.utf_8_sig")
_SIGNALS = signal.valid_signals()


class Process(Protocol):
    """A child process. The methods are those of ``subprocess.Popen``."""

    pid: int

    def poll(self) -> int | None: ...

    def wait(self) -> int: ...

    def send_signal(self, number: int, /) -> None: ...


def python(module: str, *arguments: str) -> list[str]:
    """Return the command that runs a module."""
    return interpreter.command("-m", module, *arguments)


def quorate(*arguments: str) -> list[str]:
    """Return the command that runs ``quorate``."""
    return python("quorate", *arguments)


def _split(command: Sequence[str]) -> tuple[str, Sequence[str]]:
    """Return the module and the arguments of a command built by ``python()``. For other commands, the module is ""."""
    prefix = python("")[:-1]
    if list(command[: len(prefix)]) != prefix:
        return "", ()
    module, *arguments = command[len(prefix) :]
    return module, arguments


def launch(
    name: str,
    command: Sequence[str],
    output: tuple[int, int],
    environment: Mapping[str, str],
    inherited: Sequence[int],
    preexec: Callable[[], None],
) -> Process:
    """Start a child in its own process group, which Ctrl-C does not reach. Raises OSError.

    Args:
        name: The name that ``ps`` shows for a forked child, after ``quorate``.
        command: The program and its arguments.
        output: The descriptors for its standard output and standard error.
        environment: All of its environment variables.
        inherited: The other descriptors that stay open in it.
        preexec: Called in the child before anything else.
    """
    module, arguments = _split(command)
    server = arguments[0] if module == "quorate" else module
    if server not in _SERVERS or not preload(server):
        return subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output[0],
            stderr=output[1],
            env=environment,
            pass_fds=inherited,
            preexec_fn=preexec,
            process_group=0,
        )
    _flush()
    # Block signals until the child has removed the supervisor's handlers.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
    try:
        pid = os.fork()
        if not pid:
            try:
                preexec()
                _reset(name, output, environment, {*inherited, *SHARED_DESCRIPTORS})
                signal.pthread_sigmask(signal.SIG_SETMASK, mask)
                _run(module, arguments)
            except BaseException as error:
                sys.excepthook(type(error), error, error.__traceback__)
                _flush()
            finally:
                # Exit immediately, so that the child never runs the supervisor's cleanup code or exit handlers.
                os._exit(1)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return _Forked(pid)


def preload(server: str) -> bool:
    """Import a module or a subcommand of ``_SERVERS``, and return whether it can be forked."""
    if syscalls.thread_count() != 1:
        return False
    gc.disable()  # imports create only long-lived objects
    try:
        import_module(server if "." in server else f"quorate.cli.commands.{server}")
        for name in ("cli.main", *_SERVERS[server]):
            import_module(f"quorate.{name}")
        for name in _CODECS:
            import_module(name)
        # Without this, garbage collection in the child would write to shared memory pages, which copies them.
        gc.freeze()
    except ImportError:
        return False  # the executed server reports the error in its log
    finally:
        gc.enable()
    return syscalls.thread_count() == 1


def _reset(name: str, output: tuple[int, int], environment: Mapping[str, str], inherited: set[int]) -> None:
    """Drop the supervisor's state in a forked child."""
    # The supervisor's objects must never be finalized here, because their descriptors' numbers are reused.
    gc.freeze()
    os.setpgid(0, 0)
    signal.set_wakeup_fd(-1)
    for number in _SIGNALS:
        if callable(signal.getsignal(number)):
            signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
    os.dup2(output[0], 1)
    os.dup2(output[1], 2)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    sys.stdin, sys.stdout, sys.stderr = sys.__stdin__, sys.__stdout__, sys.__stderr__
    file_limits.release()
    for descriptor in map(int, os.listdir(syscalls.DESCRIPTORS)):
        if descriptor > 2 and descriptor not in inherited:
            with contextlib.suppress(OSError):  # the listing's own descriptor is closed already
                os.close(descriptor)
    os.environ.clear()
    os.environ.update(environment)
    syscalls.set_process_title(f"quorate {name}")


def _run(module: str, arguments: Sequence[str]) -> NoReturn:
    """Run ``python -m MODULE`` in this process, and exit with its status."""
    sys.argv[1:] = arguments
    sys.orig_argv = python(module, *arguments)
    status = 0
    try:
        if module != "quorate":
            del sys.modules[module]  # runpy warns of a module that is already imported.
        runpy.run_module(module, run_name="__main__")
    except SystemExit as end:
        status = int(end.code or 0)
    _flush()
    os._exit(status)


def _flush() -> None:
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(AttributeError, OSError, ValueError):  # The stream is missing or closed.
            stream.flush()


class Proxied:
    """An external server and the proxy in front of it, as one ``Process``. If one of them ends, the other is killed."""

    def __init__(self, server: Process, proxy: Process) -> None:
        self.pid = server.pid
        self._server, self._proxy = server, proxy

    def poll(self) -> int | None:
        if self._server.poll() is None and self._proxy.poll() is None:
            return None
        self._server.send_signal(signal.SIGKILL)
        return self.wait()

    def wait(self) -> int:
        status = self._server.wait()
        self._proxy.send_signal(signal.SIGKILL)
        self._proxy.wait()
        return status

    def send_signal(self, number: int, /) -> None:
        # Do not send SIGTERM to the proxy. A server that is shutting down still needs its connections to update its
        # replicas.
        if number != signal.SIGTERM:
            self._proxy.send_signal(number)
        self._server.send_signal(number)


class _Forked:
    """The ``Process`` of a forked child."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self._status: int | None = None

    def poll(self) -> int | None:
        if self._status is None:
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            if pid:
                self._status = os.waitstatus_to_exitcode(status)
        return self._status

    def wait(self) -> int:
        if self._status is None:
            self._status = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        return self._status

    def send_signal(self, number: int, /) -> None:
        # The PID cannot be reused before the child is reaped.
        if self.poll() is None:
            os.kill(self.pid, number)
