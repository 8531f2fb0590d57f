"""The generated pages are current, and the pages that the code names exist."""

import re
from pathlib import Path

import pytest
from benchmarks import summary
from scripts import api_reference, command_reference, settings_reference
from tests.support.processes import ROOT
from tests.support.snippets import snippet

_TOPICS_MAX = 40
_FENCE = re.compile(r"^```.*?^```", re.MULTILINE | re.DOTALL)
_REFERENCE = re.compile(r"\b(docs/[\w/.-]+\.md)(?:#(\w[\w-]*))?")


def anchors(page: Path) -> set[str]:
    """Return the anchors of the page's headings, which are the same on GitHub and on the site."""
    headings = re.findall(r"^#+ (.*)", _FENCE.sub("", page.read_text(encoding="utf-8")), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_the_number_of_topics_stays_small() -> None:
    """A page may be as long as its task needs, but a reader must be able to scan the list of tasks."""
    pages = [page for folder in ("search", "testing", "fix") for page in (ROOT / "docs" / folder).rglob("*.md")]
    assert len([page for page in pages if ".zh-CN" not in page.name]) <= _TOPICS_MAX, "merge two pages"


def test_the_command_reference_is_current() -> None:
    committed = command_reference.PAGE.read_text(encoding="utf-8")
    assert committed.splitlines() == command_reference.page().splitlines(), "run scripts/command_reference.py"


def test_the_settings_are_current() -> None:
    committed = settings_reference.PAGE.read_text(encoding="utf-8")
    assert committed.splitlines() == settings_reference.page().splitlines(), "run python -m scripts.settings_reference"


@pytest.mark.slow
def test_the_api_reference_is_current(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(ROOT)
    pages = api_reference.pages()
    assert pages
    for path, text in pages.items():
        committed = path.read_text(encoding="utf-8")
        assert committed.splitlines() == text.splitlines(), "run python -m scripts.api_reference"


def test_the_summaries_of_the_benchmarks_match_the_results() -> None:
    assert all(row.result.ratios for rows in summary.read_summary().values() for row in rows)
    for language, name in enumerate(summary.READMES):
        assert summary.readme_table(language) in (ROOT / name).read_text(encoding="utf-8"), "run benchmarks.summary"


def test_the_guide_for_contributors_quotes_the_current_code() -> None:
    fault = snippet("internals/extending.md", "class DropRequest")
    assert fault in (ROOT / "src/quorate/faults/kinds.py").read_text(encoding="utf-8")


@pytest.mark.parametrize(
    ("page", "mark", "example"),
    [
        ("fix/locks.md", "def withdraw", "fencing_token.py"),
        ("fix/transactions-frameworks.md", "Session(binds", "transactions/with_sqlalchemy.py"),
        ("fix/transactions-frameworks.md", "def create_hero", "transactions/with_fastapi.py"),
    ],
)
def test_a_page_quotes_its_example(page: str, mark: str, example: str) -> None:
    program = (ROOT / "examples" / example).read_text(encoding="utf-8")
    for part in snippet(page, mark).split("\n\n"):
        assert part.strip() in program


def test_the_pages_and_anchors_that_messages_name_exist() -> None:
    files = [*ROOT.glob("src/quorate/**/*.py"), *ROOT.glob("src/quorate/**/*.html"), *ROOT.glob("deploy/**/*.*")]
    references = [
        (str(file.relative_to(ROOT)), page, anchor)
        for file in files
        if file.is_file()
        for page, anchor in _REFERENCE.findall(file.read_text(encoding="utf-8", errors="replace"))
    ]
    assert any(anchor for _, _, anchor in references)
    broken = [
        (file, page, anchor)
        for file, page, anchor in references
        if not (ROOT / page).is_file() or (anchor and anchor not in anchors(ROOT / page))
    ]
    assert broken == []
