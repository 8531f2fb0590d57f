"""The report for code scanning services, in SARIF 2.1.0. GitHub annotates pull requests with it."""

import json
from pathlib import Path
from typing import Final
from urllib.parse import quote

from quorate import __version__
from quorate.explore.application.sqlite_files import project_root
from quorate.explore.common.language import tr
from quorate.explore.explain.advice import ADVICE, assumption_of, fix_for, recipe_for
from quorate.explore.explain.findings import Doubt, Finding, Result, Severity
from quorate.explore.judge.tolerances import Tolerance
from quorate.explore.reports import recipes, text

_SCHEMA: Final = "https://json.schemastore.org/sarif-2.1.0.json"


def render(result: Result) -> str:
    scenario = Path(result.name).resolve()
    scenario_path = scenario.relative_to(project_root(scenario.parent)).as_posix()
    anomalies = dict.fromkeys(found.outcome.cause.anomaly for found in result.findings)
    rules = [_rule(each.name.lower(), tr(each.value), tr(ADVICE[each].general)) for each in anomalies]
    guesses = dict.fromkeys(doubt.tolerance for doubt in result.doubts)
    advice = tr("Decide whether the difference is harmless. If it is, copy the line for accept into the scenario.")
    rules += [_rule(_rule_of(guess), tr(guess.reason), advice) for guess in guesses]
    doubts = [_doubt(number, doubt, scenario_path) for number, doubt in enumerate(result.doubts, 1)]
    notice = {
        "level": "note" if result.is_complete and not doubts else "warning",
        "message": _message(text.summary(result)),
    }
    run = {
        "tool": {"driver": {"name": "quorate explore", "version": __version__, "rules": rules}},
        "invocations": [{"executionSuccessful": not result.error, "toolExecutionNotifications": [notice]}],
        "results": [_result(found, scenario_path) for found in result.findings] + doubts,
    }
    return json.dumps({"$schema": _SCHEMA, "version": "2.1.0", "runs": [run]}, indent=2) + "\n"


def _rule(name: str, title: str, advice: str) -> dict[str, object]:
    """Describe a rule, with all the texts that GitHub requires ("SARIF support for code scanning")."""
    return {
        "id": name,
        "shortDescription": {"text": title},
        "fullDescription": {"text": title},
        "help": {"text": advice},
    }


def _result(found: Finding, scenario_path: str) -> dict[str, object]:
    """Describe a finding. SARIF requires a location, so one without a source line points to the scenario."""
    outcome, blamed = found.outcome, text.blamed_frame(found.outcome)
    marks = text.marks(outcome)
    data = text.difference_lines(outcome.difference) if outcome.difference else [outcome.failure]
    steps = [f"{mark.number}. {mark.sentence} {mark.statement}" for mark in marks]
    assumed = [f"{tr('Assumes')}: {assumption_of(outcome)}"] if outcome.assumption else []
    advice = [fix_for(outcome), recipes.command(recipe_for(outcome)), outcome.replay]
    return {
        "ruleId": outcome.cause.anomaly.name.lower(),
        "level": "error" if outcome.severity is Severity.DATA_LOSS else "warning",
        "message": _message("\n".join([text.title(found), *assumed, *data, *steps, *filter(None, advice)])),
        "locations": [_location(blamed.path, blamed.line) if blamed else _location(scenario_path, 1)],
        "relatedLocations": [
            {"id": mark.number, "message": _message(mark.sentence), **_location(frame.path, frame.line)}
            for mark in marks
            for frame in mark.frames[:1]
        ],
        "partialFingerprints": {
            "quorateCause/v1": outcome.cause.id,
            "quorateDamage/v1": ", ".join(sorted(outcome.damaged)) or "responses",
        },
    }


def _doubt(number: int, doubt: Doubt, scenario_path: str) -> dict[str, object]:
    return {
        "ruleId": _rule_of(doubt.tolerance),
        "level": "note",
        "message": _message(text.doubt(number, doubt)),
        "locations": [_location(scenario_path, 1)],
        "partialFingerprints": {"quorateDoubt/v1": text.doubt_accept_lines(doubt)[0]},
    }


def _rule_of(guess: Tolerance) -> str:
    return f"doubt/{guess.name.lower()}"


def _location(path: str, line: int) -> dict[str, object]:
    uri = quote(path, errors="surrogateescape")
    return {"physicalLocation": {"artifactLocation": {"uri": uri}, "region": {"startLine": line}}}


def _message(content: str) -> dict[str, str]:
    return {"text": content.replace("[", r"\[").replace("]", r"\]")}  # Brackets would begin a link (section 3.11.6).
