"""Lets pytest run the files that ``quorate explore --keep`` writes."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate.runtime.process import interpreter


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("quorate_explore_options", "further options of quorate explore for the kept findings", type="args")


def pytest_collect_file(file_path: Path, parent: pytest.Collector) -> pytest.Collector | None:
    return _FindingFile.from_parent(parent, path=file_path) if file_path.name.endswith(".finding.toml") else None


class _FindingFile(pytest.File):
    def collect(self) -> Iterator[pytest.Item]:
        yield _FindingTest.from_parent(self, name="is_fixed")


class _FindingTest(pytest.Item):
    def runtest(self) -> None:
        options = self.config.getini("quorate_explore_options")
        command = interpreter.command("-m", "quorate", "explore", "--test", str(self.path), *options)
        done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        if done.returncode:
            pytest.fail(done.stdout.decode(errors="replace"), pytrace=False)

    def reportinfo(self) -> tuple[Path, int, str]:
        return self.path, 0, self.path.name
