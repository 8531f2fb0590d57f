"""The search adds runners beyond the number of processors only if they pay for their start."""

from pathlib import Path

import pytest
from tests.explore.support import programs
from tests.explore.support.programs import Process
from tests.explore.support.simulation import Program, Simulation


@pytest.mark.parametrize(
    ("start_time", "interval", "computing", "budget", "deployments"),
    [
        pytest.param(1, 0.5, 10, 3600, 2, id="a quick start"),
        pytest.param(8, 4, 0, 3600, 2, id="a slow start, and runs that wait"),
        pytest.param(8, 0.5, 10, 3600, 1, id="a slow start, and runs that compute"),
        pytest.param(20, 4, 0, 140, 1, id="a slow start, and little time"),
    ],
)
def test_a_further_runner_starts_only_if_it_pays(
    tmp_path: Path, start_time: float, interval: float, computing: float, budget: float, deployments: int
) -> None:
    async def order(process: Process) -> None:
        await process.compute(computing)
        await programs.enqueue(process)

    web = Program({"order": order}, start_time=start_time)
    # The worker's silence cannot be skipped, so the runs wait for it.
    worker = programs.polling(programs.take_then_ship, interval)._replace(follows_clock=False)
    simulation = Simulation({"web": web, "worker": worker}, "later = false")
    assert simulation.search(tmp_path, jobs=2, processors=1, budget=budget).outcomes
    assert simulation.deployments == deployments
