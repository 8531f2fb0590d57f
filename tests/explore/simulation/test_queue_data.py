"""A difference only in the data that idle workers poll is a doubt."""

from pathlib import Path

import pytest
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


@pytest.mark.parametrize(("written", "is_finding"), [("notices", False), ("parcels", True)])
def test_the_damage_that_follows_a_job_left_in_its_queue_is_shown(
    written: str, is_finding: bool, tmp_path: Path
) -> None:
    async def work(process: programs.Process) -> None:
        began = await process.get("active")
        if began and float(began) < process.time() - 3600:
            await process.increment(written)
            await process.set(active=process.time() + 10**6)
        if await process.get("job") == "waiting":
            await process.set(job="done", active=process.time(), parcels=1)
            await process.take("active")

    apps = {"web": Program({"order": programs.enqueue}), "worker": programs.polling(work)}
    result = Simulation(apps, "races = false").search(tmp_path)
    doubted = {change.entry.resource for doubt in result.doubts for change in doubt.changes}
    assert [written in finding.outcome.damaged for finding in result.findings] == ([True] if is_finding else [])
    assert (written in doubted) != is_finding
