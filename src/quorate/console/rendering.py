"""Renders the templates with Jinja. All values are escaped, and no template marks stored data as safe."""

from collections.abc import Mapping
from datetime import UTC, datetime
from functools import cache
from typing import Any, Final

from jinja2 import Environment, PackageLoader, StrictUndefined
from markupsafe import Markup

from quorate import __version__
from quorate.console.language import LANGUAGE, _, counted
from quorate.console.query import url
from quorate.console.values import display_of, preview_of, visible

_TONES: Final = {
    **dict.fromkeys(("leader", "controller", "master", "standalone"), "accent"),
    **dict.fromkeys(("follower", "broker", "replica", "sentinel", "observer", "passing", "up", "Stable"), "good"),
    "UP": "good",
    "STARTING": "warn",
    "OUT_OF_SERVICE": "warn",
    "DOWN": "bad",
    **dict.fromkeys(("warning", "starting", "electing", "paused", "read-only"), "warn"),
    **dict.fromkeys(("PreparingRebalance", "CompletingRebalance", "Assigning", "Reconciling"), "warn"),
    **dict.fromkeys(("critical", "down", "not answering", "Dead", "unavailable"), "bad"),
}
"""The colour of each role and state. Others are grey."""


def render(template: str, context: Mapping[str, Any]) -> bytes:
    """Return a page in UTF-8."""
    return _environment().get_template(template).render(context, language=LANGUAGE.get()).encode(errors="replace")


@cache
def _environment() -> Environment:
    environment = Environment(
        loader=PackageLoader("quorate.console"),
        autoescape=True,
        undefined=StrictUndefined,
        finalize=_finalize,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )
    environment.filters.update(clip=_clip, number=_number, size=_size, time=_time)
    environment.globals.update(
        _=_,
        counted=counted,
        layout="base.html",
        site=None,
        url=url,
        static=lambda name: url(f"static/{name}"),
        tone_of=lambda state: _TONES.get(state, "plain"),
        display_of=display_of,
        preview_of=preview_of,
        version=__version__,
    )
    environment.globals["ui"] = environment.get_template("components.html").module
    return environment


def _finalize(value: object) -> object:
    return visible(value) if isinstance(value, str) and not isinstance(value, Markup) else value


def _clip(value: object, limit: int = 300) -> str:
    text = str(value)
    return text if len(text) <= limit else text[:limit] + "…"


def _number(value: object) -> str:
    return "–" if value is None else f"{value:,}" if isinstance(value, int) else _clip(value)


def _size(count: int) -> str:
    return (
        f"{count} B"
        if count < 1024
        else f"{count / 1024:.1f} KiB"
        if count < 1 << 20
        else f"{count / (1 << 20):.1f} MiB"
    )


def _time(milliseconds: float) -> str:
    """Format a Unix time in UTC.

    A time that is out of range is shown as a number, because a Kafka producer can set any timestamp.
    """
    try:
        return datetime.fromtimestamp(milliseconds / 1000, UTC).isoformat(" ", "milliseconds").removesuffix("+00:00")
    except OverflowError, OSError, ValueError:
        return str(milliseconds)
