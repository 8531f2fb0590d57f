"""The search reaches the work of workers and timers, and says so if it has not tested that work."""

from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest
from tests.explore.support import programs
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Program, Simulation

from quorate.explore.verdict.findings import Verdict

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


@pytest.mark.parametrize("is_recorded", [False, True])
@pytest.mark.parametrize("claims_job", [False, True])
def test_a_scheduler_that_drops_overdue_jobs_is_tested_at_the_stored_time(
    tmp_path: Path, is_recorded: bool, claims_job: bool
) -> None:
    async def run_if_due(process: Process) -> float:
        """Return the seconds until the next job."""
        due = await process.get("due")
        delay = float(due) - process.time() if due else 3600
        if delay <= 0:
            is_own = not claims_job or await process.take("due")
            if is_own and delay > -1:
                await process.increment("reminders")
            await process.take("due")
        return delay

    async def schedule(process: Process) -> None:
        await process.get("due")  # A pause here would precede the stored time.
        while True:
            with suppress(ConnectionError):
                await process.sleep(max(0.01, await run_if_due(process)))

    result = Simulation({"web": REMINDERS._replace(background=schedule)}, is_recorded=is_recorded).search(tmp_path)
    races = [outcome for outcome in result.outcomes if outcome.race and outcome.point == "web: redis INCR reminders"]
    assert result.is_complete
    assert (races[0].when, races[0].verdict) == ("10 minutes later", Verdict.PASSED if claims_job else Verdict.WRONG)
    assert all(outcome.symptom == "changed reminders.value" for outcome in result.having(Verdict.WRONG) if outcome.race)


def test_an_earlier_stored_time_does_not_hide_the_job(tmp_path: Path) -> None:
    async def remind(process: Process) -> None:
        await process.set(editable_until=process.time() + 300, due=process.time() + 600)

    async def send_if_on_time(process: Process) -> None:
        due = await process.get("due")
        if due and due != "done" and 0 <= process.time() - float(due) < 30:
            sent = int(await process.get("reminders") or 0)
            await process.set(due="done", reminders=sent + 1)

    result = Simulation({"web": Program({"remind": remind}), "worker": programs.polling(send_if_on_time)}).search(
        tmp_path
    )
    assert [str(found.outcome) for found in result.findings] == [
        "pause at worker: redis GET reminders (remind) 10 minutes later"
    ]


def test_a_short_lease_may_expire_before_the_job_is_overdue(tmp_path: Path) -> None:
    async def send_under_lease(process: Process) -> None:
        due = await process.get("due")
        is_on_time = due and due != "done" and 0 <= process.time() - float(due) < 3600
        if is_on_time and float(await process.get("lease") or 0) < process.time():
            await process.set(lease=process.time() + 60)
            await process.set(due="done", lease=0, reminder="sent")

    result = Simulation({"web": REMINDERS, "worker": programs.polling(send_under_lease)}).search(tmp_path)
    assert result.having(Verdict.RECOVERED)
    assert result.is_complete
    assert not result.findings
