"""The demos' checks, and their Chinese texts."""

import ast
import tomllib
from pathlib import Path
from string import Formatter

import pytest

from quorate import demos
from quorate.cli.commands import demo as command
from quorate.common.text_table import table
from quorate.demos import narration
from quorate.demos.narration import CheckFailedError, Demo

pytestmark = pytest.mark.slow

FOLDER = Path(demos.__file__).parent
CHINESE = tomllib.loads((FOLDER / "zh.toml").read_text(encoding="utf-8"))
TEXT_POSITIONS = (
    dict.fromkeys(("part", "say", "Mechanism", "Rule", "phrase", "begin"), 0)
    | {"message": 2}
    | dict.fromkeys(("event", "fault", "anomaly", "state", "check", "wait_for", "translate"), 1)
)
"""The argument of each function that is a template."""
TEXT_KEYWORDS = ("title", "task", "hint", "insight", "guarantee", "first_move", "note")
TREES = [
    ast.parse(path.read_text(encoding="utf-8")) for path in (*sorted(FOLDER.rglob("*.py")), Path(command.__file__))
]


def strings(node: ast.AST) -> set[str]:
    return {each.value for each in ast.walk(node) if isinstance(each, ast.Constant) and isinstance(each.value, str)}


def test_every_template_has_a_translation_and_none_is_unused() -> None:
    templates: set[str] = set()
    for node in (node for tree in TREES for node in ast.walk(tree)):
        if isinstance(node, ast.Call):
            position = TEXT_POSITIONS.get(ast.unparse(node.func).rpartition(".")[2], len(node.args))
            templates.update(*map(strings, node.args[position : position + 1]))
        elif isinstance(node, ast.keyword) and node.arg in TEXT_KEYWORDS:
            templates |= strings(node.value)
        elif isinstance(node, ast.Assign) and (name := ast.unparse(node.targets[0])):
            if name == "text" and isinstance(node.value, ast.Constant):
                templates |= strings(node.value)
            elif name.endswith(", text)") and isinstance(node.value, ast.Tuple):
                templates |= strings(node.value.elts[-1])
            elif name.isupper() and name != "DATA_CENTER" and isinstance(node.value, ast.Dict):
                templates.update(*map(strings, node.value.values))
    assert templates - set(CHINESE) == set()
    assert set(CHINESE).difference(*map(strings, TREES)) == set()


def test_a_translation_has_the_fields_of_its_template() -> None:
    def fields(template: str) -> set[tuple[str, str | None]]:
        return {(name, spec) for _, name, spec, _ in Formatter().parse(template) if name}

    assert [english for english, chinese in CHINESE.items() if fields(english) != fields(chinese)] == []


@pytest.mark.parametrize(
    ("module", "terms"),
    [
        ("two_phase_commit", "PREPARE COMMIT ROLLBACK"),
        ("optimistic_locking", "version"),
        ("paxos", "Prepare Accept ballot chosen"),
        ("zab", "zxid epoch"),
        ("kafka_replication", "acks Fetch ISR watermark min.insync.replicas"),
        ("redis_sentinel", "WAIT epoch slave min-replicas-to-write strict"),
        ("service_registry", "znode ephemeral watcher"),
        ("outbox", "outbox inbox relay offset"),
    ],
)
def test_a_demo_explains_its_terms(module: str, terms: str) -> None:
    calls = (node for node in ast.walk(ast.parse((FOLDER / f"{module}.py").read_text())) if isinstance(node, ast.Call))
    said = " ".join(ast.unparse(call.args[0]) for call in calls if ast.unparse(call.func) == "demo.say")
    assert [term for term in terms.split() if term not in said] == []


def test_a_point_that_is_not_shown_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(narration, "TIMEOUT", 0)
    demo = Demo("0")
    for report in (demo.check, demo.state, demo.anomaly):
        with pytest.raises(CheckFailedError, match="does not hold: 3 present"):
            report(False, "{count} present", count=3)
    with pytest.raises(CheckFailedError, match="timed out while waiting for the leader"):
        demo.wait_for(lambda: None, "the leader")


def test_a_table_aligns_chinese_text() -> None:
    assert table([["演示", "a"], ["2pc", "b"]]) == "演示  A\n2pc   b\n"
