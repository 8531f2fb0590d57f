"""The search recognizes the programs that ignore a preloaded clock."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from quorate.explore.application.executables import ignores_preloaded_clock


def test_python_follows_the_clock_and_a_missing_process_does_not_count() -> None:
    assert not ignores_preloaded_clock([os.getpid(), 2**30])


@pytest.mark.skipif(not shutil.which("gofmt") or not Path("/proc/self/exe").exists(), reason="needs Go and procfs")
def test_a_go_program_ignores_the_clock() -> None:
    with subprocess.Popen(["gofmt"], stdin=subprocess.PIPE) as process:
        assert ignores_preloaded_clock([os.getpid(), process.pid])
