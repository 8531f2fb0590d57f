"""Real Redis servers under Quorate's sentinels lose no guaranteed write in crashes and partitions.

CI runs the scenarios of ``IN_CI`` with ``consistency strict`` and WAIT 1, and a planned switchover with plain writes.
``make soak`` runs all scenarios for all servers and kinds of sentinel, including the original, and reports the losses.
``python -m benchmarks.sentinel losses`` builds the table in docs/reference/results.md from the same
scenarios.
"""

from pathlib import Path

import pytest
from tests.servers.faults.chaos.sentinel.scenarios import CASES, KINDS, Result, processes, run
from tests.support.namespaces import network_or_skip
from tests.support.redis import OURS, REDIS, REDIS_8, STRICT, VALKEY, why_no

LOSES_NOTHING = ("one sentinel isolated", "planned switchover")
"""The scenarios in which Quorate loses no write, with or without WAIT."""
NO_FAILOVER = "one sentinel isolated"
IN_CI = {
    "master isolated": REDIS,
    "master stopped": REDIS_8,
    "master restarts empty at once": VALKEY,
}
"""A partition, a pause and a crash with a restart, each with the servers that it runs on."""


def run_scenario(case: str, kind: str, wait: int, folder: Path, report: list[str], servers: str = REDIS) -> Result:
    if reason := why_no(servers) or (why_no(VALKEY) if kind == VALKEY else ""):
        pytest.skip(reason)
    with network_or_skip(processes(case)) as network:
        result = run(case, kind, wait, folder / "fleet", network, servers)
    report.append(str(result))
    return result


@pytest.mark.parametrize(
    ("case", "servers"),
    [
        pytest.param(case, servers, marks=() if IN_CI.get(case) == servers else pytest.mark.soak)
        for servers in (REDIS, REDIS_8, VALKEY)
        for case in CASES
    ],
)
def test_strict_mode_keeps_writes_confirmed_by_wait(case: str, servers: str, tmp_path: Path, report: list[str]) -> None:
    result = run_scenario(case, STRICT, 1, tmp_path, report, servers)
    assert result.acknowledged
    assert result.lost == 0, result
    assert result.masters == (0 if case == NO_FAILOVER else 1), result


def test_planned_switchover_loses_no_write(tmp_path: Path, report: list[str]) -> None:
    """This holds with the default settings and without WAIT."""
    result = run_scenario("planned switchover", OURS, 0, tmp_path, report)
    assert result.acknowledged
    assert result.lost == 0, result


@pytest.mark.soak
@pytest.mark.parametrize("wait", [0, 1])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("case", CASES)
def test_write_losses_by_sentinel_kind(case: str, kind: str, wait: int, tmp_path: Path, report: list[str]) -> None:
    result = run_scenario(case, kind, wait, tmp_path, report)
    assert result.acknowledged
    if (kind == STRICT and wait) or (kind in (STRICT, OURS) and case in LOSES_NOTHING):
        assert result.lost == 0, result
