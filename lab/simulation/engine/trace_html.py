"""Renders a run as a self-contained HTML page: time runs downward, machines are lanes, and messages are arrows."""

import html
import json
from collections.abc import Mapping
from heapq import merge
from importlib import resources
from typing import Any

from lab.simulation.engine.result import Result
from lab.simulation.engine.trace import FAULT, Event


def fault_events(options: Mapping[str, object]) -> list[Event]:
    """Return the fault schedule as events of the whole run, because some faults leave no other event."""
    schedule = options.get("schedule")
    if not isinstance(schedule, list):
        return []
    return [Event(when, FAULT, "", "", " ".join(map(_plain, fault)), 0) for when, *fault in schedule]


def _plain(value: object) -> str:
    return value if isinstance(value, str) else json.dumps(value)


def _time(event: Event) -> int:
    return event.time


def page(result: Result) -> str:
    """Return the HTML page of a run that kept its trace."""
    assert result.trace is not None, "the run was made without a trace"
    kinds: dict[str, int] = {}
    lanes = {name: number for number, name in enumerate(result.lanes)}
    events: list[list[Any]] = [
        [
            event.time,
            kinds.setdefault(event.kind, len(kinds)),
            lanes.get(event.where, -1),
            lanes.get(event.other, -1),
            event.text,
            event.link,
        ]
        for event in merge(fault_events(result.options), result.trace, key=_time)
    ]
    title = f"seed {result.seed}"
    data = {
        "title": f"{title}: {result.events:,} events, {result.operations:,} operations, digest {result.digest:08x}",
        "failure": result.failure,
        "lanes": list(result.lanes),
        "kinds": list(kinds),
        "events": events,
        "options": dict(result.options),
    }
    text = json.dumps(data, separators=(",", ":"), ensure_ascii=True)
    # The data must not be able to close its script element.
    text = text.replace("<", "\\u003c")
    template = resources.files("lab.simulation.engine").joinpath("trace.html").read_text(encoding="utf-8")
    head, _, rest = template.partition("TITLE")
    middle, _, tail = rest.partition("DATA")
    return f"{head}{html.escape(title)}{middle}{text}{tail}"
