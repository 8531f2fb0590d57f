"""The choice of the language, and that ``zh.toml`` has exactly the texts that the console shows."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from jinja2 import Environment, nodes

from quorate import console, faults
from quorate.cluster import verdict
from quorate.cluster.services import SERVICES
from quorate.console.language import chinese, language_of
from quorate.console.rendering import _TONES
from quorate.console.router import _SECTIONS
from quorate.faults import protocols

PACKAGE = Path(console.__file__).parent
MODULES = [*PACKAGE.rglob("*.py"), PACKAGE.parent / "node/consul/local_catalog.py"]
TEMPLATES = sorted(PACKAGE.glob("templates/*.html"))
NAMES = {"", "Quorate", "Kafka", "ZooKeeper", "Consul", "Eureka", "ACL", "ID", "PID", "UTC", "zxid", "EN", "English"}
"""The words that are the same in both languages."""
IN_VARIABLES = {
    *("text", "binary", "empty", "value", "headers", "settings"),
    *("kill", "start", "pause", "resume", "heal"),
    *("writer", "writing", "stopping", "stopped", "write", "read-back", "deletion", "run"),
    *("undecided, its time is up", "undecided, in its time", "to be committed", "to be rolled back"),
    *("of another decision log, or a newer copy", "not confirmed everywhere"),
    *(verdict.NOT_SERVING, verdict.UNREACHABLE, verdict.DISAGREES),
}
"""The formats, inputs, faults and states that reach ``_`` in a variable, and are in no table."""
TEXT_ARGUMENT = {"_": 0, "translatable": 0, "counted": 2, "badge": 0, "table": 0}
"""The position of the argument that each function or macro translates."""


def in_python(path: Path) -> Iterator[str]:
    for call in ast.walk(ast.parse(path.read_text())):
        if isinstance(call, ast.Call) and isinstance(call.func, ast.Name) and call.func.id in TEXT_ARGUMENT:
            text = call.args[TEXT_ARGUMENT[call.func.id]]
            assert not isinstance(text, ast.JoinedStr), f"{path}:{call.lineno} formats a text before translating it"
            if isinstance(text, ast.Constant):
                yield str(text.value)


def literals(node: nodes.Node | None) -> list[str]:
    if isinstance(node, nodes.CondExpr):
        return literals(node.expr1) + literals(node.expr2)
    if isinstance(node, nodes.List):
        return [heading.strip("#?") for item in node.items for heading in literals(item)]
    return [node.value] if isinstance(node, nodes.Const) else []


def in_template(path: Path) -> Iterator[str]:
    for call in Environment().parse(path.read_text()).find_all(nodes.Call):
        name = getattr(call.node, "name", "") or getattr(call.node, "attr", "")
        if name in TEXT_ARGUMENT and call.args:
            context = "".join(f"{literals(one.value)[0]}: " for one in call.kwargs if one.key == "context")
            yield from (context + text for text in literals(call.args[TEXT_ARGUMENT[name]]))


def in_tables() -> Iterator[str]:
    yield from filter(str.islower, _TONES)
    for section in _SECTIONS:
        yield from (section.heading, section.title)
    for service in SERVICES.values():
        yield from (*service.columns, f"lag ({service.measure.unit})")
    for name in faults.SERVICES:
        yield from map(str.capitalize, protocols.load(name).selectors)


def test_no_translation_is_missing_or_unused() -> None:
    used = IN_VARIABLES.union(in_tables(), *map(in_python, MODULES), *map(in_template, TEMPLATES))
    missing, unused = used - NAMES - set(chinese()), set(chinese()) - used
    assert not missing | unused, f"missing: {sorted(missing)}, unused: {sorted(unused)}"


def test_a_translation_has_the_fields_of_its_text() -> None:
    field = re.compile(r"\{.*?\}")
    for english, translated in chinese().items():
        assert set(field.findall(english)) == set(field.findall(translated)), english


def test_no_template_has_unmarked_text() -> None:
    for path in TEMPLATES:
        html = re.sub(r"\{\{.*?\}\}|\{%.*?%\}|\{#.*?#\}|<code>.*?</code>", " ", path.read_text(), flags=re.DOTALL)
        labels = re.findall(r'\b(?:aria-label|title|placeholder|alt)="([^"]*)"', html)
        words = re.findall("[A-Za-z]+", " ".join([re.sub("<[^>]*>", " ", html), *labels]))
        assert not set(words) - NAMES, path.name


def test_the_style_sheet_has_no_text() -> None:
    assert not re.findall(r'content: "\w.*', (PACKAGE / "static/console.css").read_text())


@pytest.mark.parametrize(
    ("accepted", "cookie", "expected"),
    [
        ("", "", "en"),
        ("zh-CN,zh;q=0.9,en;q=0.8", "", "zh"),
        ("en-US,en;q=0.9,zh;q=0.8", "", "en"),
        ("de, en; q=0.2, ZH-Hant-TW; q=0.5", "", "zh"),
        ("zh;q=0, zh;q=x, zha", "", "en"),
        ("zh", "a=b; quorate-language=en", "en"),
        ("en", "quorate-language=zh; a=b", "zh"),
        ("zh", "quorate-language=fr", "zh"),
    ],
)
def test_the_switch_comes_before_the_browsers_preference(accepted: str, cookie: str, expected: str) -> None:
    assert language_of({"accept-language": accepted, "cookie": cookie}) == expected
