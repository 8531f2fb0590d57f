"""The search reaches the work of workers and timers, and says so if it has not tested that work."""

from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path

import pytest
from tests.explore.support import programs
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Program, Simulation

from quorate.explore.explain.findings import Verdict

REMINDERS = Program({"remind": programs.remind_later})


def test_a_write_that_a_timer_sends_only_sometimes_is_a_gap(tmp_path: Path) -> None:
    runs = count()

    async def remind_sometimes(process: Process) -> None:
        due = await process.get("due")
        if due and float(due) <= process.time():
            await process.take("due")
            if next(runs) % 2:
                await process.increment("reminders")

    result = Simulation({"web": REMINDERS, "worker": programs.polling(remind_sometimes)}, "quiet = 0.6").search(
        tmp_path
    )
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


def test_the_report_names_the_app_whose_clock_cannot_be_moved(tmp_path: Path) -> None:
    worker = programs.polling(programs.ship_under_lease)._replace(follows_clock=False)
    result = Simulation({"web": Program({"order": programs.enqueue}), "worker": worker}).search(tmp_path)
    recovery = result.findings[0].outcome.recovery
    assert "minutes away" in recovery
    assert "could not move the clock of worker" in recovery
    assert "may still repair the data" in recovery
    assert "hours later" not in recovery
    assert any(limit.startswith("Timers of worker") for limit in result.limits)


def test_a_silent_worker_whose_clock_cannot_be_moved_is_a_gap(tmp_path: Path) -> None:
    worker = programs.polling(programs.send_due_reminder)._replace(follows_clock=False)
    result = Simulation({"web": REMINDERS, "worker": worker}).search(tmp_path)
    assert [gap.partition(",")[0] for gap in result.gaps] == ["The background work of worker"]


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
        with suppress(ConnectionError):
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


def test_a_worker_is_not_accused_of_a_deadline_that_the_search_made_it_miss(tmp_path: Path) -> None:
    async def send_under_lease(process: Process) -> None:
        due = await process.get("due")
        is_on_time = due and due != "done" and 0 <= process.time() - float(due) < 3600
        if is_on_time and float(await process.get("lease") or 0) < process.time():
            await process.set(lease=process.time() + 60)
            await process.set(due="done", lease=0, reminder="sent")

    result = Simulation({"web": REMINDERS, "worker": programs.polling(send_under_lease)}).search(tmp_path)
    assert any(outcome.when == "10 minutes later" for outcome in result.outcomes)
    assert result.is_complete
    assert not result.findings


def test_the_search_waits_for_a_short_lease_if_the_clock_cannot_be_moved(tmp_path: Path) -> None:
    worker = programs.polling(partial(programs.ship_under_lease, lease=45))._replace(follows_clock=False)
    result = Simulation({"web": Program({"order": programs.enqueue}), "worker": worker}).search(tmp_path)
    assert Verdict.RECOVERED in {outcome.verdict for outcome in result.outcomes}
    assert not result.findings


def test_a_standby_that_stays_silent_at_the_stored_time_has_passed(tmp_path: Path) -> None:
    async def schedule_if_leader(process: Process) -> None:
        while process.is_first_copy:
            with suppress(ConnectionError):
                due = await process.get("due")
                delay = float(due) - process.time() if due else 3600
                if delay <= 0 and await process.take("due") and delay > -1:
                    await process.increment("reminders")
            await process.sleep(max(0.01, delay))

    result = Simulation({"web": REMINDERS._replace(background=schedule_if_leader)}).search(tmp_path)
    assert {outcome.verdict for outcome in result.outcomes if outcome.when == "10 minutes later"} == {Verdict.PASSED}


@pytest.mark.parametrize("keys", ["", "later = false", "accept = ['gap | idle_worker | worker']"])
def test_a_worker_that_never_works_is_a_gap(keys: str, tmp_path: Path) -> None:
    apps = {"web": Program({"count": programs.increment}), "worker": programs.polling(programs.take_then_ship)}
    result = Simulation(apps, keys).search(tmp_path)
    assert ["idle_worker" in gap for gap in result.gaps] == ([] if "accept" in keys else [True])


@pytest.mark.parametrize("has_queue", [False, True])
def test_a_sweeper_that_has_repaired_a_fault_is_no_gap_unless_it_has_a_queue(has_queue: bool, tmp_path: Path) -> None:
    async def pay(process: Process) -> None:
        await process.set(pending=int(process.time()))
        await process.set(paid=1)
        await process.take("pending")

    async def sweep(process: Process) -> None:
        if has_queue:
            await programs.take_then_ship(process)
        began = await process.get("pending")
        if began and float(began) < process.time() - 300:
            await process.set(paid=1)
            await process.take("pending")

    result = Simulation({"web": Program({"pay": pay}), "worker": programs.polling(sweep)}).search(tmp_path)
    assert ["idle_worker" in gap for gap in result.gaps] == ([True] if has_queue else [])
    assert "A further fault or a race while worker repairs the damage of a fault." in result.limits


@pytest.mark.parametrize("ships", [True, False])
def test_a_job_that_stays_in_its_queue_is_a_doubt_only_if_its_other_work_is_done(ships: bool, tmp_path: Path) -> None:
    async def work(process: programs.Process) -> None:
        if await process.get("job") == "waiting":
            await (process.set(job="running", parcel="shipped") if ships else process.set(job="running"))
            await process.set(job="done")

    apps = {"web": Program({"order": programs.enqueue}), "worker": programs.polling(work)}
    result = Simulation(apps, "races = false").search(tmp_path)
    assert (len(result.doubts), len(result.findings)) == ((1, 0) if ships else (0, 1))


def test_the_search_waits_for_a_lease_that_is_stored_as_its_start(tmp_path: Path) -> None:
    async def ship(process: Process) -> None:
        state, _, claimed_at = (await process.get("job") or "").partition(" ")
        if state == "waiting" or (state == "running" and process.time() - float(claimed_at) > 25):
            await process.set(job=f"running {process.time()}")
            await process.set(job=f"done {process.time()}", parcel="shipped")

    apps = {"web": Program({"order": programs.enqueue}), "worker": programs.polling(ship)._replace(follows_clock=False)}
    result = Simulation(apps, "races = false").search(tmp_path)
    assert result.is_complete
    assert not result.findings


def test_the_first_refusal_in_a_worker_hits_the_work_of_its_job(tmp_path: Path) -> None:
    async def claim_then_ship(process: Process) -> None:
        if await process.get("job") == "waiting":
            await process.set(job="taken")
            await process.set(parcel="shipped")

    apps = {"web": Program({"order": programs.enqueue}), "worker": programs.polling(claim_then_ship)}
    faults = [(outcome.fault, outcome.point) for outcome in Simulation(apps, "races = false").search(tmp_path).outcomes]
    assert faults[0] == ("refusal", "worker: redis SET parcel")


def test_a_late_worker_is_found_although_its_claim_holds_no_time(tmp_path: Path) -> None:
    async def work(process: Process) -> None:
        checks = 0
        while True:
            with suppress(ConnectionError):
                job = await process.get("job")
                checks = checks + 1 if job == "running" else 0
                if job == "waiting" or checks > 30:
                    await process.set(job="running")
                    await process.increment("parcels")
                    await process.take("job")
            await process.sleep(1)

    apps = {"web": Program({"order": programs.enqueue}), "worker": Program(background=work)}
    outcomes = Simulation(apps).search(tmp_path).outcomes
    pauses = [each for each in outcomes if each.fault == "long pause" and each.point == "worker: redis INCR parcels"]
    assert [pause.verdict for pause in pauses] == [Verdict.WRONG]
