"""The verdict on a run of pytest, from the reports that ``pytest_run`` writes into a folder."""

import json
from pathlib import Path
from typing import Any

from quorate.explore.subject import Ending


def environment(folder: str) -> dict[str, str]:
    """Return the variables that make each pytest process of a command report into ``folder``, which must be empty."""
    # A pytest process that inherits a current test was started by a test, and does not report.
    return {"QUORATE_EXPLORE_REPORTS": folder, "PYTEST_CURRENT_TEST": ""}


def reports(folder: str) -> list[dict[str, Any]]:
    """Return all reports. A process that was killed may have left an incomplete line."""
    texts = [path.read_text("utf-8") for path in sorted(Path(folder).glob("*.jsonl"))]
    return [json.loads(line) for text in texts for line in text.split("\n")[:-1]]


def read(folder: str) -> tuple[Ending, str] | None:
    """Return the outcome and the description of the first failure, or None if pytest has reported none.

    A later assertion proves nothing, because the first failure may have left the data incomplete.
    """
    first = min((one for one in reports(folder) if "outcome" in one), key=lambda one: one["time"], default=None)
    return (Ending[first["outcome"]], first["failure"]) if first else None
