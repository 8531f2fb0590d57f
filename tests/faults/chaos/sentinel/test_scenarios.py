"""No write is lost that was promised to stay: real Redis under our sentinels, through crashes and cuts.

``make test`` runs each case once with ``consistency strict`` and WAIT 1, and a planned switchover with plain writes. ``make soak`` runs all cases for all kinds of sentinels, the original
too, and reports what each lost; ``python -m benchmarks.sentinel losses`` makes the table of docs/benchmarks/sentinel.md from the same cases.
"""

from pathlib import Path

import pytest
from tests.faults.chaos.sentinel.scenarios import CASES, KINDS, SENTINELS, SERVERS, STRICT, Result, run
from tests.support.namespaces import network_or_skip
from tests.support.redis import OURS, REDIS, VALKEY, why_no

LOSES_NOTHING = ("one sentinel isolated", "planned switchover")
"""Cases in which ours loses no write at all, whether clients use WAIT or not."""
NO_FAILOVER = ("one sentinel isolated", "replica returns to an isolated master")


def one(case: str, kind: str, wait: int, folder: Path, report: list[str]) -> Result:
    if reason := why_no(REDIS) or (why_no(VALKEY) if kind == VALKEY else ""):
        pytest.skip(reason)
    with network_or_skip(SERVERS + SENTINELS) as network:
        result = run(case, kind, wait, folder / "fleet", network)
    report.append(str(result))
    return result


@pytest.mark.parametrize("case", CASES)
def test_strict_keeps_what_wait_promised(case: str, tmp_path: Path, report: list[str]) -> None:
    result = one(case, STRICT, 1, tmp_path, report)
    assert result.acknowledged
    assert result.lost == 0, result
    assert result.masters == (0 if case in NO_FAILOVER else 1), result


def test_a_planned_switchover_loses_nothing(tmp_path: Path, report: list[str]) -> None:
    """Without any setting, and without WAIT."""
    result = one("planned switchover", OURS, 0, tmp_path, report)
    assert result.acknowledged
    assert result.lost == 0, result


@pytest.mark.soak
@pytest.mark.parametrize("wait", [0, 1])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("case", CASES)
def test_all(case: str, kind: str, wait: int, tmp_path: Path, report: list[str]) -> None:
    result = one(case, kind, wait, tmp_path, report)
    assert result.acknowledged
    if (kind == STRICT and wait) or (kind in (STRICT, OURS) and case in LOSES_NOTHING):
        assert result.lost == 0, result
