"""On a system that is not Linux. There is none here: a Python without Linux's names, which calls itself darwin, takes its place."""

import os
import subprocess
import sys
from pathlib import Path

SENTENCE = "this system is darwin, but Quorate needs Linux: use a container or a virtual machine"
# the standard library loads first: under the other name it would look for modules of macOS
ELSEWHERE = """
import os, socket, sys, sysconfig, urllib.request
sysconfig.get_config_vars()
del socket.TCP_KEEPIDLE
for name in ("fdatasync", "eventfd", "memfd_create", "sched_getaffinity", "RWF_NOWAIT"):
    vars(os).pop(name, None)
sys.platform = "darwin"
"""


def elsewhere(program: str, folder: Path) -> subprocess.CompletedProcess[str]:
    env = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    words = [sys.executable, "-c", ELSEWHERE + program]
    return subprocess.run(words, cwd=folder, env=env, capture_output=True, text=True, timeout=120)


def test_the_command_ends_with_one_sentence(tmp_path: Path) -> None:
    done = elsewhere("from quorate.cli.main import main; sys.exit(main(['zookeeper', 'zoo.cfg']))", tmp_path)
    assert (done.returncode, done.stderr) == (2, f"quorate: {SENTENCE}\n")


def test_only_tests_that_need_a_cluster_fail(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\n")
    (tmp_path / "test_it.py").write_text(
        "from quorate.testing import Cluster\n"
        "def test_unrelated(): pass\n"
        "def test_with_a_fixture(zookeeper): pass\n"
        "def test_with_its_own(): Cluster(kv=1).start()\n"
    )
    done = elsewhere("import pytest; pytest.main(['-p', 'quorate.fixtures', '-rN'])", tmp_path)
    for said in ("1 failed, 1 passed", "1 error"):
        assert said in done.stdout, done.stdout + done.stderr
    assert done.stdout.count(SENTENCE) == 2
