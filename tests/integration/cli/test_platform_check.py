"""Behavior on other systems than Linux, simulated by a Python that lacks Linux's names and reports ``darwin``."""

import os
import subprocess
import sys
from pathlib import Path

MESSAGE = "this system is darwin, but Quorate needs Linux: use a container or a virtual machine"
# The standard library is imported first, because as ``darwin`` it would look for macOS modules.
FAKE_MACOS = """
import os, socket, sys, sysconfig, urllib.request
sysconfig.get_config_vars()
del socket.TCP_KEEPIDLE
for name in ("fdatasync", "eventfd", "memfd_create", "sched_getaffinity", "RWF_NOWAIT"):
    vars(os).pop(name, None)
sys.platform = "darwin"
"""


def run_on_fake_macos(program: str, folder: Path) -> subprocess.CompletedProcess[str]:
    env = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    words = [sys.executable, "-c", FAKE_MACOS + program]
    return subprocess.run(words, cwd=folder, env=env, capture_output=True, text=True, timeout=120)


def test_command_fails_with_one_line(tmp_path: Path) -> None:
    done = run_on_fake_macos("from quorate.cli.main import main; sys.exit(main(['zookeeper', 'zoo.cfg']))", tmp_path)
    assert (done.returncode, done.stderr) == (2, f"quorate: {MESSAGE}\n")


def test_only_tests_that_need_a_cluster_fail(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\n")
    (tmp_path / "test_it.py").write_text(
        "from quorate.testing import Cluster\n"
        "def test_unrelated(): pass\n"
        "def test_with_a_fixture(zookeeper): pass\n"
        "def test_with_its_own(): Cluster(kv=1).start()\n"
    )
    done = run_on_fake_macos("import pytest; pytest.main(['-p', 'quorate.fixtures', '-rN'])", tmp_path)
    for output in ("1 failed, 1 passed", "1 error"):
        assert output in done.stdout, done.stdout + done.stderr
    assert done.stdout.count(MESSAGE) == 2
