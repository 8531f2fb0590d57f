"""The search's reference pages are current, and describe everything that the code reads or writes."""

import ast
import inspect

from scripts import search_reference

from quorate.explore import scenario
from quorate.explore.common.data import ChangeKind, EntryKind
from quorate.explore.explain.findings import Severity
from quorate.explore.reports import json_report
from quorate.explore.services import SERVICES

PAGES = search_reference.ROOT / "docs/reference"


def undescribed(names: list[str], page: str) -> list[str]:
    text = (PAGES / page).read_text(encoding="utf-8")
    return [name for name in names if f"`{name}`" not in text]


def test_the_pages_are_current() -> None:
    for path, text in search_reference.pages().items():
        committed = path.read_text(encoding="utf-8")
        assert committed.splitlines() == text.splitlines(), "run python -m scripts.search_reference"


def test_each_key_that_is_read_from_a_scenario_is_described() -> None:
    """The loader refuses a top-level key that ``ScenarioFile`` lacks. This also finds the keys inside its tables."""
    readers, keys = {"get", *vars(scenario._Table)}, []
    for node in ast.walk(ast.parse(inspect.getsource(scenario))):
        match node:
            case ast.Call(ast.Attribute(attr="allow_only"), [ast.Tuple() as names]):
                keys += ast.literal_eval(names)
            case ast.Call(ast.Attribute(attr=method), [ast.Constant(str(key)), *_]) if method in readers:
                keys.append(key)
    assert {"timeout", "command", "fake"} <= set(keys)
    assert undescribed([*keys, *SERVICES], "scenario.md") == []


def test_each_object_that_the_json_report_writes_has_a_table() -> None:
    literals = [node for node in ast.walk(ast.parse(inspect.getsource(json_report))) if isinstance(node, ast.Dict)]
    written = [[ast.literal_eval(key) for key in literal.keys if key] for literal in literals]
    assert sorted(written) == sorted(list(owner.__annotations__) for owner in search_reference.JSON_OBJECTS)


def test_the_values_of_the_json_report_are_named() -> None:
    names = [member.name.lower() for kind in (Severity, ChangeKind, EntryKind) for member in kind]
    assert undescribed(names, "reports.md") == []
