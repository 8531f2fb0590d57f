"""Tests for the cache of open files."""

import os
from pathlib import Path

import pytest

from quorate.runtime.disk.open_files import OpenFiles
from quorate.runtime.process import file_limits


class UnrelatedPath(str):
    __slots__ = ()

    def startswith(self, *arguments: object) -> bool:
        raise AssertionError("forgetting a directory must not visit the files of the others")


def test_forgetting_a_directory_visits_only_its_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_limits, "for_files", lambda: 3)
    for folder in ("a/b", "ab"):
        (tmp_path / folder).mkdir(parents=True)
    files = OpenFiles(str(tmp_path), os.O_RDWR)
    paths = ["a/evicted", "a/file", "a/b/file", UnrelatedPath("ab/file")]
    opened = {path: files.get(path, create=True) for path in paths}
    files.forget("a", folder=True)
    assert [files.get(path) is opened[path] for path in reversed(paths)] == [True, False, False, False]
