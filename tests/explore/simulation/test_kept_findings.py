"""The test of a kept finding searches only that finding's routes, and never passes without having done so."""

from dataclasses import replace
from pathlib import Path

import pytest
from tests.explore.support import programs
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Code, Program, Simulation

from quorate.errors import QuorateError
from quorate.explore import kept, scenario
from quorate.explore.explain.causes import Anomaly
from quorate.explore.explain.findings import Result
from quorate.explore.plan.selection import Focus
from quorate.explore.reports import earlier
from quorate.explore.requests import archive

pytestmark = pytest.mark.slow


def keep_all(folder: Path, result: Result, anomaly: str) -> list[kept.KeptFinding]:
    path = folder / "explore.toml"
    findings = earlier.findings_of(result, scenario.load(path))
    earlier.write(archive.findings_path(path), findings)
    number = next(finding.number for finding in findings if finding.anomaly == anomaly)
    return list(map(kept.read, kept.write(path, number)))


def keep(folder: Path, result: Result, anomaly: str) -> kept.KeptFinding:
    return keep_all(folder, result, anomaly)[0]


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
    unfixed = counter(is_fixed=False).search(tmp_path, focus=test.focus)
    assert not test.is_fixed_in(unfixed)
    for finding in unfixed.findings:  # Half a fix can give the kept bug the anomaly of another one.
        cause = finding.outcome.cause._replace(anomaly=Anomaly.RACE)
        finding.outcome, *finding.others = [replace(outcome, cause=cause) for outcome in finding.outcomes]
    assert not test._replace(first=test.first._replace(other_anomalies=["race"])).is_fixed_in(unfixed)
    fixed = counter(is_fixed=True).search(tmp_path, focus=test.focus)
    assert fixed.findings
    assert test.is_fixed_in(fixed)


def test_another_order_is_tested_without_races(tmp_path: Path) -> None:
    async def cancel(process: Process) -> None:
        await process.set(job="cancelled")

    web = {"web": Program({"order": programs.enqueue, "cancel": cancel})}
    simulation = Simulation(web, "races = false\nunordered = true")
    test = keep(tmp_path, simulation.search(tmp_path), "reordered_requests")
    assert not test.is_fixed_in(simulation.search(tmp_path, focus=test.focus))
    with pytest.raises(QuorateError, match="the test needs unordered"):
        Simulation(web, "races = false").search(tmp_path, focus=test.focus)


@pytest.mark.parametrize("fixed", ["pay", "refund"])
def test_a_finding_of_two_routes_has_a_test_that_fails_until_both_are_fixed(tmp_path: Path, fixed: str) -> None:
    routes = {"pay": programs.write_twice, "refund": programs.write_twice}
    tests = keep_all(tmp_path, Simulation({"web": Program(routes)}, "races = false").search(tmp_path), "partial_write")
    half_fixed = Simulation({"web": Program(routes | {fixed: programs.increment})}, "races = false")
    results = {test.first.routes[0]: test.is_fixed_in(half_fixed.search(tmp_path, focus=test.focus)) for test in tests}
    assert results == {route: route == fixed for route in routes}


@pytest.mark.parametrize(
    ("original", "later", "need"),
    [
        ("retry = true", "", "retry"),
        ("retry = true", "retry = ['other']", "retry"),
        ("", "later = false", "later"),
        ("", "one_copy = ['web']", "two copies of web"),
    ],
)
def test_a_test_fails_if_the_scenario_has_become_weaker(tmp_path: Path, original: str, later: str, need: str) -> None:
    web = {"web": Program({"like": programs.read_then_write("likes"), "other": programs.increment})}
    test = keep(tmp_path, Simulation(web, original).search(tmp_path), "lost_update")
    with pytest.raises(QuorateError, match=f"the test needs {need},"):
        Simulation(web, later).search(tmp_path, focus=test.focus)


@pytest.mark.parametrize("need", ["clocks", "replicas", "check"])
def test_a_test_fails_if_its_experiment_is_turned_off(tmp_path: Path, need: str) -> None:
    focus = Focus(frozenset({"like"}), is_race=False, is_timer=False, is_pair=False, worker="", needs=[need])
    with pytest.raises(QuorateError, match=f"the test needs {need}"):
        Simulation({"web": Program({"like": programs.increment})}, "later = false").search(tmp_path, focus=focus)
