"""A periodic write of a worker is not taken for a part of the job during which it happens to occur."""

from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path

import pytest
from tests.explore.support import programs
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Code, Program, Simulation
from tests.explore.support.sql_server import SqlError

from quorate.explore.explain.findings import ExperimentOutcome, Result, Verdict

ORDERS = Program({"order": programs.enqueue})


def search(
    folder: Path, job: Code, periodic: Code | None = None, interval: float = 0.0, ignore: str = "alive"
) -> Result:
    async def repeat(process: Process) -> None:
        while periodic:
            await process.sleep(interval)
            with suppress(ConnectionError):
                await periodic(process)

    async def work(process: Process) -> None:
        process.spawn(repeat)
        poll = programs.polling(job).background
        assert poll
        await poll(process)

    worker = Program(background=work)
    return Simulation({"web": ORDERS, "worker": worker}, f"later = false\nignore = ['{ignore}']").search(folder)


def in_jobs(result: Result) -> list[ExperimentOutcome]:
    """Return the outcomes without the failed heartbeats that have passed. A job's step would also get kills."""
    failures = [outcome for outcome in result.having(Verdict.PASSED) if outcome.fault in ("lost response", "refusal")]
    return [outcome for outcome in result.outcomes if not (outcome in failures and "alive" in outcome.point)]


def verdicts(result: Result) -> dict[str, str]:
    return {str(outcome): outcome.verdict.value for outcome in in_jobs(result)}


async def beat(process: Process) -> None:
    await process.set(alive=process.time())


@pytest.mark.parametrize("interval", [6.5, 8, 12, 15])
def test_a_heartbeat_that_is_too_rare_for_the_first_watch_changes_no_verdict(interval: float, tmp_path: Path) -> None:
    alone = search(tmp_path, programs.take_then_ship)
    beating = search(tmp_path, programs.take_then_ship, beat, interval)
    assert verdicts(beating) == verdicts(alone)
    assert beating.duration < alone.duration + 60


def search_with_timers(
    folder: Path, job: Code, timers: dict[int, Code], keys: str = "", *, follows_clock: bool
) -> Result:
    async def repeat(seconds: int, process: Process) -> None:
        while True:
            await process.sleep(seconds)
            with suppress(ConnectionError):
                await timers[seconds](process)

    async def work(process: Process) -> None:
        for seconds in timers:
            process.spawn(partial(repeat, seconds))
        poll = programs.polling(job).background
        assert poll
        await poll(process)

    apps = {"web": ORDERS, "worker": Program(background=work, follows_clock=follows_clock)}
    return Simulation(apps, f"later = false\nignore = ['alive']\n{keys}").search(folder)


@pytest.mark.parametrize("follows_clock", [True, False])
def test_a_rare_heartbeat_may_write_the_data_of_a_frequent_one(follows_clock: bool, tmp_path: Path) -> None:
    async def clean(process: Process) -> None:
        await process.set(alive=process.time(), alive_cleaned=process.time())

    beating = search_with_timers(tmp_path, programs.take_then_ship, {1: beat, 10: clean}, follows_clock=follows_clock)
    assert verdicts(beating) == verdicts(search(tmp_path, programs.take_then_ship))
    assert not beating.gaps


@pytest.mark.parametrize("is_accepted", [False, True])
def test_a_write_that_both_a_rare_timer_and_a_job_send_is_a_gap(is_accepted: bool, tmp_path: Path) -> None:
    async def ship_slowly(process: Process) -> None:
        if await process.take("job"):
            await process.sleep(2)
            await process.set(alive=process.time(), parcel="shipped")

    async def flush(process: Process) -> None:
        await process.set(alive=process.time(), parcel=await process.get("parcel") or "none")

    line = "gap | periodic_write | worker: redis SET alive,parcel"
    keys = f"accept = ['{line}']" if is_accepted else ""
    result = search_with_timers(tmp_path, ship_slowly, {1: beat, 16: flush}, keys, follows_clock=False)
    assert [line in gap for gap in result.gaps] == ([] if is_accepted else [True])


def test_a_heartbeat_whose_response_changes_with_the_restored_seed_changes_no_verdict(tmp_path: Path) -> None:
    beats = count(1)

    async def register(process: Process) -> None:
        """Add a member to a set, which is new only if the search has restored an older seed."""
        await process.add("alive", "early" if next(beats) < 10 else "late")

    async def slow_job(process: Process) -> None:
        if await process.take("job"):
            await process.compute(1.5)
            await process.set(parcel="shipped")

    beating = search(tmp_path, slow_job, register, 1)
    assert verdicts(beating) == verdicts(search(tmp_path, slow_job))


def test_a_write_after_a_sleep_in_a_job_stays_a_part_of_that_job(tmp_path: Path) -> None:
    async def ship_slowly(process: Process) -> None:
        if await process.take("job"):
            await process.sleep(3)
            await process.set(parcel="shipped")

    points = {outcome.point for outcome in in_jobs(search(tmp_path, ship_slowly, beat, 8))}
    assert points == {"web: redis SET job", "worker: redis GETDEL job", "worker: redis SET parcel"}


def test_an_entry_that_a_rare_heartbeat_adds_is_not_compared(tmp_path: Path) -> None:
    beating = search(tmp_path, programs.take_then_ship, beat, 8, ignore="nothing")
    assert verdicts(beating) == verdicts(search(tmp_path, programs.take_then_ship))
    assert not any("alive" in finding.outcome.symptom for finding in beating.findings)
    assert any("alive" in line for line in beating.not_compared)


def test_the_renewals_of_a_paused_job_do_not_prevent_silence(tmp_path: Path) -> None:
    async def renew(process: Process) -> None:
        while True:
            await process.sleep(0.4)
            with suppress(ConnectionError):
                await process.set(alive=process.time())

    async def ship_under_watchdog(process: Process) -> None:
        if await process.take("job"):
            watchdog = process.spawn(renew)
            try:
                await programs.read_then_write("parcels")(process)
            finally:
                watchdog.cancel()

    races = [outcome for outcome in search(tmp_path, ship_under_watchdog).outcomes if outcome.race]
    assert any(outcome.point == "worker: redis SET parcels" for outcome in races)
    assert Verdict.UNDECIDED not in {outcome.verdict for outcome in races}


def test_a_version_that_the_heartbeat_of_a_paused_job_raises_is_no_finding(tmp_path: Path) -> None:
    async def order(process: Process) -> None:
        await process.sql("INSERT INTO jobs (state, version) VALUES (0, 0)")

    async def renew(job: object, process: Process) -> None:
        while True:
            await process.sleep(0.1)
            with suppress(ConnectionError, SqlError):
                await process.sql(f"UPDATE jobs SET version = version + 1 WHERE id = {job}")

    async def ship(process: Process) -> None:
        while True:
            with suppress(ConnectionError, SqlError):
                for (job,) in await process.sql("UPDATE jobs SET state = 1 WHERE state = 0 RETURNING id"):
                    heartbeat = process.spawn(partial(renew, job))
                    try:
                        await process.sql("INSERT INTO parcels (n) VALUES (1)")
                    finally:
                        heartbeat.cancel()
            await process.sleep(0.5)

    key = "id int PRIMARY KEY DEFAULT (nextval())"
    schema = f"CREATE TABLE jobs ({key}, state int, version int); CREATE TABLE parcels ({key}, n int)"
    apps = {"web": Program({"order": order}), "worker": Program(background=ship)}
    outcomes = Simulation(apps, "later = false", schema=schema).search(tmp_path).outcomes
    races = [outcome for outcome in outcomes if outcome.has_competitor and "parcels" in outcome.point]
    assert {outcome.verdict for outcome in races} - {Verdict.PASSED} == {Verdict.DOUBTFUL}


@pytest.mark.parametrize("real_restarts", [False, True])
def test_a_web_app_with_a_slow_heartbeat_can_be_searched(real_restarts: bool, tmp_path: Path) -> None:
    async def check_in(process: Process) -> None:
        while True:
            await beat(process)
            await process.sleep(7.5)

    web = Program({"like": programs.read_then_write("likes")}, check_in, start_time=3)
    result = Simulation({"web": web}, "later = false").search(tmp_path, real_restarts=real_restarts)
    assert [found.outcome.symptom for found in result.findings] == ["changed likes.value"]
    assert {outcome.point for outcome in result.outcomes} == {"web: redis GET likes", "web: redis SET likes"}
    assert not result.having(Verdict.UNDECIDED)


def test_a_process_that_joins_the_recorded_seed_is_no_part_of_a_request(tmp_path: Path) -> None:
    numbers = count(1)

    async def check_in(process: Process) -> None:
        own = next(numbers)
        while True:
            with suppress(ConnectionError):
                if (own,) in await process.sql("SELECT id FROM members"):
                    await process.sql(f"UPDATE members SET seen = {int(process.time())} WHERE id = {own}")
                else:
                    await process.sql(f"INSERT INTO members VALUES ({own}, 0) ON CONFLICT DO NOTHING")
            await process.sleep(2)

    web = Program({"like": programs.read_then_write("likes")}, check_in)
    schema = "CREATE TABLE members (id INTEGER PRIMARY KEY, seen INTEGER)"
    result = Simulation({"web": web}, "later = false", is_recorded=True, schema=schema).search(tmp_path)
    assert {outcome.point for outcome in result.outcomes} == {"web: redis GET likes", "web: redis SET likes"}
    assert [found.outcome.symptom for found in result.findings] == ["changed likes.value"]
