"""A pytest plugin that reports a run: the slowest files and tests, skipped tests, warnings, and what long tests did.

With ``--report FILE``, which the Makefile passes, the report goes to that file. The terminal then shows only the
progress, the failures, the reasons for skipped tests, and the result.
"""

import time
from collections import Counter
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

SLOWEST = 30
"""The number of files, and of tests, in the lists of the slowest."""
PROGRESS_SECONDS = 30
"""The interval between lines of progress, unless a terminal can update one line in place."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--report", type=Path, metavar="FILE", help="write the report to FILE, and keep the output short")


@pytest.hookimpl(trylast=True)
def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("report") and not hasattr(config, "workerinput"):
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


def _slowest(seconds: dict[str, float]) -> list[str]:
    return [f"{seconds[name]:7.1f} s  {name}" for name in sorted(seconds, key=seconds.__getitem__)[::-1][:SLOWEST]]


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
    files: dict[str, float] = {}
    tests: dict[str, float] = {}
    for each in results:
        for seconds, name in ((files, each.nodeid.partition("::")[0]), (tests, each.nodeid)):
            seconds[name] = seconds.get(name, 0.0) + each.duration
    skipped = stats.get("skipped", [])
    sections = {
        "Failures": [f"{each.nodeid}\n{each.longreprtext}" for each in results if each.failed],
        "Skipped tests": [f"{each.nodeid}: {skip_reason(each)}" for each in skipped],
        "Warnings": [f"{each.nodeid}: {each.message.strip()}" for each in stats.get("warnings", [])],
        "Slowest files": _slowest(files),
        "Slowest tests": _slowest(tests),
        "What was run": done,
    }
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join("\n".join([f"# {title}", *lines, "\n"]) for title, lines in sections.items() if lines))
    for reason, count in Counter(map(skip_reason, skipped)).most_common():
        terminalreporter.write_line(f"{count} skipped: {reason}")
    terminalreporter.write_line(f"The report is in {path}.")
