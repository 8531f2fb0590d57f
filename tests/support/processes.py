"""Server processes for tests: started from a zoo.cfg, waited for by condition, ended by id whatever happens."""

import contextlib
import fcntl
import multiprocessing
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from itertools import cycle, islice
from pathlib import Path

import quorate

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = str(Path(quorate.__file__).parents[1])
"""Where the package that the tests import is, for servers to run the same."""
JAVA_FOLDER = Path("/usr/share/java")
QUICK_JAVA = (
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-XX:-UsePerfData",
    "-XX:+UnlockDiagnosticVMOptions",
    "-XX:-BytecodeVerificationRemote",
)
"""Options for the short life of a JVM in a test: its start takes 30 to 40 % less CPU time. Benchmarks leave them out."""
SMALL_JAVA = ("-Xmx320m", *QUICK_JAVA)
"""The same for a server."""
JARS = (
    "zookeeper",
    "zookeeper-jute",
    "slf4j-api",
    "slf4j-simple",
    "netty*",
    "metrics-core",
    "snappy*",
    "commons-*",
    "jackson*",
    "jline*",
    "jetty9-*",
    "servlet-api*",
)


FORKED_SECONDS = 60.0
ENDING = 60.0
"""Seconds within which a server ends that was told to."""


def in_a_child(work: Callable[[], None]) -> None:
    """``work`` in a process that is forked off, as gunicorn's workers and multiprocessing's are. Raises AssertionError if it fails there, or hangs."""
    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    child.join(FORKED_SECONDS)
    if child.exitcode is None:
        child.kill()
        child.join()
        raise AssertionError("the child of the fork does not come to its end")
    assert child.exitcode == 0, "see what the child wrote to standard error"


class TimedOut(AssertionError):
    """A condition did not come true in time."""


def wait_until(condition: Callable[[], bool], seconds: float, what: str) -> None:
    """Poll ``condition`` every few milliseconds; raises TimedOut naming ``what``."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise TimedOut(f"{what}: not within {seconds:g} s")
        time.sleep(0.005)


def free_ports(count: int, host: str = "127.0.0.1") -> list[int]:
    """Return ports that are free now, from a block that no other test process uses.

    The ports of the block are handed out in a cycle, so bind them soon: call this in a test or fixture, not on import.
    """
    found = list(islice((port for port in islice(_own_ports(), _BLOCK) if _is_free(port, host)), count))
    assert len(found) == count, f"no {count} ports are free"
    return found


def free_row(count: int) -> int:
    """The first of ``count`` ports in a row that are all free. They are from a block of their own, where no shared server of other tests listens."""
    free = [_is_free(port, "127.0.0.1") for port in _row_block()]
    for start in range(len(free) - count + 1):
        if all(free[start : start + count]):
            return _row_block()[start]
    raise AssertionError(f"no {count} ports in a row are free")


def _is_free(port: int, host: str) -> bool:
    with socket.socket() as tried:
        # as servers do, so that connections that are still winding down do not count
        tried.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            tried.bind((host, port))
        except OSError:
            return False
    return True


_BLOCK = 200
_BLOCKS = range(2_000, 10_000, _BLOCK)
"""Below the ports that ``quorate up`` picks, and those that the kernel takes for outgoing connections."""


@cache
def _own_ports() -> Iterator[int]:
    """The ports of one block, round and round."""
    return cycle(_locked_block())


@cache
def _row_block() -> range:
    return _locked_block()


def _locked_block() -> range:
    """A block of ports. A file's lock keeps other processes off it, and ends with this process."""
    for first in random.sample(_BLOCKS, len(_BLOCKS)):
        # never closed: the lock lasts as long as the process
        lock = os.open(f"{tempfile.gettempdir()}/quorate-test-ports-{first}", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(lock)
            continue
        return range(first, first + _BLOCK)
    raise AssertionError("other test processes use all blocks of ports")


def classpath() -> str:
    found: list[str] = []
    for pattern in JARS:
        found += sorted(str(path) for path in JAVA_FOLDER.glob(f"{pattern}.jar"))
    return ":".join(found)


def why_no_apache() -> str:
    """Why Apache ZooKeeper cannot be run here; empty if it can."""
    if shutil.which("java") is None:
        return "java is not installed (make test-deps)"
    if not (JAVA_FOLDER / "zookeeper.jar").exists():
        return "Apache ZooKeeper is not installed (make test-deps)"
    return ""


def why_no_namespaces() -> str:
    """Why network namespaces cannot be made here; empty if they can."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    if shutil.which("ip") is None:
        return "iproute2 is not installed (make test-deps)"
    return ""


def apache_command(
    config: Path, properties: dict[str, str] | None = None, options: Sequence[str] = SMALL_JAVA
) -> list[str]:
    defines = {"zookeeper.admin.enableServer": "false", **(properties or {})}
    return [
        "java",
        "-cp",
        classpath(),
        # these may name another class path
        *options,
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=info",
        "-Dorg.slf4j.simpleLogger.showDateTime=true",
        *[f"-D{key}={value}" for key, value in defines.items()],
        "org.apache.zookeeper.server.quorum.QuorumPeerMain",
        str(config),
    ]


def quorate_command(config: Path) -> list[str]:
    return [sys.executable, "-m", "quorate", "zookeeper", str(config)]


class ServerProcess:
    """One process; ``prefix`` is put before the command (``ip netns exec NAME``)."""

    def __init__(self, command: list[str], log: Path, prefix: list[str] | None = None) -> None:
        self.command = [*(prefix or []), *command]
        self.log = log
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        assert not self.alive, "it runs already"
        environment = {**os.environ, "PYTHONPATH": PACKAGES, "PYTHONUNBUFFERED": "1"}
        with self.log.open("ab") as out:
            self._process = subprocess.Popen(
                self.command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, env=environment, cwd=ROOT
            )

    @property
    def alive(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def signal(self, number: signal.Signals) -> None:
        if self.alive:
            os.kill(self.pid, number)

    def kill(self) -> None:
        """kill -9, and wait for the end."""
        self.signal(signal.SIGKILL)
        self._wait(ENDING)

    def stop(self) -> int:
        """SIGTERM, and kill -9 if it does not end; the exit status."""
        self.signal(signal.SIGCONT)
        self.signal(signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired):
            return self._wait(ENDING)
        self.kill()
        return -9

    def _wait(self, seconds: float) -> int:
        if self._process is None:
            return 0
        return self._process.wait(seconds)

    def output(self) -> str:
        return self.log.read_text(errors="replace") if self.log.exists() else ""


def four_letter_word(host: str, port: int, word: str, timeout: float = 30.0) -> str:
    """The answer to a four-letter word; empty if nobody answers."""
    try:
        with socket.create_connection((host, port), timeout) as connection:
            connection.sendall(word.encode())
            parts = []
            while part := connection.recv(65536):
                parts.append(part)
            return b"".join(parts).decode(errors="replace")
    except OSError:
        return ""
