"""The test of a kept finding searches only that finding's routes, and never passes without having done so."""

from pathlib import Path

import pytest
from tests.explore.support import programs
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Code, Program, Simulation

from quorate.errors import QuorateError
from quorate.explore import kept
from quorate.explore.explain.findings import Result
from quorate.explore.reports import earlier
from quorate.explore.requests import archive

pytestmark = pytest.mark.slow


def keep(folder: Path, result: Result, anomaly: str) -> kept.KeptFinding:
    scenario = folder / "explore.toml"
    findings = [earlier.EarlierFinding.of(finding, "", result.findings) for finding in result.findings]
    earlier.write(archive.findings_path(scenario), findings)
    return kept.read(kept.write(scenario, [finding.anomaly for finding in findings].index(anomaly) + 1))


def shop(job: Code, keys: str = "later = false") -> Simulation:
    web = Program({"order": programs.enqueue, "like": programs.read_then_write("likes")})
    return Simulation({"web": web, "worker": programs.polling(job)}, keys)


def test_only_the_same_routes_and_faults_are_searched(tmp_path: Path) -> None:
    test = keep(tmp_path, shop(programs.take_then_ship).search(tmp_path), "lost_work")
    again = shop(programs.take_then_ship).search(tmp_path, focus=test.focus)
    assert {(outcome.race, *outcome.routes) for outcome in again.outcomes} == {(False, "order")}
    assert not test.is_fixed_in(again)


def test_a_worker_that_no_longer_works_has_not_been_fixed(tmp_path: Path) -> None:
    async def look_elsewhere(process: Process) -> None:
        await process.get("other job")

    test = keep(tmp_path, shop(programs.take_then_ship).search(tmp_path), "lost_work")
    again = shop(look_elsewhere).search(tmp_path, focus=test.focus)
    assert ["idle_worker | worker" in gap for gap in again.gaps] == [True]


def test_a_race_cannot_be_tested_without_races(tmp_path: Path) -> None:
    web = {"web": Program({"like": programs.read_then_write("likes")})}
    test = keep(tmp_path, Simulation(web).search(tmp_path), "lost_update")
    with pytest.raises(QuorateError, match="the test needs races"):
        Simulation(web, "races = false").search(tmp_path, focus=test.focus)


def test_a_bug_that_was_reported_separately_does_not_fail_the_test(tmp_path: Path) -> None:
    def counter(*, is_fixed: bool) -> Simulation:
        async def like(process: Process) -> None:
            await (process.increment("likes") if is_fixed else programs.read_then_write("likes")(process))
            if not await process.get("badge"):
                await process.set(badge=1)
                await process.increment("prizes")

        return Simulation({"web": Program({"like": like})}, "later = false")

    test = keep(tmp_path, counter(is_fixed=False).search(tmp_path), "lost_update")
    assert not test.is_fixed_in(counter(is_fixed=False).search(tmp_path, focus=test.focus))
    fixed = counter(is_fixed=True).search(tmp_path, focus=test.focus)
    assert fixed.findings
    assert test.is_fixed_in(fixed)
