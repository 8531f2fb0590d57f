"""A budget may end a search at any time, so the most promising races must come first."""

from pathlib import Path

import pytest
from tests.explore.support import programs
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Program, Simulation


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
        assert outcome.race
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


def test_a_workers_own_effect_is_paused_before_the_bookkeeping_of_its_queue(tmp_path: Path) -> None:
    async def ship(process: Process) -> None:
        if await process.get("job") == "waiting":
            await process.set(job="running")
            await process.increment("parcels")
            await process.take("job")

    apps = {"web": Program({"order": programs.enqueue}), "worker": programs.polling(ship)}
    result = Simulation(apps, "later = false").search(tmp_path)
    assert result.outcomes[0].point == "worker: redis INCR parcels"


def test_the_faults_of_a_timer_wait_until_the_routes_have_had_their_races(tmp_path: Path) -> None:
    sell = programs.read_then_write("stock")
    routes = {"buy": sell, "reserve": sell, "remind": programs.remind_later}
    apps = {"web": Program(routes), "worker": programs.polling(programs.send_due_reminder)}
    outcomes = Simulation(apps, "quiet = 0.6", is_recorded=True).search(tmp_path).outcomes
    first_fault = [outcome.race for outcome in outcomes].index(False)
    assert not [outcome for outcome in outcomes[first_fault:] if outcome.race and outcome.app == "web"]
