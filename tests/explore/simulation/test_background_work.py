"""The search reaches the work of workers and timers, and says so if it has not tested that work."""

from itertools import count
from pathlib import Path

from tests.explore.support import programs
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Program, Simulation

REMINDERS = Program({"remind": programs.remind_later})


def test_a_write_that_a_timer_sends_only_sometimes_is_a_gap(tmp_path: Path) -> None:
    runs = count()

    async def remind_once(process: Process) -> None:
        due = await process.get("due")
        if due and float(due) <= process.time():
            await process.take("due")
            if not next(runs):
                await process.increment("reminders")

    result = Simulation({"web": REMINDERS, "worker": programs.polling(remind_once)}, "quiet = 0.6").search(tmp_path)
    assert result.gaps == [
        "The write of a timer at worker: redis INCR reminders, because only one of two fault-free runs has sent it."
    ]


def test_a_scheduler_that_sleeps_gets_a_later_clock_with_recorded_traffic(tmp_path: Path) -> None:
    web = REMINDERS._replace(background=programs.sleeping_scheduler)
    result = Simulation({"web": web}, is_recorded=True).search(tmp_path)
    assert str(result.findings[0].outcome) == "pause at web: redis INCR reminders (POST /remind) 25 hours later"


def test_a_frozen_second_copy_saves_starts_and_changes_no_verdict(tmp_path: Path) -> None:
    routes = {name: programs.read_then_write("stock", name) for name in ("buy", "reserve", "cancel")}
    web = Program(routes, programs.polling(programs.take_then_ship).background)
    freezing, restarting = (Simulation({"web": web}, "later = false") for _ in range(2))
    results = [freezing.search(tmp_path), restarting.search(tmp_path, real_restarts=True)]
    verdicts = [[(str(outcome), outcome.verdict) for outcome in result.outcomes] for result in results]
    assert verdicts[0] == verdicts[1]
    assert results[0].findings
    assert freezing.starts["web"] < restarting.starts["web"]
