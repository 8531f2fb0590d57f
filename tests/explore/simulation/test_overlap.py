"""A race passes only if its competitor has really used the contested data during the pause."""

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest
from tests.explore.support import programs
from tests.explore.support.programs import Process
from tests.explore.support.scenarios import QUICK
from tests.explore.support.simulation import Program, Simulation

from quorate.explore.explain.findings import Verdict


@pytest.mark.parametrize("bystander", ["none", "own thread", "idle worker"])
def test_a_competitor_that_waits_inside_the_application_has_not_raced(tmp_path: Path, bystander: str) -> None:
    mutex = asyncio.Lock()

    async def peek(process: Process) -> None:
        await asyncio.sleep(0.05)
        await process.get("count")

    async def count(process: Process) -> None:
        async with mutex:
            value = int(await process.get("count") or 0)
            threads = [process.spawn(peek)] if bystander == "own thread" else []
            await process.set(count=value + 1)
            await process.take("job")
            await asyncio.gather(*threads)

    async def look_for_job(process: Process) -> None:
        await process.get("job")

    apps = {"web": Program({"count": count})}
    if bystander == "idle worker":
        apps["worker"] = programs.polling(look_for_job)
    result = Simulation(apps, "later = false").search(tmp_path)
    races = [outcome for outcome in result.outcomes if outcome.has_competitor and outcome.point.endswith("SET count")]
    assert {race.verdict for race in races} == {Verdict.NOT_TESTED}


def test_a_second_worker_that_never_looks_for_work_has_not_raced(tmp_path: Path) -> None:
    async def ship(process: Process) -> None:
        if not process.is_first_copy:
            async with process.transaction():
                return  # It only keeps its connection alive.
        if await process.get("job") == "waiting":
            await process.increment("parcels")
            await process.take("job")

    async def watch(process: Process) -> None:
        await process.get("alarm")

    apps = {"web": Program({"order": programs.enqueue}), "worker": programs.polling(ship)}
    apps["watcher"] = programs.polling(watch)
    outcomes = Simulation(apps, "later = false").search(tmp_path).outcomes
    races = [outcome for outcome in outcomes if outcome.race and outcome.app == "worker" and not outcome.has_competitor]
    assert {race.verdict for race in races} == {Verdict.NOT_TESTED}


def test_damage_that_follows_the_responses_of_a_race_is_found(tmp_path: Path) -> None:
    async def refund(process: Process) -> None:
        await process.compute(0.1)
        await process.increment("refunds")

    async def count(process: Process) -> None:
        before = int(await process.get("count") or 0)
        await process.increment("count")
        if await process.get("count") != str(before + 1):
            process.spawn(refund)

    result = Simulation({"web": Program({"count": count})}, "later = false").search(tmp_path)
    assert {finding.outcome.symptom for finding in result.findings} == {"extra refunds"}


def test_a_competitor_that_begins_late_may_finish_during_the_pause(tmp_path: Path) -> None:
    async def copy(process: Process) -> None:
        await process.set(total=f"{await process.get('left')} {await process.get('right')}")

    async def move(process: Process) -> None:
        await process.sleep(1)
        await process.set(left=1)
        await process.compute(0.2)
        await process.set(right=1)

    outcomes = Simulation({"web": Program({"copy": copy, "move": move})}, QUICK).search(tmp_path).outcomes
    races = [outcome for outcome in outcomes if outcome.race and outcome.point == "web: redis GET right"]
    assert [outcome.verdict for outcome in races] == [Verdict.WRONG]


def test_a_slow_poller_gets_the_time_to_overtake_its_request(tmp_path: Path) -> None:
    async def order(process: Process) -> None:
        await process.set(job="waiting")
        await process.set(address="home")

    async def ship(process: Process) -> None:
        if await process.take("job"):
            await process.set(parcel=await process.get("address"))

    apps = {"web": Program({"order": order}), "worker": programs.polling(ship)}
    outcomes = Simulation(apps, "later = false").search(tmp_path).outcomes
    assert Verdict.WRONG in [outcome.verdict for outcome in outcomes if outcome.with_own_job]


def test_a_second_scheduler_that_never_looks_for_overdue_work_has_not_raced(tmp_path: Path) -> None:
    async def remind(process: Process) -> None:
        if process.is_first_copy:
            await programs.send_due_reminder(process)

    apps = {"web": Program({"remind": programs.remind_later}), "worker": programs.polling(remind)}
    outcomes = Simulation(apps, "quiet = 0.6").search(tmp_path).outcomes
    overdue = [
        outcome for outcome in outcomes if outcome.race and not outcome.has_competitor and "hours" in outcome.when
    ]
    assert {race.verdict for race in overdue} == {Verdict.NOT_TESTED}


def test_what_a_second_copy_reads_at_its_start_is_no_overlap(tmp_path: Path) -> None:
    mutex = asyncio.Lock()

    async def remind(process: Process) -> None:
        async with mutex:
            await programs.remind_later(process)

    async def schedule(process: Process) -> None:
        await process.get("reminders")
        while process.is_first_copy:
            with suppress(ConnectionError):
                async with mutex:
                    await programs.send_due_reminder(process)
            await process.sleep(0.5)

    simulation = Simulation({"web": Program({"remind": remind}, schedule)}, "quiet = 0.6")
    outcomes = simulation.search(tmp_path, real_restarts=True).outcomes
    races = [outcome for outcome in outcomes if outcome.has_competitor and "hours" in outcome.when]
    assert {race.verdict for race in races} == {Verdict.NOT_TESTED}


def test_a_second_scheduler_gets_as_long_to_wake_as_the_first(tmp_path: Path) -> None:
    async def schedule(process: Process) -> None:
        await process.get("settings")
        while True:
            await process.sleep(20)
            with suppress(ConnectionError):
                await programs.send_due_reminder(process)

    apps = {"web": Program({"remind": programs.remind_later}), "worker": Program(background=schedule)}
    outcomes = Simulation(apps).search(tmp_path, real_restarts=True).outcomes
    races = [outcome for outcome in outcomes if outcome.race and not outcome.has_competitor]
    assert [race.verdict for race in races if race.point == "worker: redis INCR reminders"] == [Verdict.WRONG]


def test_a_standby_that_ends_at_the_stored_time_has_not_raced(tmp_path: Path) -> None:
    jobs: list[str | None] = []

    async def schedule(process: Process) -> None:
        await process.get("due")
        while not process.is_first_copy:
            count = len(jobs)
            await process.sleep(0.1)
            process.is_started = len(jobs) == count
            if not process.is_started:
                return
        while True:
            with suppress(ConnectionError):
                due = await process.get("due")
                delay = float(due) - process.time() if due else 3600
                if -1 < delay <= 0:
                    jobs.append(due)
                    await process.increment("reminders")
                if delay <= 0:
                    await process.take("due")
                await process.sleep(max(0.01, delay))

    outcomes = Simulation({"web": Program({"remind": programs.remind_later}, schedule)}).search(tmp_path).outcomes
    races = [outcome for outcome in outcomes if outcome.race and outcome.point == "web: redis INCR reminders"]
    assert [(race.when, race.verdict) for race in races] == [("10 minutes later", Verdict.NOT_TESTED)]
