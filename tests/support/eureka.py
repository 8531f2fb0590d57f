"""Runs a Eureka server with uncached reads and prompt expiry: Spring Cloud's from scripts/deps/eureka, or Quorate's."""

import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType

from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, SMALL_JAVA, free_ports

FOLDER = ROOT / ".deps" / "eureka"
STANDALONE = (
    "--eureka.client.register-with-eureka=false",
    "--eureka.client.fetch-registry=false",
)
NO_DELAYS = (
    "--eureka.server.use-read-only-response-cache=false",
    "--eureka.server.enable-self-preservation=false",
    "--eureka.server.eviction-interval-timer-in-ms=1000",
)


def why_no_eureka() -> str:
    return (
        ""
        if (FOLDER / "classes" / "quorate" / "Server.class").exists()
        else "no Eureka server: scripts/deps/eureka makes one"
    )


class Eureka:
    """A Eureka server process at ``address`` ("host:port"). ``settings`` are added to STANDALONE and NO_DELAYS.

    With ``defaults``, it has no NO_DELAYS, and with ``registers`` no STANDALONE. Without ``original``, it is
    ``quorate eureka``, whose command begins with ``prefix``.
    """

    def __init__(
        self,
        folder: Path,
        settings: Sequence[str] = (),
        port: int = 0,
        java_options: Sequence[str] = SMALL_JAVA,
        *,
        original: bool = True,
        defaults: bool = False,
        registers: bool = False,
        prefix: Sequence[str] = (),
    ) -> None:
        port = port or free_ports(1)[0]
        self.address = f"127.0.0.1:{port}"
        self._log = folder / f"{port}.log"
        command = ["java", *java_options, "-cp", f"{FOLDER}/classes:{FOLDER}/lib/*", "quorate.Server"]
        command = command if original else [*prefix, sys.executable, "-m", "quorate", "eureka"]
        own = (f"--server.port={port}", "--server.address=127.0.0.1")
        with open(self._log, "wb") as log:
            self._process = subprocess.Popen(
                [*command, *own, *(() if registers else STANDALONE), *(() if defaults else NO_DELAYS), *settings],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=folder,
            )

    @property
    def pid(self) -> int:
        return self._process.pid

    def __enter__(self) -> Eureka:
        deadline = time.monotonic() + TIMEOUT_S
        while self._process.poll() is None and time.monotonic() < deadline:
            try:
                with urllib.request.urlopen(f"http://{self.address}/eureka/apps", timeout=5):
                    return self
            except OSError, urllib.error.HTTPError:
                time.sleep(0.1)
        self.close()
        raise AssertionError(f"Eureka did not become ready: {self._log.read_text()[-2000:]}")

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        self._process.terminate()
        try:
            self._process.wait(TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
