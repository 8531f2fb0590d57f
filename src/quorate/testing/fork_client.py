"""Starts supervisors through this process's fork server (``cluster.fork_server``).

A supervisor gets the caller's current environment and directory. Other inherited state, such as resource limits and the
variables that Python reads at start-up, is fixed when the fork server starts. If any of that state has changed, a new
fork server is started. The old one exits when its last supervisor has ended.
"""

import atexit
import io
import json
import os
import signal
import socket
import subprocess
import sys
import threading
from contextlib import suppress
from typing import Final

from quorate import builds
from quorate.cluster import fork_server, launcher
from quorate.runtime.process import fork, syscalls

_READ_AT_START: Final = (builds.VARIABLE, "PYTHON", "COV", "LANG", "LC_", "TZ", "LD_", "GLIBC_", "MALLOC_", "OPENSSL_")
"""The prefixes of the variables that take effect when Python starts, or imports a module."""


class ForkedSupervisor:
    """A supervisor that is a child of the fork server. The attributes and methods are those of ``subprocess.Popen``."""

    def __init__(self, channel: socket.socket) -> None:
        self._channel = channel
        self.stdout = channel.makefile("rb", 0)

    def terminate(self) -> None:
        self._send(signal.SIGTERM)

    def kill(self) -> None:
        self._send(signal.SIGKILL)

    def _send(self, message: object) -> None:
        with suppress(OSError):  # The supervisor has ended.
            self._channel.sendall(json.dumps(message).encode() + b"\n")

    def wait(self, timeout: float | None = None) -> None:
        """Wait for the supervisor's end, and discard its unread output."""
        if self in _client.supervisors:
            try:
                self._channel.settimeout(timeout)
                while self._channel.recv(io.DEFAULT_BUFFER_SIZE):
                    pass
            except TimeoutError:
                raise subprocess.TimeoutExpired("quorate up", timeout or 0) from None
            except OSError:
                pass  # The server has died, or another thread has waited and closed the channel.
            _client.supervisors.discard(self)
            self._channel.close()  # The descriptor stays open as long as ``stdout`` does.


class _Client:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._socket: socket.socket | None = None
        self._state: object = None
        self._servers: list[subprocess.Popen[bytes]] = []
        self.supervisors: set[ForkedSupervisor] = set()
        """The supervisors that may be running. These references keep garbage collection from stopping a cluster."""
        fork.register(self)
        atexit.register(self._exit)

    def forked(self) -> None:
        self._lock = threading.Lock()
        if self._socket is not None:
            self._socket.close()
        for server in self._servers:
            server.poll()  # This marks the server as ended, because the server is not a child of this process.
        self._socket, self._servers, self.supervisors = None, [], set()

    def submit(self, attributes: object, variables: dict[str, str], descriptors: list[int], errors: int) -> None:
        """Send the descriptors to a server that was started with these attributes and variables."""
        state = sys.executable, attributes, variables
        with self._lock:
            if self._socket is not None and state == self._state:
                with suppress(ConnectionError):  # The fork server was killed.
                    socket.send_fds(self._socket, [b"\0"], descriptors)
                    return
            self._retire()
            ours, theirs = _socket_pair()
            with theirs:
                self._socket, self._state = ours, state
                socket.send_fds(ours, [b"\0"], descriptors)
                command = launcher.python(fork_server.__name__, str(theirs.fileno()), str(os.getpid()))
                # With its own process group, the fork server survives Ctrl-C, and can clean up if the caller's group is
                # killed with SIGKILL.
                server = subprocess.Popen(
                    command,
                    env=os.environ | variables,
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=errors,
                    pass_fds=[theirs.fileno()],
                    process_group=0,
                )
            self._servers = [*(old for old in self._servers if old.poll() is None), server]

    def _retire(self) -> None:
        if self._socket is not None:
            with self._socket:
                self._socket.shutdown(socket.SHUT_RDWR)
            self._socket = None

    def _exit(self) -> None:
        with self._lock:
            self._retire()
            # Wait for the fork servers only if no cluster is open. An open cluster runs until this process has ended,
            # because finalizers may use it.
            if not self.supervisors:
                for server in self._servers:
                    server.wait()


_client: Final = _Client()


def start(request: fork_server.Request, description: int, errors: int) -> ForkedSupervisor | None:
    """Start a supervisor through the fork server, or return None if this system does not support that.

    ``description`` is the file descriptor of the pickled ``ClusterDescription``, and ``errors`` is the descriptor for
    the supervisor's standard error. Raises OSError.
    """
    if not (attributes := syscalls.inherited_attributes()):
        return None
    variables = {name: value for name, value in request.environment.items() if name.startswith(_READ_AT_START)}
    ours, theirs = _socket_pair()
    supervisor = ForkedSupervisor(ours)
    try:
        with theirs, syscalls.working_directory() as directory:
            descriptors = [theirs.fileno(), errors, directory, description]
            _client.submit(attributes, variables, descriptors, errors)
        supervisor._send(request)
        _client.supervisors.add(supervisor)
    except BaseException:
        with ours, supervisor.stdout:
            ours.shutdown(socket.SHUT_RDWR)
        raise
    return supervisor


def _socket_pair() -> tuple[socket.socket, socket.socket]:
    """Return blocking sockets, whatever the application's default timeout is."""
    pair = socket.socketpair()
    for end in pair:
        end.setblocking(True)
    return pair
