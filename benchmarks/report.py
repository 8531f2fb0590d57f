"""Shared reporting: describes the machine, and writes tables and plots to docs/reference/results.md."""

import argparse
import os
import platform
import statistics
import time
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NamedTuple

DOCS = Path(__file__).resolve().parents[1] / "docs"
RESULTS = DOCS / "reference/results.md"
SVG_STYLE = {"svg.fonttype": "none", "svg.hashsalt": "quorate", "font.size": 8}
"""Matplotlib settings that keep text as text and make the file reproducible."""
SVG_METADATA = {"Date": None, "Creator": None}
_COLUMNS = 3
_MARKERS = "os^Dv"


class Point(NamedTuple):
    """One measurement. A line connects the medians of the points that have the same ``x``."""

    panel: str
    line: str
    x: int
    y: float


class Plot(NamedTuple):
    """The points of a plot, and its axis labels ``x`` and ``y`` with their units."""

    x: str
    y: str
    points: Sequence[Point]


def machine(*programs: str) -> str:
    """Describe the date, the machine and its load, without a final period. Call this before measuring.

    Args:
        programs: The names and versions of the other programs under test.
    """
    cpuinfo = Path("/proc/cpuinfo").read_text().splitlines()
    model = next((line.partition(": ")[2].strip() for line in cpuinfo if "model name" in line), "unknown")
    parts = [f"{os.cpu_count()} cores ({model})", f"Linux {platform.release()}", f"Python {platform.python_version()}"]
    load = f"load average {os.getloadavg()[0]:.1f} when the run began"
    return f"Measured on {time.strftime('%Y-%m-%d')}; {', '.join([*parts, *programs])}; {load}"


def parse(parser: argparse.ArgumentParser, *, plots: bool = True) -> argparse.Namespace:
    """Add ``--write`` and parse the command line. Fail before measuring if ``plots`` could not be drawn."""
    parser.add_argument("--write", action="store_true", help="write the results to docs/reference/results.md")
    arguments = parser.parse_args()
    if plots and arguments.write and find_spec("matplotlib") is None:
        parser.error("--write needs matplotlib for its plots: run `make bench-deps`")
    return arguments


def write(section: str, text: str, plot: Plot | None = None) -> None:
    """Replace the text between the markers of a section, and redraw its plot.

    Raises:
        ValueError: The page of results lacks the markers.
    """
    if plot is not None and plot.points:
        image = f"images/benchmark-{section.replace(' ', '-')}.svg"
        _draw(plot, DOCS / image)
        text = f"![{plot.y} over {plot.x}](../{image})\n\n{text}"
    replace_section(RESULTS, section, text)


def replace_section(page: Path, section: str, text: str) -> None:
    """Replace the text between the markers of a section. Raise ValueError if the page does not contain them."""
    start, end = f"<!-- {section}: begin -->", f"<!-- {section}: end -->"
    before, _, rest = page.read_text().partition(start)
    _, found, after = rest.partition(end)
    if not found:
        raise ValueError(f"{page}: expected the markers {start} and {end}")
    page.write_text(f"{before}{start}\n{text}\n{end}{after}")


def _draw(plot: Plot, path: Path) -> None:
    from matplotlib import rc_context
    from matplotlib.figure import Figure

    panels = list(dict.fromkeys(point.panel for point in plot.points))
    lines = list(dict.fromkeys(point.line for point in plot.points))
    rows = -(-len(panels) // _COLUMNS)
    columns = -(-len(panels) // rows)
    with rc_context(SVG_STYLE):
        figure = Figure(figsize=(1 + 3 * columns, 0.8 + 2.2 * rows), layout="constrained")
        drawn: dict[str, Any] = {}
        for number, panel in enumerate(panels, 1):
            axes = figure.add_subplot(rows, columns, number, title=panel, xscale="log")
            drawn |= _panel(axes, lines, [point for point in plot.points if point.panel == panel])
        figure.supxlabel(plot.x)
        figure.supylabel(plot.y)
        figure.legend(list(drawn.values()), list(drawn), loc="outside upper center", ncols=len(drawn), frameon=False)
        figure.savefig(path, metadata=SVG_METADATA)


def _panel(axes: Any, lines: list[str], points: list[Point]) -> dict[str, Any]:
    """Draw the medians as lines and the range of the rounds as bands. Return the lines by name."""
    drawn = {}
    for number, line in enumerate(lines):
        xs = sorted({point.x for point in points if point.line == line})
        rounds = [[point.y for point in points if (point.line, point.x) == (line, x)] for x in xs]
        if xs:
            colour, marker = f"C{number}", _MARKERS[number % len(_MARKERS)]
            (drawn[line],) = axes.plot(xs, list(map(statistics.median, rounds)), color=colour, marker=marker, ms=4)
            axes.fill_between(xs, list(map(min, rounds)), list(map(max, rounds)), color=colour, alpha=0.15, lw=0)
    ticks = sorted({point.x for point in points})
    axes.set_xticks(ticks, [f"{x:,}" for x in ticks])
    axes.minorticks_off()
    axes.set_ylim(bottom=0)
    axes.yaxis.set_major_formatter("{x:,.10g}")
    axes.grid(alpha=0.3)
    return drawn
