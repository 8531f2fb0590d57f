"""A difference only in the data that idle workers poll is a doubt."""

from pathlib import Path

from tests.explore.support import programs
from tests.explore.support.simulation import Program, Simulation

from quorate.explore.judge.tolerances import Tolerance


def test_a_polled_key_that_is_absent_after_a_fault_free_run_belongs_to_the_queue(tmp_path: Path) -> None:
    async def work(process: programs.Process) -> None:
        await process.get("active")
        if await process.get("job") == "waiting":
            await process.set(job="done", active="job", parcel="shipped")
            await process.take("active")

    apps = {"web": Program({"order": programs.enqueue}), "worker": programs.polling(work)}
    result = Simulation(apps, "races = false").search(tmp_path)
    assert ([doubt.tolerance for doubt in result.doubts], result.findings) == ([Tolerance.QUEUE], [])
