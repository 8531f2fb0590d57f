"""A pytest plugin that records, for each test, the mutants that would change what it executes.

A test reaches a deleted statement if it executes it, and a condition if its value differs from the replacement. The
servers that a test starts count too. The trace is a folder with the names of the mutants, and one line for each test.
"""

import json
import mmap
import os
import re
import tempfile
from collections.abc import Generator, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest
from tests.support.mutants import switch

NAMES_FILE, TESTS_FILE = "mutants.json", "tests.jsonl"


class TracedTest(NamedTuple):
    nodeid: str
    setup_seconds: float
    seconds: float
    """The time of the test without its setup."""
    reached: list[int]
    """The numbers of the mutants that the test reaches."""


def read(folder: Path) -> list[TracedTest]:
    with (folder / TESTS_FILE).open() as lines:
        return [TracedTest(*json.loads(line)) for line in lines]


def begin(folder: Path, names: Sequence[str], keep: bool) -> None:
    """Begin the trace of these mutants. With ``keep``, it takes over the tests of the trace that is in the folder."""
    kept = []
    if keep:
        numbers = {name: number for number, name in enumerate(names)}
        renumbered = [numbers.get(name) for name in json.loads((folder / NAMES_FILE).read_text())]
        for test in read(folder):
            reached = [number for old in test.reached if (number := renumbered[old]) is not None]
            kept.append(json.dumps(test._replace(reached=reached)) + "\n")
    (folder / NAMES_FILE).write_text(json.dumps(names))
    (folder / TESTS_FILE).write_text("".join(kept))


class Tracer:
    """Adds each test that passes to the trace, and deselects those that it already has."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._all_traced = bytes([switch.TRACED]) * len(json.loads((folder / NAMES_FILE).read_text()))
        self._reports: list[pytest.TestReport] = []
        with (folder / TESTS_FILE).open() as lines:
            self._known = {json.JSONDecoder().raw_decode(line, 1)[0] for line in lines}
        self._file = tempfile.NamedTemporaryFile()  # noqa: SIM115  # closed in pytest_unconfigure
        self._file.truncate(switch.CAPACITY)
        self._states = mmap.mmap(self._file.fileno(), switch.CAPACITY)
        os.environ[switch.TRACE_VARIABLE] = self._file.name

    def pytest_unconfigure(self) -> None:
        self._file.close()

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items[:] = [item for item in items if item.nodeid not in self._known]

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        self._reports.append(report)
        return report

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        count = len(self._all_traced)
        self._reports.clear()
        self._states[:count] = self._all_traced
        result = yield
        if all(each.passed for each in self._reports):
            reached = [each.start() for each in re.finditer(bytes([switch.OFF]), self._states[:count])]
            setup, *others = (each.duration for each in self._reports)
            with (self._folder / TESTS_FILE).open("ab", buffering=0) as file:
                file.write(json.dumps(TracedTest(item.nodeid, setup, sum(others), reached)).encode() + b"\n")
        return result


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--trace-mutants", type=Path, metavar="FOLDER", required=True, help="the folder of the trace")


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Share the states before a conftest.py imports the instrumented package."""
    early_config.pluginmanager.register(Tracer(early_config.known_args_namespace.trace_mutants))
