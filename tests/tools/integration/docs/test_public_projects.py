"""The scenarios for public projects load. Their searches need those projects, so no test runs them."""

from pathlib import Path

import pytest
from tests.support.processes import ROOT

from quorate.explore.scenario import load

FOLDER = ROOT / "examples/public_projects"


@pytest.mark.parametrize("path", sorted(FOLDER.glob("*/*.toml")), ids=lambda path: path.parent.name)
def test_the_scenario_loads_and_has_instructions(path: Path) -> None:
    assert load(path).apps
    assert f"`{path.parent.name}`" in (FOLDER / "README.md").read_text(encoding="utf-8")
