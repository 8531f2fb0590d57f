"""The command reference is current, the pages that the code names exist, and the docs stay short enough to read."""

import re
from pathlib import Path

from scripts import command_reference
from tests.support.processes import ROOT

WORDS_MAX = 65_000
_GENERATED = re.compile(r"\A<!-- Generated .*|<!-- ([^\n]+): begin -->.*?<!-- \1: end -->", re.DOTALL)
"""Matches a generated page, or a generated section of a page."""
_FENCE = re.compile(r"^```.*?^```", re.MULTILINE | re.DOTALL)
_REFERENCE = re.compile(r"\b(docs/[\w/.-]+\.md)(?:#(\w[\w-]*))?")


def anchors(page: Path) -> set[str]:
    """Return the anchors of the page's headings, which are the same on GitHub and on the site."""
    headings = re.findall(r"^#+ (.*)", _FENCE.sub("", page.read_text(encoding="utf-8")), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_the_command_reference_is_current() -> None:
    committed = command_reference.PAGE.read_text(encoding="utf-8")
    assert committed.splitlines() == command_reference.page().splitlines(), "run scripts/command_reference.py"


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


def test_the_pages_outside_the_internals_stay_within_their_words() -> None:
    """Words are counted as by ``wc -w``. To add text at the limit, delete other text."""
    pages = [page for page in ROOT.glob("docs/**/*.md") if not page.is_relative_to(ROOT / "docs/internals")]
    words = sum(len(_GENERATED.sub("", page.read_text(encoding="utf-8")).split()) for page in pages)
    assert words <= WORDS_MAX
