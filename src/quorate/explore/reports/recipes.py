"""The recipes of the manual, for a user who has installed Quorate and has no clone.

``recipes.md`` is a symbolic link to the manual's page, and a wheel has a copy of it.
"""

import posixpath
import re
import textwrap
from importlib import resources
from typing import Final, NamedTuple

from quorate.errors import UsageError

_LINK: Final = re.compile(r"\[([^]]+)\]\(([^)]+)\)")
_PAGE_FOLDER: Final = "docs/fix"
_WIDTH: Final = 100


class Paragraph(NamedTuple):
    """A part of a recipe. In prose, backticks enclose code."""

    text: str
    is_code: bool = False


def command(name: str) -> str:
    """Return the command that prints a recipe, or an empty string if there is no name."""
    return f"quorate explore --recipe {name}" if name else ""


def sections() -> dict[str, str]:
    """Return the Markdown of each recipe by its name, which is the anchor of its heading."""
    page = resources.files(__package__).joinpath("recipes.md").read_text(encoding="utf-8")
    return {re.sub(r"\W+", "-", text.partition("\n")[0].lower()): text for text in page.split("\n## ")[1:]}


def paragraphs(name: str) -> list[Paragraph]:
    """Return a recipe, beginning with its title. The targets of its links are listed at the end. Raises UsageError."""
    known = sections()
    if name not in known:
        raise UsageError(f"--recipe: expected one of {', '.join(known)}, found {name!r}")
    found: list[Paragraph] = []
    targets: list[str] = []
    for index, part in enumerate(re.split(r"```\w*\n", known[name])):
        if index % 2:
            found.append(Paragraph(part.rstrip(), is_code=True))
        else:
            targets += [target for _, target in _LINK.findall(part)]
            prose = re.split(r"\n\n|\n(?=- )", _LINK.sub(r"\1", part).replace("**", ""))
            found += [Paragraph(" ".join(text.split())) for text in prose if text.strip()]
    if "FIXED" in known[name]:
        found.append(Paragraph("The code has the bug if `FIXED` is false, and the fix if it is true."))
    if targets:
        found.append(Paragraph("See also these recipes, and these files of Quorate's repository:"))
        found.append(Paragraph("\n".join(dict.fromkeys(map(_reference, targets))), is_code=True))
    return found


def render(name: str) -> str:
    """Return a recipe for a terminal. Raises UsageError."""
    return "\n\n".join(
        textwrap.indent(text, "    ") if is_code else textwrap.fill(text, _WIDTH, break_on_hyphens=False)
        for text, is_code in paragraphs(name)
    )


def _reference(target: str) -> str:
    return command(target[1:]) if target.startswith("#") else posixpath.normpath(f"{_PAGE_FOLDER}/{target}")
