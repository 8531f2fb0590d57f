"""Each ``quorate`` command that a page prints has valid arguments, and each scenario loads.

Many of them need a reader's own servers or project, so ``test_transcripts`` cannot run them.
"""

import re
import shlex
from itertools import takewhile
from pathlib import Path

import pytest
from tests.support.snippets import DOCS, snippet

from quorate.cli.commands import parser_of
from quorate.explore.scenario import load

PAGES = [DOCS.parent / "README.md", *(page for page in sorted(DOCS.rglob("*.md")) if "reference" not in page.parts)]
_BLOCK = re.compile(r"^```(?:sh|console)\n(?s:.*?)^```|^ {4,}quorate .*", re.MULTILINE)
_COMMAND = re.compile(r"^ *(?:\$ )?quorate (.*)", re.MULTILINE)
_PLACEHOLDERS = {"NUMBER": "1", "ID": "1"}


def commands_in(page: Path) -> list[str]:
    blocks = _BLOCK.findall(page.read_text(encoding="utf-8").replace("\\\n", ""))
    return [command for block in blocks for command in _COMMAND.findall(block)]


@pytest.mark.parametrize("command", sorted({command for page in PAGES for command in commands_in(page)}))
def test_a_command_has_valid_arguments(command: str) -> None:
    name, *words = takewhile(lambda word: word not in ("|", ">", "2>", "&", "&&"), shlex.split(command, comments=True))
    _, unknown = parser_of(name).parse_known_args([_PLACEHOLDERS.get(word, word) for word in words])
    assert unknown == []


@pytest.mark.parametrize("page", ["first-search.md", "projects.md", "requests.md", "scenario.md"])
def test_the_scenarios_load(page: str, tmp_path: Path) -> None:
    blocks = re.findall(r"```toml\n(.*?)```", (DOCS / "search" / page).read_text(encoding="utf-8"), re.DOTALL)
    scenarios = [block for block in blocks if "[apps]" in block]
    assert scenarios
    for text in scenarios:
        (tmp_path / "explore.toml").write_text(text, encoding="utf-8")
        assert load(tmp_path / "explore.toml").apps


def test_the_scenario_with_actions_is_a_recipe_and_takes_the_harmless_differences(tmp_path: Path) -> None:
    scenario = snippet("search/scenario.md", "[actions]", "toml")
    assert scenario == (DOCS.parent / "examples/recipes/sql_stale_row_saved.toml").read_text(encoding="utf-8")
    (tmp_path / "explore.toml").write_text(snippet("search/scenario.md", "accept =", "toml") + scenario)
    assert load(tmp_path / "explore.toml").accept
