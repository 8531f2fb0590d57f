"""Shows a demo's events as a web page. ``player.js`` draws the page, in the console or in a standalone file."""

import json
from collections.abc import Sequence
from functools import cache
from html import escape
from pathlib import Path
from typing import Final

from quorate.console import assets
from quorate.demos import MECHANISMS
from quorate.demos.events import Event, as_json, decode, term

RECORDINGS: Final = Path(__file__).with_name("recordings")
"""The events of one real run of each demo, which ``scripts/record_demos.py`` has written."""
_PACKAGE: Final = Path(__file__).parents[1]
_POLICY: Final = "default-src 'none'; script-src data:; style-src 'unsafe-inline'; font-src data:; img-src data:"


def source_file(module: str) -> Path:
    """Return the file of a module, whose name is relative to the package ``quorate``."""
    return _PACKAGE.joinpath(*module.split(".")).with_suffix(".py")


def source_path(module: str) -> str:
    """Return the path of that file as a page shows it."""
    return str(source_file(module).relative_to(_PACKAGE.parent))


def recording(name: str) -> list[Event]:
    """Return the recorded run of a demo, for readers who have not installed its clients."""
    return [decode(line) for line in (RECORDINGS / f"{name}.jsonl").read_bytes().splitlines()]


@cache
def lessons() -> dict[str, dict[str, object]]:
    """Return the data of each demo's page, with its recorded run, by the demo's name. It can be written as JSON."""
    return {name: _lesson(name, recording(name)) for name in MECHANISMS}


def _lesson(name: str, events: Sequence[Event]) -> dict[str, object]:
    mechanism = MECHANISMS[name]
    modules = {"rule": mechanism.source, "demo": f"demos.{mechanism.demo}"}
    return {
        "title": term(mechanism.title),
        "problem": term(mechanism.problem),
        "sources": {
            key: {"path": source_path(module), "code": source_file(module).read_text(encoding="utf-8")}
            for key, module in modules.items()
        },
        "events": list(map(as_json, events)),
    }


def render(name: str, events: Sequence[Event], language: str = "") -> str:
    """Return one run of a demo as a page that needs no other file. Without a ``language``, the browser chooses."""
    lesson = _lesson(name, events)
    return f"""<!doctype html>
<html lang="{language}">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="{_POLICY}">
<title>{escape(MECHANISMS[name].title)} · Quorate</title>
<link rel="icon" href="{assets.data_url("logo.svg")}">
<style>{assets.style_sheet("console.css")}{assets.style_sheet("player.css")}</style>
<body class="recording">
<main><div id="player" data-lesson="{escape(json.dumps(lesson))}"><noscript>This page needs JavaScript.</noscript></div>
</main>
<script src="{assets.data_url("stage.js")}"></script>
<script src="{assets.data_url("player.js")}"></script>
</body>
</html>
"""
