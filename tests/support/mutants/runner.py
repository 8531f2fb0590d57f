"""A pytest plugin that runs each mutant against the tests that reach it, in a process forked after the collection."""

import contextlib
import gc
import importlib
import multiprocessing
import os
import tempfile
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from multiprocessing.connection import Connection
from typing import NamedTuple

import psutil
import pytest
from _pytest.runner import runtestprotocol
from tests.support.mutants import switch
from tests.support.mutants.operators import SWITCH_MODULE, Mutant
from tests.support.mutants.trace import TracedTest

TIMEOUT_SECONDS, TIMEOUT_FACTOR = 10.0, 5
"""A test hangs if it takes this long, plus this multiple of its time in the trace."""
_FORK = multiprocessing.get_context("fork")


class Result(NamedTuple):
    mutant: Mutant
    killer: str | None
    """The test that, run alone, fails or hangs with the mutant and passes without it."""
    tried: int
    """The number of tests that fitted into the time budget."""
    reaching: int
    """The number of tests that reach the mutant."""


def _file(test: TracedTest) -> str:
    return test.nodeid.partition("::")[0]


class Runner:
    """Runs ``jobs`` mutants at a time, each for about ``budget`` seconds, and passes each result to ``done``."""

    def __init__(
        self,
        mutants: Sequence[Mutant],
        trace: Iterable[TracedTest],
        budget: float,
        jobs: int,
        done: Callable[[Result], None],
    ) -> None:
        self._mutants, self._budget, self._jobs, self._done = mutants, budget, jobs, done
        self._items: dict[str, pytest.Item] = {}
        self._reaching: dict[int, list[TracedTest]] = {mutant.number: [] for mutant in mutants}
        self._setup_seconds: defaultdict[str, float] = defaultdict(float)
        """The longest setup in each file, which is usually the start of the servers that its tests share."""
        for test in trace:
            self._setup_seconds[_file(test)] = max(self._setup_seconds[_file(test)], test.setup_seconds)
            for number in self._reaching.keys() & test.reached:
                self._reaching[number].append(test)

    def files(self) -> list[str]:
        """Return the test files to collect."""
        return sorted(filter(os.path.exists, {_file(test) for tests in self._reaching.values() for test in tests}))

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        global _runner
        _runner = self
        self._items = {item.nodeid: item for item in session.items}
        gc.freeze()
        with ProcessPoolExecutor(self._jobs, _FORK) as pool:
            try:
                for future in as_completed([pool.submit(_run, mutant) for mutant in self._mutants]):
                    self._done(future.result())
            finally:
                pool.shutdown(cancel_futures=True)
        return True

    def run(self, mutant: Mutant) -> Result:
        reaching = [test for test in self._reaching[mutant.number] if test.nodeid in self._items]
        left = tests = self._within_budget(reaching)
        while failed := self._first_failure(left, mutant):
            # The failure may come from the tests before it, from their absence, or from a stalled machine.
            if self._first_failure([failed], mutant) and not self._first_failure([failed], None):
                return Result(mutant, failed.nodeid, len(tests), len(reaching))
            left = left[left.index(failed) + 1 :]
        return Result(mutant, None, len(tests), len(reaching))

    def _within_budget(self, tests: list[TracedTest]) -> list[TracedTest]:
        """Return the cheapest tests, grouped by file. Each further case of a test function counts as more expensive."""
        cases: Counter[str] = Counter()
        cost = {}
        for test in sorted(tests, key=lambda test: test.seconds):
            function = test.nodeid.partition("[")[0]
            cases[function] += 1
            cost[test.nodeid] = self._setup_seconds[_file(test)] + test.seconds * cases[function]
        files: dict[str, list[TracedTest]] = {}
        spent = 0.0
        for test in sorted(tests, key=lambda test: cost[test.nodeid]):
            seconds = test.seconds + (0 if _file(test) in files else self._setup_seconds[_file(test)])
            if spent + seconds <= self._budget:
                spent += seconds
                files.setdefault(_file(test), []).append(test)
        return [test for group in files.values() for test in group]

    def _first_failure(self, tests: list[TracedTest], mutant: Mutant | None) -> TracedTest | None:
        """Run the tests in a new process, and return the first that fails, hangs or ends the process."""
        if not tests:
            return None
        results, sender = _FORK.Pipe(duplex=False)
        with results, tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
            items = [self._items[test.nodeid] for test in tests]
            process = _FORK.Process(target=_run_tests, args=(items, mutant, folder, sender))
            process.start()
            sender.close()
            try:
                for test in tests:
                    timeout = TIMEOUT_SECONDS + TIMEOUT_FACTOR * (self._setup_seconds[_file(test)] + test.seconds)
                    with contextlib.suppress(EOFError):
                        if results.poll(timeout) and results.recv():
                            continue
                    return test
                return None
            finally:
                _kill_tree(psutil.Process(process.pid))
                process.join()


_runner: Runner
"""The pool's processes inherit the runner, whose tests cannot be pickled."""


def _run(mutant: Mutant) -> Result:
    return _runner.run(mutant)


def _run_tests(items: list[pytest.Item], mutant: Mutant | None, folder: str, results: Connection) -> None:
    """Send for each test whether it passed."""
    os.environ["PYTEST_DEBUG_TEMPROOT"] = folder
    if mutant is not None:
        os.environ[switch.ACTIVE_VARIABLE] = str(mutant.number)
        importlib.import_module(SWITCH_MODULE).STATES[mutant.number] = switch.ACTIVE
    for item, following in zip(items, [*items[1:], None], strict=True):
        results.send(not any(each.failed for each in runtestprotocol(item, log=False, nextitem=following)))


def _kill_tree(root: psutil.Process) -> None:
    with contextlib.suppress(psutil.NoSuchProcess):
        root.suspend()
        for process in [*root.children(recursive=True), root]:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
