"""A budget may end a search at any time, so the most promising races must come first."""

import json
from collections.abc import Callable, Coroutine
from dataclasses import replace
from pathlib import Path

import pytest
from tests.explore.support import programs
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Program, Simulation

from quorate.explore import scenario
from quorate.explore.explain.findings import Verdict
from quorate.explore.reports import earlier


async def book(process: Process) -> None:
    """Conflict with every other booking at several steps, but correctly."""
    for key in ("seats", "meals", "bags"):
        await process.increment(key)


@pytest.mark.parametrize("is_recorded", [False, True])
def test_every_route_and_timer_gets_a_race_before_any_gets_a_second(tmp_path: Path, is_recorded: bool) -> None:
    routes = {"book": book, "change": book, "upgrade": book, "remind": programs.remind_later}
    apps = {"web": Program(routes), "worker": programs.polling(programs.send_due_reminder)}
    result = Simulation(apps, "quiet = 0.6", is_recorded).search(tmp_path)
    at_timer = [outcome.point for outcome in result.outcomes].index("worker: redis INCR reminders")
    tested: set[str] = set()
    for outcome in result.outcomes[:at_timer]:
        parts = {route.removeprefix("POST /") for route in outcome.routes} if outcome.app == "web" else {"worker"}
        if outcome.race:
            assert not parts <= tested, outcome
            tested |= parts
    assert tested >= {"book", "change", "upgrade"}


def test_looking_for_timers_that_do_not_exist_leaves_time_for_the_races(tmp_path: Path) -> None:
    async def migrate(process: Process) -> None:
        await process.get("seats")

    routes = dict.fromkeys("abcdefgh", book)
    web = Program(routes, background=migrate, start_time=15, follows_clock=False)
    result = Simulation({"web": web}, is_recorded=True).search(tmp_path, budget=400)
    assert sum(outcome.race for outcome in result.outcomes) > 2 * len(routes)


def test_a_workers_own_effect_and_then_its_claim_are_paused_before_any_fault(tmp_path: Path) -> None:
    async def ship(process: Process) -> None:
        if await process.get("job") == "waiting":
            await process.set(job="running")
            await process.increment("parcels")
            await process.take("job")

    apps = {"web": Program({"order": programs.enqueue}), "worker": programs.polling(ship)}
    result = Simulation(apps, "later = false").search(tmp_path)
    assert result.outcomes[0].point == "worker: redis INCR parcels"
    first_fault = [outcome.race for outcome in result.outcomes].index(False)
    assert "worker: redis SET job" in [outcome.point for outcome in result.outcomes[:first_fault]]


@pytest.mark.parametrize("is_recorded", [False, True])
def test_a_worker_is_killed_and_each_effect_loses_a_response_before_any_second_race(
    tmp_path: Path, is_recorded: bool
) -> None:
    routes = {"book": book, "change": book, "order": programs.enqueue}
    apps = {"web": Program(routes), "worker": programs.polling(programs.ship_under_lease)}
    outcomes = Simulation(apps, "later = false", is_recorded).search(tmp_path).outcomes
    outcomes = [outcome for outcome in outcomes if outcome.verdict is not Verdict.EQUIVALENT]
    effects = {outcome.point for outcome in outcomes if outcome.fault == "lost response"}
    first_round = outcomes[: len(routes) + 2 + len(effects)]
    assert {outcome.point for outcome in first_round if outcome.fault == "lost response"} == effects
    assert ("worker", "kill after the request") in {(outcome.app, outcome.fault) for outcome in first_round}
    assert sum(outcome.race for outcome in outcomes[len(first_round) :]) > len(routes)


def test_a_probe_for_timers_ends_with_the_budget(tmp_path: Path) -> None:
    web = Program({"remind": programs.remind_later}, programs.sleeping_scheduler, start_time=20, follows_clock=True)
    whole = Simulation({"web": web}).search(tmp_path).duration
    for budget in whole / 2, whole * 2 / 3:
        result = Simulation({"web": web}).search(tmp_path, budget=budget)
        assert result.duration <= 1.1 * budget
        assert result.untried


@pytest.mark.parametrize("is_recorded", [False, True])
def test_an_earlier_finding_is_tried_first_and_is_fixed_only_after_a_complete_search(
    tmp_path: Path, is_recorded: bool
) -> None:
    def application(sell: Callable[[Process], Coroutine[None, None, None]]) -> Simulation:
        return Simulation({"web": Program({"book": book, "change": book, "sell": sell})}, "", is_recorded)

    buggy = application(programs.read_then_write("stock"))
    first = buggy.search(tmp_path)
    found = [finding for finding in first.findings if finding.outcome.routes[0].endswith("sell")]
    described = scenario.load(tmp_path / "explore.toml", has_recording=is_recorded)
    earlier.write(tmp_path / "saved/findings", earlier.findings_of(replace(first, findings=found), described))
    known = earlier.read(tmp_path / "saved/findings")
    again = buggy.search(tmp_path, earlier=known)
    assert again.outcomes[0].replay == found[0].outcome.replay
    assert earlier.progress(known, again, described) == ([], [])

    async def sell_atomically(process: Process) -> None:
        await process.get("stock")
        await process.increment("stock")

    fixed = application(sell_atomically).search(tmp_path, earlier=known)
    assert fixed.outcomes[0].routes == found[0].outcome.routes
    assert earlier.progress(known, fixed, described) == (known, [])
    unnumbered = [finding._replace(number=0) for finding in known]
    assert earlier.progress(known, replace(fixed, untried=1), described) == ([], unnumbered)
    assert earlier.progress(known, fixed, replace(described, races=False)) == ([], [])
    assert earlier.progress([known[0]._replace(is_timer=True)], fixed, described) == ([], [])


def test_a_finding_of_two_routes_is_fixed_only_in_the_route_that_has_changed(tmp_path: Path) -> None:
    routes = {"pay": programs.write_twice, "refund": programs.write_twice}
    first = Simulation({"web": Program(routes)}, "races = false").search(tmp_path)
    again = Simulation({"web": Program(routes | {"pay": programs.increment})}, "races = false").search(tmp_path)
    described = scenario.load(tmp_path / "explore.toml")
    [fixed], untested = earlier.progress(earlier.findings_of(first, described), again, described)
    assert (len(first.findings), fixed.routes, untested) == (1, ["pay"], [])
    assert fixed.title.endswith(" in pay")


def test_ignoring_data_changes_the_settings_under_which_a_finding_counts_as_fixed(tmp_path: Path) -> None:
    settings = []
    for line in "", "budget = '5m'", "ignore = ['stock']":
        (tmp_path / "explore.toml").write_text(f"services = ['redis']\napps.web = '$PORT'\nactions.a = 'a'\n{line}")
        settings.append(earlier.settings_of(scenario.load(tmp_path / "explore.toml")))
    assert settings[0] == settings[1] != settings[2]


def test_a_saved_finding_may_have_a_field_that_is_no_longer_used(tmp_path: Path) -> None:
    saved = {"id": "1a2b", "title": "lost update", "routes": ["sell"], "is_race": True, "is_timer": False}
    (tmp_path / "findings").write_text(json.dumps({"version": 1, "findings": [saved | {"other_routes": []}]}))
    assert earlier.read(tmp_path / "findings") == [earlier.EarlierFinding("1a2b", "lost update", ["sell"], True, False)]
