"""``--init`` writes the Spring Boot scenario of docs/search/projects.md, and that scenario finds a bug."""

import shutil
import tomllib
from pathlib import Path

import pytest
from tests.explore.support.scenarios import explore
from tests.support.snippets import snippet

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1200), pytest.mark.usefixtures("mysql_on_path", "mysql_client")]


def test_the_scenario_of_the_page_finds_a_lost_update(tmp_path: Path) -> None:
    shutil.copytree(Path(__file__).with_name("springdoc"), tmp_path, dirs_exist_ok=True)
    scenario, shown = tmp_path / "explore.toml", snippet("search/projects.md", "java -jar", "toml")
    explore(scenario, 0, "--init")
    written = tomllib.loads(scenario.read_text())
    assert written | {"login": ""} == tomllib.loads(shown) | {"login": "", "env": {}}

    scenario.write_text(shown)
    output = explore(scenario, 1, "--jobs=1")
    assert "lost update" in output
    assert "src/main/java/shop/Shop.java:51 in Shop.sell" in output
