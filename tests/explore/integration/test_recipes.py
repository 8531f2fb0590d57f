"""The search finds the bug of each recipe, and nothing in its fix. The pages show the code that was searched."""

import re
import shutil
import textwrap
import tomllib
from collections.abc import Collection
from pathlib import Path

import pytest
from tests.explore.support.scenarios import explore
from tests.support import snippets
from tests.support.databases import why_no_postgres
from tests.support.processes import ROOT

from quorate.explore.verdict.advice import Diagnosis
from quorate.runtime.process import faketime

RECIPES = ROOT / "examples/recipes"
PAGE = snippets.DOCS / "testing/recipes.md"
DIAGNOSES = {
    "consul_applied_twice": Diagnosis.WRONG_VALUE,
    "guide_consumer": Diagnosis.DUPLICATE,
    "guide_locks": Diagnosis.CHECK_THEN_ACT,
    "guide_optimistic": Diagnosis.CHECK_THEN_ACT,
    "guide_outbox": Diagnosis.LOST_MESSAGE,
    "guide_transactions": Diagnosis.PARTIAL,
    "kafka_commit_timed_out": Diagnosis.DUPLICATE,
    "kafka_duplicate_after_retry": Diagnosis.FAILED_CHECK,
    "kafka_early_commit": Diagnosis.LOST_MESSAGE,
    "kafka_ignored_error": Diagnosis.LOST_MESSAGE,
    "kafka_offset_ahead_of_work": Diagnosis.LOST_WORK,
    "kafka_processed_twice": Diagnosis.WRONG_VALUE,
    "redis_applied_twice": Diagnosis.WRONG_VALUE,
    "redis_job_between_lists": Diagnosis.LOST_MESSAGE,
    "sql_check_then_act": Diagnosis.CHECK_THEN_ACT,
    "sql_commit_taken_for_failure": Diagnosis.WRONG_VALUE,
    "sql_stale_row_saved": Diagnosis.LOST_UPDATE,
    "zookeeper_lock_left_behind": Diagnosis.LOST_WORK,
    "zookeeper_lost_create": Diagnosis.DUPLICATE,
    "zookeeper_lost_lock": Diagnosis.LOST_UPDATE,
    "zookeeper_own_lock": Diagnosis.LOST_WORK,
}
NO_RACES = "races = false\n"
SCENARIOS = sorted(RECIPES.glob("*.toml"))

pytestmark = pytest.mark.timeout(1200)


def each_recipe(*, in_ci: Collection[str]) -> pytest.MarkDecorator:
    """Parametrize a test with all scenarios. Only the tier ``compat`` installs the programs that they run."""
    cases = [
        pytest.param(path, id=path.stem, marks=pytest.mark.compat if path.stem in in_ci else pytest.mark.soak)
        for path in SCENARIOS
    ]
    return pytest.mark.parametrize("scenario", cases)


def search(scenario: Path, *, fixed: bool) -> str:
    """Return the output of a search, which must have a finding unless the program is fixed."""
    text = scenario.read_text()
    keys = tomllib.loads(text)
    missing = [tool for tool in ("psql", "curl", "kcat", "redis-cli") if tool in text and not shutil.which(tool)]
    if "postgres" in keys["services"] and why_no_postgres():
        missing.append("PostgreSQL")
    if keys.get("later", True) and not faketime.find_library():
        missing.append("libfaketime")
    if missing:
        pytest.skip(f"needs {', '.join(missing)}: scripts/deps/install compat")
    return explore(scenario, 0 if fixed else 1, "--jobs=2", FIXED=str(int(fixed)))


@each_recipe(in_ci=["kafka_ignored_error", "redis_applied_twice", "sql_check_then_act"])
def test_a_bug_is_one_finding_with_the_right_advice(scenario: Path) -> None:
    output = search(scenario, fixed=False)
    assert output.count("FINDING") == 1, output
    assert f"FINDING 1: {DIAGNOSES[scenario.stem].title}" in output


@each_recipe(in_ci=["redis_applied_twice"])
def test_a_fix_passes_every_fault(scenario: Path) -> None:
    assert "incomplete" not in search(scenario, fixed=True)


@pytest.mark.soak
@pytest.mark.parametrize("name", [path.name for path in SCENARIOS if NO_RACES in path.read_text()])
def test_a_fix_passes_the_races_that_its_scenario_turns_off(tmp_path: Path, name: str) -> None:
    shutil.copytree(RECIPES, tmp_path, dirs_exist_ok=True)
    scenario = tmp_path / name
    scenario.write_text(scenario.read_text().replace(NO_RACES, ""))
    assert "incomplete" not in search(scenario, fixed=True)


def has_lines(program: Path, code: str) -> bool:
    """Return whether a program has these consecutive lines, at any depth."""
    text = program.read_text()
    return any(f"\n{textwrap.indent(code.strip(), '    ' * depth)}\n" in text for depth in range(5))


def test_each_recipe_shows_lines_of_its_program() -> None:
    for section in PAGE.read_text().split("\n## ")[1:]:
        introduction, code, _ = re.split(r"```\w*", section)
        (name,) = re.findall(r"examples/recipes/(\w+\.py)", introduction)
        assert has_lines(RECIPES / name, code), name


def test_each_scenario_has_a_diagnosis_and_a_page() -> None:
    assert [path.stem for path in SCENARIOS] == list(DIAGNOSES)
    assert [name for name in DIAGNOSES if not name.startswith("guide_") and name not in PAGE.read_text()] == []


@pytest.mark.parametrize(
    ("name", "page", "first", "last"),
    [
        ("optimistic", "optimistic.md", "class Seat(Base)", "seat.taken_by = who"),
        ("outbox", "outbox.md", "with psycopg.connect(", "outbox.add("),
        ("consumer", "outbox.md", "def ship(", "database, kafka ="),
        ("consumer", "outbox.md", "outbox.Consumer(", ".run()"),
        ("transactions", "transactions/index.md", "def sell(", "cursor.execute("),
        ("locks", "locks.md", "change =", "fence <="),
        ("locks", "locks.md", "def token_of(", "czxid"),
    ],
)
def test_a_guide_shows_lines_of_its_program(name: str, page: str, first: str, last: str) -> None:
    text = (snippets.DOCS / "guides" / page).read_text()
    start = text.index(first)
    end = text.index("\n", text.index(last, start))
    for_psycopg = text[start:end].replace("?", "%s")
    assert has_lines(RECIPES / f"guide_{name}.py", for_psycopg)
