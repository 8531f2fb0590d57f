"""Builds the load generators and etcd. ``make bench-deps`` builds them all, so that no measurement has to wait."""

import subprocess
from functools import cache
from pathlib import Path

from tests.support.processes import ROOT

_SOURCES = Path(__file__).parent
_FOLDER = ROOT / ".deps" / "benchmarks"
_GO = ("go", "build", "-buildvcs=false", "-o")
_RECIPES = {
    "zookeeper-load": ("zookeeper", ("cc", "-std=gnu23", "-O2", "-Wall", "-o"), "load.c"),
    "kafka-load": ("kafka/goload", _GO, "."),
    "kv-load": ("kv/goload", _GO, "."),
    "etcd": ("kv/goload", _GO, "go.etcd.io/etcd/server/v3"),
}
"""The working directory, the compiler and its input. go.mod pins the versions of the Go modules."""


@cache
def program(name: str) -> str:
    """Bring a program up to date, and return its path."""
    folder, compiler, source = _RECIPES[name]
    _FOLDER.mkdir(parents=True, exist_ok=True)
    path = str(_FOLDER / name)
    subprocess.run([*compiler, path, source], cwd=_SOURCES / folder, check=True)
    return path


if __name__ == "__main__":
    for each in _RECIPES:
        program(each)
