"""Each text of the reports has a Chinese translation with the same placeholders."""

import ast
import re
from collections.abc import Iterator
from contextvars import Context
from string import Formatter

from tests.support.processes import ROOT

from quorate.common.text_table import display_width
from quorate.explore.application.events import Role
from quorate.explore.application.executables import FIXED_CLOCK
from quorate.explore.application.traffic import PAUSE, PAUSE_COMMIT
from quorate.explore.application.workload import Later, Point, Step
from quorate.explore.common.data import ChangeKind, EntryKind
from quorate.explore.common.footprints import Footprint
from quorate.explore.common.language import LANGUAGE, chinese
from quorate.explore.explain.advice import ADVICE
from quorate.explore.explain.causes import Anomaly
from quorate.explore.explain.findings import Severity, Verdict
from quorate.explore.judge.tolerances import Tolerance
from quorate.explore.plan import order
from quorate.explore.reports.layout import wrapped
from quorate.explore.run.experiment import Experiment, ExperimentKind
from quorate.runtime.process.faketime import MISSING

PACKAGE = ROOT / "src/quorate/explore"


def kinds() -> list[ExperimentKind]:
    modules = vars(order.kinds).values()  # type: ignore[attr-defined]
    values = [value for module in modules for value in getattr(module, "__dict__", {}).values()]
    return [value for value in values if isinstance(value, ExperimentKind)]


def templates() -> Iterator[str]:
    for path in sorted(PACKAGE.rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            match node:
                case ast.Call(func=ast.Name("tr"), args=[ast.Constant(str(text))]):
                    yield text
    yield from (
        text for _, text in re.findall(r"""\btr\((["'])(.+?)\1""", (PACKAGE / "reports/report.html").read_text())
    )
    yield from (member.value for enum in (Anomaly, Role, Verdict, ChangeKind, EntryKind) for member in enum)
    yield from (tolerance.reason for tolerance in Tolerance)
    yield from (severity.label for severity in Severity)
    yield from (text for advice in ADVICE.values() for text in (advice.general, *advice.idioms.values()) if text)
    yield from (advice.assumption for advice in ADVICE.values() if advice.assumption)
    yield from (text for kind in kinds() for text in (kind.label, kind.injection.label))
    yield from (noun + plural for noun in ("finding", "race", "fault", "experiment", "doubt") for plural in ("", "s"))
    yield from (FIXED_CLOCK, MISSING, PAUSE.label, PAUSE_COMMIT.label, "response paused", "resumed")


def test_the_translations_are_complete_and_have_the_same_placeholders() -> None:
    assert chinese().keys() == set(templates())
    for texts in chinese().items():
        english, translated = ({field[1:] for field in Formatter().parse(text) if field[1]} for text in texts)
        assert english == translated, texts


def test_the_id_of_an_experiment_does_not_depend_on_the_language() -> None:
    experiment = Experiment(("go", Later(7200)), kinds()[0], Step(Point("web", "redis", "SET", "a"), 1, Footprint()))
    context = Context()
    context.run(LANGUAGE.set, "zh")
    assert context.run(str, experiment.schedule[1]) == "2 小时后"
    assert context.run(lambda: experiment.id) == experiment.id


def test_chinese_is_wrapped_by_its_width_and_no_line_begins_with_punctuation() -> None:
    lines = wrapped("先锁住这一行，再用 select_for_update() 读取它。" * 9, 30).splitlines()
    assert max(map(display_width, lines)) <= 30
    assert not any(line[0] in " ，。" for line in lines)
