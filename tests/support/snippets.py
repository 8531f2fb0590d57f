"""Runs code examples from the documentation unchanged."""

from pathlib import Path
from typing import Any

DOCS = Path(__file__).parents[2] / "docs"


def snippet(page: str, mark: str, language: str = "python") -> str:
    """Return the only code block of ``page`` in this language that contains ``mark``."""
    text = (DOCS / page).read_text(encoding="utf-8")
    blocks = [block.partition("```")[0] for block in text.split(f"```{language}\n")[1:]]
    (found,) = [block for block in blocks if mark in block]
    return found


def run(page: str, mark: str, **names: Any) -> dict[str, Any]:
    """Run the block with ``names`` as its globals, and return the resulting globals."""
    exec(compile(snippet(page, mark), page, "exec"), names)
    return names
