"""A copy of the files from which pip builds the package."""

import shutil
from pathlib import Path

from tests.support.processes import ROOT

FILES = (
    *("pyproject.toml", "setup.py", "README.md", "LICENSE"),
    *("docs/fix/recipes.md", "requirements/compile.txt", "scripts/compile.py"),
)
"""The files that the build needs besides ``src``."""


def copy_project(folder: Path) -> None:
    shutil.copytree(ROOT / "src", folder / "src", ignore=shutil.ignore_patterns("__pycache__", "*-info", "_compiled"))
    for name in FILES:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name)
