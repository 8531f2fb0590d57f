"""Runs code examples from the documentation unchanged."""

from pathlib import Path
from typing import Any

DOCS = Path(__file__).parents[2] / "docs"


def snippet(page: str, mark: str) -> str:
    """Return the only Python block of ``page`` that contains ``mark``."""
    blocks = [block.partition("```")[0] for block in (DOCS / page).read_text(encoding="utf-8").split("```python\n")[1:]]
    (found,) = [block for block in blocks if mark in block]
    return found


def run(page: str, mark: str, **names: Any) -> dict[str, Any]:
    """Run the block with ``names`` as its globals, and return the resulting globals."""
    exec(compile(snippet(page, mark), page, "exec"), names)
    return names
