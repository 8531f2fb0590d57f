"""Drives Apache's Java command-line client (ZooKeeperMain) from tests."""

import re
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.support.limits import TIMEOUT_S
from tests.support.processes import QUICK_JAVA, classpath, wait_until


class CommandLine:
    """One run of the client, which reads commands line by line and writes its output to ``log``."""

    def __init__(self, process: subprocess.Popen[str], log: Path) -> None:
        self._process = process
        self._log = log

    def type(self, *commands: str) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write("".join(f"{command}\n" for command in commands))
        self._process.stdin.flush()

    @property
    def lines(self) -> list[str]:
        """The output lines, without the "Closed" event, which the client prints only if it does not exit first."""
        lines = self._log.read_text().splitlines()
        return [line for line in lines if line and line != "WATCHER::" and "state:Closed" not in line]

    def wait_for(self, pattern: str, count: int = 1) -> None:
        """Wait until ``count`` lines match ``pattern``."""
        wait_until(
            lambda: sum(bool(re.search(pattern, line)) for line in self.lines) >= count,
            TIMEOUT_S,
            f"{count} times {pattern!r} in {self.lines}",
        )

    def quit(self) -> None:
        self.type("quit")
        assert self._process.wait(TIMEOUT_S) == 0


@contextmanager
def command_line(
    addresses: str, log: Path, properties: Mapping[str, str] | None = None, arguments: Sequence[str] = ()
) -> Iterator[CommandLine]:
    """Start the client with the Java system properties ``properties`` and further command-line ``arguments``."""
    defines = {"org.slf4j.simpleLogger.defaultLogLevel": "off", **(properties or {})}
    options = ["-Xmx128m", *QUICK_JAVA, *[f"-D{key}={value}" for key, value in defines.items()], "-cp", classpath()]
    command = ["java", *options, "org.apache.zookeeper.ZooKeeperMain", "-server", addresses, *arguments]
    with log.open("w") as out:
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=out, stderr=out, text=True)
    try:
        yield CommandLine(process, log)
    finally:
        process.kill()
        process.communicate()
