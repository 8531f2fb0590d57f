"""Runs ``quorate`` commands against real servers: in this process, which is cheap, or in their own."""

import io
import json
import os
import pty
import subprocess
import sys
from contextlib import redirect_stderr, redirect_stdout, suppress
from typing import Any

from tests.support.limits import TIMEOUT_S

from quorate.cli.main import main

ESCAPES = "\x1b]0;title\x07\x9b31m"
"""Harmless terminal sequences: a window title, and a colour with the one-character CSI."""


class Commands:
    """Appends ``options``, such as an address, to each command."""

    def __init__(self, *options: str) -> None:
        self.options = options

    def run(self, *words: str) -> tuple[int, bytes, str]:
        """Return the exit status, the output and the error output."""
        raw, errors = io.BytesIO(), io.StringIO()
        output = io.TextIOWrapper(raw, "utf-8", write_through=True)
        with redirect_stdout(output), redirect_stderr(errors):
            status = main([*words, *self.options])
        return status, raw.getvalue(), errors.getvalue()

    def output(self, *words: str) -> bytes:
        status, output, errors = self.run(*words)
        assert (status, errors) == (0, "")
        return output

    def rows(self, *words: str) -> list[list[str]]:
        return [line.split() for line in self.output(*words).decode().splitlines()]

    def json(self, *words: str) -> list[Any]:
        return [json.loads(line) for line in self.output(*words, "--json").splitlines()]

    def error(self, *words: str, status: int = 1) -> str:
        """Return the one line of a command that fails."""
        found, output, errors = self.run(*words)
        assert (found, output, errors.count("\n")) == (status, b"", 1), errors
        return errors.removeprefix("quorate: ").rstrip("\n")

    def command(self, *words: str) -> list[str]:
        return [sys.executable, "-m", "quorate", *words, *self.options]

    def piped(self, data: bytes, *words: str) -> bytes:
        """Run a process with ``data`` as its input, and return its output."""
        done = subprocess.run(self.command(*words), input=data, capture_output=True, timeout=TIMEOUT_S)
        assert (done.returncode, done.stderr) == (0, b"")
        return done.stdout

    def on_terminal(self, *words: str) -> str:
        """Run a process, and return what its terminal receives."""
        master, slave = pty.openpty()
        shown = b""
        with subprocess.Popen(self.command(*words), stdout=slave, stderr=slave), open(master, "rb", 0) as terminal:
            os.close(slave)
            with suppress(OSError):  # Linux reports the end as EIO.
                while data := terminal.read(1 << 16):
                    shown += data
        return shown.decode().replace("\r\n", "\n")
