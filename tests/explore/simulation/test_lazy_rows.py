"""A lock's row that is created at its first use neither stops the search nor causes a finding."""

from pathlib import Path

import pytest
from tests.explore.support import programs
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Code, Program, Simulation, Sql

from quorate.explore.explain.findings import Result, Verdict

SCHEMA = """
CREATE TABLE locks (id INTEGER PRIMARY KEY);
CREATE TABLE stock (id INTEGER PRIMARY KEY, sold INTEGER);
INSERT INTO stock VALUES (1, 0)
"""


async def lock(sql: Sql, number: int) -> bool:
    """Take a lock. Return whether its row has existed."""
    if await sql(f"SELECT id FROM locks WHERE id = {number} FOR UPDATE"):
        return True
    await sql(f"INSERT INTO locks VALUES ({number}) ON CONFLICT DO NOTHING")
    return False


async def order(process: Process) -> None:
    async with process.transaction() as sql:
        await lock(sql, 1)
        await sql("UPDATE stock SET sold = sold + 1")


def search(folder: Path, start: Code, keys: str = "") -> Result:
    return Simulation({"web": Program({"order": order}, start)}, f"later = false\n{keys}", schema=SCHEMA).search(folder)


def test_a_second_copy_may_create_the_row_when_it_joins(tmp_path: Path) -> None:
    async def join(process: Process) -> None:
        if not process.is_first_copy:
            async with process.transaction() as sql:
                await lock(sql, 1)

    result = search(tmp_path, join)
    assert result.is_complete
    assert any(outcome.race for outcome in result.outcomes)


def test_a_restart_may_create_the_row_when_it_recovers(tmp_path: Path) -> None:
    async def recover(process: Process) -> None:
        async with process.transaction() as sql:
            if await lock(sql, 2):
                await lock(sql, 1)

    result = search(tmp_path, recover, "accept = ['gap | restarted_data | locks']")
    assert result.is_complete
    assert (result.findings, result.doubts) == ([], [])
    faults = {outcome.point for outcome in result.outcomes if not outcome.race and outcome.fault != "failed read"}
    assert faults == {"web: postgres COMMIT stock"}


@pytest.mark.parametrize(("app", "is_like_the_job"), [("web", True), ("web", False), ("worker", False)])
def test_a_start_that_waits_has_raced_only_if_a_job_would_wait_there(
    app: str, is_like_the_job: bool, tmp_path: Path
) -> None:
    async def join(process: Process) -> None:
        async with process.transaction() as sql:
            await (lock(sql, 1) if is_like_the_job else sql("SELECT * FROM stock FOR UPDATE"))

    async def enqueue(process: Process) -> None:
        await process.sql("INSERT INTO stock VALUES (2, 0) ON CONFLICT DO NOTHING")

    async def sell(process: Process) -> None:
        if await process.sql("SELECT id FROM stock WHERE id = 2 AND sold = 0"):
            async with process.transaction() as sql:
                await lock(sql, 1)
                await sql("UPDATE stock SET sold = 1 WHERE id = 2")

    async def watch(process: Process) -> None:
        await process.sql("SELECT sold FROM stock WHERE id = 2 FOR UPDATE")

    apps = {"web": Program({"order": enqueue})}
    apps[app] = apps.get(app, Program())._replace(background=programs.polling(sell).background, before_listening=join)
    apps["watcher"] = programs.polling(watch)  # Its poll waits for the paused job too, but it is no second copy.
    result = Simulation(apps, "later = false", schema=SCHEMA).search(tmp_path)
    races = [outcome for outcome in result.outcomes if outcome.race and not outcome.has_competitor]
    verdicts = {outcome.verdict for outcome in races if outcome.point.startswith(f"{app}: postgres COMMIT")}
    assert verdicts == {Verdict.PASSED if is_like_the_job else Verdict.NOT_TESTED}


def test_a_start_that_waits_like_a_job_does_not_stand_for_a_competing_action(tmp_path: Path) -> None:
    async def join(process: Process) -> None:
        async with process.transaction() as sql:
            await lock(sql, 1)

    async def enqueue(process: Process) -> None:
        await process.sql(f"INSERT INTO stock VALUES (2, {int(process.time()) + 3600}) ON CONFLICT DO NOTHING")

    async def expire(process: Process) -> None:
        if await process.sql(f"SELECT id FROM stock WHERE id = 2 AND sold < {int(process.time())}"):
            async with process.transaction() as sql:
                await lock(sql, 1)
                await sql("DELETE FROM stock WHERE id = 2")

    web = Program({"order": enqueue}, programs.polling(expire).background, before_listening=join)
    outcomes = Simulation({"web": web}, "quiet = 0.6", schema=SCHEMA).search(tmp_path, real_restarts=True).outcomes
    races = [outcome for outcome in outcomes if outcome.has_competitor and outcome.when and "COMMIT" in outcome.point]
    assert {race.verdict for race in races} == {Verdict.NOT_TESTED}


def test_a_table_that_only_seems_to_hold_locks_does_not_pass_in_silence(tmp_path: Path) -> None:
    async def seat_the_host(process: Process) -> None:
        async with process.transaction() as sql:
            await lock(sql, 1)

    async def take_the_last_seat(process: Process) -> None:
        if len(seats := await process.sql("SELECT id FROM locks")) < 2:
            await process.sql(f"INSERT INTO locks VALUES ({len(seats) + (1 if process.is_first_copy else 2)})")
        await process.sql("UPDATE stock SET sold = sold + 1")

    web = Program({"order": take_the_last_seat}, seat_the_host)
    result = Simulation({"web": web}, "later = false", schema=SCHEMA).search(tmp_path)
    assert not result.is_complete
    assert ["restarted_data | locks" in gap for gap in result.gaps] == [True]
