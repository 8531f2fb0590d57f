"""Saves a finding as regression tests, which are small files that a project commits: one for each set of routes.

A fix changes statements, and often the schema or the requests too. So a file holds no experiment and no recording,
only the routes that the test searches again.
"""

import os
import re
from pathlib import Path
from typing import Final, NamedTuple

import tomli_w

from quorate import formats
from quorate.common import toml, user_files
from quorate.errors import UsageError
from quorate.explore.explain.findings import Result
from quorate.explore.plan.selection import Focus
from quorate.explore.reports import earlier
from quorate.explore.requests import archive

_FOLDER: Final = "explore-tests"
_SUFFIX: Final = ".finding.toml"
_HEADER: Final = "# A regression test. Run it with pytest, or with: quorate explore --test FILE\n"
_NAME_MAX: Final = 80


class KeptFinding(NamedTuple):
    """The contents of a test's file."""

    scenario: Path
    focus: Focus
    first: earlier.EarlierFinding
    """The finding, whose experiment is tried first."""

    def is_fixed_in(self, result: Result) -> bool:
        """Return whether a result has only bugs that the original search reported separately."""
        return all(self.first.is_other_bug(outcome) for finding in result.findings for outcome in finding.outcomes)


def write(scenario: Path, number: int) -> list[Path]:
    """Save a finding of the scenario's latest search, and return the files. Raises UsageError."""
    findings = [finding for finding in earlier.read(archive.findings_path(scenario)) if finding.number]
    parts = [finding for finding in findings if finding.number == number]
    if not parts:
        count = len({finding.number for finding in findings})
        raise UsageError(f"--keep {number}: the latest whole search of {scenario} has left {count} findings")
    return [_write(scenario, part) for part in parts]


def _write(scenario: Path, finding: earlier.EarlierFinding) -> Path:
    folder = scenario.parent / _FOLDER
    document = {
        "version": 1,
        "scenario": f"../{scenario.name}",
        "title": finding.title,
        "routes": list(finding.routes),
        "race": finding.is_race,
        "timer": finding.is_timer,
        **({"worker": finding.worker} if finding.worker else {}),
        "needs": list(finding.needs),
        "experiment": finding.id,
        "own_data": list(finding.own_data),
        "other_anomalies": list(finding.other_anomalies),
        "other_data": list(finding.other_data),
    }
    content = _HEADER + tomli_w.dumps(document)
    words = re.findall(r"[^\W_]+", " ".join([finding.anomaly, *dict.fromkeys(finding.routes)]).lower())
    path = folder / f"{'_'.join(words)[:_NAME_MAX]}_{finding.id[-4:]}{_SUFFIX}"
    try:
        folder.mkdir(exist_ok=True)
        if not path.exists() or path.read_bytes() != content.encode():
            with path.open("x", encoding="utf-8") as file:
                file.write(content)
    except OSError as error:
        raise UsageError(f"--keep {finding.number}: {path}: {error.strerror}") from None
    return path


def read(path: Path) -> KeptFinding:
    """Return the test in a file. Raises UsageError."""
    values = user_files.read_toml(str(path))
    formats.check_object(str(path), values)
    table = toml.Table(values, "", str(path))
    table.number("version", 1, 1)
    first = earlier.EarlierFinding(
        table.text("experiment"),
        table.text("title"),
        sorted(table.texts("routes", [])),
        table.boolean("race", False),
        table.boolean("timer", False),
        worker=table.text("worker") if table.has("worker") else "",
        needs=table.texts("needs", []),
        other_anomalies=table.texts("other_anomalies", []),
        other_data=table.texts("other_data", []),
        own_data=table.texts("own_data", []),
    )
    scenario = Path(os.path.normpath(path.parent / table.text("scenario")))
    table.reject_unknown_keys()
    if not first.routes:
        raise UsageError(f"{path}: routes is empty, expected the routes or actions to search")
    is_pair = first.case_id.count("-") == 2
    focus = Focus(frozenset(first.routes), first.is_race, first.is_timer, is_pair, first.worker, first.needs)
    return KeptFinding(scenario, focus, first)
