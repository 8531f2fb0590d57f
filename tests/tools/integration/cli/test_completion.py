"""Shell completion: the candidates for a line, and the scripts in real shells."""

import fcntl
import os
import pty
import shlex
import shutil
import subprocess
import sys
import termios
from contextlib import suppress
from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S

from quorate.cli.commands import COMMANDS
from quorate.cli.commands.completion import candidates

pytestmark = pytest.mark.slow

TYPED = {
    "quorate top\tal\t": "topic alter",
    "quorate group reset g --address a:1 --to-e\t": "group reset g --address a:1 --to-earliest",
    "quorate topic produce t --compression=zs\t": "topic produce t --compression=zstd",
    "quorate zookeeper zoo\t": "zookeeper zoo.cfg",
}
"""The keys that a user types, and the arguments that the program then gets."""


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("quorate z", "zookeeper znode"),
        ("A=b quorate gr", "group"),
        ("quorate --v", "--version"),
        ("quorate group ", "list describe reset delete"),
        ("quorate group reset 'my group' --to-", "--to-earliest --to-latest --to-offset --to-time"),
        ("quorate fault --data-dir heal hea", "heal"),
        ("quorate up --nodes ", "1 3 5"),
        ("quorate up --detach --nodes=", "--nodes=1 --nodes=3 --nodes=5"),
        ("quorate completion ", "bash zsh fish"),
        ("quorate completion --", "--help"),
        ("quorate up --data-dir ", ""),
        ("quorate zookeeper ", ""),
        ("quorate lock name ls --", ""),
        ("quorate registry watch web --run ls --", ""),
        ("quorate topic produce t -- --", ""),
        ("quorate xyzzy ", ""),
        ("quorate topic xyzzy ", ""),
        ("quorate topic produce t 'open", ""),
        ("quorate", ""),
        ("", ""),
    ],
)
def test_candidates(line: str, expected: str) -> None:
    assert sorted(candidates(line)) == sorted(expected.split())


def test_descriptions_are_plain_text(monkeypatch: pytest.MonkeyPatch) -> None:
    """Python 3.15 colours the values in a help text."""
    monkeypatch.setenv("FORCE_COLOR", "1")
    assert candidates("quorate run --time")["--timeout"].endswith("(default: 120)")
    for name in COMMANDS:
        assert all(text.isprintable() for text in candidates(f"quorate {name} --").values())


@pytest.fixture
def environment(tmp_path: Path) -> dict[str, str]:
    """Return variables with a ``quorate`` on the PATH that completes, and writes other arguments to ``called``."""
    program = tmp_path / "quorate"
    program.write_text(
        f'#!/bin/sh\n[ "$1" != completion ] || exec {shlex.quote(sys.executable)} -m quorate "$@"\necho "$*" >>called\n'
    )
    program.chmod(0o755)
    (tmp_path / "zoo.cfg").touch()
    return {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}", "HOME": str(tmp_path), "TERM": "vt100"}


def test_bash_function(environment: dict[str, str]) -> None:
    script = (
        'eval "$(quorate completion bash)"; for COMP_LINE; do COMP_POINT=${#COMP_LINE}; _quorate quorate;'
        ' echo "${COMPREPLY[*]}"; done'
    )
    lines = ["quorate topic d", "quorate up --nodes=3", "quorate zookeeper "]
    done = subprocess.run(
        ["bash", "-c", script, "bash", *lines], env=environment, capture_output=True, text=True, timeout=TIMEOUT_S
    )
    assert done.stdout == "describe delete\n3\n\n", done.stderr


@pytest.mark.soak
@pytest.mark.parametrize(
    ("command", "setup"),
    [
        ("bash --norc -i", 'eval "$(quorate completion bash)"'),
        ("zsh -f -i", 'autoload compinit; compinit -u; eval "$(quorate completion zsh)"'),
        ("fish -i", "quorate completion fish | source"),
    ],
)
def test_tab_key_in_a_terminal(command: str, setup: str, environment: dict[str, str], tmp_path: Path) -> None:
    words = command.split()
    if shutil.which(words[0]) is None:
        pytest.skip(f"{words[0]} is not installed")
    # Without this folder, fish starts to parse all manual pages in the background.
    (tmp_path / ".local/share/fish/generated_completions").mkdir(parents=True)
    master, slave = pty.openpty()
    shown = b""
    with (
        subprocess.Popen(
            words,
            stdin=slave,
            stdout=slave,
            stderr=slave,
            env=environment,
            cwd=tmp_path,
            start_new_session=True,
            preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
        ),
        open(master, "r+b", 0) as terminal,
    ):
        os.close(slave)
        terminal.write("\n".join([setup, *TYPED, "exit\n"]).encode())
        with suppress(OSError):  # Linux reports the end as EIO.
            while data := terminal.read(1 << 16):
                shown += data
    assert (tmp_path / "called").read_text().splitlines() == list(TYPED.values()), shown
