"""Prepares the programs of the corpus and of the recipes for a search."""

import shutil
import tomllib
from pathlib import Path

import pytest
from tests.support.databases import why_no_postgres
from tests.support.processes import ROOT

CORPUS = ROOT / "tests/explore/corpus"


def require_tools(scenario: Path) -> None:
    text = scenario.read_text()
    keys = tomllib.loads(text)
    missing = [tool for tool in ("psql", "curl", "kcat", "redis-cli") if tool in text and not shutil.which(tool)]
    if keys.get("later", True) and not shutil.which("cc"):
        missing.append("a C compiler")
    if "postgres" in keys["services"] and why_no_postgres():
        missing.append("PostgreSQL")
    if missing:
        pytest.skip(f"needs {', '.join(missing)}: scripts/deps/install compat")


def copy_of(name: str, folder: Path, programs: Path = CORPUS) -> Path:
    """Return a scenario in a copy of its folder, because a search writes beside its scenario."""
    shutil.copytree(programs, folder / "programs")
    return folder / "programs" / f"{name}.toml"
