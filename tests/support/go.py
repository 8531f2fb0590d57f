"""Builds the Go programs that tests run."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from tests.support.processes import ROOT

CONSUL_TEMPLATE = "github.com/hashicorp/consul-template@v0.41.1"


def build_go_program(name: str, command: list[str], folder: Path = ROOT) -> str:
    """A program in Go, built where the next run finds it; skips the test where that cannot be done."""
    if shutil.which("go") is None:
        pytest.skip("Go is not installed")
    target = ROOT / "build"
    target.mkdir(exist_ok=True)
    ended = subprocess.run(
        command, cwd=folder, env={**os.environ, "GOBIN": str(target)}, capture_output=True, text=True, check=False
    )
    if ended.returncode:
        pytest.skip(f"{name} cannot be built here: {ended.stderr.strip().splitlines()[-1]}")
    return str(target / name)
