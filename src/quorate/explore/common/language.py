"""Translates the texts of the reports. Each text is an English template, with an entry in ``reports/zh.toml``."""

import tomllib
from contextvars import ContextVar
from functools import cache
from importlib import resources
from typing import Final

LANGUAGES: Final = ("en", "zh")
LANGUAGE: Final = ContextVar("language", default="en")


@cache
def chinese() -> dict[str, str]:
    return tomllib.loads(resources.files("quorate.explore").joinpath("reports/zh.toml").read_text(encoding="utf-8"))


def tr(template: str, /, **values: object) -> str:
    """Return a text in the language of the reports. With ``values``, it is a template for ``str.format``."""
    text = chinese().get(template, template) if LANGUAGE.get() == "zh" else template
    return text.format(**values) if values else text
