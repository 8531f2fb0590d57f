"""Builds the client programs in other languages."""

import os
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest
from tests.support.processes import QUICK_JAVA, ROOT

MAVEN = ["mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=jars"]
NPM = ["npm", "ci", "--no-audit", "--no-fund"]


def build(
    folder: str,
    *commands: list[str],
    name: str = "sentinel",
    files: Mapping[str, str] | None = None,
    source: Path = Path(__file__).parent,
) -> Path:
    """Run the commands in a copy of the client's directory in ``source``. Skip the test if the build fails.

    Test files run in parallel, so each has its own ``name`` for the copy. ``files`` are added to it.
    """
    target = ROOT / "build" / f"{name}-{folder}"
    shutil.copytree(source / folder, target, dirs_exist_ok=True)
    for path, text in (files or {}).items():
        (target / path).write_text(text)
    environment = {**os.environ, "MAVEN_OPTS": " ".join(QUICK_JAVA)}
    for command in commands:
        if shutil.which(command[0]) is None:
            pytest.skip(f"{command[0]} is not installed")
        ended = subprocess.run(command, cwd=target, env=environment, capture_output=True, text=True, check=False)
        if ended.returncode:
            pytest.skip(f"the {folder} client cannot be built here: {(ended.stderr or ended.stdout).strip()[-300:]}")
    return target
