"""The report for a browser: one file without scripts or links to other files, with a diagram for each finding."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from jinja2 import Environment, PackageLoader, StrictUndefined

from quorate.explore.reports import text
from quorate.explore.verdict.advice import diagnose
from quorate.explore.verdict.findings import Event, Result

_STEPS_AROUND_FAULT: Final = 25
_LANE_WIDTH: Final = 110
_CHARACTER_WIDTH: Final = 8


class _Diagram(NamedTuple):
    """A sequence diagram. Each step is a row of a table, so a long statement wraps beside its arrow."""

    lanes: dict[str, int]
    """The horizontal position of each participant, in pixels."""
    width: int
    events: Sequence[Event]


def render(results: Sequence[Result]) -> str:
    environment = Environment(
        loader=PackageLoader("quorate.explore", "reports"),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    template = environment.get_template("report.html")
    page = template.render(results=results, text=text, diagnose=diagnose, diagram_of=_diagram)
    return page.encode(errors="backslashreplace").decode()  # The name of a binary key may have surrogates.


def _diagram(events: Sequence[Event]) -> _Diagram:
    shown = text.excerpt(events, _STEPS_AROUND_FAULT)
    # Actions come first, then the processes that send requests, and then the services.
    clients = [event.sender for event in shown if event.receiver]
    actions = [event.sender for event in shown if event.sender not in clients]
    services = [event.receiver for event in shown]
    lanes = {}
    width = 0
    for name in dict.fromkeys(filter(None, actions + clients + services)):
        lane_width = max(_LANE_WIDTH, _CHARACTER_WIDTH * (len(name) + 2))
        lanes[name] = width + lane_width // 2
        width += lane_width
    return _Diagram(lanes, width, shown)
