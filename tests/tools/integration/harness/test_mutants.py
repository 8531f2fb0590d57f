"""``make mutants`` tells killed mutants from survivors, also in the processes that a test starts."""

import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.processes import ROOT

pytestmark = pytest.mark.slow

MODULE = """
def clamp(value):
    if value < 0:
        return 0
    if value > 9:
        return 9
    if value == 5:
        return 6
    if value == 7:
        return 8
    if value == 3:
        return 4
    return value
"""
TESTS = """
import subprocess, sys, time
from quorate.example import clamp

state = []

def test_in_this_process():
    assert clamp(-1) == 0

def test_in_another_process():
    subprocess.check_call([sys.executable, "-c", "from quorate.example import clamp; assert clamp(10) == 9"])

def test_without_an_assertion():
    state.append(clamp(-2))

def test_that_fails_alone():
    clamp(5)
    assert state

def test_that_fails_after_the_next_one():
    time.sleep(0.2)
    clamp(7)
    assert None not in state

def test_that_breaks_the_previous_one():
    clamp(7)
    state.append(None)
"""


def test_each_mutant_runs_against_the_tests_that_reach_it(tmp_path: Path) -> None:
    package = tmp_path / "src" / "quorate"
    package.mkdir(parents=True)
    (package / "__init__.py").touch()
    (package / "example.py").write_text(MODULE)
    (tmp_path / "test_example.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p tests.support.report\n")
    (tmp_path / "tests").symlink_to(ROOT / "tests")
    options = ["src/quorate/example.py", "--tests", "test_example.py", "--kinds", "condition", "--jobs", "1"]
    subprocess.run(
        [sys.executable, "-m", "tests.support.mutants", *options],
        cwd=tmp_path,
        env={"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        check=True,
    )
    output = tmp_path / "build" / "mutants"
    assert [line.split("\t")[2] for line in sorted((output / "results.txt").read_text().splitlines())] == [
        "not reached",
        "killed by test_example.py::test_in_this_process",
        "killed by test_example.py::test_in_another_process",
        "survived 1 of the 1 tests that reach it",
        "survived 2 of the 2 tests that reach it",
    ]
    assert (output / "survivors.txt").read_text().splitlines() == [
        "src/quorate/example.py:7 clamp: replace `value == 5` by False",
        "src/quorate/example.py:9 clamp: replace `value == 7` by False",
        "src/quorate/example.py:11 clamp: replace `value == 3` by False",
    ]
