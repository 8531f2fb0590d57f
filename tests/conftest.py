"""For all tests: in CI nothing is skipped; what a machine lacks there is a failure that says so.

``make test`` runs several files side by side, each in one process, so that the tests of a file share their servers.
"""

import os
import signal
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings
from tests.support.soaking import BUDGET

# how long an example takes says more of the machine than of the code
settings.register_profile(
    "quorate", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=BUDGET is None
)
settings.load_profile("quorate")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> "Iterator[None]":
    outcome = yield
    report: pytest.TestReport = outcome.get_result()  # type: ignore[attr-defined]  # pluggy hands in its result
    if report.skipped and os.environ.get("CI") and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else str(report.longrepr)
        report.outcome = "failed"
        report.longrepr = f"skipped, but in CI nothing is: {reason.removeprefix('Skipped: ')}"


if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # a shell has those that it starts in the background ignore Ctrl-C, and their children with them
    signal.signal(signal.SIGINT, signal.default_int_handler)

# programs in Go are built for one test each, and their optimiser takes longer than they run
os.environ["GOFLAGS"] = os.environ.get("GOFLAGS", "") + " '-gcflags=all=-N -l -dwarf=false' '-ldflags=-s -w'"


CPU_BOUND_TIERS = ("tests/simulation/", "tests/mutation/", "tests/soak/")

UMASK = os.umask(0o022)
os.umask(UMASK)


@pytest.fixture(autouse=True)
def usual_umask() -> Iterator[None]:
    """Commands that tests call in this process make theirs stricter; servers of other accounts could not read what is made afterwards."""
    yield
    os.umask(UMASK)


GUARDED = ("quorate.kafka.network.request", "quorate.sentinel.server.connection", "quorate.zookeeper.server.connection")
"""Loggers of the code that turns an exception into an error response."""


@pytest.fixture(autouse=True)
def no_internal_errors(request: pytest.FixtureRequest, caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """A handler's exception in this process fails the test, although the server survives it. Simulations judge for themselves."""
    yield
    simulated = "/test_seeds.py" in request.node.nodeid or request.node.nodeid.startswith(
        ("tests/mutation/", "tests/soak/")
    )
    if request.node.get_closest_marker("planted_bugs") is None and not simulated:
        for record in caplog.get_records("call"):
            if record.name in GUARDED and record.exc_info:
                raise AssertionError(f"internal error: {record.getMessage()}") from record.exc_info[1]


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run after the deselection of tests."""
    for item in items:
        if item.nodeid.startswith(CPU_BOUND_TIERS):
            item.add_marker(pytest.mark.timeout(1200))
    if BUDGET is not None:
        BUDGET.order(items)


def pytest_runtest_setup(item: pytest.Item) -> None:
    if BUDGET is not None:
        BUDGET.begin(item)


SLOWEST = 20
"""Files that the end of a long run names."""


@pytest.fixture
def report(request: pytest.FixtureRequest) -> Iterator[list[str]]:
    """Lines for the end of the run: what was done, and how often."""
    lines: list[str] = []
    yield lines
    # these reach the process that prints them
    request.node.user_properties += [("report", line) for line in lines]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    seconds: dict[str, float] = {}
    lines: list[str] = []
    for reports in terminalreporter.stats.values():
        for each in reports:
            if isinstance(each, pytest.TestReport):
                file = each.nodeid.partition("::")[0]
                seconds[file] = seconds.get(file, 0.0) + each.duration
                lines += [str(line) for name, line in each.user_properties if name == "report"]
    if len(seconds) > SLOWEST:
        terminalreporter.section(f"slowest {SLOWEST} files")
        for file in sorted(seconds, key=seconds.__getitem__, reverse=True)[:SLOWEST]:
            terminalreporter.write_line(f"{seconds[file]:7.1f} s  {file}")
    if lines:
        terminalreporter.section("what was run")
        for line in lines:
            terminalreporter.write_line(line)
