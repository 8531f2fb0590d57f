"""A pytest plugin that reports a run: the times of files and tests, skipped tests, warnings, and what long tests did.

With ``--report FILE``, which the Makefile passes, the report goes to that file. The terminal then shows only the
progress, the failures, the reasons for skipped tests, and the result.

A file's elapsed time depends on the files that run beside it. Its CPU time, which includes that of the servers and
clients that it starts, shows what it adds to a tier that keeps all CPUs busy.
"""

import contextlib
import os
import time
from collections import Counter, defaultdict
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import cast

import psutil
import pytest

SLOWEST = 30
"""The number of tests in the list of the slowest."""
PROGRESS_SECONDS = 30
"""The interval between lines of progress, unless a terminal can update one line in place."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--report", type=Path, metavar="FILE", help="write the report to FILE, and keep the output short")


@pytest.hookimpl(trylast=True)
def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("report"):
        config.pluginmanager.register(CpuMeter())
        if not hasattr(config, "workerinput"):
            config.pluginmanager.register(ShortOutput(config))


@pytest.fixture
def report(request: pytest.FixtureRequest) -> Iterator[list[str]]:
    """Collect lines for the report at the end of the run."""
    lines: list[str] = []
    yield lines
    # User properties reach the process that writes the report.
    request.node.user_properties += [("report", line) for line in lines]


def skip_reason(result: pytest.TestReport) -> str:
    reason = result.longrepr[2] if isinstance(result.longrepr, tuple) else str(result.longrepr)
    return reason.removeprefix("Skipped: ")


def _cpu_seconds() -> float:
    """Return the CPU time of this process and of its descendants, both running and ended."""
    seconds = sum(os.times()[:4])
    for child in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.Error):
            seconds += sum(child.cpu_times()[:4])
    return seconds


class CpuMeter:
    """Adds the CPU time of each file to the report of its last test. It is too slow to measure for each test."""

    def __init__(self) -> None:
        self._seconds = 0.0

    def pytest_collection_finish(self) -> None:
        self._seconds = _cpu_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(self, item: pytest.Item, nextitem: pytest.Item | None) -> Iterator[None]:
        try:
            yield
        finally:
            if nextitem is None or nextitem.path != item.path:
                before, self._seconds = self._seconds, _cpu_seconds()
                item.user_properties.append(("cpu_seconds", self._seconds - before))


class ShortOutput:
    """Shows the number of finished tests instead of one letter for each."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._session: pytest.Session | None = None
        self._finished = 0
        self._began = self._shown = time.monotonic()

    @property
    def _terminal(self) -> pytest.TerminalReporter:
        terminal: pytest.TerminalReporter = self._config.pluginmanager.getplugin("terminalreporter")
        return terminal

    def pytest_sessionstart(self, session: pytest.Session) -> None:
        self._session = session

    @pytest.hookimpl(wrapper=True)
    def pytest_report_teststatus(self) -> Generator[None, tuple[str, str, object], tuple[str, str, object]]:
        category, _, word = yield
        return category, "", word

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._show(f"failed: {report.nodeid}\n")

    def pytest_runtest_logfinish(self) -> None:
        assert self._session is not None
        self._finished += 1
        now = time.monotonic()
        if now - self._shown >= (1 if self._terminal.isatty() else PROGRESS_SECONDS):
            self._shown = now
            minutes, seconds = divmod(int(now - self._began), 60)
            line = f"{minutes}:{seconds:02}  {self._finished} of {self._session.testscollected} tests"
            self._show(line if self._terminal.isatty() else f"{line}\n")

    def pytest_sessionfinish(self) -> None:
        self._show("")

    def _show(self, text: str) -> None:
        """Write the text over the terminal's line of progress."""
        self._terminal.write(f"\r\x1b[K{text}" if self._terminal.isatty() else text, flush=True)


def _slowest_tests(results: list[pytest.TestReport]) -> list[str]:
    elapsed: defaultdict[str, float] = defaultdict(float)
    for each in results:
        elapsed[each.nodeid] += each.duration
    return [f"{elapsed[name]:7.1f} s  {name}" for name in sorted(elapsed, key=elapsed.__getitem__)[::-1][:SLOWEST]]


def _files(results: list[pytest.TestReport]) -> list[str]:
    """Return a line with the times of each file, the slowest first."""
    elapsed: defaultdict[str, float] = defaultdict(float)
    cpu: defaultdict[str, float] = defaultdict(float)
    for each in results:
        elapsed[each.fspath] += each.duration
        cpu[each.fspath] += sum(cast(float, value) for name, value in each.user_properties if name == "cpu_seconds")
    names = sorted(elapsed, key=elapsed.__getitem__, reverse=True)
    return [f"{elapsed[name]:7.1f} s {cpu[name]:7.1f} s of CPU  {name}" for name in names]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    stats = terminalreporter.stats
    results = [each for group in stats.values() for each in group if isinstance(each, pytest.TestReport)]
    done = [str(line) for each in results for name, line in each.user_properties if name == "report"]
    path: Path | None = config.getoption("report")
    if path is None:
        if done:
            terminalreporter.section("what was run")
            terminalreporter.write_line("\n".join(done))
        return
    skipped = stats.get("skipped", [])
    sections = {
        "Failures": [f"{each.nodeid}\n{each.longreprtext}" for each in results if each.failed],
        "Skipped tests": [f"{each.nodeid}: {skip_reason(each)}" for each in skipped],
        "Warnings": [f"{each.nodeid}: {each.message.strip()}" for each in stats.get("warnings", [])],
        "Slowest tests": _slowest_tests(results),
        "What was run": done,
        "Files": _files(results),
    }
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join("\n".join([f"# {title}", *lines, "\n"]) for title, lines in sections.items() if lines))
    for reason, count in Counter(map(skip_reason, skipped)).most_common():
        terminalreporter.write_line(f"{count} skipped: {reason}")
    terminalreporter.write_line(f"The report is in {path}.")
