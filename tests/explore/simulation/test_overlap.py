"""A race passes only if its competitor has really used the contested data during the pause."""

import asyncio
from pathlib import Path

import pytest
from tests.explore.support import programs
from tests.explore.support.programs import Process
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
        if process.is_first_copy and await process.get("job") == "waiting":
            await process.increment("parcels")
            await process.take("job")

    apps = {"web": Program({"order": programs.enqueue}), "worker": programs.polling(ship)}
    outcomes = Simulation(apps, "later = false").search(tmp_path).outcomes
    races = [outcome for outcome in outcomes if outcome.race and outcome.app == "worker" and not outcome.has_competitor]
    assert {race.verdict for race in races} == {Verdict.NOT_TESTED}
