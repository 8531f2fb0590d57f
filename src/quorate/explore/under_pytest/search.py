"""``pytest --quorate-explore``: searches each test that uses one of Quorate's fixtures.

Each run is a new pytest process for one test, with new clusters, so no run can affect the next. This process owns the
clusters, and can therefore read their requests even if the run crashes or stalls.
"""

import json
import os
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, Final, Literal

import pytest

from quorate.common.text_table import printable
from quorate.errors import QuorateError
from quorate.explore.findings import Verdict
from quorate.explore.process import KeptProcess
from quorate.explore.reports.text import render
from quorate.explore.under_pytest import single_run
from quorate.explore.under_pytest.endings import Ending
from quorate.explore.under_pytest.rules import PytestRun, RuleFields
from quorate.explore.under_pytest.trials import PytestOptions, PytestSearch
from quorate.runtime.process import interpreter, syscalls
from quorate.testing import Cluster
from quorate.testing.specs import Spec

_NO_VERDICT: Final = 3
_OUTPUT_LINES: Final = 8
_PROPERTY: Final = "quorate_explore"
_OVERRIDES: Final = {"numprocesses": ("-n0", "--dist=no"), "xmlpath": ("--junitxml=",), "no_cov": ("--no-cov",)}
"""The options that keep a run from starting workers or overwriting reports, by the setting that they override."""


class _SkippedError(QuorateError):
    """The test is not to be searched."""


class _Test:
    """One test as the subject of a search. ``specs`` are the specifications of its fixtures."""

    def __init__(self, item: pytest.Item, specs: Mapping[str, Spec], stopped: Callable[[], bool]) -> None:
        self.name = item.nodeid
        self._item = item
        self._specs = specs
        self._stopped = stopped
        self.fixture_of: dict[str, str] = {}
        for fixture, spec in specs.items():
            for service in spec.services:
                if (other := self.fixture_of.setdefault(service, fixture)) != fixture:
                    raise _SkippedError(f"both {other} and {fixture} start {service}, and a rule can name only one")

    def _words(self, folder: str) -> list[str]:
        config = self._item.config
        words = list(config.invocation_params.args)
        further = [word for name, some in _OVERRIDES.items() if hasattr(config.option, name) for word in some]
        further += [f"--basetemp={folder}/tmp", f"--override-ini=cache_dir={folder}/cache"]
        end = words.index("--") if "--" in words else len(words)
        # The tests import from the working directory only if they do so here, as under `python -m pytest`.
        has_cwd = "" in sys.path or str(config.invocation_params.dir) in sys.path
        return interpreter.command("-m", "pytest", *words[:end], *further, *words[end:], imports_from_cwd=has_cwd)

    def run(self, rule: RuleFields | None, limit: float) -> PytestRun:
        with ExitStack() as stack:
            folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-", ignore_cleanup_errors=True))
            clusters = {
                fixture: stack.enter_context(closing(Cluster(**spec.argument))).start()
                for fixture, spec in self._specs.items()
            }
            order = {
                "nodeid": self.name,
                "path": str(self._item.path),
                "data_dirs": {fixture: cluster.data_dir for fixture, cluster in clusters.items()},
                "rule": rule,
                "fixture": rule and self.fixture_of[str(rule["service"])],
            }
            Path(folder, single_run.ORDER).write_text(json.dumps(order), encoding="utf-8")
            environment, cwd = os.environ | single_run.environment(folder), self._item.config.invocation_params.dir
            # A stalled run is judged before it is ended, which may itself make an assertion fail.
            process = stack.enter_context(closing(KeptProcess(self._words(folder), environment, str(cwd))))
            started = time.monotonic()
            status = process.run(limit, self._stopped)
            duration = time.monotonic() - started
            facts = single_run.read_facts(folder)
            outcome, failure = Ending[facts.get("ending", "PASSED")], facts.get("failure", "")
            if outcome is Ending.PASSED and (status != 0 or "ended" not in facts):
                end = f"It was still running after {limit:.0f} s." if status is None else f"It exited with {status}."
                outcome, failure = Ending.UNKNOWN, "\n".join([end, *process.output().splitlines()[-_OUTPUT_LINES:]])
            if "skipped" in facts and outcome is not Ending.ASSERTION_FAILED:
                if not rule:
                    raise _SkippedError(facts["skipped"])
                outcome, failure = Ending.ERROR, f"Skipped: {facts['skipped']}"
            logs = [(parts, parts.control.requests(since=0)) for parts in map(Cluster._running, clusters.values())]
            began, ended = facts.get("began", time.time()), facts.get("ended", time.time())
            requests = [one for _, log in logs for one in log if began <= one.time <= ended]
            requests.sort(key=lambda one: one.time)
            # A run that did not reach its end has left its rule.
            fired = facts.get("fired", any(row["fired"] for parts, _ in logs for row in parts.control.rules()))
            return PytestRun(outcome, failure, requests, fired, duration, process.pid)


class Searcher:
    """The plugin that reports a search in place of each test's run.

    A wrong outcome is a failure of the test's call, and a search without a verdict is an error of its setup. So
    pytest's own options, such as ``-x``, ``--lf``, ``-n`` and ``--junitxml``, apply to the searches.
    """

    def __init__(self, config: pytest.Config, specs: Callable[[pytest.Item], Mapping[str, Spec]]) -> None:
        option = config.option
        if not option.quorate_explore:
            raise pytest.UsageError("the options of quorate's search need --quorate-explore")
        for name in ("jobs", "budget", "limit"):
            if (value := getattr(option, f"quorate_{name}")) is not None and not value > 0:
                raise pytest.UsageError(f"--quorate-{name}: expected a number above 0, found {value:g}")
        workers = getattr(config, "workerinput", {}).get("workercount", 1)
        self._options = PytestOptions(
            jobs=option.quorate_jobs or max(1, min(8, 2 * syscalls.cpu_count()) // workers),
            budget=option.quorate_budget or 0.0,
            limit=option.quorate_limit or 0.0,
        )
        self._specs = specs
        self._texts: list[tuple[str, str]] = []
        self._has_findings = False

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        def is_searched(item: pytest.Item) -> bool:
            try:
                return bool(self._specs(item))
            except QuorateError:  # The test's report shows it.
                return True

        others = dict.fromkeys(item for item in items if not is_searched(item))
        config.hook.pytest_deselected(items=list(others))
        items[:] = [item for item in items if item not in others]

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> None:
        # pytest-timeout's limit is for one run, whose process applies it, and not for a whole search.
        session.config.pluginmanager.set_blocked("timeout")

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> bool:
        def log(when: Any, outcome: Literal["passed", "failed", "skipped"], text: Any = None) -> None:
            duration = time.monotonic() - started if when == "teardown" else 0.0
            keywords: dict[str, Literal[1]] = dict.fromkeys(item.keywords, 1)
            made = pytest.TestReport(item.nodeid, item.location, keywords, outcome, text, when, (), duration)
            made.user_properties = list(item.user_properties)
            item.ihook.pytest_runtest_logreport(report=made)

        def skip(reason: str) -> None:
            log("setup", "skipped", (str(item.path), (item.location[1] or 0) + 1, f"Skipped: {reason}"))

        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        started = time.monotonic()
        with _interruption() as stopped:
            try:
                specs = self._specs(item)
                jobs = 1 if any(spec.fixed_ports for spec in specs.values()) else self._options.jobs
                options = self._options._replace(jobs=jobs, stopped=stopped)
                result = PytestSearch(_Test(item, specs, stopped), options, _progress).run()
            except _SkippedError as skipped:
                skip(str(skipped))
            except (QuorateError, OSError) as failure:
                log("setup", "failed", str(failure))
            else:
                text = render(result)
                if result.findings:
                    log("setup", "passed")
                    log("call", "failed", text)
                elif stopped():
                    item.user_properties.append((_PROPERTY, text))
                    skip("the search was interrupted")
                elif result.error or result.having(Verdict.UNDECIDED):
                    log("setup", "failed", text)
                else:
                    item.user_properties.append((_PROPERTY, text))
                    log("setup", "passed")
                    log("call", "passed")
            finally:
                _progress("")
            log("teardown", "passed")
            item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._has_findings |= report.when == "call" and report.failed
        if report.when == "teardown":
            self._texts += [(report.nodeid, str(text)) for name, text in report.user_properties if name == _PROPERTY]

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        for nodeid, text in self._texts:
            terminalreporter.write_sep("_", f"search of {nodeid}")
            terminalreporter.write_line(text)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus == pytest.ExitCode.TESTS_FAILED and not self._has_findings:
            session.exitstatus = _NO_VERDICT


@contextmanager
def _interruption() -> Iterator[Callable[[], bool]]:
    """Put off Ctrl-C until the end of the block, so that all jobs can clean up. Yield a check for it."""
    interrupted = threading.Event()
    previous = signal.signal(signal.SIGINT, lambda *_: interrupted.set())
    try:
        yield interrupted.is_set
    finally:
        signal.signal(signal.SIGINT, previous)
    if interrupted.is_set():
        raise KeyboardInterrupt


def _progress(line: str) -> None:
    """Show a line after pytest's own, without moving the cursor or wrapping."""
    if sys.stdout.isatty():
        sys.stdout.write(f"\x1b7\x1b[?7l {printable(line)}\x1b[K\x1b[?7h\x1b8")
        sys.stdout.flush()
