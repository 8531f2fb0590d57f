"""The language of a request, and the translation of the console's texts.

As with gettext, the English text is the key. ``zh.toml`` has the Chinese for each, and needs no compilation. Templates
have ``_``, ``counted`` and the variable ``language``. Scripts get their texts from attributes of the page.
"""

import re
import tomllib
from collections.abc import Mapping
from contextvars import ContextVar
from functools import cache
from importlib import resources
from typing import Final

LANGUAGE: Final = ContextVar("language", default="en")
"""The language of the request that is being served: "en" or "zh"."""

_CHOSEN: Final = re.compile(r"(?:^|; ?)quorate-language=(en|zh)(?:;|$)")
_ACCEPTED: Final = re.compile(r"(en|zh)(?:-[\w-]+)?(?:;q=([01](?:\.\d*)?))?")


def language_of(headers: Mapping[str, str]) -> str:
    """Return the language that the user has selected, or else the one that the browser prefers, or else English."""
    if chosen := _CHOSEN.search(headers.get("cookie", "")):
        return chosen[1]
    best, best_weight = "en", 0.0
    for entry in headers.get("accept-language", "").lower().replace(" ", "").split(","):
        if (accepted := _ACCEPTED.fullmatch(entry)) and (weight := float(accepted[2] or 1)) > best_weight:
            best, best_weight = accepted[1], weight
    return best


@cache
def chinese() -> Mapping[str, str]:
    """Return the Chinese text for each English one."""
    return tomllib.loads((resources.files("quorate.console") / "zh.toml").read_text(encoding="utf-8"))


def _(text: str, /, *, context: str = "", **values: object) -> str:
    """Translate a text, and fill in its ``{fields}``. An unknown text, such as a server's own state, stays as it is.

    A ``context`` tells the meanings of one English word apart. The key is then ``CONTEXT: TEXT``.
    """
    if LANGUAGE.get() == "zh":
        text = chinese().get(f"{context}: {text}" if context else text, text)
    return text.format(**values) if values else text


def counted(count: int, singular: str, plural: str) -> str:
    """Translate a text that may have the field ``{count}``. Chinese has one form, whose key is the plural."""
    return _(singular if count == 1 and LANGUAGE.get() == "en" else plural, count=f"{count:,}")


def translatable(text: str) -> str:
    """Mark a constant that ``_`` translates later, so that the test of ``zh.toml`` finds it."""
    return text
