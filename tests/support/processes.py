"""Helpers to start, wait for and stop server processes, and to allocate ports."""

import contextlib
import multiprocessing
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from itertools import cycle, islice
from pathlib import Path

from tests.support.limits import TIMEOUT_S

import quorate

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = str(Path(quorate.__file__).parents[1])
"""The directory of the imported package, so that servers run the same code as the tests."""
APACHE_VERSION = "3.10.0"
"""The version of Apache ZooKeeper that scripts/deps/zookeeper downloads, and that tests and benchmarks compare with."""
APACHE_LIBRARY = ROOT / ".deps" / f"zookeeper-{APACHE_VERSION}"
DEBIAN_LIBRARY = Path("/usr/share/java")
"""The directory with Debian's Apache ZooKeeper 3.8, which the tests of mixed ensembles also run."""
QUICK_JAVA = (
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-XX:-UsePerfData",
    "-XX:+UnlockDiagnosticVMOptions",
    "-XX:-BytecodeVerificationRemote",
)
"""Options for short-lived JVMs, which save 30 to 40 % of the start-up CPU time. Benchmarks do not use them."""
SMALL_JAVA = ("-Xmx320m", *QUICK_JAVA)
"""The same options with a small heap, for servers."""
DEBIAN_JARS = (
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


EXIT_TIMEOUT_S = 60.0
"""Seconds that a server may take to exit after a signal."""


def in_a_child(work: Callable[[], None]) -> None:
    """Run ``work`` in a forked process, as gunicorn and multiprocessing do. Raise AssertionError if it fails or
    hangs.
    """
    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    child.join(TIMEOUT_S)
    if child.exitcode is None:
        child.kill()
        child.join()
        raise AssertionError("the forked child did not exit")
    assert child.exitcode == 0, "see what the child wrote to standard error"


class WaitTimeoutError(AssertionError):
    """A condition did not become true in time."""


POLL_MAX_SECONDS = 0.005
"""The longest pause of ``wait_until``. Benchmarks measure times with it. The tests raise it, to save CPU time."""


def restore_signals() -> None:
    """Undo ``nohup`` and the ``&`` of a script, with which the test runner may have been started."""
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_DFL)


def wait_until(condition: Callable[[], bool], seconds: float, what: str) -> None:
    """Poll ``condition``, less often as the wait goes on; raise WaitTimeoutError naming ``what``."""
    began = time.monotonic()
    while not condition():
        waited = time.monotonic() - began
        if waited > seconds:
            raise WaitTimeoutError(f"{what}: not within {seconds:g} s")
        time.sleep(min(0.005 + waited / 5, POLL_MAX_SECONDS))


def free_ports(count: int, host: str = "127.0.0.1") -> list[int]:
    """Return ports that are free now, from a block that no other test process uses.

    The ports of the block are handed out in a cycle, so bind them soon: call this in a test or fixture, not on import.
    """
    usable = (port for port in islice(_own_ports(), _BLOCK - 1) if port not in _BAD_PORTS | _USUAL_PORTS)
    found = list(islice((port for port in usable if _is_free(port, host)), count))
    assert len(found) == count, f"no {count} ports are free"
    return found


def free_row(count: int) -> int:
    """Return the first of ``count`` consecutive free ports, from a block that no shared test server uses."""
    free = [_is_free(port, "127.0.0.1") for port in _row_block()]
    for start in range(len(free) - count + 1):
        if all(free[start : start + count]):
            return _row_block()[start]
    raise AssertionError(f"no {count} ports in a row are free")


def _is_free(port: int, host: str) -> bool:
    with socket.socket() as tried, socket.socket(type=socket.SOCK_DGRAM) as datagrams:
        # Like servers, ignore connections in TIME_WAIT.
        tried.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            tried.bind((host, port))
            datagrams.bind((host, port))
        except OSError:
            return False
    return True


_BAD_PORTS = frozenset((2049, 3659, 4045, 4190, 5060, 5061, 6000, 6566, *range(6665, 6670), 6679, 6697))
"""The ports in ``_BLOCKS`` that browsers and Node's ``fetch`` refuse: https://fetch.spec.whatwg.org/#port-blocking."""
_USUAL_PORTS = frozenset(
    (2181, 2182, 2183, 2888, 3306, 3888, 5432, 6379, 6380, 8080, 8081, 8300, 8301, 8302, 8500, 8600, 8761)
).union(range(9092, 9097))
"""Tests of containers bind these on other loopback addresses, which conflicts with a server on all addresses."""
_BLOCK = 200
_BLOCKS = range(2_000, 10_000, _BLOCK)
"""The first port of each block. All are below the ports of ``quorate up`` and the kernel's ephemeral range."""


@cache
def _own_ports() -> Iterator[int]:
    """Return an endless cycle over the ports of one block."""
    return cycle(_locked_block())


@cache
def _row_block() -> range:
    return _locked_block()


def _locked_block() -> range:
    """Reserve a block of ports until this process exits. The lock, which all users share, is its first UDP port."""
    for first in random.sample(_BLOCKS, len(_BLOCKS)):
        with socket.socket(type=socket.SOCK_DGRAM) as lock, contextlib.suppress(OSError):
            lock.bind(("127.0.0.1", first))
            lock.connect(("127.0.0.1", first))
            lock.detach()
            return range(first + 1, first + _BLOCK)
    raise AssertionError("other test processes use all blocks of ports")


def classpath(old: bool = False) -> str:
    """Return the class path of Apache ZooKeeper 3.10, or of Debian's 3.8 if ``old``."""
    library, patterns = (DEBIAN_LIBRARY, DEBIAN_JARS) if old else (APACHE_LIBRARY, ("*",))
    return ":".join(str(path) for pattern in patterns for path in sorted(library.glob(f"{pattern}.jar")))


def why_no_apache() -> str:
    """Return why Apache ZooKeeper cannot run here, or an empty string if it can."""
    if shutil.which("java") is None:
        return "java is not installed"
    if not APACHE_LIBRARY.exists():
        return f"Apache ZooKeeper {APACHE_VERSION} is not installed"
    if not (DEBIAN_LIBRARY / "zookeeper.jar").exists():
        return "Debian's Apache ZooKeeper 3.8 is not installed"
    return ""


def why_no_namespaces() -> str:
    """Return why network namespaces cannot be created here, or an empty string if they can."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    if shutil.which("ip") is None:
        return "iproute2 is not installed"
    return ""


def apache_command(
    config: Path, properties: dict[str, str] | None = None, options: Sequence[str] = SMALL_JAVA, old: bool = False
) -> list[str]:
    defines = {"zookeeper.admin.enableServer": "false", **(properties or {})}
    return [
        "java",
        "-cp",
        classpath(old),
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
    """A server process. ``prefix`` precedes the command, for example ``ip netns exec NAME``."""

    def __init__(self, command: list[str], log: Path, prefix: list[str] | None = None) -> None:
        self.command = [*(prefix or []), *command]
        self.log = log
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        assert not self.alive, "the process is already running"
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
        """Send SIGKILL and wait for the exit."""
        self.signal(signal.SIGKILL)
        self._wait(TIMEOUT_S)

    def stop(self) -> int:
        """Send SIGTERM, then SIGKILL after a timeout. Return the exit status."""
        self.signal(signal.SIGCONT)
        self.signal(signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired):
            return self._wait(EXIT_TIMEOUT_S)
        self.kill()
        return -9

    def _wait(self, seconds: float) -> int:
        if self._process is None:
            return 0
        return self._process.wait(seconds)

    def output(self) -> str:
        return self.log.read_text(errors="replace") if self.log.exists() else ""


def four_letter_word(host: str, port: int, word: str, timeout: float = 30.0) -> str:
    """Return the response to a four-letter word, or an empty string if there is none."""
    try:
        with socket.create_connection((host, port), timeout) as connection:
            connection.sendall(word.encode())
            parts = []
            while part := connection.recv(65536):
                parts.append(part)
            return b"".join(parts).decode(errors="replace")
    except OSError:
        return ""
