"""Generates the marked sections of the search's reference pages from the docstrings of the attributes that they list.

A test checks that the pages are current. Usage: python -m scripts.search_reference
"""

import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, get_args, get_origin, get_type_hints

from scripts.reference_tables import docstrings, table, with_sections

from quorate.explore.explain.advice import ADVICE
from quorate.explore.explain.causes import Anomaly
from quorate.explore.explain.findings import Verdict
from quorate.explore.judge.tolerances import Tolerance
from quorate.explore.reports import json_report
from quorate.explore.scenario import ScenarioFile

ROOT = Path(__file__).parents[1]
JSON_OBJECTS: dict[type, str] = {
    json_report.JsonReport: "report",
    json_report.JsonFinding: "finding",
    json_report.JsonAssumption: "assumption",
    json_report.JsonDoubt: "doubt",
    json_report.JsonOutcome: "outcome",
    json_report.JsonAction: "action",
    json_report.JsonChange: "change",
    json_report.JsonStep: "step",
    json_report.JsonLocation: "location",
}
"""The name by which the page calls each object of the JSON report."""
_SCALARS = {str: "string", int: "integer", float: "number", bool: "boolean", NoneType: "null"}
_PAGE = re.compile(r"docs/([\w/-]+\.md)(?:#([\w-]+))?")


def _link(page: str, anchor: str | None) -> str:
    """Return a link from a reference page, with the heading as its text. Raises ValueError if there is none."""
    for heading in re.findall(r"(?m)^#+ (.*)", (ROOT / "docs" / page).read_text(encoding="utf-8")):
        if anchor in (None, re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")):
            path = f"../{page}".removeprefix("../reference/")
            return f"[{heading}]({path}#{anchor})" if anchor else f"[{heading}]({path})"
    raise ValueError(f"docs/{page} has no heading for #{anchor}")


def _markdown(text: str) -> str:
    """Return a description in which a list has line breaks, and the path of a page is a link."""
    text = re.sub(r"(?<=[.:]) - ", " <br>• ", text).replace("``", "`")
    return _PAGE.sub(lambda found: _link(found[1], found[2]), text)


def _descriptions(owner: type) -> dict[str, str]:
    return {name: _markdown(text) for name, text in docstrings(owner).items()}


def _type(hint: Any, mapping: str, ending: str = "") -> str:
    """Return the name of a type. ``mapping`` is what the format calls one."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is UnionType:
        return " or ".join(_type(argument, mapping) for argument in arguments)
    if origin:
        return mapping if issubclass(origin, Mapping) else f"list of {_type(arguments[0], mapping, ending='s')}"
    if hint in JSON_OBJECTS:
        return f"[{JSON_OBJECTS[hint]}{ending}](#the-{JSON_OBJECTS[hint]})"
    return _SCALARS[hint] + ending


def _fields(owner: type, mapping: str) -> list[tuple[str, str, str]]:
    """Return a row for each key of a ``TypedDict``. Raises KeyError if one has no docstring."""
    descriptions = _descriptions(owner)
    return [(f"`{name}`", _type(hint, mapping), descriptions[name]) for name, hint in get_type_hints(owner).items()]


def _json_objects() -> Iterator[str]:
    for owner, name in JSON_OBJECTS.items():
        yield from ("", f"### The {name}", "", _markdown(owner.__doc__ or ""))
        yield from table(("Field", "Type", "Meaning"), _fields(owner, "object"))


def _verdicts() -> Iterator[str]:
    descriptions = _descriptions(Verdict)
    rows = [(f"`{verdict.name.lower()}`", verdict.value, descriptions[verdict.name]) for verdict in Verdict]
    return table(("In JSON", "In the text report", "Meaning"), rows)


def _anomalies(*, with_assumption: bool) -> Iterator[str]:
    descriptions, rows = _descriptions(Anomaly), []
    for anomaly in Anomaly:
        advice = ADVICE[anomaly]
        if bool(advice.assumption) == with_assumption:
            meaning = advice.assumption.format(subject="…", seconds="…") or descriptions[anomaly.name]
            recipes = [_link("fix/recipes.md", name) for name in (advice.recipe, advice.request_recipe) if name]
            rows.append((f"`{anomaly.name.lower()}`", anomaly.value, meaning, ", ".join(recipes)))
    return table(("In JSON", "Title", "Assumption" if with_assumption else "What has happened", "Recipe"), rows)


def _tolerances(*, are_proven: bool) -> Iterator[str]:
    descriptions = _descriptions(Tolerance)
    chosen = [tolerance for tolerance in Tolerance if tolerance.is_proven == are_proven]
    rows = [(f"`{tolerance.name.lower()}`", descriptions[tolerance.name], tolerance.reason) for tolerance in chosen]
    return table(("Name", "Difference", "In the report"), rows)


def pages() -> dict[Path, str]:
    """Return the text of each page, with current generated sections. Raises ValueError if a marker is missing."""
    keys = sorted(_fields(ScenarioFile, "table"), key=lambda row: row[0].strip("`"))
    sections = {
        "scenario": {"keys": table(("Key", "Type", "Meaning"), keys)},
        "reports": {
            "fields": _json_objects(),
            "verdicts": _verdicts(),
            "anomalies": _anomalies(with_assumption=False),
            "assumptions": _anomalies(with_assumption=True),
        },
        "tolerances": {"proven": _tolerances(are_proven=True), "guesses": _tolerances(are_proven=False)},
    }
    texts = {}
    for page, parts in sections.items():
        path = ROOT / f"docs/reference/{page}.md"
        texts[path] = with_sections(path, "scripts/search_reference.py", parts)
    return texts


if __name__ == "__main__":
    for path, text in pages().items():
        path.write_text(text, encoding="utf-8")
