"""A long pause ends every lease, whatever other times the data holds, and blames it only for its own damage."""

from contextlib import suppress
from pathlib import Path

import pytest
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Code, Program, RejectionError, Simulation
from tests.explore.support.sql_server import SqlError

from quorate.explore.explain.causes import Anomaly
from quorate.explore.explain.findings import Result

pytestmark = pytest.mark.slow

KEY = "id int PRIMARY KEY DEFAULT (nextval())"


def polling(job: Code) -> Program:
    async def work(process: Process) -> None:
        while True:
            with suppress(ConnectionError, SqlError):
                await job(process)
            await process.sleep(0.5)

    return Program(background=work)


def has_expired_lease(result: Result) -> bool:
    return Anomaly.EXPIRED_LEASE in [finding.outcome.cause.anomaly for finding in result.findings]


@pytest.mark.parametrize(("lease", "other"), [(0, 30 * 86400), (600, 60), (0, 10)])
def test_another_time_in_a_claimed_row_does_not_hide_its_lease(tmp_path: Path, lease: int, other: int) -> None:
    async def sell(process: Process) -> None:
        now = int(process.time())
        ended = now if lease else now - 30  # Without a length, the row holds the start of the lease.
        claim = f"UPDATE items SET locked = {now + lease}, due = {now + other} WHERE locked < {ended}"
        if not await process.sql(f"{claim} RETURNING id"):
            raise RejectionError
        [[amount]] = await process.sql("SELECT amount FROM items")
        await process.sql(f"UPDATE items SET amount = {(amount or 0) - 1}, locked = 0")

    schema = f"CREATE TABLE items ({KEY}, amount int, locked int, due int); INSERT INTO items VALUES (1, 10, 0, 0)"
    simulation = Simulation({"web": Program({"sell": sell})}, "ignore = ['items.locked', 'items.due']", schema=schema)
    assert has_expired_lease(simulation.search(tmp_path))


def test_a_short_lock_does_not_hide_the_lease_of_a_job(tmp_path: Path) -> None:
    async def order(process: Process) -> None:
        await process.sql("INSERT INTO jobs (started) VALUES (0)")

    async def ship(process: Process) -> None:
        now = int(process.time())
        for (job,) in await process.sql(f"UPDATE jobs SET started = {now} WHERE started < {now - 300} RETURNING id"):
            if await process.sql(f"UPDATE locks SET until = {now + 10} WHERE until < {now} RETURNING id"):
                if not await process.sql(f"SELECT id FROM parcels WHERE job = {job}"):
                    await process.sql(f"INSERT INTO parcels (job) VALUES ({job})")
                await process.sql("UPDATE locks SET until = 0")
                await process.sql(f"DELETE FROM jobs WHERE id = {job}")

    schema = f"""CREATE TABLE jobs ({KEY}, started int); CREATE TABLE parcels ({KEY}, job int);
        CREATE TABLE locks ({KEY}, until int); INSERT INTO locks VALUES (1, 0)"""
    apps = {"web": Program({"order": order}), "worker": polling(ship)}
    assert has_expired_lease(Simulation(apps, "ignore = ['locks']", schema=schema).search(tmp_path))


def test_a_timer_that_fires_during_the_pause_is_only_a_doubt(tmp_path: Path) -> None:
    async def order(process: Process) -> None:
        async with process.transaction() as sql:
            await sql("INSERT INTO jobs (state) VALUES (0)")
            await sql(f"INSERT INTO rentals (due, hours) VALUES ({int(process.time()) + 3600}, 0)")

    async def ship(process: Process) -> None:
        await process.sql("UPDATE jobs SET state = 1 WHERE state = 0 RETURNING id")
        for (job,) in await process.sql("SELECT id FROM jobs WHERE state = 1"):
            await process.sql(f"UPDATE jobs SET state = 2 WHERE id = {job} AND state = 1")

    async def bill(process: Process) -> None:
        now = int(process.time())
        await process.sql(f"UPDATE rentals SET hours = hours + 1, due = {now + 3600} WHERE due < {now}")

    schema = f"CREATE TABLE jobs ({KEY}, state int); CREATE TABLE rentals ({KEY}, due int, hours int)"
    apps = {"web": Program({"order": order}), "worker": polling(ship), "cron": polling(bill)}
    result = Simulation(apps, schema=schema).search(tmp_path)
    assert not has_expired_lease(result)
    assert "long pause" in [outcome.fault for outcome in result.outcomes if outcome.guesses]


def test_a_timer_that_resets_the_data_does_not_excuse_a_lost_update(tmp_path: Path) -> None:
    async def use(process: Process) -> None:
        now = int(process.time())
        if not await process.sql(f"UPDATE locks SET until = {now + 10} WHERE until < {now} RETURNING id"):
            raise RejectionError
        async with process.transaction() as sql:
            [[used]] = await sql("SELECT used FROM quotas")
            await sql(f"UPDATE quotas SET used = {(used or 0) + 1}, since = {now}")
            await sql("UPDATE locks SET until = 0")

    async def reset(process: Process) -> None:
        await process.sql(f"UPDATE quotas SET used = 0 WHERE used > 0 AND since < {int(process.time()) - 3600}")

    schema = f"""CREATE TABLE locks ({KEY}, until int); INSERT INTO locks VALUES (1, 0);
        CREATE TABLE quotas ({KEY}, used int, since int); INSERT INTO quotas VALUES (1, 0, 0)"""
    apps = {"web": Program({"use": use}), "cron": polling(reset)}
    result = Simulation(apps, "ignore = ['locks', 'quotas.since']", schema=schema).search(tmp_path)
    assert "long pause" in [outcome.fault for outcome in result.outcomes if outcome.guesses]
