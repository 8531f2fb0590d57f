"""A bug that looks like a harmless pattern is at least a doubt."""

from contextlib import suppress
from pathlib import Path

from tests.explore.support.generated import SCHEMA
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Program, Simulation

from quorate.explore.judge.tolerances import Tolerance


def test_a_lost_payment_that_its_repetition_reads_is_no_proven_cache(tmp_path: Path) -> None:
    async def pay(process: Process) -> None:
        if not await process.get("paid"):
            [(price,)] = await process.sql("SELECT x FROM b")
            with suppress(ConnectionError):
                await process.set(paid=price)

    result = Simulation({"web": Program({"pay": pay})}, "later = false", schema=SCHEMA).search(tmp_path)
    assert [doubt.tolerance for doubt in result.doubts] == [Tolerance.POSSIBLE_CACHE]
