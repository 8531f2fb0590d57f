"""What the drivers of all services share: processes, their logs and ports, and ``quorate status``."""

import contextlib
import copy
import json
import re
import shlex
import socket
import subprocess
import time
from abc import abstractmethod
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Self

from tests.support.random_operator.driver import Driver
from tests.support.random_operator.system import Process, System

HOST = "127.0.0.1"
ATTEMPT_S = 1.0
"""The timeout of one read or write. A cluster without a quorum uses it up."""
_PROBES = re.compile(r"^.*(frame size|a frame of|request too short|unknown kind).*\n", re.MULTILINE)
"""What a member logs when ``quorate status`` tries the protocols of other services."""
_STOP_S = 10.0
"""The time until a member that was told to stop is killed. Apache's last Kafka node waits for a controller."""


class Servers(Driver):
    """Members that are processes of a :class:`System`."""

    first_port = "client"
    """The port that a member opens once it has read its files, even without a quorum."""

    def __init__(self, root: Path, system: System, size: int = 3) -> None:
        super().__init__(root, size)
        self.system = system
        self._is_copy = False
        self._reset()

    def _reset(self) -> None:
        self._ports: dict[tuple[int, str], int] = {}
        self._processes: dict[int, Process] = {}
        self._log_starts: dict[int, int] = {}
        self._problems: dict[str, str] = {}
        """What the last status said of each address, since the last change. It is empty for a healthy member."""

    @abstractmethod
    def command(self, node: int) -> list[str]:
        """Return the command that starts a member."""

    @abstractmethod
    def write_file(self, node: int) -> None:
        """Write a member's configuration file."""

    def file(self, node: int) -> Path:
        return self.root / f"{node}.conf"

    def address(self, node: int, name: str = "client") -> str:
        return f"{HOST}:{self.port(node, name)}"

    def port(self, node: int, name: str = "client") -> int:
        if (node, name) not in self._ports:
            self._ports[node, name] = self.system.free_port()
        return self._ports[node, name]

    def slow_address(self, node: int, name: str, bytes_per_s: int) -> str:
        """Return the address of a slow link to one of the member's ports."""
        if (node, f"slow {name}") not in self._ports:
            self._ports[node, f"slow {name}"] = self.system.slow_link(self.port(node, name), bytes_per_s)
        return self.address(node, f"slow {name}")

    def configure(self, *moved: int) -> None:
        self._ports = {key: port for key, port in self._ports.items() if key[0] not in moved}
        for node in self.members:
            self.write_file(node)

    def copy(self, root: Path) -> Self:
        other = copy.copy(self)
        other.root, other.members, other._is_copy = root, list(self.members), True
        other.omitted = set()
        other._reset()
        other.configure()
        return other

    def close(self) -> None:
        for node in list(self._processes):
            self.kill(node)
        if not self._is_copy:
            self.system.close()

    def wait(self, condition: Callable[[], bool], seconds: float | None = None) -> bool:
        began = time.monotonic()
        while not condition():
            waited = time.monotonic() - began
            if waited > (seconds or self.system.timeout_s):
                return False
            time.sleep(self.system.pause_s(waited))
        return True

    def settle(self) -> None:
        self.wait(self.green, self.system.settle_s)

    def must(self, condition: Callable[[], bool], what: str) -> None:
        assert self.wait(condition), f"timeout: {what}"

    def execute(self, *command: str | Path) -> None:
        """Run a command that must succeed."""
        done = self.system.run([str(word) for word in command])
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"

    def run(self, command: str) -> bool:
        done = self.system.run(self.translate(shlex.split(command)))
        self._problems = {}
        with (self.root / "commands.log").open("a") as log:
            log.write(f"$ {command}\n{done.stdout}{done.stderr}")
        return done.returncode == 0

    def translate(self, command: list[str]) -> list[str]:
        """Return the command that does the work of one from a message."""
        return command

    # ---- Processes

    def _log(self, node: int) -> Path:
        return self.root / f"{node}.log"

    def launch(self, node: int, command: Sequence[str] = ()) -> None:
        """Start a member's process, without waiting for it."""
        assert not self.running(node)
        self._log(node).touch()
        self._log_starts[node] = self._log(node).stat().st_size
        self._processes[node] = self.system.spawn(command or self.command(node), self._log(node))
        self._problems = {}

    def start(self, node: int) -> None:
        self.launch(node)
        self.await_start(node)

    def await_start(self, node: int) -> None:
        self.must(lambda: not self.running(node) or self._listens(node), f"member {node} listens or exits")

    def _listens(self, node: int) -> bool:
        with contextlib.suppress(OSError), socket.create_connection((HOST, self.port(node, self.first_port)), 1):
            return True
        return False

    def stop(self, node: int) -> None:
        if self.running(node):
            self._processes[node].terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._processes[node].wait(_STOP_S)
        self.kill(node)

    def kill(self, node: int) -> None:
        if self.running(node):
            self._processes[node].kill()
            self._processes[node].wait(self.system.timeout_s)
        self._problems = {}

    def frozen(self, node: int) -> contextlib.AbstractContextManager[None]:
        return self.system.frozen(self._processes[node])

    def restart(self, *nodes: int) -> None:
        for node in nodes:
            self.stop(node)
            self.start(node)

    def running(self, node: int) -> bool:
        return node in self._processes and self._processes[node].poll() is None

    # ---- Status

    def green(self) -> bool:
        return all(map(self.running, self.members)) and self._status()

    def _status(self) -> bool:
        done = self.system.run(["quorate", "status", "--json", "--timeout", "1", *map(self.address, self.members)])
        rows = map(json.loads, done.stdout.splitlines())
        self._problems = {row["address"]: row["problem"] or "" for row in rows if "address" in row}
        return done.returncode == 0

    def output(self, node: int) -> str:
        """Return what a member has logged since its last start."""
        if node not in self._log_starts:
            return ""
        text = self._log(node).read_bytes()[self._log_starts[node] :].decode(errors="replace")
        return _PROBES.sub("", text)

    def messages(self, node: int) -> str:
        if not self.running(node):
            return self.output(node)
        if not self._problems:
            self._status()
        # The log of a healthy member has only problems that are over.
        problem = self._problems.get(self.address(node), "")
        return problem and f"{self.output(node)}status: {problem}\n"
