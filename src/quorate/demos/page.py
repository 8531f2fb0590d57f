"""The view of a demo's events as a web page. The console's ``player.js`` draws it, there and in a single file."""

import json
from collections.abc import Sequence
from html import escape
from pathlib import Path

from quorate.console import assets
from quorate.demos import MECHANISMS
from quorate.demos.events import Event, encode, term

_PACKAGE = Path(__file__).parents[1]
_POLICY = "default-src 'none'; script-src data:; style-src 'unsafe-inline'; font-src data:; img-src data:"


def source_file(module: str) -> Path:
    """Return the file of a module, whose name is relative to the package ``quorate``."""
    return _PACKAGE.joinpath(*module.split(".")).with_suffix(".py")


def lessons() -> dict[str, dict[str, object]]:
    """Return what the page of each demo shows besides the events, by the demo's name. It can be written as JSON."""

    def listing(module: str) -> dict[str, str]:
        file = source_file(module)
        return {"path": str(file.relative_to(_PACKAGE.parent)), "code": file.read_text(encoding="utf-8")}

    return {
        name: {
            "title": term(mechanism.title),
            "problem": term(mechanism.problem),
            "sources": {"rule": listing(mechanism.source), "demo": listing(f"demos.{mechanism.demo}")},
        }
        for name, mechanism in MECHANISMS.items()
    }


def render(name: str, events: Sequence[Event], language: str = "") -> str:
    """Return one run of a demo as a page that needs no other file. Without a ``language``, the browser chooses."""
    lesson = lessons()[name] | {"events": [json.loads(encode(event)) for event in events]}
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
<script src="{assets.data_url("player.js")}"></script>
</body>
</html>
"""
