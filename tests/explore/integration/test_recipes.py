"""The search finds the bug of each recipe, and nothing in its fix. The pages show the code that was searched."""

import re
import shutil
import textwrap
from collections.abc import Collection
from pathlib import Path

import pytest
from tests.explore.support.corpus import require_tools
from tests.explore.support.scenarios import EXPECTED_FINDINGS, explore, findings_of
from tests.support import snippets
from tests.support.processes import ROOT

from quorate.explore.explain.advice import ADVICE
from quorate.explore.reports import recipes

RECIPES = ROOT / "examples/recipes"
PAGE = snippets.DOCS / "fix/recipes.md"
EXPECTED = EXPECTED_FINDINGS["recipes"]
SLOW_BUGS = (
    "framework_django",
    "framework_sqlalchemy",
    "zookeeper_lock_left_behind",
    "kafka_another_order",
    "kafka_processed_twice",
    "guide_tasks",
    "sql_idempotency_key",
)
SLOW_FIXES = (*SLOW_BUGS, "guide_outbox", "replica_lacks_order")
"""The searches that only ``make soak`` runs. CI has a quicker one with the same mechanisms."""
LIKE_CORPUS = ("sql_check_then_act", "sql_stale_row_saved", "sql_two_schedulers")
"""The bugs that only ``make soak`` searches, because ``test_corpus`` replays one of the same kind."""
NO_RACES = "races = false\n"
SCENARIOS = sorted(RECIPES.glob("*.toml"))
SPRING = [f"{path.parent.name}/{path.stem}" for path in sorted(RECIPES.glob("spring*/*.toml"))]

pytestmark = pytest.mark.timeout(1200)


def each_recipe(slow: Collection[str]) -> pytest.MarkDecorator:
    cases = [pytest.param(path, id=path.stem, marks=[pytest.mark.soak] * (path.stem in slow)) for path in SCENARIOS]
    return pytest.mark.parametrize("scenario", cases)


def search_fix(scenario: Path) -> None:
    require_tools(scenario)
    assert "incomplete" not in explore(scenario, 0, "--jobs=1", FIXED="1")


@pytest.mark.compat
@each_recipe((*SLOW_BUGS, *LIKE_CORPUS))
def test_a_bug_has_its_anomaly_its_rank_and_its_line(scenario: Path) -> None:
    require_tools(scenario)
    assert findings_of(scenario, "--jobs=1", FIXED="0") == EXPECTED[scenario.stem]


@pytest.mark.compat
@each_recipe(SLOW_FIXES)
def test_a_fix_passes_every_fault(scenario: Path) -> None:
    search_fix(scenario)


@pytest.mark.soak
@pytest.mark.parametrize("name", [path.name for path in SCENARIOS if NO_RACES in path.read_text()])
def test_a_fix_passes_the_races_that_its_scenario_turns_off(tmp_path: Path, name: str) -> None:
    shutil.copytree(RECIPES, tmp_path, dirs_exist_ok=True)
    scenario = tmp_path / name
    scenario.write_text(scenario.read_text().replace(NO_RACES, ""))
    search_fix(scenario)


@pytest.mark.compat
def test_a_record_is_overtaken() -> None:
    found = findings_of(RECIPES / "kafka_another_order.toml", "--jobs=1", "--replay=4d0d-00a3-b66ce2ef", FIXED="0")
    assert found == EXPECTED["kafka_another_order"]


def has_lines(program: Path, code: str) -> bool:
    """Return whether a program has these consecutive lines, at any depth."""
    text = program.read_text()
    return any(f"\n{textwrap.indent(code.strip(), '    ' * depth)}\n" in text for depth in range(5))


def test_each_recipe_shows_lines_of_its_program() -> None:
    for section in PAGE.read_text().split("\n## ")[1:]:
        parts = re.split(r"```\w*", section)
        for introduction, code in zip(parts[::2], parts[1::2], strict=False):
            (name,) = re.findall(r"examples/recipes/([\w/]+\.(?:py|java))", introduction)
            assert has_lines(RECIPES / name, code), name


def test_each_program_has_its_findings_and_a_page() -> None:
    assert [*(path.stem for path in SCENARIOS), *SPRING] == list(EXPECTED)
    programs = [path.stem for path in (*SCENARIOS, *RECIPES.glob("spring*/src/**/*.java"))]
    assert [name for name in programs if not name.startswith("guide_") and name not in PAGE.read_text()] == []


def test_each_advice_links_to_a_recipe_that_exists() -> None:
    anchors = {"", *recipes.sections()}
    assert {recipe for advice in ADVICE.values() for recipe in (advice.recipe, advice.request_recipe)} <= anchors


@pytest.mark.parametrize(
    ("name", "page", "first", "last"),
    [
        ("optimistic", "fix/optimistic.md", "class Seat(Base)", "seat.taken_by = who"),
        ("outbox", "fix/outbox.md", "with psycopg.connect(", "outbox.add("),
        ("consumer", "fix/outbox.md", "def ship(", "database, kafka ="),
        ("consumer", "fix/outbox.md", "outbox.Consumer(", ".run()"),
        ("tasks", "fix/outbox.md", "outbox.delay(connection, ship", "order_id)"),
        ("tasks", "fix/outbox.md", "@app.task(", "insert into shipments"),
        ("transactions", "fix/transactions.md", "def sell(", "cursor.execute("),
        ("locks", "fix/locks.md", "change =", "fence <="),
        ("locks", "fix/locks.md", "def token_of(", "czxid"),
    ],
)
def test_a_guide_shows_lines_of_its_program(name: str, page: str, first: str, last: str) -> None:
    text = (snippets.DOCS / page).read_text()
    start = text.index(first)
    end = text.index("\n", text.index(last, start))
    for_psycopg = text[start:end].replace("?", "%s")
    assert has_lines(RECIPES / f"guide_{name}.py", for_psycopg)
