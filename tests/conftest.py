"""Shared pytest configuration. In CI a skipped test fails, so that a missing dependency is noticed.

``make test`` runs files in parallel, each in one process, so that the tests of a file can share their servers.
"""

import gc
import logging
import os
import re
import signal
import sys
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest
import trustme
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from tests.support import processes
from tests.support.report import skip_reason
from tests.support.soaking import BUDGET

# The run time of an example depends more on the machine's load than on the code.
settings.register_profile(
    "quorate",
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    derandomize=BUDGET is None,
    max_examples=30 if BUDGET is None else 100,
)
settings.load_profile("quorate")
if BUDGET is None:
    # Hypothesis also draws the constants of all imported modules, and has no setting for that. The examples would
    # depend on the other tests of the process, and each process would parse the sources for seconds.
    providers._get_local_constants = lambda: providers._local_constants


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    outcome = yield
    report: pytest.TestReport = outcome.get_result()  # type: ignore[attr-defined]  # pluggy sends its result
    if report.skipped and os.environ.get("CI") and not hasattr(report, "wasxfail"):
        report.outcome = "failed"
        report.longrepr = f"skips are not allowed in CI: {skip_reason(report)}"


if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell makes background jobs, and their children, ignore SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Each Go program is built for one test, and optimizing it takes longer than running it.
os.environ["GOFLAGS"] = os.environ.get("GOFLAGS", "") + " '-gcflags=all=-N -l -dwarf=false' '-ldflags=-s -w'"

# Most conditions connect to a server, which slows down the server that they wait for.
processes.POLL_MAX_SECONDS = 0.05

CPU_BOUND_TIERS = ("simulation", "mutation", "soak")


def tier(item: pytest.Item) -> str:
    """Return the tier of a test, whose file is in ``tests/<area>/<tier>/``."""
    return "".join(item.nodeid.split("/")[2:3])


UMASK = os.umask(0o022)
os.umask(UMASK)


def pytest_runtest_logfinish() -> None:
    """Undo what in-process commands and servers leave behind."""
    os.umask(UMASK)  # Commands tighten it, and servers of other users could not read later files.
    if errors := sys.modules.get("quorate.common.internal_errors"):
        vars(errors)["_times"].clear()  # After three planted errors, every later server would report itself as failing.


@pytest.fixture(scope="session", autouse=True)
def private_cluster_record(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Keep commands from finding the developer's own ``quorate up``, or that of another test process."""
    os.environ["XDG_STATE_HOME"] = str(tmp_path_factory.mktemp("state"))
    os.environ.pop("QUORATE_DATA_DIR", None)


@pytest.fixture(scope="module", autouse=True)
def small_trust_store(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Spare the tests of databases the system's certificates. PyMySQL loads them for each connection, in 0.1 s."""
    with pytest.MonkeyPatch.context() as patch:
        if {"transactions", "optimistic"} & set(request.node.nodeid.split("/")):
            path = tmp_path_factory.mktemp("trust") / "ca.pem"
            trustme.CA().cert_pem.write_to_path(path)
            patch.setenv("SSL_CERT_FILE", str(path))
        yield


@pytest.fixture
def mysql_on_path(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let Quorate find a real MySQL, which the compat and faults tiers install."""
    from tests.support.databases import INSTALLED, MYSQL_LTS, why_not_installed  # It imports the drivers.

    if reason := why_not_installed(MYSQL_LTS):
        pytest.skip(reason)
    monkeypatch.setenv("PATH", str(INSTALLED / MYSQL_LTS / "bin"), prepend=os.pathsep)


@pytest.fixture(scope="module", params=[0, 1], ids=["combined", "separate"])
def controllers(request: pytest.FixtureRequest) -> int:
    """Run a test on both Kafka topologies. The value is the ``controllers`` argument of ``kafka.Cluster``."""
    return int(request.param)


GUARDED = (
    "quorate.servers.kafka.network.request",
    "quorate.servers.sentinel.server.connection",
    "quorate.servers.zookeeper.server.connection",
)
"""Loggers of the code that turns an exception into an error response."""


_internal_errors: list[logging.LogRecord] = []


def _note_internal_error(record: logging.LogRecord) -> bool:
    if record.exc_info:
        _internal_errors.append(record)
    return True


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Iterator[None]:
    """Fail the test if an in-process handler raises, even if the server survives. Simulations check this themselves.

    This is a hook because an automatic fixture costs as much as a small test.
    """
    _internal_errors.clear()
    for name in GUARDED:
        logging.getLogger(name).addFilter(_note_internal_error)
    yield
    simulated = "/test_seeds.py" in item.nodeid or tier(item) in ("mutation", "soak")
    if _internal_errors and item.get_closest_marker("planted_bugs") is None and not simulated:
        raise AssertionError(f"internal error: {logging.Formatter().format(_internal_errors[0])}")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector from visiting the modules and tests again and again. They live until the end."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.set_threshold(10_000)  # Simulated clusters allocate many objects that outlive the default of 700.
        gc.enable()


SLOW_MODULE = re.compile(rb"^pytestmark = \[?pytest\.mark\.slow\b", re.MULTILINE)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Keep ``make test`` from importing a wholly slow module, which may need the packages of requirements/slow.txt."""
    expression: str = config.getoption("markexpr")
    only_fast = " or " not in expression and "not slow" in expression.split(" and ")
    if only_fast and collection_path.match("test_*.py") and SLOW_MODULE.search(collection_path.read_bytes()):
        return True
    return None


def pytest_itemcollected(item: pytest.Item) -> None:
    if tier(item) == "compat":
        item.add_marker(pytest.mark.compat)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run after the deselection of tests."""
    for item in items:
        if tier(item) in CPU_BOUND_TIERS:
            item.add_marker(pytest.mark.timeout(1200))
    if BUDGET is not None:
        BUDGET.order(items)


def pytest_runtest_setup(item: pytest.Item) -> None:
    if BUDGET is not None:
        BUDGET.begin(item)
