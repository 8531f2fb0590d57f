"""A bug that looks like a harmless pattern is at least a doubt."""

from contextlib import suppress
from pathlib import Path

from tests.explore.support.generated import SCHEMA
from tests.explore.support.programs import Process, polling
from tests.explore.support.simulation import Program, Simulation

from quorate.explore.explain.known_findings import doubt_lines
from quorate.explore.judge.tolerances import Tolerance


def test_a_lost_payment_that_its_repetition_reads_is_no_proven_cache(tmp_path: Path) -> None:
    async def pay(process: Process) -> None:
        if not await process.get("paid"):
            [(price,)] = await process.sql("SELECT x FROM b")
            with suppress(ConnectionError):
                await process.set(paid=price)

    result = Simulation({"web": Program({"pay": pay})}, "later = false", schema=SCHEMA).search(tmp_path)
    assert [doubt.tolerance for doubt in result.doubts] == [Tolerance.POSSIBLE_CACHE]


def test_a_job_that_the_next_one_overwrites_is_a_doubt(tmp_path: Path) -> None:
    async def order(process: Process) -> None:
        await process.sql("UPDATE b SET x = 2")

    async def ship(process: Process) -> None:
        async with process.transaction() as sql:
            if await sql("SELECT x FROM b WHERE x = 2 FOR UPDATE"):
                await sql("INSERT INTO notes (x) VALUES (1)")
                await sql("UPDATE b SET x = 1")

    apps = {"web": Program({"order": order}), "worker": polling(ship)}
    [doubt] = Simulation(apps, "later = false", schema=SCHEMA).search(tmp_path).doubts
    assert doubt_lines(doubt.outcomes[0].guesses) == {"doubt | merged_jobs | missing notes"}
