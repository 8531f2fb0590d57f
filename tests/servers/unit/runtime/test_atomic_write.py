"""Atomic replacement of a file."""

import os
from pathlib import Path

import pytest

from quorate.runtime.disk.atomic_write import replace


def test_replace_preserves_mode_and_symlink(tmp_path: Path) -> None:
    real = tmp_path / "real"
    real.write_text("old")
    real.chmod(0o640)
    link = tmp_path / "link"
    link.symlink_to(real)
    replace(str(link), b"new")
    assert link.is_symlink()
    assert (real.read_text(), real.stat().st_mode & 0o777) == ("new", 0o640)
    assert sorted(os.listdir(tmp_path)) == ["link", "real"]


def test_new_file_respects_umask(tmp_path: Path) -> None:
    before = os.umask(0o027)
    try:
        replace(str(tmp_path / "new"), b"x")
    finally:
        os.umask(before)
    assert (tmp_path / "new").stat().st_mode & 0o777 == 0o640


def test_failure_keeps_the_old_file(tmp_path: Path) -> None:
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder" / "file").touch()
    with pytest.raises(OSError, match="directory"):
        replace(str(tmp_path / "folder"), b"new")
    assert os.listdir(tmp_path) == ["folder"]
