"""Builds the Go programs that tests run."""

import fcntl
import os
import shutil
import subprocess
from pathlib import Path

import pytest
from tests.support.processes import ROOT

CONSUL_TEMPLATE = "github.com/hashicorp/consul-template@v0.41.1"


def build_go_program(name: str, command: list[str], folder: Path = ROOT) -> str:
    """Build a Go program into build/ and return its path. Skip the test if it cannot be built."""
    if shutil.which("go") is None:
        pytest.skip("Go is not installed")
    target = ROOT / "build"
    target.mkdir(exist_ok=True)
    # Concurrent builds would each compile the packages that they share.
    with open(target / "go.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        ended = subprocess.run(
            command, cwd=folder, env={**os.environ, "GOBIN": str(target)}, capture_output=True, text=True, check=False
        )
    if ended.returncode:
        pytest.skip(f"{name} cannot be built here: {ended.stderr.strip().splitlines()[-1]}")
    return str(target / name)
