"""The search leaves out a restart only where a running process gives the same verdict."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import pytest
from tests.explore.support import programs
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Code, Program, Simulation

from quorate.explore.explain.findings import Verdict

ORDERS = Program({"order": programs.enqueue})


async def requeue_at_startup(process: Process) -> None:
    """Take over an expired lease only when the process starts."""
    claim = await process.get("claim")
    if claim and float(claim) < process.time():
        await process.set(job="waiting", claim="")
    while True:
        with suppress(ConnectionError):
            if await process.get("job") == "waiting":
                await process.set(job="running", claim=process.time() + 600)
                await process.set(job="done", claim="", parcel="shipped")
        await process.sleep(0.5)


async def remind_by_the_wall_clock(process: Process) -> None:
    """Fall silent once the wall clock has gone back, as a cron schedule does."""
    next_run = 0.0
    while True:
        if process.time() >= next_run:
            next_run = process.time() + 1
            with suppress(ConnectionError):
                await programs.send_due_reminder(process)
        await process.sleep(0.25)


def scheduled(job: Code, interval: float) -> Program:
    """Return a worker that polls a queue, and also runs a job by the wall clock, as the library ``schedule`` does."""

    async def work(process: Process) -> None:
        next_run = process.time() + interval
        while True:
            with suppress(ConnectionError):
                await process.take("queue")
                if process.time() >= next_run:
                    next_run = process.time() + interval
                    await job(process)
            await process.sleep(1)

    return Program(background=work)


async def pay_with_intent(process: Process) -> None:
    await process.set(pending=int(process.time()))
    await process.set(paid=1)
    await process.take("pending")


async def reconcile(process: Process) -> None:
    began = await process.get("pending")
    if began and float(began) < process.time() - 300:
        await process.set(paid=1)
        await process.take("pending")


async def pay_and_check_later(process: Process) -> None:
    """Repair a missing receipt from memory, which a crash erases."""

    async def check(process: Process) -> None:
        await process.sleep(0.15)
        with suppress(ConnectionError):
            if await process.get("order") and not await process.get("receipt"):
                await process.set(receipt="sent")

    process.spawn(check)
    await programs.write_twice(process)


async def ship_after_many_short_sleeps(process: Process) -> None:
    while True:
        with suppress(ConnectionError):
            await programs.take_then_ship(process)
        for _ in range(200):
            await process.sleep(0.01)


APPLICATIONS = {
    "a lease that only a startup takes over": {"web": ORDERS, "worker": Program(background=requeue_at_startup)},
    "a schedule on the wall clock": {
        "web": Program({"remind": programs.remind_later}),
        "worker": Program(background=remind_by_the_wall_clock),
    },
    "a slow reminder beside a poll": {
        "web": Program({"remind": programs.remind_later}),
        "worker": scheduled(programs.send_due_reminder, 10),
    },
    "a slow repair beside a poll": {
        "web": Program({"pay": pay_with_intent}),
        "api": Program({"count": programs.increment}),  # With two web apps, crashes are real.
        "worker": scheduled(reconcile, 60),
    },
    "an hourly job beside a poll": {"web": ORDERS, "worker": scheduled(programs.increment, 3600)},
    "a repair in memory": {"web": Program({"pay": pay_and_check_later})},
    "a sleep in small parts": {"web": ORDERS, "worker": Program(background=ship_after_many_short_sleeps)},
}


@pytest.mark.parametrize("name", APPLICATIONS)
def test_real_restarts_give_the_same_verdicts(name: str, tmp_path: Path) -> None:
    def faults(*, real_restarts: bool) -> Mapping[str, bool]:
        simulation = Simulation(APPLICATIONS[name], keys="accept = ['gap | idle_worker | worker']")
        result = simulation.search(tmp_path, real_restarts=real_restarts)
        assert result.is_complete
        compared = [outcome for outcome in result.outcomes if not outcome.race and outcome.fault != "long pause"]
        return {str(outcome): outcome.verdict is Verdict.WRONG for outcome in compared}

    assert faults(real_restarts=False) == faults(real_restarts=True)


def test_the_starts_do_not_grow_with_the_experiments(tmp_path: Path) -> None:
    def search(routes: int) -> tuple[int, int]:
        poller = programs.polling(programs.take_then_ship).background
        web = Program({f"count{'x' * number}": programs.increment for number in range(routes)}, poller)
        simulation = Simulation({"web": web})
        return len(simulation.search(tmp_path).outcomes), simulation.starts["web"]

    (few, starts), (many, more_starts) = search(1), search(4)
    assert many > few
    assert more_starts == starts


def test_a_poll_that_is_on_its_way_during_a_clock_step_causes_no_restarts(tmp_path: Path) -> None:
    def starts(delay: float) -> int:
        async def poll(process: Process) -> None:
            while True:
                due = f"due {int(process.time())}"
                await asyncio.sleep(delay)  # For example, a pool checks its connection.
                with suppress(ConnectionError):
                    await process.get(due)
                    await programs.take_then_ship(process)
                await process.sleep(2)

        simulation = Simulation({"web": ORDERS, "worker": Program(background=poll)})
        simulation.search(tmp_path)
        return simulation.starts["worker"]

    assert starts(0.0015) == starts(0)
