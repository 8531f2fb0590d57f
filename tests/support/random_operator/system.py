"""Everything real that the drivers use, except files, sockets and the clock. A subclass runs them in virtual time."""

import contextlib
import io
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Protocol

from tests.support.limits import TIMEOUT_S
from tests.support.processes import PACKAGES, free_ports

from quorate.cli.main import main


class Process(Protocol):
    """The part of ``subprocess.Popen`` that the drivers use."""

    def poll(self) -> int | None: ...
    def wait(self, timeout: float | None = None) -> int: ...
    def terminate(self) -> None: ...
    def kill(self) -> None: ...


class System:
    """Real processes and ports. A command begins with the name of a program, usually "quorate"."""

    timeout_s: float = TIMEOUT_S
    """Seconds after which a condition is taken never to hold."""
    settle_s = 1.0
    """Seconds for which a red cluster is left alone after a step."""

    def __init__(self) -> None:
        self._links: dict[int, tuple[int, int]] = {}
        """The target and the rate of each slow link, by its port."""
        self._listeners: list[socket.socket] = []

    def pause_s(self, waited_s: float) -> float:
        """Return the time until a condition is polled again."""
        return min(0.03 + waited_s / 5, 0.2 if waited_s < 5 else 1.0)

    def spawn(self, command: Sequence[str], log: Path) -> Process:
        """Start a server, which appends its output to ``log``."""
        with log.open("ab") as out:
            return subprocess.Popen(_real(command), stdin=subprocess.DEVNULL, stdout=out, stderr=out, env=_variables())

    def run(self, command: Sequence[str]) -> subprocess.CompletedProcess[str]:
        """Run a command to its end. The status is polled, so it runs in this process."""
        if list(command[:2]) == ["quorate", "status"]:
            with contextlib.redirect_stdout(io.StringIO()) as out:
                return subprocess.CompletedProcess(command, main(command[1:]), out.getvalue(), "")
        return subprocess.run(_real(command), capture_output=True, text=True, timeout=TIMEOUT_S, env=_variables())

    @contextlib.contextmanager
    def frozen(self, process: Process) -> Iterator[None]:
        """Suspend a server meanwhile."""
        assert isinstance(process, subprocess.Popen)
        process.send_signal(signal.SIGSTOP)
        try:
            os.waitpid(process.pid, os.WUNTRACED)
            yield
        finally:
            process.send_signal(signal.SIGCONT)

    def free_port(self) -> int:
        return free_ports(1)[0]

    def slow_link(self, port: int, bytes_per_s: int) -> int:
        """Return a port whose connections lead to ``port``, each at a limited rate."""
        front = self.free_port()
        self._links[front] = port, bytes_per_s
        self._listen(front)
        return front

    @contextlib.contextmanager
    def links_closed(self) -> Iterator[None]:
        """Refuse connections meanwhile. A link otherwise accepts them even if its member is stopped."""
        self._close_listeners()
        yield
        for front in self._links:
            self._listen(front)

    def close(self) -> None:
        self._close_listeners()

    def _listen(self, front: int) -> None:
        self._listeners.append(socket.create_server(("127.0.0.1", front)))
        threading.Thread(target=_accept, args=(self._listeners[-1], *self._links[front]), daemon=True).start()

    def _close_listeners(self) -> None:
        while self._listeners:
            # Unlike closing, this interrupts a blocked accept.
            with self._listeners.pop() as listener, contextlib.suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)


def _real(command: Sequence[str]) -> list[str]:
    return [sys.executable, "-m", *command] if command[0] == "quorate" else list(command)


def _variables() -> dict[str, str]:
    return {**os.environ, "PYTHONPATH": PACKAGES, "PYTHONUNBUFFERED": "1"}


def _accept(listener: socket.socket, port: int, bytes_per_s: int) -> None:
    with contextlib.suppress(OSError):
        while True:
            threading.Thread(target=_relay, args=(listener.accept()[0], port, bytes_per_s), daemon=True).start()


def _relay(near: socket.socket, port: int, bytes_per_s: int) -> None:
    with near, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as far:
        back = threading.Thread(target=_forward, args=(far, near, bytes_per_s), daemon=True)
        back.start()
        _forward(near, far, bytes_per_s)
        back.join()


def _forward(source: socket.socket, target: socket.socket, bytes_per_s: int) -> None:
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 14):
            time.sleep(len(data) / bytes_per_s)
            target.sendall(data)
    for end in (source, target):
        with contextlib.suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)
