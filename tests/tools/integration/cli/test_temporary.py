"""``quorate up --temporary`` deletes the directory that it has created, and nothing else."""

import os
import subprocess
from pathlib import Path

import pytest
from tests.support.commands import Commands
from tests.support.limits import TIMEOUT_S

from quorate.cluster.start import _temporary

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", ["mine", "mine/.", "new/../mine", "new/../mine/.", "new/../.", "link"])
def test_an_existing_directory_is_refused_under_any_name(tmp_path: Path, name: str) -> None:
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine/file").touch()
    (tmp_path / "link").symlink_to("mine")
    error = Commands().error("up", "--temporary", "--data-dir", f"{tmp_path}/{name}", status=2)
    assert (tmp_path / "mine/file").exists()
    assert "exists, expected a new name" in error


def test_a_directory_that_has_taken_its_place_is_kept(tmp_path: Path) -> None:
    path = tmp_path / "data"
    with _temporary(str(path)):
        path.rmdir()
        path.mkdir()
    assert path.exists()


def test_down_returns_after_the_deletion(tmp_path: Path) -> None:
    path = tmp_path / "parent/data"
    quorate = Commands("--data-dir", str(path))
    command = quorate.command("up", "--temporary", "--services", "zookeeper=1", f"--with-parent={os.getpid()}")
    with subprocess.Popen(command, stdout=subprocess.PIPE) as up:
        try:
            assert up.stdout is not None
            assert up.stdout.readline() == b"ready\n"
            assert quorate.run("down") == (0, b"", f"stopped the cluster in {path}; its data is deleted\n")
            assert (os.listdir(path.parent), up.wait(TIMEOUT_S)) == ([], 0)
        finally:
            up.kill()
