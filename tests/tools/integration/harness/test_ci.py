""".ci/run leaves out the servers' slower tiers only if .ci/servers knows that the servers are unchanged."""

import shutil
import subprocess
from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT

SERVER = "src/quorate/servers/kafka/node.py"
COMMAND = "src/quorate/cli/commands/kafka.py"
UNCHANGED = (0, "the servers, the runtime and lab/ are the same as in .ci/servers.passed\n")


def servers(clone: Path, command: str) -> tuple[int, str]:
    done = subprocess.run([clone / ".ci/servers", command], stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S)
    return done.returncode, done.stdout


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """Return a repository whose servers have passed their tests."""
    (tmp_path / ".ci").mkdir()
    shutil.copy(ROOT / ".ci/servers", tmp_path / ".ci")
    write(tmp_path / SERVER, "old")
    write(tmp_path / COMMAND, "old")
    subprocess.run("git init --quiet && git add .", shell=True, cwd=tmp_path, check=True, timeout=TIMEOUT_S)
    write(tmp_path / ".ci/servers.passed", servers(tmp_path, "fingerprint")[1])
    return tmp_path


def test_a_change_elsewhere_leaves_the_servers_unchanged(clone: Path) -> None:
    for name in ("explore/search.py", "outbox/relay.py", "cli/commands/explore.py"):
        write(clone / "src/quorate" / name, "new")
    assert servers(clone, "unchanged") == UNCHANGED


def test_the_reason_names_each_part_with_a_changed_or_new_file(clone: Path) -> None:
    for name in (SERVER, COMMAND, "src/quorate/runtime/loop.py", "lab/new.py"):
        write(clone / name, "new")
    parts = "src/quorate/servers src/quorate/cli src/quorate/runtime lab"
    assert servers(clone, "unchanged") == (1, f"these parts differ from .ci/servers.passed: {parts}\n")


@pytest.mark.parametrize("name", [".ci/servers.passed", ".git/HEAD", SERVER])
def test_the_servers_count_as_changed_if_a_file_is_missing(clone: Path, name: str) -> None:
    (clone / name).unlink()
    status, reason = servers(clone, "unchanged")
    assert status == 1
    assert "it is unknown whether" in reason
