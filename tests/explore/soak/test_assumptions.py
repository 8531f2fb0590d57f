"""The search breaks an assumption also in programs that are written differently from the recipes."""

import shutil
from pathlib import Path

import pytest
from tests.explore.support.corpus import copy_of, require_tools
from tests.explore.support.scenarios import explore, findings_of
from tests.support.processes import ROOT

PROGRAMS = Path(__file__).parent / "assumptions"
ANOMALIES = {
    "lock_inside_idempotency_key": "expired_lease",
    "worker_holds_lock": "expired_lease",
    "replica_snapshot": "replica_lag",
    "topic_named_like_table": "reordered_records",
}

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1200)]


def prepared(name: str, folder: Path) -> Path:
    scenario = copy_of(name, folder, PROGRAMS)
    shutil.copy(ROOT / "examples/recipes/_shared.py", scenario.parent)
    require_tools(scenario)
    return scenario


@pytest.mark.parametrize("name", ANOMALIES)
def test_a_bug_is_found(tmp_path: Path, name: str) -> None:
    findings = findings_of(prepared(name, tmp_path), "--jobs=1", FIXED="0")
    assert any(row.startswith(ANOMALIES[name]) for row in findings)


@pytest.mark.parametrize("name", ANOMALIES)
def test_a_fix_assumes_nothing(tmp_path: Path, name: str) -> None:
    status = int(name == "topic_named_like_table")  # Its request can still fail between its two records.
    assert "Assumes" not in explore(prepared(name, tmp_path), status, "--jobs=1", FIXED="1")
